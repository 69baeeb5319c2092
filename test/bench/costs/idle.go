package costs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
)

const (
	// IdleCycle is the interval at which a coordinator stores the latency of checks, and etcd
	// compacts its history. A window of this length has each such write exactly once, wherever it
	// begins.
	IdleCycle = 5 * time.Minute
	// idleSettle is the time from the last verdict Up to the window. The coordinator stores the
	// first verdicts in that time.
	idleSettle = 15 * time.Second
	// maxIdleRuns limits the runs, because they share the machine. Each run has four installations.
	maxIdleRuns = 10
)

// idleWork has the default period of a check.
var idleWork = workload{targets: 30, period: 30 * time.Second}

// idleSetup is a way to install muster on one machine.
type idleSetup struct {
	name, title   string
	outpost, page bool
}

var idleSetups = []idleSetup{
	{name: "compose", title: "coordinator, outpost and page", outpost: true, page: true},
	{name: "node", title: "coordinator and agent"},
}

// Idle measures small installations in which nothing changes. They need so little CPU time that all
// runs take place at the same time.
type Idle struct{}

// Name implements Benchmark.
func (*Idle) Name() string { return "idle" }

// idleMachine is one installation on a host with its own disk.
type idleMachine struct {
	installation
	run int
	row rowKey
}

func (*Idle) measure(ctx context.Context, s *session) error {
	if err := errors.Join(harness.CheckRange("runs", s.Runs, 1, maxIdleRuns), idleWork.checkWindow(s.Duration)); err != nil {
		return err
	}
	c, err := newChain("ecdsa", idleWork.targets)
	if err != nil {
		return err
	}
	toBaseline := []string{baselineName}
	s.table.caption = append(s.table.caption, coverage(s.Duration))
	s.table.headings = rowKey{"setup", "build"}
	s.table.subjects = []string{musterName, baselineName}
	s.table.columns = []column{
		{"CPU, ms/s", (*figures).cpuMillisPerSecond, oneDecimal, toBaseline},
		{"wake-ups/s", (*figures).wakeUpsPerSecond, report.Thousands, toBaseline},
		{"anonymous memory, MiB", (*figures).anonMiB, harness.Whole, toBaseline},
		{"to disk, MB/day", (*figures).diskMBPerDay, report.Thousands, toBaseline},
		{"flushes/day", (*figures).flushesPerDay, report.Thousands, nil},
	}
	machines, hosts := idleMachines(s)
	return s.inLab(ctx, slices.Concat(siteHosts, hosts), func(ctx context.Context, l *lab) error {
		s.logf("starting %d installations", len(machines))
		if err := l.startSite(ctx, c, hosts); err != nil {
			return err
		}
		for _, host := range hosts {
			if err := l.addDisk(host); err != nil {
				return err
			}
		}
		if err := l.together(ctx, len(machines), func(i int) error { return machines[i].start(ctx, l) }); err != nil {
			return err
		}
		if !wake.Sleep(ctx, idleSettle) {
			return ctx.Err()
		}
		s.logf("measuring for %v", s.Duration)
		w, err := l.measureWithDisks(ctx, s.Duration, hosts)
		if err != nil {
			return err
		}
		s.invalidate("all runs", w.problems...)
		for _, m := range machines {
			if err := m.record(ctx, s, l, w); err != nil {
				return err
			}
		}
		return nil
	})
}

// coverage says which periodic writes a window of this length counts correctly.
func coverage(window time.Duration) string {
	switch {
	case window%IdleCycle != 0:
		return "**The figures for a day are wrong for writes that recur every 5 minutes**, because the window is no multiple of that time."
	case window%time.Hour != 0:
		return "The window has its share of the writes that recur every 5 minutes. It may miss rarer ones, or count them too often."
	}
	return "The window has its share of the writes that recur every 5 minutes, and every hour."
}

// idleMachines returns the installations of all runs, in the order of the runs, and their hosts.
func idleMachines(s *session) (machines []*idleMachine, hosts []string) {
	for run := range s.Runs {
		for _, setup := range idleSetups {
			for _, build := range s.buildsOf(run) {
				host := fmt.Sprintf("%s-%s-%d", setup.name, build.name, run+1)
				hosts = append(hosts, host)
				machines = append(machines, &idleMachine{run: run, row: rowKey{setup.title, build.name}, installation: installation{
					build: build, coordinatorHost: host, agentHost: host, outpost: setup.outpost, page: setup.page, work: idleWork, targetsPerCheck: 1,
				}})
			}
		}
	}
	return machines, hosts
}

// measureWithDisks is like measure, but also counts the writes to the hosts' disks.
func (l *lab) measureWithDisks(ctx context.Context, length time.Duration, hosts []string) (*window, error) {
	readAll := func() ([]diskWrites, error) {
		all := make([]diskWrites, len(hosts))
		return all, l.together(ctx, len(hosts), func(i int) (err error) {
			all[i], err = l.readDisk(hosts[i])
			return err
		})
	}
	first, err := readAll()
	if err != nil {
		return nil, err
	}
	w, err := l.measure(ctx, length, hosts)
	if err != nil {
		return nil, err
	}
	last, err := readAll()
	if err != nil {
		return nil, err
	}
	for i, host := range hosts {
		w.disks[host] = last[i].since(first[i])
	}
	return w, nil
}

// record adds the machine's figures to the table, and prints the share of each process.
func (m *idleMachine) record(ctx context.Context, s *session, l *lab, w *window) error {
	failures, err := m.failures(ctx, l, s.Duration)
	if err != nil {
		return err
	}
	f := w.total(m.agentHost)
	s.record(m.run, m.row, f, append(failures, m.work.problems(&f)...)...)
	for _, p := range w.byHost[m.agentHost] {
		s.logf("  %s: %.1f ms/s, %.0f wake-ups/s, %.0f MiB", commandName(p.Argv), p.cpuMillisPerSecond(), p.wakeUpsPerSecond(), p.anonMiB())
	}
	return nil
}
