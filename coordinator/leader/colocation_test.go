package leader

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestReplicasOnOneNodeGetAWarningOnlyIfAnotherCouldTakeOne(t *testing.T) {
	type facts struct {
		*spec.DeploymentSpec
		other *spec.Node
		info  *spec.NodeInfo
	}
	const warned = "nothing"
	for obstacle, change := range map[string]func(facts){
		warned:        func(facts) {},
		"one replica": func(f facts) { f.Replicas = 1 },
		"a cordon":    func(f facts) { f.other.Unschedulable = true },
		"a taint":     func(f facts) { f.other.Taints = []spec.Taint{{Key: "k", Effect: spec.NoSchedule}} },
		"no room":     func(f facts) { f.info.MaxPods = 0 },
		"an outpost":  func(f facts) { f.info.Outpost = true },
		"nodeName":    func(f facts) { f.Template.Spec.NodeName = "n0" },
		"a local claim": func(f facts) {
			f.Template.Spec.Volumes = []spec.Volume{{Name: "v", Claim: &spec.ClaimVolume{ClaimName: "data"}}}
		},
		"data on the node": func(f facts) {
			f.Template.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Stay)}
			f.Template.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
		},
	} {
		lead(t, 1, func(w *world) {
			d := w.deployment(2, "a")
			f := facts{&d.Spec, &spec.Node{Meta: spec.Meta{Name: "n1"}}, &spec.NodeInfo{MaxPods: 10}}
			change(f)
			w.putClaim("data", spec.ReadWriteOnce, time.Time{})
			w.putDeployment(d)
			w.simulateAgents(3)
			if got := w.leader.ColocationWarnings(); len(got) > 0 {
				t.Errorf("with one node: got %q", got)
			}
			w.addNode("n1")
			w.put(infoKey("n1"), f.info)
			w.put(store.Key{Family: store.Nodes, Name: "n1"}, f.other)
			time.Sleep(3 * time.Second)
			if got := w.leader.ColocationWarnings(); (len(got) > 0) != (obstacle == warned) {
				t.Errorf("with %s in the way: got %q", obstacle, got)
			}
		})
	}
}

func TestWarningsAboutReplicasOnOneNodeAreLimited(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.put(infoKey("n0"), &spec.NodeInfo{MaxPods: 100})
		for i := range maxColocationWarnings + 3 {
			d := w.deployment(2, "a")
			d.Name = fmt.Sprint("web", i)
			d.UID = d.Name
			w.putDeployment(d)
		}
		w.simulateAgents(3)
		w.addNode("n1")
		time.Sleep(3 * time.Second)
		if got := w.leader.ColocationWarnings(); len(got) != maxColocationWarnings+1 || !strings.HasSuffix(got[len(got)-1], ": 3") {
			t.Errorf("got %q", got)
		}
	})
}

func TestEachRolloutEndsEvenlySpread(t *testing.T) {
	for _, limits := range [][2]int32{{1, 0}, {0, 1}, {2, 2}, {6, 0}, {0, 6}} {
		lead(t, 1, func(w *world) {
			for _, command := range []string{"old", "new"} {
				d := w.deployment(6, command)
				d.Spec.Strategy.MaxSurge = &spec.IntOrPercent{Value: limits[0]}
				d.Spec.Strategy.MaxUnavailable = &spec.IntOrPercent{Value: limits[1]}
				w.putDeployment(d)
				w.simulateAgents(15)
				w.addNode("n1")
				w.addNode("n2")
				time.Sleep(3 * time.Second)
			}
			var nodes []string
			for _, p := range fleettest.Pods(w.cache.View()) {
				nodes = append(nodes, p.Node())
			}
			slices.Sort(nodes)
			if got := strings.Join(nodes, " "); got != "n0 n0 n1 n1 n2 n2" {
				t.Errorf("maxSurge and maxUnavailable %v: the pods are on %s", limits, got)
			}
		})
	}
}

func (w *world) putDeployment(d *spec.Deployment) {
	w.put(store.Key{Family: store.Deployments, Namespace: d.Namespace, Name: d.Name}, d)
}
