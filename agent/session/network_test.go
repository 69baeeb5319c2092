package session

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
)

func (l *link) network(n *agentv1.Network) {
	l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Network{Network: n}})
	synctest.Wait()
}

func member(name, cidr string) *agentv1.NetworkNode {
	return &agentv1.NetworkNode{Node: name, Address: "192.0.2.9", PodCidr: cidr}
}

func TestEachNetworkUpdateDeliversWholeNetwork(t *testing.T) {
	var delivered []string
	withSession(t, func(w *world) {
		w.network = func(n Network) {
			var nodes []string
			for _, m := range n.Nodes {
				nodes = append(nodes, fmt.Sprintf("%s=%s@%s", m.Node, m.PodCIDR, m.Address))
			}
			delivered = append(delivered, fmt.Sprintf("%s of %s: %s", n.PodCIDR, n.ClusterCIDR, strings.Join(nodes, " ")))
		}
	}, func(w *world) {
		l := w.link(1)
		const all = "10.77.0.0/16"
		l.network(&agentv1.Network{ClusterCidr: all, Full: true, More: true, Nodes: []*agentv1.NetworkNode{member("c", "10.77.3.0/24")}})
		l.network(&agentv1.Network{ClusterCidr: all, Full: true, Nodes: []*agentv1.NetworkNode{member("b", "10.77.2.0/24")}})
		l.network(&agentv1.Network{
			ClusterCidr: all, PodCidr: "10.77.1.0/24", Nodes: []*agentv1.NetworkNode{member("b", "10.77.4.0/24")}, Removed: []string{"c", "x"},
		})
		// If an update is split into several messages, it is delivered after the last message.
		l.network(&agentv1.Network{
			ClusterCidr: all, PodCidr: "10.77.1.0/24", Nodes: []*agentv1.NetworkNode{member("d", "10.77.5.0/24")}, More: true,
		})
		l.network(&agentv1.Network{ClusterCidr: all, PodCidr: "10.77.1.0/24", Removed: []string{"b"}})
		// A new session forgets the nodes that the previous session received.
		l.ended <- status.Error(codes.Unavailable, "restart")
		time.Sleep(time.Second)
		w.link(2).network(&agentv1.Network{ClusterCidr: all, PodCidr: "10.77.1.0/24", Full: true})
	})
	want := []string{
		"invalid Prefix of 10.77.0.0/16: b=10.77.2.0/24@192.0.2.9 c=10.77.3.0/24@192.0.2.9",
		"10.77.1.0/24 of 10.77.0.0/16: b=10.77.4.0/24@192.0.2.9",
		"10.77.1.0/24 of 10.77.0.0/16: d=10.77.5.0/24@192.0.2.9",
		"10.77.1.0/24 of 10.77.0.0/16: ",
	}
	if got := strings.Join(delivered, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant\n%s", got, strings.Join(want, "\n"))
	}
}

func TestInvalidNetworkUpdateIsRefused(t *testing.T) {
	for name, tc := range map[string]struct {
		n    *agentv1.Network
		says string
	}{
		"an update before the full sync": {&agentv1.Network{}, "before the full sync"},
		"invalid pod CIDR":               {&agentv1.Network{Full: true, PodCidr: "x"}, "pod_cidr"},
		"invalid cluster CIDR":           {&agentv1.Network{Full: true, ClusterCidr: "10.0.0.0"}, "cluster_cidr"},
	} {
		t.Run(name, func(t *testing.T) {
			var p networkParts
			if _, _, err := p.gather(tc.n); err == nil || !strings.Contains(err.Error(), tc.says) {
				t.Errorf("%v, want %q", err, tc.says)
			}
		})
	}
}

func TestInvalidEntryOfTheNetworkCostsOnlyItself(t *testing.T) {
	for says, m := range map[string]*agentv1.Network{
		"node a: address":   {Nodes: []*agentv1.NetworkNode{{Node: "a", Address: "x", PodCidr: "10.77.1.0/24"}}},
		"node a: pod_cidr":  {Nodes: []*agentv1.NetworkNode{{Node: "a", Address: "192.0.2.1", PodCidr: "x"}}},
		"allow_probe_hosts": {AllowProbeHosts: []string{"x"}},
	} {
		var p networkParts
		m.Full = true
		m.Nodes = append(m.Nodes, member("b", "10.77.2.0/24"))
		whole, dropped, err := p.gather(m)
		if !whole || err != nil || !strings.Contains(fmt.Sprint(dropped), says) || len(p.network().Nodes) != 1 {
			t.Errorf("%s: got %+v, %v, %v", says, p.network(), dropped, err)
		}
	}
}

func TestNodesOfTheNetworkAreBounded(t *testing.T) {
	var p networkParts
	m := &agentv1.Network{Full: true, More: true}
	for i := range maxNetworkNodes {
		m.Nodes = append(m.Nodes, member(fmt.Sprint(i), "10.0.0.0/24"))
	}
	if _, _, err := p.gather(m); err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.gather(&agentv1.Network{Nodes: []*agentv1.NetworkNode{member("one more", "10.0.0.0/24")}}); err == nil {
		t.Error("one node too many was accepted")
	}
}
