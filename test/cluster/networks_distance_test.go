package cluster

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/test/bench/simhost"
)

// The agents of startAgentsApart run on these machines.
const firstAgent, agentsApart = 3, 3

// startAgentsApart starts three coordinators, and three agents on other machines. Two agents are
// twice as far from each other as from the coordinators. With a distance, each machine also loses
// 0.5% of its packets.
func startAgentsApart(t *testing.T, roundTrip time.Duration, cfg machinesConfig) *machines {
	t.Helper()
	onlyInSoak(t)
	cfg.spare = agentsApart
	cfg.fabric.Delays = true
	m := startFirstCoordinator(t, cfg)
	m.setDistance(roundTrip)
	token := m.token("--role", "coordinator", "--uses", "2")
	for i := 1; i < firstAgent; i++ {
		m.runCoordinator(i, "--join", m.apiAddress(0), "--token", token)
	}
	token = m.token("--uses", fmt.Sprint(agentsApart))
	for i := range agentsApart {
		m.runAgent(firstAgent+i, "--join", m.apiAddress(0), "--token", token)
	}
	m.awaitHealthy()
	m.copyClientConfig(0)
	m.startSleeper()
	return m
}

func (m *machines) setDistance(roundTrip time.Duration) {
	for i := range firstAgent + agentsApart {
		var delay simhost.Delay
		if roundTrip > 0 {
			delay.Loss = 0.005
		}
		if i >= firstAgent {
			delay.Time = roundTrip
			delay.Jitter = roundTrip / 20
		}
		m.net.SetDelay(machineName(i), delay)
	}
}

// startSleeper creates a Deployment with one pod, and waits until that is ready.
func (c *Cluster) startSleeper() {
	c.t.Helper()
	c.Apply(`apiVersion: apps/v1
kind: Deployment
metadata: {name: sleeper}
spec:
  selector: {matchLabels: {app: sleeper}}
  template:
    metadata: {labels: {app: sleeper}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, command: [sleep, "` + fastPodSeconds + `"]}]
`)
	c.Eventually(machinesPatience, "the pod is ready", func() bool { return c.running("", 1) })
}

// medianFailover cuts the power of the only pod's node five times. It returns the median of the
// times from the node's last renewal until the pod is ready elsewhere. Unlike the time from the
// loss of power, that has no random part of up to a second.
func (c *Cluster) medianFailover(startAgent func(node string)) time.Duration {
	c.t.Helper()
	var failovers struct {
		Items []struct {
			Total float64 `json:"total_ms"`
		}
	}
	for round := range 5 {
		time.Sleep(5 * time.Second) // the last node to start joins the gossip
		node := strings.TrimSpace(c.Muster("get", "pods", "-o", "jsonpath={.items[0].spec.nodeName}"))
		c.net.Kill(c.hostName(node))
		c.Eventually(machinesPatience, "the pod is ready on another node", func() bool {
			time.Sleep(slowPoll)
			return c.JSON(&failovers, "get", "failovers") == nil && len(failovers.Items) > round && c.running("", 1)
		})
		c.net.Boot(c.hostName(node))
		startAgent(node)
		c.Eventually(machinesPatience, node+" is back", func() bool {
			time.Sleep(slowPoll)
			return slices.Contains(c.ReadyNodes(), node)
		})
	}
	c.t.Log(c.Muster("get", "failovers"))
	var totals []float64
	for _, failover := range failovers.Items {
		totals = append(totals, failover.Total)
	}
	return time.Duration(medianOf(totals)) * time.Millisecond
}

func (m *machines) statusWarnings() string {
	return strings.Join(pollCall(m.api.Cluster.GetStatus, &musterv1.GetStatusRequest{}).GetWarnings(), "\n")
}

// mustStayQuiet fails the test at a warning or an alert, and if a pod restarts or moves. Warnings
// among the events count from the start.
func (m *machines) mustStayQuiet(d time.Duration) {
	m.t.Helper()
	before := m.instances("")
	poll(d, time.Second, func() bool {
		alerts := pollCall(m.api.Alerts.ListAlerts, &musterv1.ListAlertsRequest{}).GetAlerts()
		if warnings := m.statusWarnings(); warnings != "" || len(alerts) > 0 {
			m.t.Fatalf("warnings: %s\nalerts: %v", warnings, alerts)
		}
		return false
	})
	if after := m.instances(""); after != before {
		m.t.Errorf("the pods were\n%sand are\n%s", before, after)
	}
	if events := m.Muster("get", "events", "-A"); strings.Contains(events, "Warning") {
		m.t.Fatal(events)
	}
}

func TestOnHostsDistantAgentsCauseNoWarningAndNoWrite(t *testing.T) {
	m := startAgentsApart(t, spec.MaxAgentRoundTrip, machinesConfig{})
	revision := func() int64 { return pollCall(m.api.Cluster.GetStatus, &musterv1.GetStatusRequest{}).GetRevision() }
	m.mustStayQuiet(time.Minute)
	before := revision()
	m.mustStayQuiet(19 * time.Minute)
	if writes := revision() - before; writes != 0 {
		t.Errorf("the cluster has written %d times", writes)
	}
}

func TestOnHostsThePodOfADistantAgentMovesWithinSixSeconds(t *testing.T) {
	m := startAgentsApart(t, spec.MaxAgentRoundTrip, machinesConfig{timed: true})
	took := m.medianFailover(func(node string) {
		for i := range firstAgent + agentsApart {
			if nodeName(i) == node {
				m.runAgent(i)
			}
		}
	})
	// The last renewal may still have been on its way when the power was cut.
	if took+spec.MaxAgentRoundTrip > 6*time.Second {
		t.Errorf("the median is %v", took)
	}
}

func TestOnHostsFailoverWithoutDelayIsAsFastAsInTheOldestBuild(t *testing.T) {
	onlyInSoak(t)
	baseline := os.Getenv("MUSTER_BASELINE_BIN")
	if baseline == "" {
		t.Skip("MUSTER_BASELINE_BIN is not set")
	}
	// The test is not parallel, because other tests would load the two measurements differently.
	measure := func(bin string) time.Duration {
		c := Start(t, 3, OnFabric(t, 3, simhost.Fabric{Shape: simhost.Flat}), func(c *Cluster) { c.bin = bin })
		c.startSleeper()
		return c.medianFailover(func(node string) { c.StartAgent(node) })
	}
	was := measure(baseline)
	if took := measure(Binary(t)); took > was+200*time.Millisecond {
		t.Errorf("the median is %v, and was %v", took, was)
	}
}

func TestOnHostsANewDelayAndANewLeaderCauseNoWarning(t *testing.T) {
	m := startAgentsApart(t, 0, machinesConfig{})
	m.mustStayQuiet(10 * time.Second)
	m.setDistance(spec.MaxAgentRoundTrip)
	m.mustStayQuiet(45 * time.Second)
	leader := m.awaitHealthy()
	m.copyClientConfig(leader)
	m.net.Kill(machineName(leader))
	m.awaitLeader((leader+1)%3, (leader+2)%3)
	m.mustStayQuiet(25 * time.Second) // the alert about the dead coordinator comes later
}

func TestOnHostsStatusWarnsWhileAMachineIsTooFarAway(t *testing.T) {
	m := startAgentsApart(t, 0, machinesConfig{})
	follower := (m.awaitHealthy() + 1) % 3
	m.net.SetDelay(machineName(follower), simhost.Delay{Time: 200 * time.Millisecond})
	m.net.SetDelay(machineName(firstAgent), simhost.Delay{Time: 500 * time.Millisecond})
	for _, server := range []string{"coordinator " + coordinatorName(follower), "node " + nodeName(firstAgent)} {
		m.await("a warning names "+server, func() bool { return strings.Contains(m.statusWarnings(), "round trip from "+server) })
	}
	t.Log(m.statusWarnings())
	m.setDistance(0)
	m.await("the warnings have ended", func() bool { return m.statusWarnings() == "" })
}

func TestOnHostsADeadNodeGetsNoGraceIfAnotherHasItsAddress(t *testing.T) {
	onlyInSoak(t)
	Binary(t)
	t.Parallel()
	const grace = time.Minute
	c := create(t, "", OnFabric(t, 3, simhost.Fabric{Shape: simhost.Flat}), WithLease(grace, grace))
	c.StartCoordinator()
	for i := range 3 {
		c.StartAgent(nodeName(i), "--guard-listen", fmt.Sprint(":", guardPort))
	}
	c.Eventually(machinesPatience, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == 3 })
	c.startSleeper()
	dead := c.Pods("")[0].Spec.NodeName
	heir := slices.DeleteFunc(c.ReadyNodes(), func(node string) bool { return node == dead })[0]
	address := c.host(dead)
	// The heir resets the session only if a packet happens to be on its way. An agent that dies
	// first ends the session for certain.
	c.noError(c.Process(dead).Signal(syscall.SIGKILL))
	c.Eventually(machinesPatience, "the grace has begun", func() bool { return strings.Contains(c.Muster("get", "node", dead), "AgentDown") })
	c.net.Kill(dead)
	_, err := c.net.Run(heir, "ip", "address", "add", address+"/32", "dev", "eth0")
	c.noError(err)
	for _, host := range append(c.ReadyNodes(), "coordinator") {
		_, err := c.net.Run(host, "ip", "neighbour", "flush", "to", address, "nud", "all")
		c.noError(err)
	}
	took := c.Eventually(grace/3, "the pod moves", func() bool {
		return slices.ContainsFunc(c.Pods(""), func(p Pod) bool { return p.Spec.NodeName != dead })
	})
	t.Logf("the pod has moved after %v", took)
}
