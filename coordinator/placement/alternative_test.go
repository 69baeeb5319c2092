package placement

import (
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAPodCanMoveOnlyToANodeThatGetsItsImage(t *testing.T) {
	for name, tt := range map[string]struct {
		from, to Node
		policy   spec.PullPolicy
		want     bool
	}{
		"pulled":           {withPulledApp("a"), ready("b"), "", true},
		"never pulled":     {withPulledApp("a"), ready("b"), spec.PullNever, false},
		"imported on one":  {withImportedApp("a"), ready("b"), "", false},
		"imported on both": {withImportedApp("a"), withImportedApp("b"), "", true},
		"on an old agent":  {nodeWithImages("a", 0, "", appImage), ready("b"), "", false},
	} {
		p := appReplica(tt.policy)
		p.ExcludeNode = "a"
		if got := CanMove([]Node{tt.from, tt.to}, []Pod{p})[0]; got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestAPodDoesNotBlockItsOwnMoveWithinAZone(t *testing.T) {
	full := with(in("two", "c"), func(n *Node) { n.MaxPods = 0 })
	nodes := []Node{in("one", "a", app("web"), app("web")), in("one", "b"), full}
	for maxSkew, want := range map[int32]bool{1: false, 2: true} {
		p := pod("p")
		p.Labels = app("web").Labels
		p.ExcludeNode = "a"
		p.Spread = spreadOver(zone, func(c *spec.SpreadConstraint) { c.MaxSkew = maxSkew })
		if got := CanMove(nodes, []Pod{p, p}); got[0] != want || got[1] != want {
			t.Errorf("maxSkew %d: got %v, want %t twice", maxSkew, got, want)
		}
	}
}
