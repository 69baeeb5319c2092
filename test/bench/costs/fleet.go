package costs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	fleetProbes, fleetPeriod = 3, 10 * time.Second
	// quietTime is how long a fleet must be at rest before the window. The load test itself waits 4
	// s before its steady phase.
	quietTime = 10 * time.Second
	// fleetStartTimeout limits the wait for a fleet to come to rest. The load test has its own
	// limits for the earlier phases.
	fleetStartTimeout = 20 * time.Minute
	// The number of results may differ from the expected one by this share, plus the results of
	// this time. The simulator creates results once per second, and the agents send them with their
	// next renewal.
	toleratedResults, resultsUnderWay = 0.05, 2 * time.Second
)

// The rows of each build, in their order.
const leaderRow, followerRow, busiestRow, totalRow = "leader", "mean follower", "busiest coordinator", "all coordinators"

var fleetRows = []string{leaderRow, followerRow, busiestRow, totalRow}

// Fleet measures each coordinator of a cluster with simulated agents, while nothing changes. Each
// build runs its own "muster loadtest fleet", because the simulated agents of two builds may use
// the coordinators differently.
type Fleet struct {
	// Agents is from 1 to fleet.MaxAgents. Pods is the number of pods per agent, from 1 to
	// fleet.MaxAgentPods.
	Agents, Pods int
	// Coordinators has 3, 5 or both. These sizes are measured one after the other.
	Coordinators []int
	// InTurns measures the builds one after the other too.
	InTurns bool
}

// Name implements Benchmark.
func (*Fleet) Name() string { return "fleet" }

func (b *Fleet) check() error {
	isUnsupported := func(n int) bool { return n != 3 && n != 5 }
	if len(b.Coordinators) == 0 || slices.ContainsFunc(b.Coordinators, isUnsupported) {
		return fmt.Errorf("coordinators %v: want 3, 5 or both", b.Coordinators)
	}
	return cmp.Or(harness.CheckRange("agents", b.Agents, 1, fleet.MaxAgents), harness.CheckRange("pods", b.Pods, 1, fleet.MaxAgentPods))
}

func fleetSubject(build, row string) string { return build + ": " + row }

func (b *Fleet) measure(ctx context.Context, s *session) error {
	if err := b.check(); err != nil {
		return err
	}
	s.table.headings = rowKey{"cluster", "process"}
	for _, build := range s.builds {
		for _, row := range fleetRows {
			s.table.subjects = append(s.table.subjects, fleetSubject(build.name, row))
		}
	}
	toOldLeader := []string{fleetSubject(baselineName, leaderRow)}
	s.table.columns = []column{
		{"CPU, ms/s", (*figures).cpuMillisPerSecond, oneDecimal, toOldLeader},
		{"anonymous memory, MiB", (*figures).anonMiB, harness.Whole, toOldLeader},
	}
	buildsAtOnce := len(s.builds)
	if b.InTurns {
		buildsAtOnce = 1
	}
	for run := range s.Runs {
		for _, coordinators := range b.Coordinators {
			for builds := range slices.Chunk(s.buildsOf(run), buildsAtOnce) {
				if err := measureFleets(ctx, s, run, fleetSize{b.Agents, b.Pods, coordinators}, builds); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// measureFleets measures a fleet of each build at the same time. Each host has the name of its
// build.
func measureFleets(ctx context.Context, s *session, run int, size fleetSize, builds []program) error {
	setting := fmt.Sprintf("%s, %d coordinators", harness.Count(size.agents, "agent"), size.coordinators)
	var hosts []string
	for _, build := range builds {
		hosts = append(hosts, build.name)
	}
	s.logf("run %d of %d, %s: starting %s", run+1, s.Runs, setting, strings.Join(hosts, " and "))
	return s.inLab(ctx, hosts, func(ctx context.Context, l *lab) error {
		if err := l.together(ctx, len(builds), func(i int) error { return size.start(ctx, l, builds[i]) }); err != nil {
			return err
		}
		first, err := readFleets(ctx, l, hosts)
		if err != nil {
			return err
		}
		s.logf("measuring for %v", s.Duration)
		w, err := l.measure(ctx, s.Duration, hosts)
		if err != nil {
			return err
		}
		last, err := readFleets(ctx, l, hosts)
		if err != nil {
			return err
		}
		where := fmt.Sprintf("run %d, %s", run+1, setting)
		s.invalidate(where, w.problems...)
		for i, host := range hosts {
			s.invalidate(where+", "+host, size.problems(first[i], last[i])...)
			leader, followers, err := findCoordinators(w.byHost[host], first[i])
			if err != nil {
				return fmt.Errorf("%s: %w", host, err)
			}
			rows := summarize(leader, followers)
			for _, row := range fleetRows {
				s.record(run, rowKey{setting, fleetSubject(host, row)}, rows[row])
			}
		}
		return nil
	})
}

// fleetSize is the size of one cluster. The pods are per agent.
type fleetSize struct{ agents, pods, coordinators int }

// start starts a build's load test, and returns when the test is in its steady phase. That phase
// lasts longer than any window.
func (size fleetSize) start(ctx context.Context, l *lab, build program) error {
	host := build.name
	muster, err := l.install(host, build)
	if err != nil {
		return err
	}
	err = l.start(host, nil, muster, "loadtest", "fleet", "--agents", strconv.Itoa(size.agents), "--pods", strconv.Itoa(size.pods),
		"--coordinators", strconv.Itoa(size.coordinators), "--probes", strconv.Itoa(fleetProbes), "--period", fleetPeriod.String(),
		"--warmup", "1s", "--duration", harness.MaxDuration.String())
	if err != nil {
		return err
	}
	rest := restDetector{size: size}
	return await(ctx, fleetStartTimeout, "the fleet of "+host+" to come to rest", func() error {
		status, err := readFleet(ctx, l, host)
		if err != nil {
			return err
		}
		return rest.observe(status)
	})
}

// fleetStatus is the state of a cluster at one time.
type fleetStatus struct {
	at time.Time
	// term is the leader's name, a slash and the ID of its term.
	term              string
	revision, results int64
	readyNodes        int
	// coordinators has the names of those that are reachable.
	coordinators []string
}

func readFleets(ctx context.Context, l *lab, hosts []string) ([]fleetStatus, error) {
	all := make([]fleetStatus, len(hosts))
	return all, l.together(ctx, len(hosts), func(i int) (err error) {
		all[i], err = readFleet(ctx, l, hosts[i])
		return err
	})
}

func readFleet(ctx context.Context, l *lab, host string) (status fleetStatus, err error) {
	configs, _ := filepath.Glob(filepath.Join(l.home(host), "muster-loadtest-*", "loadtest", "client.yaml")) // a bad pattern has no match
	if len(configs) == 0 {
		return status, errors.New("the load test has written no client config")
	}
	err = l.call(ctx, host, configs[0], func(ctx context.Context, conn *grpc.ClientConn) error {
		r, err := musterv1.NewClusterServiceClient(conn).GetStatus(ctx, &musterv1.GetStatusRequest{})
		if err != nil {
			return fmt.Errorf("get the status of %s: %w", host, err)
		}
		status = fleetStatus{
			at: time.Now(), term: r.GetLeader(), revision: r.GetRevision(), results: r.GetProbeResults(),
			readyNodes: int(r.GetNodes()[string(spec.VerdictReady)]),
		}
		for _, c := range r.GetCoordinators() {
			if c.GetReachable() {
				status.coordinators = append(status.coordinators, c.GetName())
			}
		}
		return nil
	})
	return status, err
}

// problems returns the reasons why a fleet was not at rest between two readings.
//
// The steady phase is the only one in which results arrive at the full rate and the store has no
// writes. Before it, the load test sends no results, or changes ten verdicts per second. A node
// that stops being Ready causes a write too.
func (size fleetSize) problems(first, last fleetStatus) (problems []string) {
	problems = size.changes(first, last)
	elapsed := last.at.Sub(first.at)
	rate := float64(size.agents*size.pods*fleetProbes) / fleetPeriod.Seconds()
	want := rate * elapsed.Seconds()
	got := last.results - first.results
	if got == 0 || math.Abs(float64(got)-want) > toleratedResults*want+rate*resultsUnderWay.Seconds() {
		problems = append(problems, fmt.Sprintf("the leader has received %d results, want %.0f", got, want))
	}
	return problems
}

// changes is the part of problems that does not depend on the time between the readings.
func (size fleetSize) changes(first, last fleetStatus) (problems []string) {
	if last.term != first.term {
		problems = append(problems, fmt.Sprintf("the leader has changed from %s to %s", first.term, last.term))
	}
	if last.revision != first.revision {
		problems = append(problems, fmt.Sprintf("writes to the store: %d", last.revision-first.revision))
	}
	if ready := min(first.readyNodes, last.readyNodes); ready != size.agents {
		problems = append(problems, fmt.Sprintf("%d of %d nodes are Ready", ready, size.agents))
	}
	if reachable := min(len(first.coordinators), len(last.coordinators)); reachable != size.coordinators {
		problems = append(problems, fmt.Sprintf("%d of %d coordinators are reachable", reachable, size.coordinators))
	}
	return problems
}

// restDetector finds the steady phase of a load test in a series of readings.
type restDetector struct {
	size fleetSize
	// since is the first reading after the latest change.
	since fleetStatus
}

// observe returns nil if the fleet has been at rest for quietTime. Otherwise the error gives the
// reason.
func (d *restDetector) observe(now fleetStatus) error {
	problems := d.size.changes(d.since, now)
	if len(problems) == 0 {
		if now.at.Sub(d.since.at) < quietTime {
			return fmt.Errorf("the latest change is less than %v ago", quietTime)
		}
		problems = d.size.problems(d.since, now)
	}
	if len(problems) == 0 {
		return nil
	}
	d.since = now
	return errors.New(strings.Join(problems, ", and "))
}

// findCoordinators returns the figures of the coordinators among a host's processes. Their command
// lines are all the same, so it identifies them by their open log files.
func findCoordinators(processes []*process, status fleetStatus) (leader figures, followers []figures, err error) {
	leaderName, _, _ := strings.Cut(status.term, "/")
	if !slices.Contains(status.coordinators, leaderName) || len(status.coordinators) < 2 {
		return leader, nil, fmt.Errorf("the leader is %q and the reachable coordinators are %q", leaderName, status.coordinators)
	}
	for _, name := range status.coordinators {
		i := slices.IndexFunc(processes, func(p *process) bool {
			return slices.Contains(p.Argv, "coordinator") && hasOpen(p.PID, name+".log")
		})
		switch {
		case i < 0:
			return leader, nil, fmt.Errorf("no process writes the log of coordinator %s", name)
		case name == leaderName:
			leader = processes[i].figures
		default:
			followers = append(followers, processes[i].figures)
		}
	}
	return leader, followers, nil
}

// hasOpen reports whether a process has a file with this base name open.
func hasOpen(pid int, name string) bool {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	return slices.ContainsFunc(proc.Numbered(dir), func(fd int) bool {
		path, err := os.Readlink(fmt.Sprintf("%s/%d", dir, fd))
		return err == nil && filepath.Base(path) == name
	})
}

// summarize returns the figures of each of fleetRows. There must be a follower.
func summarize(leader figures, followers []figures) map[string]figures {
	all := append([]figures{leader}, followers...)
	mean := sum(followers)
	mean.cpu /= time.Duration(len(followers))
	mean.wakeUps /= int64(len(followers))
	mean.anonBytes /= int64(len(followers))
	busiest := slices.MaxFunc(all, func(a, b figures) int { return cmp.Compare(a.cpu, b.cpu) })
	return map[string]figures{leaderRow: leader, followerRow: mean, busiestRow: busiest, totalRow: sum(all)}
}
