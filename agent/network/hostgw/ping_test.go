package hostgw

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestPingPodsTakesThePathOfPods(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	setCluster(t, hosts)
	from, to := hosts[0], hosts[1]
	pods := cluster(hosts, 1).Own
	if got := from.net.PingPods(t.Context(), pods, false, time.Second); got != spec.PathUntested {
		t.Errorf("before the self-test: %q, want no evidence", got)
	}
	for _, h := range hosts {
		h.selfTest()
		h.awaitResult()
	}
	const forward = "type filter hook forward priority 0; iifname eth0 "
	for _, c := range []struct {
		rule        string
		small, full spec.PathOutcome
	}{
		{"type filter hook input priority 0; iifname eth0 drop", spec.PathAnswered, spec.PathAnswered},
		{forward + "drop", spec.PathSilent, spec.PathSilent},
		{forward + "reject", spec.PathSilent, spec.PathSilent},
		{forward + "ip length > 1399 drop", spec.PathAnswered, spec.PathSilent}, // the MTU is 1400
	} {
		to.run("nft", "flush ruleset inet; add table inet wall; add chain inet wall c { "+c.rule+"; }")
		eventually(t, 20*time.Second, func() error {
			small := from.net.PingPods(t.Context(), pods, false, 200*time.Millisecond)
			full := from.net.PingPods(t.Context(), pods, true, 200*time.Millisecond)
			if small != c.small || full != c.full {
				return fmt.Errorf("with %q: got %q and %q, want %q and %q", c.rule, small, full, c.small, c.full)
			}
			return nil
		})
	}
}
