package cluster

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
)

// awaitChat waits for a line with all the texts, in the chat's messages after the first seen ones.
// It returns the number of messages.
func (m *machines) awaitChat(seen int, limit time.Duration, texts ...string) int {
	m.t.Helper()
	took := m.Eventually(limit, fmt.Sprintf("the chat gets %q", texts), func() bool {
		return slices.ContainsFunc(lines(strings.Join(m.inbox.bodies("chat")[seen:], "\n"), ""), func(line string) bool {
			return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) })
		})
	})
	messages := m.inbox.bodies("chat")
	m.t.Logf("after %v: %q", took.Round(time.Second), messages[seen:])
	return len(messages)
}

// mustKeepChatAt fails unless the chat has a number of messages after some time.
func (m *machines) mustKeepChatAt(count int, d time.Duration) {
	m.t.Helper()
	time.Sleep(d)
	if got := m.inbox.bodies("chat"); len(got) != count {
		m.t.Fatalf("the chat has got %q, want %d messages", got, count)
	}
}

// startChatMachines starts three machines with pods, a healthy check and only a chat.
func startChatMachines(t *testing.T, cfg machinesConfig) *machines {
	t.Helper()
	cfg.onlyChat = true
	m := startThreeMachines(t, cfg)
	m.Muster("create", "check", "shop", m.serveHTTP(&inbox{}))
	m.startPods()
	return m
}

// These two tests take minutes. As parallel subtests they would start last, and prolong the whole
// run.
func TestOnHostsChatLearnsOfALostLeaderAndThenAFollower(t *testing.T) {
	onlyInSoak(t)
	testLostMachines(t, false)
}

func TestOnHostsChatLearnsOfALostFollowerAndThenTheLeader(t *testing.T) {
	onlyInSoak(t)
	testLostMachines(t, true)
}

// The survivor has joined, so it has the receiver only from the stored settings.
func testLostMachines(t *testing.T, followerFirst bool) {
	m := startChatMachines(t, machinesConfig{})
	first := m.awaitHealthy()
	survivor := 1 + first%2
	second := 3 - first - survivor
	if followerFirst {
		first, second = second, first
	}
	m.powerOff(first)
	m.awaitChat(0, 90*time.Second, "NodeLost", nodeName(first))
	m.mustKeepChatAt(1, pick(t, 0, 3*time.Minute))

	m.powerOff(second)
	m.awaitChat(1, 75*time.Second, "NoLeader", coordinatorName(survivor))
	m.mustKeepChatAt(2, 0)

	m.powerOn(first)
	m.powerOn(second)
	m.awaitChat(2, machinesPatience, "reaches no leader", coordinatorName(survivor), "resolved")
	m.awaitChat(2, machinesPatience, nodeName(first), "resolved")
	seen := m.awaitChat(2, machinesPatience, "MonitoringGap")
	m.mustKeepChatAt(seen, pick(t, 0, 3*time.Minute))
	m.mustHaveSingleWriters()
}

func TestOnHostsNoLeaderNeedsNoStore(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	for name, cfg := range map[string]machinesConfig{
		"start without a quorum": {}, "start without etcd": {externalEtcd: true}, "frozen disk": {ownDisks: true},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.onlyChat = true
			m := startThreeMachines(t, cfg)
			const survivor = 2
			restart := func() {
				(&localGroup{machines: m}).terminate(coordinatorName(survivor))
				m.runCoordinator(survivor)
			}
			m.powerOff(0)
			m.powerOff(1)
			fault := &faultRound{machines: m, leader: survivor, repair: func() { m.net.Heal(etcdHost) }}
			if cfg.ownDisks {
				freezeLeaderDisk(fault)
			} else {
				m.net.Cut(etcdHost)
				restart()
			}
			m.awaitChat(0, 75*time.Second, "NoLeader", coordinatorName(survivor))
			m.mustKeepChatAt(1, 5*time.Second)
			fault.repair()
			restart()
			m.powerOn(0)
			m.powerOn(1)
			m.awaitChat(1, machinesPatience, "reaches no leader", coordinatorName(survivor), "resolved")
			if got := lines(strings.Join(m.inbox.bodies("chat"), "\n"), "reaches no leader"); len(got) != 2 {
				t.Errorf("got %q, want the alert and its end", got)
			}
		})
	}
}

// MUSTER_BASELINE_BIN names the older build. Without it, the servers restart with the same build.
func TestOnHostsPlannedWorkSendsNothing(t *testing.T) {
	onlyInSoak(t)
	useOlder := func(c *Cluster) { c.bin = cmp.Or(os.Getenv("MUSTER_BASELINE_BIN"), c.bin) }
	flat := simhost.Fabric{Shape: simhost.Flat} // the older build has no tunnel
	m := startChatMachines(t, machinesConfig{fabric: flat, options: []Option{useOlder}})
	m.bin = Binary(t)
	g := &localGroup{machines: m}
	for i := range 3 {
		g.terminate(coordinatorName(i))
		m.runCoordinator(i)
		m.awaitLeader(0, 1, 2)
		m.awaitHealthy()
	}
	for i := range 3 {
		lease := g.awaitSession(nodeName(i), nil)
		g.terminate(nodeName(i))
		m.runAgent(i)
		g.awaitSession(nodeName(i), lease)
	}
	m.Muster("drain", nodeName(0))
	m.Muster("rollout", "restart", "deployment/fast-node-2")
	m.Muster("rollout", "status", "deployment/fast-node-2")
	m.mustKeepChatAt(0, 5*time.Minute)
}

func TestOnHostsStatusShowsAFrozenDisk(t *testing.T) {
	m := startFirstCoordinator(t, machinesConfig{ownDisks: true})
	fault := &faultRound{machines: m}
	freezeLeaderDisk(fault)
	if status := m.Muster("status"); !strings.Contains(status, "READ-ONLY") || !strings.Contains(status, "may hang") {
		t.Errorf("the status is\n%s", status)
	}
	fault.repair()
	m.await("the store is writable", func() bool { return strings.Contains(m.Muster("status"), "writable") })
}
