package cluster

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
)

// startLocalMachines starts three coordinators, and three nodes with the pods of
// machines.startPods. It returns those pods.
func (g *localGroup) startLocalMachines() map[string]podInstance {
	g.t.Helper()
	g.startFirst()
	for i := range 3 {
		g.StartAgent(nodeName(i))
	}
	g.growToThree()
	g.awaitHealthy()
	g.startPods()
	return g.awaitPodsAtHome()
}

// mustHaveSamePods fails the test if a pod has restarted or moved.
func (m *machines) mustHaveSamePods(before map[string]podInstance) {
	m.t.Helper()
	if after := m.awaitPodsAtHome(); !maps.Equal(before, after) {
		m.t.Fatalf("the pods were\n%v\nand are\n%v", before, after)
	}
	m.mustHaveSingleWriters()
}

// MUSTER_BASELINE_BIN names the older build. Without it, the servers restart with the same build.
// The test runs alone.
func TestRollingUpgradeRestartsNoPod(t *testing.T) {
	onlyInSoak(t)
	g := newLocalGroup(t)
	newer := g.bin
	g.bin = cmp.Or(os.Getenv("MUSTER_BASELINE_BIN"), newer)
	before := g.startLocalMachines()
	g.bin = newer
	stop := g.keepWriting()
	for i := range 3 {
		g.await(coordinatorName(i)+" may stop", func() bool { return g.listed(i).GetMayStop() })
		g.terminate(coordinatorName(i))
		g.launchCoordinator(i)
		g.roles()
	}
	for i := range 3 {
		lease := g.awaitSession(nodeName(i), nil)
		g.terminate(nodeName(i))
		g.StartAgent(nodeName(i))
		g.awaitSession(nodeName(i), lease)
	}
	g.mustHaveConfigMaps(0, stop()...)
	g.Throughout(20*time.Second, "the pods outlast a lease", func() bool {
		g.mustHaveSamePods(before)
		return true
	})
}

// Each order has its own cluster, because a pod's restart delay doubles with each power cut.
func TestOnHostsThreeMachinesReturnFromAPowerCutInEachOrder(t *testing.T) {
	onlyInSoak(t)
	for _, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		t.Run(fmt.Sprintf("%d%d%d", order[0]+1, order[1]+1, order[2]+1), func(t *testing.T) { testPowerCut(t, order) })
	}
}

func testPowerCut(t *testing.T, order []int) {
	m := startThreeMachines(t, machinesConfig{timed: true})
	m.startPods()
	leader, written := m.awaitHealthy(), map[*Writers]int64{}
	m.await("a write succeeds", func() bool { return pollCall(m.api.ConfigMaps.UpdateConfigMap, configMapWith("last", "", 0)) != nil })
	for i := range 3 {
		m.powerOff(i)
	}
	for _, w := range m.counters {
		written[w] = bytesWritten(t, w)
	}

	m.powerOn(order[0])
	m.Eventually(machinesPatience, "the first machine reports that it has no quorum", func() bool {
		_, err := m.Try("get", "nodes")
		return strings.Contains(fmt.Sprint(err), "no quorum")
	})
	second := time.Now()
	m.powerOn(order[1])
	m.awaitLeader(order[:2]...)
	quorum := time.Since(second)
	m.repeatCommands = true
	m.Muster("get", "configmap", "last")

	third := time.Now()
	m.powerOn(order[2])
	m.awaitHealthy()
	for w, size := range written {
		m.await("the fenced pods write again", func() bool { return bytesWritten(t, w) > size })
	}
	t.Logf("%s had led; a leader served %v after the second start, and all nodes and fenced pods %v after the third",
		machineName(leader), quorum.Round(time.Millisecond), time.Since(third).Round(time.Millisecond))
	m.awaitPodsAtHome()
	m.mustHaveSingleWriters()
}

func TestOnHostsOutpostWorksWithoutReachingTheLeader(t *testing.T) {
	onlyInSoak(t)
	m := startThreeMachines(t, machinesConfig{spare: 1})
	leader := m.awaitHealthy()
	host := machineName(3)
	url := m.serveHTTP(&inbox{})
	follower := (leader + 1) % 3
	m.net.CutOneWay(host, machineName(leader))
	m.hostOf["outpost"] = host
	m.start("outpost", "agent", "--outpost", "--data-dir", m.dataDir("outpost"), "--node", "outpost",
		"--check-allow", m.host(outsideHost), "--join", m.apiAddress(follower),
		"--token", m.token("--role", "outpost", "--labels", "place=outside"))
	m.awaitOutpostVote("before", url)
	m.net.Cut(machineName(follower))
	start := time.Now()
	m.await("the outpost has another session", func() bool { return len(m.logged("outpost", "session opened")) > 1 })
	t.Logf("the outpost has moved to the other follower after %v", time.Since(start).Round(time.Millisecond))
	m.awaitOutpostVote("after", url)
}

// The test runs alone, for 30 minutes or for MUSTER_BUSY_TIME. The nodes and the coordinators share
// one disk.
func TestImagePullsOnBusyCoresRestartNoPod(t *testing.T) {
	onlyInSoak(t)
	g := newLocalGroup(t, WithImages())
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("MUSTER_BUSY_TIME"), "30m"))
	g.noError(err)
	noise := make([]byte, 100<<20)
	rand.Read(noise)
	large := imagetest.BusyBox(t, sleepForever, imagetest.File{Name: "noise", Content: string(noise)})
	image := imagetest.NewRegistry(t).Push(t, "large:1", large)
	before := g.startLocalMachines()
	elections := func() (n int) {
		for i := range 3 {
			n += len(g.logged(coordinatorName(i), "elected"))
		}
		return n
	}
	for range runtime.NumCPU() {
		busy := exec.CommandContext(t.Context(), "sh", "-c", "while kill -0 $PPID; do :; done")
		g.noError(busy.Start())
		t.Cleanup(func() { _ = busy.Wait() }) // it was killed
	}

	start := time.Now()
	earlier := elections()
	writer := g.startWriting()
	pulls := 0
	for time.Since(start) < duration {
		out, _ := g.Try("image", "pull", image) // an election interrupts a pull
		pulls += len(lines(out, "pulled"))
		_, _ = g.Try("image", "remove", image)
		g.mustHaveSamePods(before)
	}
	t.Logf("%v with %d pulls of 100 MiB: %d elections, and the longest pause of writes was %v",
		duration, pulls, elections()-earlier, writer.stop(start))
	if pulls == 0 {
		t.Error("no pull has succeeded")
	}
}
