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
		small, full spec.NodePathOutcome
	}{
		{"type filter hook input priority 0; iifname eth0 drop", spec.PathAnswered, spec.PathAnswered},
		{forward + "drop", spec.PathSilent, spec.PathSilent},
		{forward + "meta l4proto icmp drop", spec.PathAnswered, spec.PathAnswered},
		{forward + "meta l4proto != icmp drop", spec.PathSilent, spec.PathSilent},
		{forward + "reject with tcp reset", spec.PathRefused, spec.PathRefused},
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

func TestPingPodsPassesBetweenDifferentMTUs(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	if err := hosts[1].handle.LinkSetMTU(hosts[1].link("eth0"), 1280); err != nil {
		t.Fatal(err)
	}
	setCluster(t, hosts)
	for _, h := range hosts {
		h.selfTest()
		h.awaitResult()
	}
	for i, h := range hosts {
		if got := h.net.PingPods(t.Context(), cluster(hosts, 1-i).Own, true, 10*time.Second); got != spec.PathAnswered {
			t.Errorf("from host %d: %q", i, got)
		}
	}
}

func TestIdleConnectionsDoNotMakeANodeUnreachable(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 1)
	setCluster(t, hosts)
	h := hosts[0]
	h.selfTest()
	h.awaitResult()
	for i := range 2 * maxEchoes {
		conn, got := h.net.dialEcho(t.Context(), selfTestAddress(cluster(hosts, 0).Own, 1))
		if got != spec.PathAnswered {
			t.Fatalf("connection %d: %q", i, got)
		}
		t.Cleanup(func() { abort(conn) })
	}
}
