package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
)

// dropForwarding gives a host a forward chain with the policy drop.
func (c *Cluster) dropForwarding(host string) (repair func()) {
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: "wall"}
	change := func(f func(*nftables.Conn)) {
		if err := c.net.Do(host, func() error {
			conn := new(nftables.Conn)
			f(conn)
			return conn.Flush()
		}); err != nil {
			c.t.Fatal(err)
		}
	}
	change(func(conn *nftables.Conn) {
		conn.AddChain(&nftables.Chain{
			Table: conn.AddTable(table), Name: "forward", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward,
			Priority: nftables.ChainPriorityFilter, Policy: new(nftables.ChainPolicyDrop),
		})
	})
	return func() { change(func(conn *nftables.Conn) { conn.DelTable(table) }) }
}

func TestOnHostsNodeBehindFirewallSaysSoAndGetsNoPods(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 0, OnHosts(t, 1))
	repair := c.dropForwarding(onlyNode)
	const sleeper = `containers: [{name: main, command: [sleep, "3600"]}], terminationGracePeriodSeconds: 0`
	c.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: own}, spec: {` + sleeper + `}}`)
	c.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: host}, spec: {hostNetwork: true, ` + sleeper + `}}`)
	c.StartAgent(onlyNode)
	shows := func(command, want string) {
		t.Helper()
		c.Eventually(time.Minute, command+" shows "+want, func() bool {
			out, _ := c.Try(strings.Fields(command)...)
			return strings.Contains(out, want)
		})
	}
	shows("status", "ufw route allow from 10.77.0.0/16")
	shows("describe node "+onlyNode, "NetworkUnavailable:")
	shows("get nodes", "Ready,NetworkUnavailable")
	shows("get events", "NetworkNotReady")
	shows("why own", "pod network is unavailable")
	shows("get pod host", "Running")
	if node := c.Pod("own").Spec.NodeName; node != "" {
		t.Errorf("the pod that needs the network is on %s", node)
	}

	repair()
	shows("get pod own", "Running")
	shows("get events", "NetworkReady")
	if out := c.Muster("status"); strings.Contains(out, "pod network") {
		t.Errorf("the status still has the warning:\n%s", out)
	}
}
