package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// These are the names of the phases that Resilience.addPhase treats specially when it evaluates the
// test.
const (
	throttlePhase, recoveryPhase  = "throttle", "recovery"
	takeoverPhase, aftermathPhase = "takeover", "after the takeover"
)

const (
	// maxLag is the longest time that the simulator (the agents' process) may wait for a CPU. With
	// a longer wait, the run is invalid. Agents renew their leases every second, and a node may
	// become Unreachable after 1.6 s without a renewal. So a longer wait can make a node
	// Unreachable without any fault of the coordinator.
	maxLag = 600 * time.Millisecond
	// pollInterval is how often the agents' process measures its own wait for a CPU. It is also the
	// shortest interval at which that process polls for a condition.
	pollInterval = 100 * time.Millisecond
	// pollPerAgent makes waitFor poll less often in a large test: the interval is at least
	// pollPerAgent times the number of agents. The reason is that most polls have to visit every
	// agent.
	pollPerAgent = 200 * time.Microsecond
	// phaseGrace is how much longer than planned a phase may take.
	phaseGrace = 2 * time.Minute
	// timePerObject is the time that a phase is allowed for adding one node or pod. A machine
	// with two cores needs only a fraction of this time.
	timePerObject = 20 * time.Millisecond
	// maxCauses limits the keys of Harm.NodeCauses.
	maxCauses = 20
)

// monitor collects the figures of the current phase. It is safe for concurrent use.
type monitor struct {
	// The test deletes some pods and disconnects some nodes on purpose. disrupted has the UIDs of
	// these pods and the names of these nodes, so that they are not counted as Harm.
	disrupted sync.Map

	mu    sync.Mutex
	phase Phase
	// term identifies the latest period of leadership, as "COORDINATOR/ID". killed is the value
	// that term had when the test killed the leader.
	term, killed string
}

// phase runs one phase of the test, and sends its figures to the parent process, also after an
// error. The time limit is phaseGrace more than the given length.
func (f *fleet) phase(ctx context.Context, name string, length time.Duration, run func(context.Context) error) error {
	f.progress("%s", name)
	began := time.Now()
	own, leader := ownCPU(), f.leaderUsage().CPU
	limit := length + phaseGrace
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := run(ctx)
	f.monitor.mu.Lock()
	p := f.monitor.phase
	f.monitor.phase = Phase{}
	f.monitor.mu.Unlock()
	p.Name = name
	p.Seconds = time.Since(began).Seconds()
	p.SimulatorCPU = (ownCPU() - own).Seconds()
	p.LeaderCPU = (f.leaderUsage().CPU - leader).Seconds()
	for _, a := range f.agents {
		p.ExpiredLeases += a.lease.takeExpiries()
	}
	if err != nil {
		err = fmt.Errorf("phase %q, with a time limit of %v: %w (%s)", name, limit, err, p.text())
	}
	return errors.Join(err, f.send(agentsMessage{Phase: &p}))
}

func ownCPU() time.Duration {
	u, _ := harness.ProcessUsage(os.Getpid()) // this process exists
	return u.CPU
}

// leaderUsage returns the memory usage of the current leader. The CPU time in the result is a sum
// over all coordinators, but includes only the time that each one has used while it was the leader.
func (f *fleet) leaderUsage() (usage harness.Usage) {
	cpu := map[int]time.Duration{}
	for name, pid := range f.job.PIDs {
		u, err := harness.ProcessUsage(pid)
		if err == nil && name == f.monitor.leader() {
			usage = u
			f.leaderCPU += u.CPU - f.lastCPU[pid]
		}
		cpu[pid] = u.CPU
	}
	f.lastCPU = cpu
	usage.CPU = f.leaderCPU
	return usage
}

// cpuOfEach returns the CPU time of each coordinator that the test has started, by name.
func (f *fleet) cpuOfEach() map[string]time.Duration {
	each := map[string]time.Duration{}
	for name, pid := range f.job.PIDs {
		// This can't fail, because even a dead child process exists until its parent has waited for
		// it.
		u, _ := harness.ProcessUsage(pid)
		each[name] = u.CPU
	}
	return each
}

// leader returns the name of the latest leader.
func (m *monitor) leader() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	name, _, _ := strings.Cut(m.term, "/")
	return name
}

// podLeft counts a pod that was removed from a healthy node, unless the test itself has deleted the
// pod.
func (m *monitor) podLeft(uid string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, planned := m.disrupted.Load(uid); !planned {
		m.phase.MovedPods++
	}
}

// measureLag measures how long a runnable goroutine waits for a CPU, until ctx ends.
func (m *monitor) measureLag(ctx context.Context) error {
	for {
		last := time.Now()
		if !wake.Sleep(ctx, pollInterval) {
			return nil
		}
		// A timer puts its goroutine at the head of the run queue. Yield once, so that the wait in
		// the queue is measured too.
		runtime.Gosched()
		m.mu.Lock()
		m.phase.Lag = max(m.phase.Lag, msOf(time.Since(last)-pollInterval))
		m.mu.Unlock()
	}
}

// followTerms polls the cluster for its leader until ctx ends. It counts each unplanned change of
// the leadership as an election.
func (m *monitor) followTerms(ctx context.Context, client musterv1.CoordinatorServiceClient) error {
	var state *musterv1.GetLeaderResponse
	for {
		if !wake.Sleep(ctx, pollInterval) {
			return nil
		}
		// Ignore errors. After an error, the response is nil and its term is empty, so the code
		// below skips it.
		state, _ = client.GetLeader(ctx, &musterv1.GetLeaderRequest{Previous: state})
		m.mu.Lock()
		if term := state.GetTerm(); term != "" && term != m.term {
			// A new term (period of leadership) has begun. Count it as an election, except in two
			// expected cases, in which m.term equals m.killed.
			// Either the test has killed the previous leader, or this is the first term and both
			// fields are still empty.
			if m.term != m.killed {
				m.phase.Elections++
			}
			m.term = term
		}
		m.mu.Unlock()
	}
}

// watchNodes counts how often a healthy node gets a verdict other than Ready, until ctx ends.
func (m *monitor) watchNodes(ctx context.Context, client musterv1.NodeServiceClient) error {
	last := map[string]*musterv1.NodeStatus{}
	for {
		if !wake.Sleep(ctx, pollInterval) {
			return nil
		}
		stream, err := client.WatchNodes(ctx, &musterv1.WatchNodesRequest{LabelSelector: simulatedLabel})
		// Ignore the error and open a new watch, because every change of the leader ends the watch.
		_ = harness.Follow(stream, err, func(r *musterv1.WatchNodesResponse) {
			name, status := r.GetNode().GetMeta().GetName(), r.GetNode().GetStatus()
			cause := flip(last[name], status)
			last[name] = status
			if _, planned := m.disrupted.Load(name); cause != "" && !planned {
				m.mu.Lock()
				defer m.mu.Unlock()
				m.phase.add(Harm{NodeFlips: 1, NodeCauses: map[string]int{cause: 1}})
			}
		})
	}
}

// flip compares a node's previous status (the parameter "was") with its current status (the
// parameter "is"). It returns a description if the node is not Ready now. It also returns one if
// both statuses are Ready but their Since times differ, because the node then was not Ready in
// between. Otherwise, it returns "".
func flip(was, is *musterv1.NodeStatus) string {
	const ready = musterv1.NodeVerdict_NODE_VERDICT_READY
	switch {
	case is.GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_UNSPECIFIED: // a new node
	case is.GetVerdict() != ready:
		return is.GetVerdict().String() + ": " + is.GetCause()
	case was.GetVerdict() == ready && !was.GetSince().AsTime().Equal(is.GetSince().AsTime()):
		return "unknown: Ready again before the watch saw it"
	}
	return ""
}
