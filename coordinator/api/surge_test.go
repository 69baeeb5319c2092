package api

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyAnUpdateThatCanNeverFinishGetsAWarning(t *testing.T) {
	w := serve(t)
	for name, mode := range map[string]spec.AccessMode{"pod": spec.ReadWriteOncePod, "node": spec.ReadWriteOnce, "all": spec.ReadWriteMany} {
		claim := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: name}}
		claim.Spec.AccessModes = []spec.AccessMode{mode}
		w.put(store.KeyOf(claim), claim)
	}
	deploy := func(replicas int32, strategy spec.StrategyType) spec.Workload {
		d := &spec.Deployment{Spec: spec.DeploymentSpec{Replicas: replicas, Strategy: spec.Strategy{Type: strategy}}}
		spec.DefaultDeployment(d)
		return d
	}
	daemon := func(surge int32) spec.Workload {
		d := &spec.DaemonSet{}
		d.Spec.UpdateStrategy.MaxSurge = &spec.IntOrPercent{Value: surge}
		spec.DefaultDaemonSet(d)
		return d
	}
	for name, tt := range map[string]struct {
		workload                  spec.Workload
		port                      int32
		node, claim, avoids, want string
	}{
		"daemon with a port":           {workload: daemon(1), port: 80, want: "hostPort"},
		"daemon without a surge":       {workload: daemon(0), port: 80},
		"daemon that avoids itself":    {workload: daemon(1), avoids: "web", want: "podAntiAffinity"},
		"daemon that avoids others":    {workload: daemon(1), avoids: "db"},
		"claim for one pod":            {workload: deploy(1, ""), claim: "pod", want: "ReadWriteOncePod"},
		"claim for one pod, Recreate":  {workload: deploy(1, spec.Recreate), claim: "pod"},
		"claim for one node":           {workload: deploy(3, ""), claim: "node"},
		"port on any node":             {workload: deploy(3, ""), port: 80, claim: "all", avoids: "web"},
		"port on a named node":         {workload: deploy(1, ""), port: 80, node: "a", want: "hostPort"},
		"port on the node of a claim":  {workload: deploy(1, ""), port: 80, claim: "node", want: "hostPort"},
		"port and a claim that is new": {workload: deploy(1, ""), port: 80, claim: "missing"},
	} {
		pod := &spec.Pod{Meta: spec.Meta{Namespace: "default", Labels: map[string]string{"app": "web"}}, Spec: &spec.PodSpec{}}
		pod.Spec.NodeName = tt.node
		pod.Spec.Containers = []spec.Container{{Ports: []spec.Port{{HostPort: tt.port}}}}
		pod.Spec.Volumes = []spec.Volume{{Claim: &spec.ClaimVolume{ClaimName: tt.claim}}}
		avoided := &spec.Selector{Labels: map[string]string{"app": tt.avoids}}
		pod.Spec.Affinity.PodAnti.Required = []spec.PodTerm{{Selector: avoided, TopologyKey: spec.LabelHostname}}
		got := strings.Join(surgeWarnings(w.cache.View(), tt.workload, pod), "")
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
