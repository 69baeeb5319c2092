package podconfig

import (
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestPodLimitSumsConcurrentContainers(t *testing.T) {
	c := func(cpu, memory int64, policy spec.RestartPolicy) spec.Container {
		return spec.Container{RestartPolicy: policy, Resources: spec.Resources{Limits: spec.ResourceList{MilliCPU: cpu, MemoryBytes: memory}}}
	}
	for name, tt := range map[string]struct {
		init, main  []spec.Container
		cpu, memory int64
	}{
		"two containers":             {nil, []spec.Container{c(100, 10, ""), c(200, 20, "")}, 300, 30},
		"one without a memory limit": {nil, []spec.Container{c(100, 10, ""), c(200, 0, "")}, 300, 0},
		"a large init":               {[]spec.Container{c(500, 50, ""), c(100, 10, "")}, []spec.Container{c(100, 10, "")}, 500, 50},
		"an init without a limit":    {[]spec.Container{c(0, 50, "")}, []spec.Container{c(100, 10, "")}, 0, 50},
		"a sidecar runs with both": {
			[]spec.Container{c(10, 1, spec.RestartAlways), c(500, 5, "")}, []spec.Container{c(100, 10, "")}, 510, 11,
		},
		"a sidecar after the large init": {
			[]spec.Container{c(500, 5, ""), c(10, 1, spec.RestartAlways)}, []spec.Container{c(100, 10, "")}, 500, 11,
		},
		"a sidecar without a memory limit": {[]spec.Container{c(10, 0, spec.RestartAlways)}, []spec.Container{c(100, 10, "")}, 110, 0},
	} {
		got := podLimits(&spec.PodSpec{InitContainers: tt.init, Containers: tt.main}, 99)
		if got.MilliCPU != tt.cpu || got.MemoryBytes != tt.memory || got.PIDs != 99 {
			t.Errorf("%s: %+v, want %d and %d", name, got, tt.cpu, tt.memory)
		}
	}
}

func TestOOMScoreFollowsTheKubelet(t *testing.T) {
	of := func(cpu, memory int64) spec.ResourceList {
		return spec.ResourceList{MilliCPU: cpu, MemoryBytes: memory}
	}
	exact := spec.Resources{Requests: of(100, 100), Limits: of(100, 100)}
	for name, c := range map[string]struct {
		main        spec.Resources
		sidecar     *spec.Resources
		want, wantS int
	}{
		"BestEffort":                     {want: 1000},
		"Guaranteed":                     {main: exact, sidecar: &exact, want: -997, wantS: -997},
		"no CPU limit":                   {main: spec.Resources{Requests: of(0, 100), Limits: of(0, 100)}, want: 900},
		"only a CPU request":             {main: spec.Resources{Requests: of(100, 0)}, want: 999},
		"a request of the whole machine": {main: spec.Resources{Requests: of(0, 1000)}, want: 3},
		"a sidecar without requests":     {main: exact, sidecar: &spec.Resources{}, want: 900, wantS: 900},
		"only the sidecar has requests":  {sidecar: &exact, want: 999, wantS: 900},
	} {
		p := pod("a")
		p.Spec.Containers[0].Resources = c.main
		b := &Builder{Node: Node{RunAsUID: -1, RunAsGID: -1, Capacity: of(0, 1000)}}
		score := func(sc *spec.Container) int {
			cfg, _, err := b.Container(Pod{Pod: p}, sc, nil)
			if err != nil {
				t.Fatal(err)
			}
			return cfg.OOMScoreAdj
		}
		sidecar := 0
		if c.sidecar != nil {
			p.Spec.InitContainers = []spec.Container{
				{Name: "side", Command: []string{"x"}, RestartPolicy: spec.RestartAlways, Resources: *c.sidecar},
			}
			sidecar = score(&p.Spec.InitContainers[0])
		}
		if main := score(&p.Spec.Containers[0]); main != c.want || sidecar != c.wantS {
			t.Errorf("%s: got %d and %d, want %d and %d", name, main, sidecar, c.want, c.wantS)
		}
	}
}
