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

// The names of the phases that have rules of their own.
const (
	throttlePhase, recoveryPhase  = "throttle", "recovery"
	takeoverPhase, aftermathPhase = "takeover", "after the takeover"
)

const (
	// maxLag is the longest delay of the simulator in a valid run. Agents renew every second, and a node may become Unreachable after
	// 1.6 s. So a longer delay can change a verdict without any fault of the coordinator.
	maxLag = 600 * time.Millisecond
	// pollInterval is how often the simulator measures its lag, and tests a condition that it waits for.
	pollInterval = 100 * time.Millisecond
	// pollPerAgent lengthens the poll interval for each agent, because most conditions are tested by visiting all
	// agents.
	pollPerAgent = 200 * time.Microsecond
	// phaseGrace is how much longer than planned a phase may take.
	phaseGrace = 2 * time.Minute
	// timePerObject is the planned time to add a node or a pod. It is several times what two cores need.
	timePerObject = 20 * time.Millisecond
	// maxCauses limits the keys of Harm.NodeCauses.
	maxCauses = 20
)

// monitor collects the figures of the current phase. It is safe for concurrent use.
type monitor struct {
	// The test deletes some pods and disconnects some nodes on purpose. disrupted has the UIDs of these pods and the
	// names of these nodes, so that they are not counted as Harm.
	disrupted sync.Map

	mu    sync.Mutex
	phase Phase
	// term is the latest term, as "COORDINATOR/ID". killed is the term that the test has ended.
	term, killed string
}

// phase runs one phase of the test, and sends its figures to the parent process, also after an error. The time limit is phaseGrace
// more than the given length.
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

// leaderUsage returns the memory of the coordinator that leads, and the CPU time that all coordinators have used while they led.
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

// leader returns the name of the latest leader.
func (m *monitor) leader() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	name, _, _ := strings.Cut(m.term, "/")
	return name
}

// podLeft counts a pod that was removed from a healthy node, unless the test itself has deleted the pod.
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
		// A timer puts its goroutine at the head of the run queue. Yield once, so that the wait in the queue is measured too.
		runtime.Gosched()
		m.mu.Lock()
		m.phase.Lag = max(m.phase.Lag, msOf(time.Since(last)-pollInterval))
		m.mu.Unlock()
	}
}

// followTerms counts elections until ctx ends.
func (m *monitor) followTerms(ctx context.Context, client musterv1.CoordinatorServiceClient) error {
	var state *musterv1.GetLeaderResponse
	for {
		if !wake.Sleep(ctx, pollInterval) {
			return nil
		}
		state, _ = client.GetLeader(ctx, &musterv1.GetLeaderRequest{Previous: state}) // an error is like an empty term
		m.mu.Lock()
		if term := state.GetTerm(); term != "" && term != m.term {
			// Don't count the election that follows the test's kill. Don't count the first term either: before it, both
			// fields are empty.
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
		// Ignore the error and watch again, because each takeover ends the watch.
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

// flip compares two statuses of a node. If the node is not Ready, or must have been not Ready between them, it returns
// a description. Otherwise, it returns "".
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
