package agentapi

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// member stores a node that is part of the pod network and has the given pod CIDR.
func (w *world) member(name, address, cidr string) {
	w.put(store.Key{Family: store.NodeInfo, Name: name}, &spec.NodeInfo{Address: address, Network: spec.NetworkHostGW})
	w.put(store.Key{Family: store.NodeNetworks, Name: name}, &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix(cidr)})
}

// connectInNetwork opens a session as a node of the pod network.
func (w *world) connectInNetwork(number int64) *agent {
	w.t.Helper()
	stream, err := w.client.Connect(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	a := &agent{w, number, stream}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: &agentv1.Hello{
		Node: "node-1", DataDirId: "i", BootId: "b", Session: number, Version: "0.1.0",
		Info: &musterv1.NodeInfo{Address: "192.0.2.1", Network: musterv1.NetworkMode_NETWORK_MODE_HOST_GW},
	}}})
	if a.recv().GetWelcome() == nil {
		w.t.Fatal("the first message is not Welcome")
	}
	return a
}

// network reads one Network message and returns a summary of it.
func (a *agent) network() string {
	a.w.t.Helper()
	m := a.recv().GetNetwork()
	if m == nil {
		a.w.t.Fatal("the message is not about the network")
	}
	var nodes []string
	for _, n := range m.GetNodes() {
		nodes = append(nodes, n.GetNode()+" "+n.GetPodCidr()+" via "+n.GetAddress())
	}
	return fmt.Sprintf("full %v own %q of %s nodes [%s] removed %v",
		m.GetFull(), m.GetPodCidr(), m.GetClusterCidr(), strings.Join(nodes, ", "), m.GetRemoved())
}

func (a *agent) expect(want string) {
	a.w.t.Helper()
	if got := a.network(); got != want {
		a.w.t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestNetworkIsSentInFullAndThenAsChanges(t *testing.T) {
	w := serve(t)
	w.d.cfg.PodCIDR = netip.MustParsePrefix("10.77.0.0/16")
	w.member("node-2", "192.0.2.2", "10.77.2.0/24")
	w.put(store.Key{Family: store.NodeInfo, Name: "plain"}, &spec.NodeInfo{Address: "192.0.2.9"})
	a := w.connectInNetwork(1)
	a.expect(`full true own "" of 10.77.0.0/16 nodes [node-2 10.77.2.0/24 via 192.0.2.2] removed []`)
	a.full()
	w.put(store.Key{Family: store.NodeNetworks, Name: "node-1"}, &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix("10.77.1.0/24")})
	a.expect(`full false own "10.77.1.0/24" of 10.77.0.0/16 nodes [] removed []`)
	w.put(store.Key{Family: store.NodeNetworks, Name: "node-3"}, &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix("10.77.3.0/24")})
	w.put(store.Key{Family: store.NodeInfo, Name: "node-3"}, &spec.NodeInfo{Address: "192.0.2.3", Network: spec.NetworkHostGW})
	a.expect(`full false own "10.77.1.0/24" of 10.77.0.0/16 nodes [node-3 10.77.3.0/24 via 192.0.2.3] removed []`)
	// A new address is sent, but other changes to the node info are not.
	w.put(store.Key{Family: store.NodeInfo, Name: "node-3"}, &spec.NodeInfo{Address: "192.0.2.3", Network: spec.NetworkHostGW, Kernel: "x"})
	w.put(store.Key{Family: store.NodeInfo, Name: "node-2"}, &spec.NodeInfo{Address: "192.0.2.22", Network: spec.NetworkHostGW})
	a.expect(`full false own "10.77.1.0/24" of 10.77.0.0/16 nodes [node-2 10.77.2.0/24 via 192.0.2.22] removed []`)
	w.put(store.Key{Family: store.NodeInfo, Name: "node-2"}, &spec.NodeInfo{Address: "192.0.2.22", Network: spec.NetworkNone})
	a.expect(`full false own "10.77.1.0/24" of 10.77.0.0/16 nodes [] removed [node-2]`)
	w.put(store.Key{Family: store.NodeNetworks, Name: "node-3"}, nil)
	a.expect(`full false own "10.77.1.0/24" of 10.77.0.0/16 nodes [] removed [node-3]`)

	// A new session gets all routes again. A node outside the pod network gets no routes.
	w.connectInNetwork(2).expect(`full true own "10.77.1.0/24" of 10.77.0.0/16 nodes [] removed []`)
	w.connect(3).open()
}

func TestALargeNetworkComesInParts(t *testing.T) {
	w := serve(t)
	w.d.cfg.PodCIDR = netip.MustParsePrefix("10.0.0.0/8")
	const nodes = 2*wire.MaxChunkObjects + 5
	for i := 0; i < nodes; i += 50 {
		var txn store.Txn
		for j := i; j < min(i+50, nodes); j++ {
			name := fmt.Sprintf("n%05d", j)
			txn.Then = append(txn.Then,
				store.Write{
					Key: store.Key{Family: store.NodeInfo, Name: name}, Value: &spec.NodeInfo{Address: "192.0.2.2", Network: spec.NetworkHostGW},
				},
				store.Write{
					Key: store.Key{Family: store.NodeNetworks, Name: name}, Value: &spec.NodeNetwork{
						PodCIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(j >> 8), byte(j), 0}), 24),
					},
				})
		}
		rev, err := w.store.Commit(t.Context(), txn)
		if err == nil {
			err = w.cache.Wait(t.Context(), rev)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	a := w.connectInNetwork(1)
	seen := map[string]bool{}
	for i, want := range []int{wire.MaxChunkObjects, wire.MaxChunkObjects, 5} {
		m := a.recv().GetNetwork()
		for _, n := range m.GetNodes() {
			seen[n.GetNode()] = true
		}
		if len(m.GetNodes()) != want || !m.GetFull() || m.GetMore() != (i < 2) {
			t.Errorf("part %d has %d nodes, full %v, more %v", i, len(m.GetNodes()), m.GetFull(), m.GetMore())
		}
	}
	if len(seen) != nodes {
		t.Errorf("%d nodes, want %d", len(seen), nodes)
	}
}

func TestSettingsAdmitNodesOutsideThePodNetworkAndAreSentOnlyAfterAChange(t *testing.T) {
	w := serve(t)
	restricted := netmode.Record{Mode: spec.PodNetworkDirect, Restricted: true}
	w.podNetwork.Store(&netmode.State{Record: restricted, AccessFrom: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	w.put(store.Key{Family: store.NodeInfo, Name: "outpost"}, &spec.NodeInfo{Address: "192.0.2.8", Outpost: true})
	a := w.connectInNetwork(1)
	expect := func(want string) {
		t.Helper()
		if got := strings.Join(a.recv().GetNetwork().GetSettings().GetAccessFrom(), " "); got != want {
			t.Fatalf("got access from %q, want %q", got, want)
		}
	}
	expect("10.0.0.0/8")
	a.full()
	w.put(store.Key{Family: store.NodeInfo, Name: "plain"}, &spec.NodeInfo{Address: "192.0.2.9"})
	expect("10.0.0.0/8 192.0.2.9/32")
	w.member("node-2", "192.0.2.2", "10.77.2.0/24")
	expect("")
	w.podNetwork.Store(&netmode.State{Record: restricted})
	w.d.WakeAll()
	expect("192.0.2.9/32")
}

func TestVXLANRefusesAnOlderAgentButNoOutpost(t *testing.T) {
	w := serve(t)
	refused := func(err error) bool { return strings.Contains(fmt.Sprint(err), netmode.Refusal) }
	early := w.connect(1)
	early.open()
	w.podNetwork.Store(&netmode.State{Record: netmode.Record{Mode: spec.PodNetworkVXLAN}})
	w.d.WakeAll()
	if _, err := early.stream.Recv(); !refused(err) {
		t.Errorf("an open session: %v", err)
	}
	if _, err := w.connect(2).stream.Recv(); !refused(err) {
		t.Errorf("a new session: %v", err)
	}
	for req, want := range map[*agentv1.JoinRequest]bool{{}: true, {Outpost: true}: false, {Capability: int32(spec.OwnCapability)}: false} {
		if _, err := w.client.Join(t.Context(), req); refused(err) != want {
			t.Errorf("the join {%v}: %v", req, err)
		}
	}
}
