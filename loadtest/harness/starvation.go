package harness

import (
	"fmt"
	"slices"
	"time"
)

const (
	// starvedShare makes a run invalid. It is the lost time, divided by the sum of the lost and the
	// used CPU time.
	starvedShare = 0.2
	// starvedShareWithPeer replaces starvedShare if the test uses a server that it did not start.
	// That server may run on this machine. It then looks like another program, and needs about as
	// much CPU time as the test.
	starvedShareWithPeer = 0.6
	// minLostCores is the smallest average loss that makes a run invalid. It keeps one short burst
	// of another program from invalidating a test that needs almost no CPU time.
	minLostCores = 0.02
	// spareShare is the idle time, from 0 to 1, from which a set of CPUs has room for the test. Its
	// threads then wait only for each other, or for a CPU to wake up. The kernel counts the waking
	// of a virtual CPU as steal time.
	spareShare = 0.2
)

// CPUSupply is the CPU time that all processes of a test have used, and the time that they needed
// but did not get.
// The zero value is an empty interval.
type CPUSupply struct {
	// Elapsed is the length of the interval.
	Elapsed time.Duration
	Used    time.Duration
	// ToOthers was lost to other programs, ToHypervisor to other virtual machines, and ToQuota to
	// the CPU limit of a cgroup.
	ToOthers, ToHypervisor, ToQuota time.Duration
}

// Add adds another interval.
func (s *CPUSupply) Add(more CPUSupply) {
	s.Elapsed += more.Elapsed
	s.Used += more.Used
	s.ToOthers += more.ToOthers
	s.ToHypervisor += more.ToHypervisor
	s.ToQuota += more.ToQuota
}

// UsedCores returns the average number of CPUs that the test has used.
func (s CPUSupply) UsedCores() float64 { return float64(s.Used) / float64(max(s.Elapsed, 1)) }

// Starvation describes how the test was starved, as a clause. It returns "" if the test got enough
// CPU time.
// hasPeer means that the test uses a server that it did not start.
func (s CPUSupply) Starvation(hasPeer bool) string {
	limit := starvedShare
	if hasPeer {
		limit = starvedShareWithPeer
	}
	lost := s.ToOthers + s.ToHypervisor + s.ToQuota
	share := float64(lost) / float64(max(s.Used+lost, 1))
	if share < limit || lost.Seconds() < minLostCores*s.Elapsed.Seconds() {
		return ""
	}
	taker := "other programs"
	switch max(s.ToOthers, s.ToHypervisor, s.ToQuota) {
	case s.ToQuota:
		taker = "a cgroup's CPU limit"
	case s.ToHypervisor:
		taker = "the hypervisor"
	}
	return fmt.Sprintf("%s starved the test, which waited %.0f%% of the time that it needed a CPU", taker, 100*share)
}

// cpuReading has the kernel's counters at one moment.
type cpuReading struct {
	at time.Time
	// allowed lists the CPUs that the test may use.
	allowed []int
	cpus    map[int]cpuTimes
	// processes has the test's own processes, by ID.
	processes map[int]processTimes
	// throttled is the time for which CPU limits have suspended the test's cgroup.
	throttled time.Duration
}

// cpuTimes are counters of one CPU.
type cpuTimes struct{ busy, idle, interrupts, steal time.Duration }

// processTimes are counters of one process.
type processTimes struct {
	// allowed lists the CPUs that the process may use.
	allowed []int
	// used includes the children that have exited.
	used time.Duration
	// waited is the time that the threads were ready to run, but had no CPU.
	waited time.Duration
}

// supplyBetween compares two readings.
//
// A wait for a CPU alone proves nothing, because the processes of a test that fills the machine
// wait for each other. The CPU time of other programs alone proves nothing either, because they may
// use CPUs that the test does not need. So the loss is the smaller of the two. A process that waits
// for a slow target sleeps, and that time does not count as a wait for a CPU.
func supplyBetween(before, after *cpuReading) CPUSupply {
	s := CPUSupply{
		Elapsed: after.at.Sub(before.at),
		Used:    max(after.usedOn(after.allowed)-before.usedOn(after.allowed), 0),
		ToQuota: max(after.throttled-before.throttled, 0),
	}
	// A pinned process competes only for its own CPUs, so each set of CPUs is judged separately.
	for _, set := range after.cpuSets() {
		load := loadBetween(before, after, set)
		if !load.isFull() {
			continue
		}
		s.ToOthers += min(load.others, waitBetween(before, after, set))
		// The hypervisor takes its time from all programs that run, so the test loses only its own
		// share.
		share := float64(load.own) / float64(max(load.own+load.others, 1))
		s.ToHypervisor = max(s.ToHypervisor, time.Duration(share*float64(load.steal)))
	}
	s.ToOthers = min(s.ToOthers, loadBetween(before, after, after.allowed).others) // the sets may overlap
	return s
}

// cpuLoad describes a set of CPUs during an interval.
type cpuLoad struct {
	capacity, idle, steal time.Duration
	// own is the CPU time of the test, and others is that of all other programs.
	own, others time.Duration
}

func (l cpuLoad) isFull() bool { return l.idle.Seconds() < spareShare*l.capacity.Seconds() }

// loadBetween derives the time of other programs from the idle time. The kernel measures the idle
// time exactly, but only samples the busy time. Interrupts do not count as other programs, because
// the test's own packets cause most of them.
func loadBetween(before, after *cpuReading, set []int) cpuLoad {
	var l cpuLoad
	var interrupts time.Duration
	for _, cpu := range set {
		was, wasListed := before.cpus[cpu]
		is, isListed := after.cpus[cpu]
		if !wasListed || !isListed {
			continue
		}
		l.capacity += after.at.Sub(before.at)
		l.idle += is.idle - was.idle
		l.steal += is.steal - was.steal
		interrupts += is.interrupts - was.interrupts
	}
	l.own = max(after.usedOn(set)-before.usedOn(set), 0)
	l.others = max(l.capacity-l.idle-l.steal-interrupts-l.own, 0)
	return l
}

// waitBetween returns how long the processes with exactly this set of CPUs have waited for one.
func waitBetween(before, after *cpuReading, set []int) (sum time.Duration) {
	for pid, p := range after.processes {
		if slices.Equal(p.allowed, set) {
			sum += max(p.waited-before.processes[pid].waited, 0) // a thread that exits takes its counter with it
		}
	}
	return sum
}

// usedOn returns the CPU time of the processes that may run on a CPU of the set.
func (r *cpuReading) usedOn(set []int) (sum time.Duration) {
	for _, p := range r.processes {
		if slices.ContainsFunc(p.allowed, func(cpu int) bool { return slices.Contains(set, cpu) }) {
			sum += p.used
		}
	}
	return sum
}

// cpuSets returns the distinct sets of CPUs that the processes may use.
func (r *cpuReading) cpuSets() (sets [][]int) {
	for _, p := range r.processes {
		sets = append(sets, p.allowed)
	}
	slices.SortFunc(sets, slices.Compare)
	return slices.CompactFunc(sets, slices.Equal)
}
