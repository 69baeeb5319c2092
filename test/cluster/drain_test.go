package cluster

import (
	"strings"
	"testing"
	"time"
)

// rebootTime is how long a drained machine is off. It is longer than the wait of each alert about a
// machine.
const rebootTime = 100 * time.Second

func TestOnHostsDrainedMachinesRebootQuietlyAndASecondLossDoesNot(t *testing.T) {
	onlyInSoak(t)
	m := startChatMachines(t, machinesConfig{})
	// Only one node probes this check, so its target has no vote during that node's reboot.
	m.Apply(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: pinned},
  spec: {targets: ["` + m.serveHTTP(&inbox{}) + `"], from: {nodeSelector: {kubernetes.io/hostname: ` + nodeName(1) + `}}}}`)
	for i := range 3 {
		m.Muster("drain", nodeName(i))
		m.powerOff(i)
		m.mustKeepChatAt(0, rebootTime)
		m.powerOn(i)
		m.awaitHealthy()
		m.Muster("uncordon", nodeName(i))
	}
	m.mustKeepChatAt(0, 2*time.Minute)

	m.Muster("drain", nodeName(0))
	m.powerOff(0)
	m.mustKeepChatAt(0, 20*time.Second)
	m.powerOff(1)
	m.awaitChat(0, 75*time.Second, "NoLeader", coordinatorName(2))
	m.mustHaveSingleWriters()
}

func TestOnHostsOnlyLeadersThatDieRaiseLeaderFlapping(t *testing.T) {
	onlyInSoak(t)
	m := startThreeMachines(t, machinesConfig{onlyChat: true})
	g := &localGroup{machines: m}
	for range 4 {
		leader := m.awaitHealthy()
		g.terminate(coordinatorName(leader))
		m.runCoordinator(leader)
	}
	m.awaitHealthy()
	m.mustKeepChatAt(0, 20*time.Second)

	for range 4 {
		leader := m.awaitHealthy()
		g.kill(leader)
		m.runCoordinator(leader)
		time.Sleep(20 * time.Second)
	}
	m.mustKeepChatAt(1, 0)
	m.awaitChat(0, time.Second, "LeaderFlapping")
	if status := m.Muster("status"); !strings.Contains(status, "the leader changes too often") {
		t.Errorf("the status is\n%s", status)
	}
}
