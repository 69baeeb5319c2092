package runner

import (
	"testing"

	"github.com/musterhq/muster/internal/spec"
)

func TestAMemoryVolumeIsNoLargerThanThePodsMemoryLimit(t *testing.T) {
	for _, c := range []struct {
		dir         spec.EmptyDir
		limit, want int64
	}{
		{spec.EmptyDir{Memory: true}, 100, 100},
		{spec.EmptyDir{Memory: true, SizeLimit: 200}, 100, 100},
		{spec.EmptyDir{Memory: true, SizeLimit: 50}, 100, 50},
		{spec.EmptyDir{Memory: true, SizeLimit: 50}, 0, 50},
		{spec.EmptyDir{}, 100, 0},
		{spec.EmptyDir{Memory: true}, 0, 500}, // half of the node
	} {
		p := &spec.Pod{Spec: spec.PodSpec{Volumes: []spec.Volume{{Name: "v", EmptyDir: &c.dir}}, Containers: []spec.Container{{Name: "c"}}}}
		p.Spec.Containers[0].Resources.Limits.MemoryBytes = c.limit
		if got := (&Runner{cfg: Config{Allocatable: spec.ResourceList{MemoryBytes: 1000}}}).volumes(p)[0].SizeLimit; got != c.want {
			t.Errorf("%+v with the memory limit %d: size %d, want %d", c.dir, c.limit, got, c.want)
		}
	}
}

func TestMemoryVolumesOfAPodWithoutALimitShareHalfOfTheNode(t *testing.T) {
	memory := &spec.EmptyDir{Memory: true}
	p := &spec.Pod{Spec: spec.PodSpec{Volumes: []spec.Volume{{Name: "a", EmptyDir: memory}, {Name: "b", EmptyDir: memory}}}}
	got := (&Runner{cfg: Config{Allocatable: spec.ResourceList{MemoryBytes: 1000}}}).volumes(p)
	if got[0].SizeLimit != 250 || got[1].SizeLimit != 250 {
		t.Errorf("got %+v, want 250 bytes each", got)
	}
}
