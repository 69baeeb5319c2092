package cluster

import (
	"strings"
	"testing"
	"time"
)

// outages lists how long the coordinator is cut off from the network, with one entry per round of
// the test. For comparison, the lease lasts 10 s. A normal run uses only the first three entries,
// and "make soak" uses all of them.
var outages = []time.Duration{
	5 * time.Second, 13 * time.Second, 25 * time.Second, 60 * time.Second, 8 * time.Second,
	11 * time.Second, 15 * time.Second, 20 * time.Second,
	40 * time.Second, 30 * time.Second,
}

// The two cases are not subtests, because those would start after all other parallel tests, and
// they are the longest.
func TestOnHostsCoordinatorNetworkOutageMovesNoPod(t *testing.T) { testNetworkOutage(t, 6) }

func TestOnHostsCoordinatorNetworkOutageMovesNoPodToAColocatedAgent(t *testing.T) {
	onlyInSoak(t)
	testNetworkOutage(t, 7, WithColocatedAgent("node-7"))
}

func testNetworkOutage(t *testing.T, nodes int, opts ...Option) {
	Binary(t)
	t.Parallel()
	c := Start(t, nodes, append(opts, OnHosts(t, 6), WithLease(10*time.Second, 10*time.Second))...)
	c.Apply(sleepers("web", 12))
	c.Eventually(60*time.Second, "12 pods are ready", func() bool { return c.running("app=web", 12) })
	before := c.instances("app=web")
	for i := range max(3, rounds(t)) {
		outage := outages[i%len(outages)]
		c.net.Cut("coordinator")
		time.Sleep(outage)
		status := c.Muster("status")
		c.net.Heal("coordinator")
		took := c.Eventually(40*time.Second, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == nodes })
		c.Throughout(6*time.Second, "pods are unchanged: "+before, func() bool { return c.instances("app=web") == before })
		if outage > 5*time.Second && !strings.Contains(status, "FROZEN: this coordinator reaches 0 of 6 other machines") {
			t.Errorf("after %v without a network the status is\n%s", outage, status)
		}
		t.Logf("round %d: %v without a network, all nodes Ready after %v", i+1, outage, took.Round(time.Millisecond))
	}
	if moved := c.Muster("get", "failovers"); strings.Contains(moved, "web-") {
		t.Errorf("pods have moved:\n%s", moved)
	}
	c.KillMachine("node-2")
	took := c.Eventually(30*time.Second, "12 pods are ready on the other nodes", func() bool {
		for _, p := range c.Pods("app=web") {
			if p.Spec.NodeName == "node-2" {
				return false
			}
		}
		return c.running("app=web", 12)
	})
	t.Logf("a machine lost after that: its pods moved in %v\n%s", took.Round(time.Millisecond), c.Muster("get", "failovers"))
}
