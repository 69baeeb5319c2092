package agent

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAllocatableIsCapacityWithoutTheReserve(t *testing.T) {
	of := func(cpu, mib, pids int64) resources {
		return resources{spec.ResourceList{MilliCPU: cpu, MemoryBytes: mib << 20}, pids}
	}
	for name, c := range map[string]struct {
		capacity, want resources
		reserved       map[string]int64
		err            string
	}{
		"default":                    {capacity: of(2000, 20480, 40000), want: of(2000, 19200, 35952)},
		"a small machine keeps half": {capacity: of(1000, 400, 1000), want: of(1000, 200, 500)},
		"given amounts": {
			capacity: of(2000, 400, 1000), want: of(1500, 400, 500), reserved: map[string]int64{"cpu": 500, "memory": 0},
		},
		"nothing left": {capacity: of(2000, 400, 1000), reserved: map[string]int64{"memory": 400 << 20}, err: "memory leaves nothing"},
	} {
		switch got, err := allocatable(c.capacity, c.reserved); {
		case c.err != "" && (err == nil || !strings.Contains(err.Error(), c.err)):
			t.Errorf("%s: got the error %v, want %q", name, err, c.err)
		case c.err == "" && (err != nil || got != c.want):
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, c.want)
		}
	}
}
