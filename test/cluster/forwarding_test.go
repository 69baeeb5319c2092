package cluster

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
)

// forwardAlways is the variable that makes the agents of a small cluster renew their leases through
// followers.
const forwardAlways = "MUSTER_COORDINATOR_FORWARD_RENEWALS_FROM=1"

// directRenewalInterval is how often an agent renews directly while its follower works.
const directRenewalInterval = 9 * time.Second

func TestOnHostsThreeCoordinatorsSurviveWithForwardedRenewals(t *testing.T) {
	testTakeovers(t, machinesConfig{forwarded: true}, 3*time.Second, 5*time.Second, func(f takeoverFault) bool { return !f.disk })
}

// In each round, the follower with the most renewals fails at the same moment as the node of a
// fenced pod.
func TestFencedPodMovesWithoutOverlapWhileAFollowerFails(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		ci   bool
		// follower is the signal for the follower, or 0.
		follower syscall.Signal
		node     fault
	}{
		{"a machine dies, and a follower stops", true, syscall.SIGSTOP, deadMachine},
		{"a machine dies, and a follower is killed", false, syscall.SIGKILL, deadMachine},
		{"an agent hangs, and a follower stops", false, syscall.SIGSTOP, hungAgent},
		{"an agent hangs, and a follower is killed", false, syscall.SIGKILL, hungAgent},
		{"a machine dies, and all followers work", false, 0, deadMachine},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if !tc.ci {
				onlyInSoak(t)
			}
			g := newLocalGroup(t, WithEnv(forwardAlways))
			t.Parallel()
			g.startFirst()
			g.growToThree()
			for i := range 3 {
				g.StartAgent(nodeName(i))
			}
			g.await("all nodes are Ready", func() bool { return len(g.ReadyNodes()) == 3 })
			g.mustMoveTimes(pick(t, 1, 4), g.withFailingFollower(tc.node, tc.follower))
		})
	}
}

// withFailingFollower returns a fault that also sends a signal to the follower with the most
// renewals. The other nodes must stay Ready.
func (g *localGroup) withFailingFollower(node fault, signal syscall.Signal) fault {
	var follower int
	var readySince map[string]time.Time
	begin := func(c *Cluster, name string) {
		leader := g.awaitVoters(0, 1, 2)
		g.useOnly(leader)
		follower = g.awaitForwarding(func(i int) float64 { return forwardedIn(g.metrics(i, "/metrics", "")) })
		readySince = g.readySince()
		delete(readySince, name)
		g.signal(signal, g.Process(coordinatorName(follower)).Pid())
		node.begin(c, name)
	}
	end := func(c *Cluster, name string) {
		switch signal {
		case syscall.SIGSTOP:
			g.signal(syscall.SIGCONT, g.Process(coordinatorName(follower)).Pid())
		case syscall.SIGKILL:
			g.launchCoordinator(follower)
		}
		g.mustStayReady(readySince)
		node.end(c, name)
	}
	return fault{begin, end}
}

func TestOnHostsNodeThatReachesOnlyFollowersIsUnreachable(t *testing.T) {
	onlyInSoak(t)
	m := startThreeMachines(t, machinesConfig{spare: 1, forwarded: true, timed: true})
	const spare = 3
	m.runAgent(spare, "--join", m.apiAddress(0), "--token", m.token())
	verdict := func() musterv1.NodeVerdict {
		return pollCall(m.api.Nodes.GetNode, &musterv1.GetNodeRequest{Name: nodeName(spare)}).GetNode().GetStatus().GetVerdict()
	}
	for range 3 {
		m.await("the node is Ready", func() bool { return verdict() == musterv1.NodeVerdict_NODE_VERDICT_READY })
		// The agent needs two rounds of 10 s to connect to the followers, and chooses one within 9
		// s.
		time.Sleep(30 * time.Second)
		m.awaitForwarding(m.forwardedOnHost)
		leader, _ := m.awaitLeader(0, 1, 2)
		began := time.Now()
		m.net.CutOneWay(machineName(leader), machineName(spare))
		m.net.CutOneWay(machineName(spare), machineName(leader))
		m.await("the node is Unreachable", func() bool { return verdict() == musterv1.NodeVerdict_NODE_VERDICT_UNREACHABLE })
		took := time.Since(began).Round(time.Millisecond)
		t.Logf("Unreachable after %v", took)
		if took > 12*time.Second {
			t.Error("want at most 10 s, and the time for a late renewal")
		}
		m.net.Heal(machineName(leader))
		m.net.Heal(machineName(spare))
	}
}

// awaitForwarding waits until renewals go through a follower, and returns the coordinator with the
// most. The callback returns a coordinator's count so far. The wait is long, because an agent
// avoids a follower that has failed for up to two minutes.
func (m *machines) awaitForwarding(forwarded func(coordinator int) float64) (busiest int) {
	m.t.Helper()
	m.Eventually(4*time.Minute, "renewals go through a follower", func() bool {
		recent := make([]float64, 3)
		for i := range recent {
			recent[i] = -forwarded(i)
		}
		time.Sleep(2 * time.Second)
		for i := range recent {
			recent[i] += forwarded(i)
		}
		busiest = slices.Index(recent, slices.Max(recent))
		return recent[busiest] > 0
	})
	return busiest
}

var forwardedMetric = regexp.MustCompile(`(?m)^muster_coordinator_forwarded_renewals_total\S* (\S+)$`)

// forwardedIn returns the number of forwarded renewals on a page of metrics, or 0.
func forwardedIn(page string) float64 {
	match := forwardedMetric.FindStringSubmatch(page)
	if match == nil {
		return 0
	}
	count, _ := strconv.ParseFloat(match[1], 64) // it is 0 after an error
	return count
}

// forwardedOnHost returns how many renewals the coordinator of a machine has forwarded.
func (m *machines) forwardedOnHost(i int) float64 {
	m.t.Helper()
	conf, err := clientconfig.Load(filepath.Join(m.dataDir(outsideHost), "client.yaml"))
	m.noError(err)
	cfg, err := conf.Contexts[0].TLS()
	m.noError(err)
	dial := func(_ context.Context, _, address string) (net.Conn, error) {
		return proxyCluster{m.Cluster}.dialFrom(outsideHost, address)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, DialContext: dial, DisableKeepAlives: true}, Timeout: time.Minute}
	resp, err := web.Get("https://" + m.Address(coordinatorName(i), "http") + "/metrics")
	m.noError(err)
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	m.noError(err)
	return forwardedIn(string(page))
}

// readySince returns the time at which each Ready node got that verdict.
func (m *machines) readySince() map[string]time.Time {
	m.t.Helper()
	since := map[string]time.Time{}
	m.await("Ready nodes are listed", func() bool {
		for _, n := range m.nodes() {
			if n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY {
				since[n.GetMeta().GetName()] = n.GetStatus().GetSince().AsTime()
			}
		}
		return len(since) > 0
	})
	return since
}

// mustStayReady checks that the nodes in an earlier result of readySince have had no other verdict.
// It does so only in "make soak", because other tests can starve an agent for longer than a renewal
// may be late.
func (m *machines) mustStayReady(before map[string]time.Time) {
	m.t.Helper()
	if !soak(m.t) {
		return
	}
	now := m.readySince()
	for node, since := range before {
		if !now[node].Equal(since) {
			m.t.Errorf("%s was Ready since %v, and now is since %v", node, since, now[node])
		}
	}
}
