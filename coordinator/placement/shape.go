package placement

import (
	"encoding/binary"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// keyWriter builds map keys. Two values have the same encoding only if they are equal.
type keyWriter struct {
	b    []byte
	keys []string
}

func (w *keyWriter) num(n int64) { w.b = binary.AppendVarint(w.b, n) }

func (w *keyWriter) text(s string) {
	w.num(int64(len(s)))
	w.b = append(w.b, s...)
}

func (w *keyWriter) bool(b bool) {
	n := int64(0)
	if b {
		n = 1
	}
	w.num(n)
}

func (w *keyWriter) list(all []string) {
	w.num(int64(len(all)))
	for _, s := range all {
		w.text(s)
	}
}

func (w *keyWriter) labels(m map[string]string) {
	w.num(int64(len(m)))
	w.keys = w.keys[:0]
	for k := range m {
		w.keys = append(w.keys, k)
	}
	slices.Sort(w.keys)
	for _, k := range w.keys {
		w.text(k)
		w.text(m[k])
	}
}

func (w *keyWriter) selector(s *spec.Selector) {
	w.bool(s != nil)
	if s == nil {
		return
	}
	w.labels(s.Labels)
	w.num(int64(len(s.Expressions)))
	for i := range s.Expressions {
		e := &s.Expressions[i]
		w.text(e.Key)
		w.text(string(e.Operator))
		w.list(e.Values)
	}
}

func (w *keyWriter) podTerm(t *spec.PodTerm) {
	w.selector(t.Selector)
	w.bool(t.AllNamespaces)
	w.list(t.Namespaces)
	w.text(t.TopologyKey)
}

func (w *keyWriter) podAffinity(a *spec.PodAffinity) {
	w.num(int64(len(a.Required)))
	for i := range a.Required {
		w.podTerm(&a.Required[i])
	}
	w.num(int64(len(a.Preferred)))
	for i := range a.Preferred {
		w.num(int64(a.Preferred[i].Weight))
		w.podTerm(&a.Preferred[i].Term)
	}
}

func (w *keyWriter) interPodTerms(a *spec.Affinity) {
	w.podAffinity(&a.Pod)
	w.podAffinity(&a.PodAnti)
}

func (w *keyWriter) nodeTerm(t *spec.NodeTerm) {
	for _, all := range [...][]spec.NodeRequirement{t.Labels, t.Fields} {
		w.num(int64(len(all)))
		for i := range all {
			w.text(all[i].Key)
			w.text(string(all[i].Operator))
			w.list(all[i].Values)
		}
	}
}

func (w *keyWriter) preferredNodes(a *spec.Affinity) {
	if a == nil {
		w.num(0)
		return
	}
	w.num(int64(len(a.Node.Preferred)))
	for i := range a.Node.Preferred {
		w.num(int64(a.Node.Preferred[i].Weight))
		w.nodeTerm(&a.Node.Preferred[i].Term)
	}
}

func (w *keyWriter) affinity(a *spec.Affinity) {
	w.bool(a != nil)
	if a == nil {
		return
	}
	w.bool(a.Node.Required != nil)
	if r := a.Node.Required; r != nil {
		w.num(int64(len(r.Terms)))
		for i := range r.Terms {
			w.nodeTerm(&r.Terms[i])
		}
	}
	w.preferredNodes(a)
	w.interPodTerms(a)
}

func (w *keyWriter) tolerations(all []spec.Toleration) {
	w.num(int64(len(all)))
	for i := range all {
		// The key leaves out tolerationSeconds, because that field affects only eviction.
		t := &all[i]
		w.text(t.Key)
		w.text(string(t.Operator))
		w.text(t.Value)
		w.text(string(t.Effect))
	}
}

func (w *keyWriter) spread(all []spec.SpreadConstraint) {
	w.num(int64(len(all)))
	for i := range all {
		c := &all[i]
		w.num(int64(c.MaxSkew))
		w.text(c.TopologyKey)
		w.text(string(c.WhenUnsatisfiable))
		w.selector(c.Selector)
		w.bool(c.MinDomains != nil)
		if c.MinDomains != nil {
			w.num(int64(*c.MinDomains))
		}
		w.text(string(c.NodeAffinityPolicy))
		w.text(string(c.NodeTaintsPolicy))
		w.list(c.MatchLabelKeys)
	}
}

// shape builds a key from all fields that affect a pod's placement, except ExcludeNode. Pods with
// the same key share a priority queue of nodes. The key includes the namespace and labels only if
// interPod is true.
func (w *keyWriter) shape(p *Pod, interPod bool) {
	w.b = w.b[:0]
	w.text(p.Owner)
	w.text(p.Template)
	w.text(p.NodeName)
	w.text(p.VolumeNode)
	w.bool(p.Shared)
	w.text(p.SharedID)
	w.num(int64(p.NewVolumes))
	w.num(p.Requests.MilliCPU)
	w.num(p.Requests.MemoryBytes)
	w.num(int64(p.Needs))
	w.text(p.Privilege)
	w.bool(p.HostNetwork)
	w.labels(p.Selector)
	w.num(int64(len(p.HostPorts)))
	for _, port := range p.HostPorts {
		w.text(port.Protocol)
		w.num(int64(port.Number))
	}
	w.num(int64(len(p.RunAs)))
	for _, r := range p.RunAs {
		w.bool(r.HasImage)
		for _, id := range slices.Concat(r.Users, []int64{-1}, r.Groups, []int64{-1}) {
			w.num(id)
		}
	}
	w.num(int64(len(p.Rights)))
	for _, r := range p.Rights {
		w.text(r.Field)
		w.num(int64(r.Kind))
		w.num(int64(r.Capability))
		w.bool(r.HasImage)
		w.bool(r.OwnUsers)
	}
	w.list(p.HostPaths)
	w.list(p.Images)
	w.list(p.LocalImages)
	w.bool(p.NeverPull)
	w.bool(p.Moving)
	w.affinity(p.Affinity)
	w.tolerations(p.Tolerations)
	w.spread(p.Spread)
	if interPod {
		w.text(p.Name.Namespace)
		w.labels(p.Labels)
	}
}

// preferences builds a cache key from the pod's tolerations and its preferred node affinity. Pods
// with the same key share their initial ranking of the nodes.
func (w *keyWriter) preferences(p *Pod) {
	w.b = w.b[:0]
	if len(p.Tolerations) == 0 && (p.Affinity == nil || len(p.Affinity.Node.Preferred) == 0) {
		return
	}
	w.preferredNodes(p.Affinity)
	w.tolerations(p.Tolerations)
}
