package harness

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
)

// CPUMeter measures the CPUSupply of this process and its descendants. It is not safe for
// concurrent use.
// A counter that the kernel does not provide counts as zero.
type CPUMeter struct {
	// isOwn reports for each process of the last reading whether it belongs to the test. It saves
	// reading all of /proc again.
	isOwn map[int]bool
	// quotaFiles are the files cpu.stat of this process's cgroup and its ancestors.
	quotaFiles []string
	last       *cpuReading
}

// NewCPUMeter takes the first reading.
func NewCPUMeter() *CPUMeter {
	mounts, _ := proc.ReadMounts(proc.Mountinfo) // without a mount table, no cgroup is visible
	m := &CPUMeter{isOwn: map[int]bool{os.Getpid(): true}, quotaFiles: quotaFiles(proc.Cgroups(), mounts)}
	m.last = m.read()
	return m
}

// Next returns the supply since the previous reading. Call it about once per second, because the
// waits of a process are unknown after its exit.
func (m *CPUMeter) Next() CPUSupply {
	before := m.last
	m.last = m.read()
	return supplyBetween(before, m.last)
}

func (m *CPUMeter) read() *cpuReading {
	r := &cpuReading{processes: map[int]processTimes{}}
	r.allowed, _ = AllowedCPUs(0) // a process can always read its own CPUs
	known := map[int]bool{}
	for _, pid := range proc.PIDs() {
		known[pid] = m.owns(pid)
		if !known[pid] {
			continue
		}
		if p, err := readProcessTimes(pid); err == nil {
			r.processes[pid] = p
		}
	}
	m.isOwn = known
	for _, file := range m.quotaFiles {
		text, _ := proc.ReadFile(file)
		r.throttled += parseThrottled(text)
	}
	stat, _ := os.ReadFile("/proc/stat")
	r.at = time.Now()
	r.cpus = parseCPUTimes(string(stat))
	return r
}

// owns reports whether a process is this one or one of its descendants.
func (m *CPUMeter) owns(pid int) bool {
	if own, known := m.isOwn[pid]; known {
		return own
	}
	s, err := proc.ReadStat(pid)
	m.isOwn[pid] = err == nil && m.owns(s.PPID)
	return m.isOwn[pid]
}

// readProcessTimes fails if the process has exited. The second field of schedstat is a thread's
// wait for a CPU, in ns. See https://docs.kernel.org/scheduler/sched-stats.html.
func readProcessTimes(pid int) (processTimes, error) {
	s, err := proc.ReadStat(pid)
	if err != nil {
		return processTimes{}, err
	}
	p := processTimes{used: s.CPU + s.WaitedCPU}
	threads := fmt.Sprintf("/proc/%d/task", pid)
	for _, thread := range proc.Numbered(threads) {
		text, _ := proc.ReadFile(fmt.Sprintf("%s/%d/schedstat", threads, thread))
		var ran, waited time.Duration
		if _, err := fmt.Sscan(text, &ran, &waited); err == nil {
			p.waited += waited
		}
	}
	p.allowed, err = AllowedCPUs(pid)
	return p, err
}

// parseCPUTimes returns the counters in /proc/stat, by the number of the CPU. See proc_stat(5).
func parseCPUTimes(stat string) map[int]cpuTimes {
	all := map[int]cpuTimes{}
	for line := range strings.Lines(stat) {
		if strings.HasPrefix(line, "cpu ") { // the sum of all CPUs
			continue
		}
		var cpu int
		var user, nice, system, idle, iowait, irq, softirq, steal time.Duration
		_, err := fmt.Sscanf(line, "cpu%d %d %d %d %d %d %d %d %d", &cpu, &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal)
		if err != nil {
			continue
		}
		all[cpu] = cpuTimes{
			busy: (user + nice + system + irq + softirq + steal) * proc.Tick, idle: (idle + iowait) * proc.Tick,
			interrupts: (irq + softirq) * proc.Tick, steal: steal * proc.Tick,
		}
	}
	return all
}

// quotaFiles returns the paths of cpu.stat for the given cgroups and their visible ancestors, in
// cgroup v1 and v2.
func quotaFiles(groups []proc.Cgroup, mounts []proc.Mount) (files []string) {
	for _, group := range groups {
		i := slices.IndexFunc(mounts, func(m proc.Mount) bool { return showsCPUOf(m, group) })
		if i < 0 {
			continue
		}
		dir := path.Join("/", strings.TrimPrefix(group.Path, mounts[i].Root))
		for ; dir != "/"; dir = path.Dir(dir) {
			files = append(files, path.Join(mounts[i].Point, dir, "cpu.stat"))
		}
		files = append(files, path.Join(mounts[i].Point, "cpu.stat"))
	}
	return files
}

// showsCPUOf reports whether a mount contains the cgroup, and may have the controller "cpu".
func showsCPUOf(m proc.Mount, group proc.Cgroup) bool {
	if !strings.HasPrefix(group.Path, m.Root) {
		return false
	}
	if group.Controllers == "" {
		return m.Type == "cgroup2"
	}
	return m.Type == "cgroup" && slices.Contains(m.Options, "cpu") && slices.Contains(strings.Split(group.Controllers, ","), "cpu")
}

// parseThrottled returns the throttled time in the text of a cpu.stat, or 0 if the text has none.
func parseThrottled(stat string) time.Duration {
	for line := range strings.Lines(stat) {
		var n time.Duration
		if _, err := fmt.Sscanf(line, "throttled_usec %d", &n); err == nil { // cgroup v2
			return n * time.Microsecond
		}
		if _, err := fmt.Sscanf(line, "throttled_time %d", &n); err == nil { // cgroup v1, in ns
			return n
		}
	}
	return 0
}
