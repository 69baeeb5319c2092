package harness

import (
	"os"
	"slices"
	"strconv"
	"testing"
	"time"
)

func TestBusyTimeExcludesIdleAndIOWait(t *testing.T) {
	const stat = "cpu  9 9 9 9 9 9 9 9 9 9\ncpu0 9 9 9 9 9 9 9 9 9 9\ncpu1 100 20 3 70000 5000 40 5 600 0 0\nintr 5\n"
	got := parseCPUTimes(stat)
	want := cpuTimes{busy: 7680 * time.Millisecond, idle: 750 * time.Second, interrupts: 450 * time.Millisecond, steal: 6 * time.Second}
	if len(got) != 2 || got[1] != want {
		t.Errorf("%+v, want two processors, and %+v for the second", got, want)
	}
}

func TestProcessCPUTimeMatchesRusage(t *testing.T) {
	end := time.Now().Add(50 * time.Millisecond)
	for n := 0; time.Now().Before(end); n++ {
		_ = strconv.Itoa(n)
	}
	want := SelfCPUTime()
	got, err := ProcessUsage(os.Getpid())
	if err != nil || got.CPU < want-5*time.Millisecond || got.CPU > want+time.Second {
		t.Errorf("%v, %v; getrusage reports %v", got, err, want)
	}
	if _, err := ProcessUsage(1 << 22); err == nil {
		t.Error("there is no such process")
	}
}

func TestSplitCPUsGivesTheLastToTheMeasuredProcess(t *testing.T) {
	all, err := AllowedCPUs(0)
	if err != nil {
		t.Fatal(err)
	}
	if measured, others, err := SplitCPUs(1); err != nil || len(measured) != 1 || !slices.Equal(slices.Concat(others, measured), all) {
		t.Errorf("%v and %v of %v, %v", measured, others, all, err)
	}
	if measured, others, err := SplitCPUs(0); err != nil || measured == nil || len(measured)+len(others) != 0 {
		t.Errorf("without pinning: %#v and %v, %v", measured, others, err)
	}
}

func TestMachineIsDescribed(t *testing.T) {
	if m := ThisMachine(); m.CPU == "" || m.Kernel == "" || m.MemoryBytes < 1<<20 {
		t.Errorf("%+v", m)
	}
}
