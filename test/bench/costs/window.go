package costs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/simhost"
)

// process is a process with its costs in a window.
type process struct {
	simhost.Process
	figures
	// first has the counters at the start of the window.
	first counters
}

// counters are a process's totals since its start.
type counters struct {
	at    time.Time
	usage harness.Usage
	// wakeUps is keyed by the thread's ID, because the kernel has no such counter for a whole
	// process.
	wakeUps map[int]int64
}

// window has the costs of the processes on some hosts.
type window struct {
	byHost map[string][]*process
	// traffic and disks are keyed by the host. They are empty in a benchmark without a site or
	// without disks.
	traffic map[string]traffic
	disks   map[string]diskWrites
	// problems has the reasons why the window is invalid.
	problems []string
}

// total returns the costs of all processes on a host.
func (w *window) total(host string) figures {
	var parts []figures
	for _, p := range w.byHost[host] {
		parts = append(parts, p.figures)
	}
	f := sum(parts)
	f.traffic = w.traffic[host]
	f.diskWrites = w.disks[host]
	return f
}

// measure measures all processes on the given hosts for the given time. If the lab has a site, it
// also counts their traffic.
func (l *lab) measure(ctx context.Context, length time.Duration, hosts []string) (*window, error) {
	w := &window{byHost: map[string][]*process{}, traffic: map[string]traffic{}, disks: map[string]diskWrites{}}
	var all []*process
	for _, host := range hosts {
		for _, p := range l.hosts.Processes(host) {
			w.byHost[host] = append(w.byHost[host], &process{Process: p})
		}
		all = append(all, w.byHost[host]...)
	}
	meter := harness.NewCPUMeter()
	var supply harness.CPUSupply
	if err := forEach(all, (*process).begin); err != nil {
		return nil, err
	}
	first := l.traffic(hosts)
	end := time.Now().Add(length)
	for left := length; left > 0; left = time.Until(end) {
		if !wake.Sleep(ctx, min(left, harness.SampleInterval)) {
			return nil, ctx.Err()
		}
		supply.Add(meter.Next())
		if err := forEach(all, (*process).sampleMemory); err != nil {
			return nil, err
		}
	}
	if err := forEach(all, (*process).finish); err != nil {
		return nil, err
	}
	for host, last := range l.traffic(hosts) {
		w.traffic[host] = last.since(first[host])
	}
	if starvation := supply.Starvation(false); starvation != "" {
		w.problems = append(w.problems, starvation)
	}
	for _, host := range hosts {
		for _, now := range l.hosts.Processes(host) {
			if !slices.ContainsFunc(all, func(p *process) bool { return p.PID == now.PID }) {
				w.problems = append(w.problems, fmt.Sprintf("%s on %s has started during the window", commandName(now.Argv), host))
			}
		}
	}
	return w, nil
}

// traffic returns the totals of the given hosts, by name. It returns nil if the lab has no site.
func (l *lab) traffic(hosts []string) map[string]traffic {
	if l.site == nil {
		return nil
	}
	return l.site.traffic(hosts)
}

func forEach(all []*process, do func(*process) error) error {
	for _, p := range all {
		if err := do(p); err != nil {
			return fmt.Errorf("measure %s: %w", commandName(p.Argv), err)
		}
	}
	return nil
}

func (p *process) begin() (err error) {
	p.first, err = readCounters(p.PID)
	return err
}

func (p *process) sampleMemory() error {
	usage, err := harness.ProcessUsage(p.PID)
	p.anonBytes = max(p.anonBytes, usage.Anon)
	return err
}

func (p *process) finish() error {
	last, err := readCounters(p.PID)
	p.elapsed = last.at.Sub(p.first.at)
	p.cpu = last.usage.CPUSince(p.first.usage)
	p.wakeUps = wakeUpsBetween(p.first.wakeUps, last.wakeUps)
	return err
}

func readCounters(pid int) (c counters, err error) {
	c.wakeUps = map[int]int64{}
	threads := fmt.Sprintf("/proc/%d/task", pid)
	for _, thread := range proc.Numbered(threads) {
		status, err := proc.ReadFile(fmt.Sprintf("%s/%d/status", threads, thread))
		if err != nil {
			continue // the thread has exited
		}
		if c.wakeUps[thread], err = parseWakeUps(status); err != nil {
			return c, err
		}
	}
	c.at = time.Now()
	c.usage, err = harness.ProcessUsage(pid)
	return c, err
}

// parseWakeUps returns the voluntary context switches in a thread's status. The other switches
// depend on the load of the machine.
func parseWakeUps(status string) (n int64, err error) {
	_, rest, _ := strings.Cut(status, "\nvoluntary_ctxt_switches:")
	if _, err := fmt.Sscan(rest, &n); err != nil {
		return 0, fmt.Errorf("parse voluntary_ctxt_switches: %w", err)
	}
	return n, nil
}

// wakeUpsBetween sums up the increase for each thread. A thread that has exited takes its counter
// with it, which is rare in Go.
func wakeUpsBetween(first, last map[int]int64) (n int64) {
	for thread, total := range last {
		n += total - first[thread]
	}
	return n
}
