package manifest

import (
	"maps"
	"strings"
	"testing"
)

func TestReservedAmountsAreQuantities(t *testing.T) {
	got, err := ParseReserved([]string{"cpu=0.5", "memory=1Gi", "pid=2k"})
	if want := map[string]int64{"cpu": 500, "memory": 1 << 30, "pid": 2000}; err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	for _, bad := range []string{"pids=1", "memory", "memory=1GB", "memory=-1", "cpu=9E", "pid=1,pid=2"} {
		if got, err := ParseReserved(strings.Split(bad, ",")); err == nil {
			t.Errorf("%s: got %v, want an error", bad, got)
		}
	}
}
