package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/test/bench/simhost"
)

// The default ports of the servers.
const (
	apiPort               = 7700
	agentGossipPort       = 7702
	guardPort             = 7704
	coordinatorGossipPort = 7706
)

const (
	verdictReady       = musterv1.NodeVerdict_NODE_VERDICT_READY
	verdictPartitioned = musterv1.NodeVerdict_NODE_VERDICT_PARTITIONED
	verdictLost        = musterv1.NodeVerdict_NODE_VERDICT_LOST
)

const (
	// switchedLease is long, so that a loose time limit can tell a verdict of witnesses from an
	// expired lease.
	switchedLease = 20 * time.Second
	// slowPoll is the pause between two polls. These tests mostly wait, and must leave the CPU to
	// others.
	slowPoll = 200 * time.Millisecond
	// webAddress is the address of the Service that startWeb creates.
	webAddress = "10.96.0.10:80"
)

// switched is a cluster on simulated hosts whose servers use the default ports, so that the
// firewall of the switch can name them.
type switched struct {
	*Cluster
	api *client.Client
	// names has all nodes.
	names []string
}

// switchedConfig describes a switched cluster.
type switchedConfig struct {
	nodes  int
	fabric simhost.Fabric
	// firewall has the rules that apply before the first server starts.
	firewall []simhost.Rule
	// older has the nodes that run MUSTER_BASELINE_BIN.
	older []string
	// alone means that no other test runs at the same time.
	alone bool
}

// startSwitched makes the test parallel unless cfg.alone is set, and returns when all nodes are
// Ready.
func startSwitched(t *testing.T, cfg switchedConfig) *switched {
	t.Helper()
	bin := Binary(t)
	baseline := os.Getenv("MUSTER_BASELINE_BIN")
	if len(cfg.older) > 0 && baseline == "" {
		t.Skip("MUSTER_BASELINE_BIN is not set")
	}
	if !cfg.alone {
		t.Parallel()
	}
	if len(cfg.older) > 0 {
		cfg.fabric.Shape = simhost.Flat // the older build needs direct routes
	}
	s := &switched{Cluster: create(t, "", OnFabric(t, cfg.nodes, cfg.fabric), WithLease(switchedLease, switchedLease))}
	s.net.SetFirewall(cfg.firewall...)
	s.join = s.address("coordinator", apiPort)
	s.coordinatorFlags = []string{"--gossip-listen", s.address("coordinator", coordinatorGossipPort)}
	if len(cfg.older) > 0 {
		s.coordinatorFlags = append(s.coordinatorFlags, "--pod-network", "direct")
	}
	s.StartCoordinator()
	config := filepath.Join(s.dataDir("coordinator"), "client.yaml")
	api, err := client.FromConfig(config, "", (&world{Cluster: s.Cluster}).fromHost("coordinator"))
	s.noError(err)
	t.Cleanup(func() { api.Close() })
	s.api = api
	for i := range cfg.nodes {
		name := nodeName(i)
		s.names = append(s.names, name)
		if slices.Contains(cfg.older, name) {
			s.bin = baseline
		}
		s.startAgent(name)
		s.bin = bin
	}
	s.awaitVerdict(verdictReady, s.names...)
	return s
}

func (s *switched) address(server string, port int) string {
	return fmt.Sprintf("%s:%d", s.host(server), port)
}

func (s *switched) startAgent(name string) {
	s.t.Helper()
	s.StartAgent(name, "--gossip-listen", s.address(name, agentGossipPort), "--guard-listen", s.address(name, guardPort))
}

// except returns all nodes but the given ones.
func (s *switched) except(nodes ...string) []string {
	return slices.DeleteFunc(slices.Clone(s.names), func(name string) bool { return slices.Contains(nodes, name) })
}

// cutBetween returns the rules that drop all packets between two groups of nodes.
func (s *switched) cutBetween(group, others []string) (rules []simhost.Rule) {
	for _, a := range group {
		for _, b := range others {
			rules = append(rules,
				simhost.Rule{From: s.hostName(a), To: s.hostName(b)},
				simhost.Rule{From: s.hostName(b), To: s.hostName(a)})
		}
	}
	return rules
}

// isolate returns the rules that cut a group off from all other nodes, but not from the
// coordinator.
func (s *switched) isolate(group ...string) []simhost.Rule {
	return s.cutBetween(group, s.except(group...))
}

// statuses returns the status of each node. It is empty if the call fails.
func (s *switched) statuses() map[string]*musterv1.NodeStatus {
	statuses := map[string]*musterv1.NodeStatus{}
	for _, n := range pollCall(s.api.Nodes.ListNodes, &musterv1.ListNodesRequest{}).GetNodes() {
		statuses[n.GetMeta().GetName()] = n.GetStatus()
	}
	return statuses
}

// all reports whether the status of each of the nodes meets a condition.
func (s *switched) all(nodes []string, cond func(*musterv1.NodeStatus) bool) bool {
	statuses := s.statuses()
	return !slices.ContainsFunc(nodes, func(name string) bool { return !cond(statuses[name]) })
}

func (s *switched) have(verdict musterv1.NodeVerdict, nodes ...string) bool {
	return s.all(nodes, func(status *musterv1.NodeStatus) bool { return status.GetVerdict() == verdict })
}

// await is like Eventually, but polls slowly and logs the time.
func (s *switched) await(what string, cond func() bool) time.Duration {
	s.t.Helper()
	start := time.Now()
	if !poll(machinesPatience, slowPoll, cond) {
		s.t.Fatalf("timed out waiting until: %s\n%v", what, s.statuses())
	}
	took := time.Since(start)
	s.t.Logf("after %v: %s", took.Round(100*time.Millisecond), what)
	return took
}

func (s *switched) awaitVerdict(verdict musterv1.NodeVerdict, nodes ...string) time.Duration {
	s.t.Helper()
	return s.await(fmt.Sprint(nodes, " have ", verdict), func() bool { return s.have(verdict, nodes...) })
}

// awaitTestedPaths waits until the gossip has all nodes, and gives the leader time to test their
// paths. A missing result is no error here, so that an older build fails only at what the test is
// about.
func (s *switched) awaitTestedPaths() {
	s.t.Helper()
	s.await("all nodes are alive in the gossip", func() bool {
		return s.all(s.names, func(status *musterv1.NodeStatus) bool {
			return status.GetMember() == musterv1.MemberState_MEMBER_STATE_ALIVE
		})
	})
	poll(15*time.Second, slowPoll, func() bool {
		mesh := s.statuses()[s.names[0]].GetPaths().GetMesh()
		return mesh != "" && s.all(s.names, func(status *musterv1.NodeStatus) bool { return status.GetPaths().GetMesh() == mesh })
	})
}

// awaitBlocked waits until the condition NetworkBlocked of each node contains a text. All nodes
// must stay Ready.
func (s *switched) awaitBlocked(text string, nodes ...string) {
	s.t.Helper()
	s.await(fmt.Sprintf("%v have NetworkBlocked with %q", nodes, text), func() bool {
		s.mustBeReady(s.names...)
		return s.all(nodes, func(status *musterv1.NodeStatus) bool { return strings.Contains(status.GetPaths().GetMessage(), text) })
	})
	s.t.Log(s.statuses()[nodes[0]].GetPaths().GetMessage())
}

// mustBeReady fails the test if one of the nodes has another verdict. It ignores a failed call.
func (s *switched) mustBeReady(nodes ...string) {
	s.t.Helper()
	for name, status := range s.statuses() {
		if slices.Contains(nodes, name) && status.GetVerdict() != verdictReady {
			s.t.Fatalf("%s must stay Ready, and has %v", name, status)
		}
	}
}

// mustStayReady calls mustBeReady for some time.
func (s *switched) mustStayReady(d time.Duration, nodes ...string) {
	s.t.Helper()
	poll(d, slowPoll, func() bool {
		s.mustBeReady(nodes...)
		return false
	})
}

func (s *switched) alerts() []*musterv1.Alert {
	return pollCall(s.api.Alerts.ListAlerts, &musterv1.ListAlertsRequest{}).GetAlerts()
}

// awaitAlerts waits for a number of alerts with the given name, and returns their texts. No other
// alert about nodes may fire.
func (s *switched) awaitAlerts(count int, name string) (text string) {
	s.t.Helper()
	var alerts []*musterv1.Alert
	s.await(name+" fires", func() bool {
		alerts = slices.DeleteFunc(s.alerts(), func(a *musterv1.Alert) bool { return !strings.HasPrefix(a.GetLabels()["alertname"], "Node") })
		return len(alerts) >= count
	})
	for _, a := range alerts {
		if len(alerts) != count || a.GetLabels()["alertname"] != name {
			s.t.Errorf("want %d of %s, got %v", count, name, a)
		}
		text += a.GetAnnotations()["summary"] + ": " + a.GetAnnotations()["description"] + "\n"
	}
	s.t.Log(text)
	return text
}

func (s *switched) mustContain(text string, parts ...string) {
	s.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.t.Errorf("want %q in:\n%s", part, text)
		}
	}
}

// mustPrint runs a client command, and checks its output. The exit status may report the problem
// that the test has caused.
func (s *switched) mustPrint(command string, parts ...string) {
	s.t.Helper()
	out, err := s.Try(strings.Fields(command)...)
	s.t.Logf("muster %s: %v\n%s", command, err, out)
	s.mustContain(out, parts...)
}

// startWeb creates a Service with a pod on each node, and waits until it answers on all of them.
func (s *switched) startWeb() {
	s.t.Helper()
	s.Apply(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.10, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, command: [` + sample(s.t.(*testing.T)) + `, web]}]
`)
	s.awaitEndpoints("web", len(s.names))
	s.await("the Service answers on all nodes", func() bool {
		return !slices.ContainsFunc(s.names, func(node string) bool {
			_, err := serviceCluster{s.Cluster}.fetchFrom(s.hostName(node), webAddress)
			return err != nil
		})
	})
}

// endpoints returns the number of a Service's ready endpoints.
func (s *switched) endpoints(service string) int {
	s.t.Helper()
	return len(strings.Fields(s.Muster("get", "endpoints", service, "-o", "jsonpath={.subsets[*].addresses[*].ip}")))
}

func (s *switched) awaitEndpoints(service string, want int) {
	s.t.Helper()
	s.await(fmt.Sprintf("%s has %d endpoints", service, want), func() bool { return s.endpoints(service) == want })
}

// powerOff cuts the power of the nodes at the same moment, and returns the time until all of them
// are Lost.
func (s *switched) powerOff(firewall []simhost.Rule, nodes ...string) time.Duration {
	s.t.Helper()
	rules := slices.Clone(firewall)
	for _, node := range nodes { // Kill handles one host at a time, so silence all of them first
		rules = append(rules, simhost.Rule{From: node}, simhost.Rule{To: node})
	}
	s.net.SetFirewall(rules...)
	start := time.Now()
	for _, node := range nodes {
		s.net.Kill(node)
	}
	s.awaitVerdict(verdictLost, nodes...)
	took := time.Since(start)
	s.t.Logf("the last of %d nodes is Lost %v after the power cut", len(nodes), took.Round(100*time.Millisecond))
	return took
}
