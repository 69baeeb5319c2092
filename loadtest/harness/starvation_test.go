package harness

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const ms = time.Millisecond

// oneSecond returns the supply of one second on two CPUs, in which the counters have grown by the
// given values.
func oneSecond(first, second cpuTimes, throttled time.Duration, processes ...processTimes) CPUSupply {
	before := &cpuReading{cpus: map[int]cpuTimes{0: {}, 1: {}}}
	after := &cpuReading{
		at: before.at.Add(time.Second), allowed: []int{0, 1}, cpus: map[int]cpuTimes{0: first, 1: second},
		processes: map[int]processTimes{}, throttled: throttled,
	}
	for pid, p := range processes {
		after.processes[pid] = p
	}
	return supplyBetween(before, after)
}

func TestOnlyTimeThatTheTestNeedsAndOthersTakeIsStarvation(t *testing.T) {
	both, last := []int{0, 1}, []int{1}
	full := cpuTimes{}
	waking := cpuTimes{idle: 700 * ms, steal: 90 * ms}
	idle := func(d time.Duration) cpuTimes { return cpuTimes{idle: d} }
	for name, c := range map[string]struct {
		supply  CPUSupply
		hasPeer bool
		want    string
	}{
		"the test fills the machine": {supply: oneSecond(full, full, 0, processTimes{both, 1950 * ms, 9000 * ms})},
		"the target is slow":         {supply: oneSecond(idle(990*ms), idle(990*ms), 0, processTimes{both, 20 * ms, 0})},
		"a light test wakes up late": {supply: oneSecond(idle(950*ms), idle(950*ms), 0, processTimes{both, 20 * ms, 40 * ms})},
		"others leave room":          {supply: oneSecond(idle(600*ms), idle(600*ms), 0, processTimes{both, 150 * ms, 300 * ms})},
		"others use only spare time": {supply: oneSecond(full, full, 0, processTimes{both, 500 * ms, 10 * ms})},
		"others use another CPU":     {supply: oneSecond(full, full, 0, processTimes{last, 990 * ms, 2000 * ms})},
		"its packets cause interrupts": {
			supply: oneSecond(cpuTimes{interrupts: 300 * ms}, cpuTimes{interrupts: 300 * ms}, 0, processTimes{both, 1400 * ms, 900 * ms}),
		},
		"its peer runs here": {supply: oneSecond(full, full, 0, processTimes{both, 1100 * ms, 900 * ms}), hasPeer: true},
		"others take its CPU": {
			supply: oneSecond(idle(1000*ms), full, 0, processTimes{last, 85 * ms, 3000 * ms}), hasPeer: true,
			want: "other programs starved the test, which waited 92%",
		},
		"a light test on a full machine": {supply: oneSecond(full, full, 0, processTimes{both, 20 * ms, 60 * ms}), want: "75%"},
		"steal": {
			supply: oneSecond(cpuTimes{steal: 500 * ms}, cpuTimes{steal: 500 * ms}, 0, processTimes{both, 1000 * ms, 0}),
			want:   "the hypervisor starved the test, which waited 50%",
		},
		"virtual CPUs wake up slowly": {
			supply: oneSecond(waking, waking, 0, processTimes{both, 420 * ms, 0}),
		},
		"steal hits other programs": {
			supply: oneSecond(cpuTimes{steal: 100 * ms}, cpuTimes{steal: 100 * ms}, 0, processTimes{both, 20 * ms, 60 * ms}),
			want:   "other programs starved",
		},
		"quota": {supply: oneSecond(idle(900*ms), idle(900*ms), 800*ms, processTimes{both, 200 * ms, 800 * ms}), want: "cgroup"},
	} {
		got := c.supply.Starvation(c.hasPeer)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q from %+v, want %q", name, got, c.supply, c.want)
		}
	}
}

func TestThrottlingIsReadInBothVersionsOfCgroups(t *testing.T) {
	mounts := []proc.Mount{
		{Type: "cgroup", Root: "/", Point: "/set", Options: []string{"cpuset"}},
		{Type: "cgroup", Root: "/docker", Point: "/v1", Options: []string{"cpu", "cpuacct"}},
		{Type: "cgroup2", Root: "/", Point: "/v2"},
	}
	groups := []proc.Cgroup{{Controllers: "cpuset", Path: "/"}, {Controllers: "cpu,cpuacct", Path: "/docker"}, {Path: "/a/b"}}
	want := []string{"/v1/cpu.stat", "/v2/a/b/cpu.stat", "/v2/a/cpu.stat", "/v2/cpu.stat"}
	if got := quotaFiles(groups, mounts); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	for _, stat := range []string{"nr_throttled 3\nthrottled_usec 250000\n", "nr_throttled 3\nthrottled_time 250000000\n"} {
		if got := parseThrottled(stat); got != 250*ms {
			t.Errorf("%q: %v, want 250ms", stat, got)
		}
	}
}

func TestMeterTellsItsOwnProcessesFromOtherPrograms(t *testing.T) {
	testenv.Slow(t, "fills a CPU")
	cpu, _, err := SplitCPUs(1)
	if err != nil {
		t.Fatal(err)
	}
	spin := func() int {
		cmd := exec.Command("sh", "-c", "while :; do :; done")
		if err := StartOn(cpu, cmd); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		return cmd.Process.Pid
	}
	own, other := spin(), spin()
	m := NewCPUMeter()
	if !m.isOwn[own] || m.isOwn[1] {
		t.Errorf("the child is own: %v, and init: %v", m.isOwn[own], m.isOwn[1])
	}
	m.isOwn[other] = false
	m.Next()
	time.Sleep(time.Second)
	if s := m.Next(); s.Starvation(false) == "" || s.Used <= 0 {
		t.Errorf("%+v, want starvation by a program on the same CPU", s)
	}
}
