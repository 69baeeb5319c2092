package leader

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// A standby node pulls a pod's images in advance, for a later failover. After the leader has chosen
// these nodes, it pauses before it chooses again. The pause is standbyPauseFactor times as long as
// the work took, and at least standbyPause. The work therefore uses at most 5% of a CPU.
const (
	standbyPause       = 200 * time.Millisecond
	standbyPauseFactor = 20
)

// StandbyImages returns the images that a node should pull ahead of a failover. The caller must not
// change the result.
func (l *Leader) StandbyImages(node string) []spec.StandbyImage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.standby[node]
}

// runStandby keeps StandbyImages up to date until ctx is canceled. It runs in a separate goroutine,
// so that it cannot delay the leader loop.
//
// The chosen standby nodes are not stored. The next leader makes a similar choice anyway, because
// it prefers nodes that already have the images.
func (l *Leader) runStandby(ctx context.Context) {
	var chosen map[groupKey]string
	seen := &store.View{}
	for ctx.Err() == nil {
		changed := l.deps.Cache.Changed()
		start := l.cfg.Now()
		v := l.deps.Cache.View()
		if fleetChanged(v, seen) && (len(chosen) > 0 || runsImages(v)) {
			chosen = l.chooseStandbys(chosen)
		}
		seen = v
		wake.Sleep(ctx, max(standbyPause, standbyPauseFactor*(l.cfg.Now()-start)))
		wake.Wait(ctx, changed)
	}
}

func fleetChanged(v, earlier *store.View) bool {
	for _, f := range []store.Family{
		store.Bindings, store.PodStatuses, store.Nodes, store.NodeInfo, store.NodeStatus, store.NodeNetworks, store.ServiceAccounts,
	} {
		for range v.Since(earlier, f) {
			return true
		}
	}
	return false
}

func runsImages(v *store.View) bool {
	for rec := range v.All(store.NodeInfo) {
		if rec.Value.(*spec.NodeInfo).Images == spec.ImagesRun {
			return true
		}
	}
	return false
}

// chooseStandbys chooses and returns a standby node for each set of replicas, and for each pod
// without an owner. A standby node pulls the pods' images in advance, for a later failover.
// chooseStandbys also updates the lists that StandbyImages returns.
func (l *Leader) chooseStandbys(previous map[groupKey]string) map[groupKey]string {
	var nodes []placement.Node
	var pods []fleet.Pod
	l.deps.Fleet.Read(func(f *fleet.Index) { // this runs under the index's lock, so it only copies data
		nodes = l.dryRun.nodeCache.nodes(f, nil)
		pods = make([]fleet.Pod, len(f.Pods))
		for i, p := range f.Pods {
			pods[i] = *p
		}
	})
	all := groupPods(pods)
	groups := make([]placement.Group, len(all))
	for i, g := range all {
		groups[i] = placement.Group{Pod: placement.PodOf(g.newest.Pod), Nodes: g.nodes, Standby: previous[g.key]}
		groups[i].Pod.Shared = g.newest.Binding.SharedClaims
	}
	chosen := map[groupKey]string{}
	images := map[string][]spec.StandbyImage{}
	for i, node := range placement.Standbys(nodes, groups) {
		if node != "" {
			all[i].newest.InheritPullSecrets(l.deps.Cache.View())
			chosen[all[i].key] = node
			images[node] = appendImages(images[node], all[i].newest)
		}
	}
	l.mu.Lock()
	before := l.standby
	l.standby = images
	l.mu.Unlock()
	var changed []string
	for i := range nodes {
		if name := nodes[i].Name; !reflect.DeepEqual(before[name], images[name]) {
			changed = append(changed, name)
		}
	}
	if l.deps.StandbyChanged != nil {
		l.deps.StandbyChanged(changed)
	}
	return chosen
}

// groupKey identifies a group of pods that share a standby node, which pulls their images in
// advance. Pods with the same owner and template form one group. A pod without an owner forms a
// group by itself.
type groupKey struct{ uid, template string }

type podGroup struct {
	key   groupKey
	nodes []string
	// newest is the pod with the latest binding.
	newest *fleet.Pod
}

// groupPods groups pods by owner and template. It skips pods that have not yet started a container
// from an image. Their image names may be misspelled, so other nodes should not pull these images
// in advance.
func groupPods(pods []fleet.Pod) (groups []*podGroup) {
	byKey := map[groupKey]*podGroup{}
	for i := range pods {
		p := &pods[i]
		h := p.Current()
		if h == nil || h.Status.Phase.Final() || p.Deleting() || !p.Spec.HasImage() || !startedImage(&h.Status) {
			continue
		}
		if p.Pinned() {
			continue
		}
		key := groupKey{uid: p.UID}
		if p.Owner != nil {
			key = groupKey{p.Owner.UID, p.TemplateHash()}
		}
		g := byKey[key]
		if g == nil {
			g = &podGroup{key: key, newest: p}
			byKey[key] = g
			groups = append(groups, g)
		}
		g.nodes = append(g.nodes, p.Node())
		if p.Epoch > g.newest.Epoch {
			g.newest = p
		}
	}
	return groups
}

func startedImage(s *spec.PodStatus) bool {
	started := func(c spec.ContainerStatus) bool { return c.ImageID != "" }
	return slices.ContainsFunc(s.Containers, started) || slices.ContainsFunc(s.InitContainers, started)
}

// appendImages appends the images of a pod's started containers to the list. It skips duplicates
// and containers with the pull policy Never.
func appendImages(images []spec.StandbyImage, p *fleet.Pod) []spec.StandbyImage {
	var secrets []spec.ConfigKey
	for _, name := range p.Spec.ImagePullSecrets {
		secrets = append(secrets, spec.ConfigKey{Kind: spec.KindSecret, Namespace: p.Namespace, Name: name})
	}
	for _, status := range slices.Concat(p.Reported.Status.InitContainers, p.Reported.Status.Containers) {
		c := p.Spec.Container(status.Name)
		if c == nil || status.ImageID == "" || c.PullPolicy() == spec.PullNever {
			continue
		}
		image := spec.StandbyImage{Name: spec.NormalizeImage(c.Image), PullSecrets: secrets}
		if c.PullPolicy() == spec.PullAlways {
			image.ImageID = status.ImageID
		}
		same := func(i spec.StandbyImage) bool {
			return i.Name == image.Name && i.ImageID == image.ImageID && slices.Equal(i.PullSecrets, secrets)
		}
		if !slices.ContainsFunc(images, same) {
			images = append(images, image)
		}
	}
	return images
}
