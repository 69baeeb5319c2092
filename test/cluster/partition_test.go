package cluster

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/test/bench/simhost"
)

const (
	// cutNode is the node that the tests cut off.
	cutNode = "node-6"
	// maxFailingTime limits how long after a cut a request to a Service may fail.
	maxFailingTime = 25 * time.Second
	// verdictTime is well above the time from a cut to the verdict Partitioned.
	verdictTime = 40 * time.Second
)

// stayingPods has one pod of each kind that must keep running on a Partitioned node, and a Service
// whose only endpoint is there.
var stayingPods = `---
{apiVersion: v1, kind: Service, metadata: {name: pinned}, spec: {selector: {app: pinned}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: pinned, labels: {app: pinned}},
  spec: {nodeName: ` + cutNode + `, containers: [{name: main, command: [sleep, "1000000"]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: settled, annotations: {muster.dev/failover: stay}},
  spec: {containers: [{name: main, command: [sleep, "1000000"]}]}}
` + jobOf("name: batch", "", "exec sleep 1000000")

// partitionTest is a cluster with the Service web. cutNode also runs stayingPods, the Deployment
// fast and the fenced pod single.
type partitionTest struct {
	*switched
	writers *Writers
	// staying is what stayingContainers has returned before the cut.
	staying string
}

func startPartitionTest(s *switched) *partitionTest {
	s.t.Helper()
	p := &partitionTest{switched: s, writers: s.NewWriters("counter")}
	others := s.except(cutNode)
	s.Muster(append([]string{"cordon"}, others...)...)
	// The fenced pod writes slowly, to save CPU time.
	single := strings.Replace(p.writers.Manifest("single"), "sleep 0.02", "sleep 0.2", 1)
	s.Apply(single + "---\n" + strings.Replace(sleepers("fast", 1), alwaysReady, "", 1) + stayingPods)
	s.await("five pods run on "+cutNode, func() bool { return s.running("", 5) })
	s.Muster(append([]string{"uncordon"}, others...)...)
	s.startWeb()
	s.awaitTestedPaths()
	p.staying = p.stayingContainers()
	return p
}

// stayingContainers describes the running containers of all pods that must not move.
func (p *partitionTest) stayingContainers() (text string) {
	for _, pod := range p.Pods("") {
		name := pod.Metadata.Name
		if name == "single" || strings.HasPrefix(name, "fast-") || strings.HasPrefix(name, "late-") {
			continue
		}
		for _, status := range pod.Status.ContainerStatuses {
			text += fmt.Sprintf("%s on %s: %s running=%v\n", name, pod.Spec.NodeName, status.ContainerID, status.State["running"] != nil)
		}
	}
	return text
}

func (p *partitionTest) mustKeepStayingPods() {
	p.t.Helper()
	if now := p.stayingContainers(); now != p.staying {
		p.t.Errorf("the pods were\n%sand are\n%s", p.staying, now)
	}
}

// mustNotHaveMoved checks that all pods still run where they have started.
func (p *partitionTest) mustNotHaveMoved() {
	p.t.Helper()
	p.mustKeepStayingPods()
	for _, pod := range append(p.Pods("app=fast"), p.Pod("single")) {
		runs := pod.Status.Phase == "Running" && pod.Metadata.DeletionTimestamp == ""
		if !runs || pod.Spec.NodeName != cutNode {
			p.t.Errorf("%s is %s on %q, want it to run on %s", pod.Metadata.Name, pod.Status.Phase, pod.Spec.NodeName, cutNode)
		}
	}
	if epochs := p.mustHaveOneWriter(p.writers); len(epochs) != 1 {
		p.t.Errorf("the fenced pod has the epochs %v, want one", epochs)
	}
}

// cutOff applies the rules, and sends requests from the other nodes until the group is Partitioned
// and the callback has returned.
func (p *partitionTest) cutOff(rules []simhost.Rule, group []string, then func()) {
	p.t.Helper()
	p.mustLoseTraffic(func() { p.net.SetFirewall(rules...) }, maxFailingTime, group, then)
}

// mustLoseTraffic is like cutOff for any fault. No request may fail later than the limit.
func (p *partitionTest) mustLoseTraffic(fault func(), limit time.Duration, group []string, then func()) {
	p.t.Helper()
	others := p.except(group...)
	var hosts []string
	for _, node := range others {
		hosts = append(hosts, p.hostName(node))
	}
	fault()
	cut := time.Now()
	sent, failed := serviceCluster{p.Cluster}.requestsEvery(100*time.Millisecond, webAddress, hosts, func() {
		p.await(fmt.Sprint(group, " are Partitioned"), func() bool {
			p.mustBeReady(others...)
			return p.have(verdictPartitioned, group...)
		})
		then()
	})
	var last time.Duration
	var lastErr error
	for start, err := range failed {
		if start.Sub(cut) > last {
			last = start.Sub(cut)
			lastErr = err
		}
	}
	p.t.Logf("%d of %d requests failed, the last one %v after the cut: %v", len(failed), sent, last.Round(100*time.Millisecond), lastErr)
	if len(failed) == 0 || last > limit {
		p.t.Errorf("want failed requests, but none later than %v after the cut", limit)
	}
}

// awaitMoves waits until the fast and the fenced pod run outside the group.
func (p *partitionTest) awaitMoves(group ...string) {
	p.t.Helper()
	p.await("the fenced pod writes from another node", func() bool {
		p.mustBeReady(p.except(group...)...)
		return len(p.mustHaveOneWriter(p.writers)) == 2
	})
	p.await("both pods are ready on other nodes", func() bool {
		pods := append(p.Pods("app=fast"), p.Pod("single"))
		return len(pods) == 2 && !slices.ContainsFunc(pods, func(pod Pod) bool {
			return !pod.Ready() || slices.Contains(group, pod.Spec.NodeName)
		})
	})
	p.mustKeepStayingPods()
}

// repair removes all rules, and waits until the cluster is as before the cut.
func (p *partitionTest) repair() {
	p.t.Helper()
	p.net.SetFirewall()
	p.awaitVerdict(verdictReady, p.names...)
	p.awaitEndpoints("web", len(p.names))
	p.mustKeepStayingPods()
	p.mustHaveOneWriter(p.writers)
}

func TestOnHostsNodeThatNoOtherNodeReachesLosesItsTrafficAndItsPods(t *testing.T) {
	p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
	p.cutOff(p.isolate(cutNode), []string{cutNode}, func() {
		verdict := time.Now()
		p.awaitEndpoints("web", 5)
		p.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: late-pod},
  spec: {nodeSelector: {kubernetes.io/hostname: ` + cutNode + `}, containers: [{name: main, command: [sleep, "1000000"]}]}}`)
		p.mustPrint("describe node "+cutNode, "Partitioned", "gossip", "witnesses")
		p.mustPrint("why pod/pinned", cutNode, "gossip", "witnesses")
		p.mustPrint("status", "1 Partitioned", "can't reach node "+cutNode)

		p.awaitMoves(cutNode)
		if waited := time.Since(verdict); waited < 25*time.Second {
			t.Errorf("the pods have moved %v after the verdict, want about 30s", waited)
		}
		p.mustContain(p.awaitAlerts(1, "NodePartitioned"), cutNode, "pinned", "settled", "batch")
		p.mustPrint("get failovers", cutNode, "Partitioned")
		p.mustPrint("why pod/late-pod", "not scheduled", "1 not ready")
		if node := p.Pod("late-pod").Spec.NodeName; node != "" {
			t.Errorf("a new pod is bound to %s", node)
		}
		if p.endpoints("pinned") != 1 {
			t.Error("a Service has lost its last endpoint")
		}
	})
	p.repair()
	p.await("the new pod runs", func() bool { return p.Pod("late-pod").Status.Phase == "Running" })
}

func TestOnHostsEachKindOfCutMakesAMinorityPartitioned(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	alone := []string{cutNode}
	pair := []string{"node-5", cutNode}
	isolate := func(s *switched) []simhost.Rule { return s.isolate(cutNode) }
	for _, tc := range []struct {
		name         string
		group, older []string
		rules        func(*switched) []simhost.Rule
	}{
		{name: "only the API port is open", group: alone, rules: func(*switched) []simhost.Rule {
			return []simhost.Rule{
				{To: "coordinator", Protocol: simhost.TCP, Port: apiPort, Allow: true},
				{From: "coordinator", Protocol: simhost.TCP, SourcePort: apiPort, Allow: true},
				{From: cutNode},
				{To: cutNode},
			}
		}},
		{name: "packets to the node are dropped", group: alone, rules: func(*switched) []simhost.Rule {
			return []simhost.Rule{{From: "coordinator", Allow: true}, {To: cutNode}}
		}},
		{name: "packets from the node are dropped", group: alone, rules: func(*switched) []simhost.Rule {
			return []simhost.Rule{{To: "coordinator", Allow: true}, {From: cutNode}}
		}},
		{name: "two nodes reach only each other", group: pair, rules: func(s *switched) []simhost.Rule { return s.isolate(pair...) }},
		{name: "two other agents are older", group: alone, older: []string{"node-1", "node-2"}, rules: isolate},
		{name: "the agent of the node is older", group: alone, older: alone, rules: isolate},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6, older: tc.older}))
			p.cutOff(tc.rules(p.switched), tc.group, func() {
				p.awaitMoves(tc.group...)
				p.mustContain(p.awaitAlerts(len(tc.group), "NodePartitioned"), tc.group...)
			})
			p.repair()
		})
	}
}

func TestOnHostsTieBetweenGroupsOnlyRaisesAnAlert(t *testing.T) {
	onlyInSoak(t)
	p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
	p.net.SetFirewall(p.isolate("node-4", "node-5", cutNode)...)
	p.mustStayReady(verdictTime, p.names...)
	p.mustContain(p.awaitAlerts(1, "NodePartitioned"), "node-1, node-2 and node-3", "node-4, node-5 and node-6")
	p.mustPrint("status", "6 Ready", "groups")
	p.mustStayReady(verdictTime, p.names...)
	p.awaitAlerts(1, "NodePartitioned")
	p.awaitEndpoints("web", 6)
	p.mustNotHaveMoved()
	p.repair()
	p.await("the alert ends", func() bool { return len(p.alerts()) == 0 })
}

func TestOnHostsNodeThatIsStillReachedStaysReady(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	for name, rules := range map[string]func(*switched) []simhost.Rule{
		"only the ports of muster are blocked": func(*switched) (rules []simhost.Rule) {
			for _, protocol := range []simhost.Protocol{simhost.TCP, simhost.UDP} {
				for _, port := range []uint16{agentGossipPort, guardPort, coordinatorGossipPort} {
					rules = append(rules,
						simhost.Rule{To: cutNode, Protocol: protocol, Port: port},
						simhost.Rule{From: cutNode, Protocol: protocol, Port: port})
				}
			}
			return rules
		},
		"one other node reaches it": func(s *switched) []simhost.Rule {
			return s.cutBetween([]string{cutNode}, s.except(cutNode, "node-3"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
			p.net.SetFirewall(rules(p.switched)...)
			p.awaitBlocked("TCP port 7704", cutNode)
			p.mustStayReady(verdictTime, p.names...)
			p.mustPrint("status", "6 Ready", "the network is blocked", cutNode)
			p.awaitEndpoints("web", 6)
			p.mustNotHaveMoved()
			p.repair()
			p.await("no path is blocked", func() bool {
				return p.all(p.names, func(status *musterv1.NodeStatus) bool { return len(status.GetPaths().GetBlocked()) == 0 })
			})
		})
	}
}

func TestOnHostsPodsOfAPartitionedNodeRunUntilAnotherNodeHasRoom(t *testing.T) {
	onlyInSoak(t)
	p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
	p.Muster(append([]string{"cordon"}, p.except(cutNode)...)...)
	p.cutOff(p.isolate(cutNode), []string{cutNode}, func() {
		p.mustContain(p.awaitAlerts(1, "NodePartitioned"), "6 staying")
		p.mustPrint("why pod/single", cutNode)
		p.mustStayReady(10*time.Second, p.except(cutNode)...)
		p.mustNotHaveMoved()
		p.Muster("uncordon", "node-1")
		p.awaitMoves(cutNode)
	})
	p.repair()
}

func TestOnHostsPartitionedNodeThatDiesIsLostQuickly(t *testing.T) {
	onlyInSoak(t)
	p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
	rules := p.isolate(cutNode)
	p.cutOff(rules, []string{cutNode}, func() { p.mustStayReady(10*time.Second, p.except(cutNode)...) })
	if took := p.powerOff(rules, cutNode); took > quickLoss {
		p.t.Errorf("the node is Lost after %v, want at most %v", took, quickLoss)
	}
	p.await("the fenced pod writes from another node", func() bool { return len(p.mustHaveOneWriter(p.writers)) == 2 })
}

// addThreeNodes starts agents on three spare machines, and waits until all six nodes are Ready.
func (m *machines) addThreeNodes() *switched {
	m.t.Helper()
	token := m.token("--uses", "3")
	s := &switched{Cluster: m.Cluster, api: m.api}
	for i := range 6 {
		s.names = append(s.names, nodeName(i))
		if i >= 3 {
			m.runAgent(i, "--join", m.apiAddress(0), "--token", token)
		}
	}
	s.awaitVerdict(verdictReady, s.names...)
	return s
}

// isolateButForAPI is like isolate for coordinators that share their machines with nodes. Only the
// API port stays open.
func (s *switched) isolateButForAPI(node string) []simhost.Rule {
	return append([]simhost.Rule{
		{Protocol: simhost.TCP, Port: apiPort, Allow: true},
		{Protocol: simhost.TCP, SourcePort: apiPort, Allow: true},
	}, s.isolate(node)...)
}

func TestOnHostsNodeStaysPartitionedDuringATakeover(t *testing.T) {
	onlyInSoak(t)
	m := startThreeMachines(t, machinesConfig{spare: 3})
	s := m.addThreeNodes()
	m.repeatCommands = true
	p := startPartitionTest(s)
	leader := m.awaitHealthy()
	p.cutOff(p.isolateButForAPI(cutNode), []string{cutNode}, func() {
		killServer(m.Cluster, coordinatorName(leader))
		m.awaitLeader((leader+1)%3, (leader+2)%3)
		p.await("the fenced pod moves", func() bool {
			for name, status := range p.statuses() {
				if isPartitioned := status.GetVerdict() == verdictPartitioned; isPartitioned != (name == cutNode) {
					t.Fatalf("%s has %v", name, status)
				}
			}
			return len(p.mustHaveOneWriter(p.writers)) == 2
		})
		p.awaitMoves(cutNode)
		p.awaitAlerts(1, "NodePartitioned")
	})
	p.repair()
}

func dropTunnelPort(host string) simhost.Rule {
	return simhost.Rule{To: host, Protocol: simhost.UDP, Port: spec.TunnelPort}
}

func TestOnHostsOneOfThreeCoordinatorsLosesItsTrafficIfItsPodsAreUnreachable(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	for _, tc := range []struct {
		name, cause string
		limit       time.Duration
		fault       func(c *Cluster, host string)
	}{
		{"forwarding is dropped", "forward chain", maxFailingTime, func(c *Cluster, host string) { c.dropForwarding(host) }},
		{"the tunnel is blocked", "UDP port 7708", time.Minute, func(c *Cluster, host string) { c.net.SetFirewall(dropTunnelPort(host)) }},
		{"large packets are dropped", "MTU", time.Minute, func(c *Cluster, host string) {
			c.net.SetFirewall(simhost.Rule{To: host, Protocol: simhost.UDP, LargerThan: 1200})
		}},
		{"DNS and the packets from the tunnel are rejected", "pod network", time.Minute, func(c *Cluster, host string) {
			const rules = `table ip wall {
				chain dns { type filter hook input priority 0; udp dport 53 reject; }
				chain pods { type filter hook forward priority 0; iifname "muster-v*" ct state new reject; }
			}`
			c.noError(c.net.Do(host, exec.CommandContext(c.t.Context(), "nft", rules).Run))
		}},
		{"only the API port is open", "witnesses", maxFailingTime, func(c *Cluster, host string) {
			c.net.SetFirewall(
				simhost.Rule{Protocol: simhost.TCP, Port: apiPort, Allow: true},
				simhost.Rule{Protocol: simhost.TCP, SourcePort: apiPort, Allow: true},
				simhost.Rule{To: host})
		}},
	} {
		for offset, role := range []string{"the leader", "a follower"} {
			t.Run(tc.name+" on "+role, func(t *testing.T) {
				m := startThreeMachines(t, machinesConfig{})
				m.repeatCommands = true
				p := &partitionTest{switched: &switched{Cluster: m.Cluster, api: m.api, names: []string{"node-1", "node-2", "node-3"}}}
				p.startWeb()
				p.awaitTestedPaths()
				node := nodeName((m.awaitHealthy() + offset) % 3)
				p.mustLoseTraffic(func() { tc.fault(p.Cluster, p.hostName(node)) }, tc.limit, []string{node}, func() {
					p.awaitAlerts(1, "NodePartitioned")
					p.mustStayReady(verdictTime, p.except(node)...) // NodeNetworkBlocked would fire by then
					p.mustContain(p.awaitAlerts(1, "NodePartitioned"), "can't reach node "+node, tc.cause)
					for range 30 { // the node's own clients keep its pod
						_, err := serviceCluster{p.Cluster}.fetchFrom(p.hostName(node), webAddress)
						p.noError(err)
					}
				})
			})
		}
	}
}

func TestOnHostsNodeThatJoinsWithoutTheTunnelPortIsPartitioned(t *testing.T) {
	onlyInSoak(t)
	s := startSwitched(t, switchedConfig{nodes: 3, firewall: []simhost.Rule{dropTunnelPort("node-3")}})
	if took := s.awaitVerdict(verdictPartitioned, "node-3"); took > time.Minute {
		t.Errorf("the verdict came after %v", took)
	}
	s.mustContain(s.awaitAlerts(1, "NodePartitioned"), "can't reach node node-3", "UDP port 7708")
	s.net.SetFirewall()
	s.awaitVerdict(verdictReady, s.names...)
}

func TestOnHostsNodeWhoseLinkFlapsStaysOutAndLosesItsPods(t *testing.T) {
	onlyInSoak(t)
	p := startPartitionTest(startSwitched(t, switchedConfig{nodes: 6}))
	rules := p.isolate(cutNode)
	p.cutOff(rules, []string{cutNode}, func() {
		for range 3 {
			p.net.SetFirewall()
			p.mustStayReady(2*time.Second, p.except(cutNode)...)
			p.net.SetFirewall(rules...)
			p.mustStayReady(18*time.Second, p.except(cutNode)...)
		}
		p.awaitMoves(cutNode)
		p.awaitAlerts(1, "NodePartitioned")
	})
	p.repair()
}
