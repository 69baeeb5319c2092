package manifest

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	requiredTerms  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferredTerms = "preferredDuringSchedulingIgnoredDuringExecution"
)

// mapPlacement maps the fields of a pod spec that constrain the choice of its node.
func mapPlacement(m *Mapper, s *spec.PodSpec) {
	m.Field("nodeSelector", &s.NodeSelector)
	List(m, "tolerations", &s.Tolerations, mapToleration)
	mapNodeAffinity(m.Object("affinity").Object("nodeAffinity"), &s.Affinity.Node)
	mapPodAffinity(m.Object("affinity").Object("podAffinity"), &s.Affinity.Pod)
	mapPodAffinity(m.Object("affinity").Object("podAntiAffinity"), &s.Affinity.PodAnti)
	List(m, "topologySpreadConstraints", &s.TopologySpreadConstraints, mapSpreadConstraint)
}

func mapToleration(m *Mapper, t *spec.Toleration) {
	m.Field("key", &t.Key)
	m.Field("operator", &t.Operator)
	m.Field("value", &t.Value)
	m.Field("effect", &t.Effect)
	m.Field("tolerationSeconds", &t.Seconds)
}

func mapSpreadConstraint(m *Mapper, c *spec.SpreadConstraint) {
	m.Field("maxSkew", &c.MaxSkew)
	m.Field("topologyKey", &c.TopologyKey)
	m.Field("whenUnsatisfiable", &c.WhenUnsatisfiable)
	m.Field("minDomains", &c.MinDomains)
	m.Field("nodeAffinityPolicy", &c.NodeAffinityPolicy)
	m.Field("nodeTaintsPolicy", &c.NodeTaintsPolicy)
	m.Field("matchLabelKeys", &c.MatchLabelKeys)
	Optional(m, "labelSelector", &c.Selector, mapSelector)
}

func mapNodeAffinity(m *Mapper, a *spec.NodeAffinity) {
	Optional(m, requiredTerms, &a.Required, func(m *Mapper, s *spec.NodeSelector) { List(m, "nodeSelectorTerms", &s.Terms, mapNodeTerm) })
	List(m, preferredTerms, &a.Preferred, func(m *Mapper, p *spec.PreferredNodeTerm) {
		m.Field("weight", &p.Weight)
		mapNodeTerm(m.Object("preference"), &p.Term)
		m.emit(JSON{"preference": JSON{}})
	})
}

func mapNodeTerm(m *Mapper, t *spec.NodeTerm) {
	requirement := func(m *Mapper, r *spec.NodeRequirement) {
		m.Field("key", &r.Key)
		m.Field("operator", &r.Operator)
		m.Field("values", &r.Values)
	}
	List(m, "matchExpressions", &t.Labels, requirement)
	List(m, "matchFields", &t.Fields, requirement)
}

func mapPodAffinity(m *Mapper, a *spec.PodAffinity) {
	List(m, requiredTerms, &a.Required, mapPodTerm)
	List(m, preferredTerms, &a.Preferred, func(m *Mapper, w *spec.WeightedPodTerm) {
		m.Field("weight", &w.Weight)
		mapPodTerm(m.Object("podAffinityTerm"), &w.Term)
	})
}

func mapPodTerm(m *Mapper, t *spec.PodTerm) {
	Optional(m, "labelSelector", &t.Selector, mapSelector)
	m.Field("namespaces", &t.Namespaces)
	m.Field("topologyKey", &t.TopologyKey)
	var namespaces metav1.LabelSelector
	if m.Field("namespaceSelector", &namespaces) {
		t.AllNamespaces = true
	} else if t.AllNamespaces {
		m.emit(JSON{"namespaceSelector": JSON{}})
	}
	// muster supports only an empty namespaceSelector, because its namespaces have no labels. Any
	// other selector is an error, even with Options.IgnoreUnsupported. If muster ignored the
	// selector, the term would match the wrong pods.
	if len(namespaces.MatchLabels)+len(namespaces.MatchExpressions) > 0 {
		m.fail("namespaceSelector", validation.NotBuilt, nil, "only an empty selector, which selects all namespaces, is supported")
	}
}
