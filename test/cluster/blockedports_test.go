package cluster

import (
	"encoding/binary"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/test/bench/simhost"
)

// quickLoss limits the time until witnesses have confirmed a loss. It is far below switchedLease.
const quickLoss = 8 * time.Second

// mustFailOver cuts the power of the nodes. They must be Lost within the limit, and the
// Deployment's pods must run on other nodes.
func (s *switched) mustFailOver(limit time.Duration, firewall []simhost.Rule, nodes ...string) {
	s.t.Helper()
	if took := s.powerOff(firewall, nodes...); took > limit {
		s.t.Errorf("%v are Lost after %v, want at most %v", nodes, took, limit)
	}
	s.await("all pods run on other nodes", func() bool { return s.running("app=fast", len(s.names)) })
}

// startFastPods creates a Deployment with as many pods as there are nodes.
func (s *switched) startFastPods() {
	s.t.Helper()
	s.Apply(strings.Replace(sleepers("fast", len(s.names)), alwaysReady, "", 1))
	s.await("all pods run", func() bool { return s.running("app=fast", len(s.names)) })
}

// testBlockedGossip blocks a path of the gossip for all nodes. The condition NetworkBlocked must
// contain the cause and the remedy.
func testBlockedGossip(t *testing.T, cause, remedy string, firewall ...simhost.Rule) {
	s := startSwitched(t, switchedConfig{nodes: 6, firewall: firewall})
	s.startFastPods()
	s.awaitBlocked(cause, s.names...)
	s.mustPrint("describe node node-1", "NetworkBlocked", cause, remedy)
	s.mustPrint("status", "6 Ready", "the network is blocked for the nodes", remedy)
	s.mustContain(s.awaitAlerts(1, "NodeNetworkBlocked"), append([]string{cause, remedy}, s.names...)...)

	s.mustFailOver(quickLoss, firewall, "node-1")
	s.net.SetFirewall(firewall...)
	s.net.Boot("node-1")
	s.startAgent("node-1")
	s.awaitVerdict(verdictReady, s.names...)
	s.mustFailOver(quickLoss, firewall, "node-4", "node-5", "node-6")
}

func TestOnHostsBlockedUDPToTheCoordinatorIsReportedAndDelaysNoFailover(t *testing.T) {
	onlyInSoak(t)
	rule := simhost.Rule{Protocol: simhost.UDP, Port: coordinatorGossipPort}
	testBlockedGossip(t, "does not answer the coordinator", "allow UDP to port 7706", rule)
}

func TestOnHostsEachBlockedPathOfTheGossipIsReportedAndDelaysNoFailover(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	allowTunnel := simhost.Rule{Protocol: simhost.UDP, Port: spec.TunnelPort, Allow: true}
	for _, tc := range []struct {
		name          string
		rule          simhost.Rule
		cause, remedy string
	}{
		{"all other UDP", simhost.Rule{Protocol: simhost.UDP}, "UDP port 7702 (gossip) does not answer", "allow UDP to port 7706"},
		{"TCP to the agents", simhost.Rule{Protocol: simhost.TCP, Port: agentGossipPort}, "TCP port 7702 (gossip)", "from all machines"},
		{"TCP to the coordinator", simhost.Rule{Protocol: simhost.TCP, Port: coordinatorGossipPort}, "TCP port 7706", "allow TCP port 7706"},
		{"large datagrams", simhost.Rule{Protocol: simhost.UDP, LargerThan: 1200}, "answers only small packets", "MTU"},
	} {
		t.Run(tc.name, func(t *testing.T) { testBlockedGossip(t, tc.cause, tc.remedy, allowTunnel, tc.rule) })
	}
	t.Run("large packets between the nodes", func(t *testing.T) {
		testBlockedGossip(t, "the pod network answer only small packets", "MTU",
			simhost.Rule{From: "coordinator", Allow: true}, simhost.Rule{To: "coordinator", Allow: true}, simhost.Rule{LargerThan: 1200})
	})
}

func dropGuardPort(node string) simhost.Rule {
	return simhost.Rule{To: node, Protocol: simhost.TCP, Port: guardPort}
}

// mustKeepPodsDuringRestart stops an agent, and starts it 3 s later. The pods of the Service web
// must stay as they are.
func (s *switched) mustKeepPodsDuringRestart(node string, signal syscall.Signal) {
	s.t.Helper()
	undisturbed := func() bool {
		status := s.statuses()[node]
		if status.GetVerdict() == verdictLost || status.GetPodsNotReady() {
			s.t.Fatalf("after the signal %q, %s has %v", signal, node, status)
		}
		return status.GetVerdict() == verdictReady
	}
	s.signal(signal, s.Process(node).Pid())
	s.Process(node).Wait(s.t, machinesPatience)
	poll(3*time.Second, slowPoll, func() bool {
		undisturbed()
		return false
	})
	s.t.Logf("3s after the signal %q, %s has %v", signal, node, s.statuses()[node].GetVerdict())
	if got := s.endpoints("web"); got != len(s.names) {
		s.t.Errorf("the Service has %d endpoints, want %d", got, len(s.names))
	}
	s.startAgent(node)
	s.await(node+" has a new session", func() bool {
		n := pollCall(s.api.Nodes.GetNode, &musterv1.GetNodeRequest{Name: node}).GetNode()
		return undisturbed() && n.GetSessionUp()
	})
}

// keepPods returns a function that checks that no pod has moved or restarted since this call.
func (s *switched) keepPods() (check func()) {
	before := s.instances("")
	return func() {
		s.t.Helper()
		if after := s.instances(""); after != before {
			s.t.Errorf("the pods were\n%sand are\n%s", before, after)
		}
	}
}

func TestOnHostsAgentRestartKeepsPodsIfTheGuardPortIsDropped(t *testing.T) {
	s := startSwitched(t, switchedConfig{nodes: 4, firewall: []simhost.Rule{dropGuardPort("node-1")}})
	s.startFastPods()
	s.startWeb()
	s.awaitTestedPaths()
	defer s.keepPods()()
	// The leader has seen these two ports work, and has no time to notice the new rule.
	s.net.SetFirewall(dropGuardPort("node-1"), dropGuardPort("node-2"))
	s.mustKeepPodsDuringRestart("node-2", syscall.SIGTERM)
	s.net.SetFirewall(dropGuardPort(""))
	s.mustKeepPodsDuringRestart("node-3", syscall.SIGKILL)

	s.mustKeepPodsDuringRestart("node-1", syscall.SIGTERM)
	s.mustKeepPodsDuringRestart("node-1", syscall.SIGKILL)
	s.awaitBlocked("TCP port 7704 (guard) does not answer", "node-1")
}

// rejectGuardPort makes a host answer connections to its guard with a reset. The rule is in the
// host, because many kernels can't reject a packet on a bridge.
func (s *switched) rejectGuardPort(host string) {
	s.t.Helper()
	s.noError(s.net.Do(host, func() error {
		conn := &nftables.Conn{}
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "firewall"})
		chain := conn.AddChain(&nftables.Chain{
			Name: "input", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter,
		})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, guardPort)},
			&expr.Reject{Type: unix.NFT_REJECT_TCP_RST},
		}})
		return conn.Flush()
	}))
}

// The leader must know the rule before the restart. Otherwise a refusal means that no process of
// muster is left.
func TestOnHostsAgentRestartKeepsPodsIfTheGuardPortIsRejected(t *testing.T) {
	onlyInSoak(t)
	s := startSwitched(t, switchedConfig{nodes: 4})
	s.startFastPods()
	s.startWeb()
	defer s.keepPods()()
	for _, node := range s.names {
		s.rejectGuardPort(node)
	}
	s.awaitBlocked("TCP port 7704 (guard) refuses connections", s.names...)
	s.mustKeepPodsDuringRestart("node-1", syscall.SIGTERM)
	s.mustKeepPodsDuringRestart("node-2", syscall.SIGKILL)
}

// A silent guard proves nothing here, so the failover may wait for the lease.
func TestOnHostsDeadMachineFailsOverIfTheGuardPortIsDropped(t *testing.T) {
	onlyInSoak(t)
	firewall := []simhost.Rule{dropGuardPort("")}
	s := startSwitched(t, switchedConfig{nodes: 4, firewall: firewall})
	s.startFastPods()
	s.awaitBlocked("TCP port 7704 (guard) does not answer", s.names...)
	s.mustFailOver(2*switchedLease, firewall, "node-1")
}

// Most of the first witnesses of each node have died with it.
func TestOnHostsMostMachinesAreLostQuicklyAfterAPowerCut(t *testing.T) {
	s := startSwitched(t, switchedConfig{nodes: pick(t, 10, 30), alone: soak(t)})
	s.awaitTestedPaths()
	dead := s.names[:pick(t, 7, 16)]
	limit := pick(t, switchedLease*3/4, 5*time.Second)
	if took := s.powerOff(nil, dead...); took > limit {
		t.Errorf("the last node is Lost after %v, want at most %v", took, limit)
	}
	s.mustBeReady(s.except(dead...)...)
}
