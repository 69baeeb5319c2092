package loadtest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/version"
)

// simulatedAgent has a real session with the coordinator but runs no containers. It reports every assigned pod as running and
// ready, and sends the probe results that feed generates.
type simulatedAgent struct {
	maxPods int32
	session *session.Session
	results *session.Results
	pods    *simulatedPods
	lease   *simulatedLease

	// stop cancels the session, and is nil before start. ended is closed when the session has finished.
	stop  context.CancelFunc
	ended chan struct{}

	mu   sync.Mutex
	conn *grpc.ClientConn
	// capacity is the pod limit that the node reports. It is 0 until the agent is admitted.
	capacity int32
	// lost prevents the agent from reconnecting.
	lost bool
	// changed has the states passed to setState. All other probes have the verdict success.
	changed map[spec.ProbeID]spec.ProbeState
}

// start opens the agent's session. The session ignores the cancellation of ctx, and runs until close is called.
func (a *simulatedAgent) start(ctx context.Context) {
	ctx, a.stop = context.WithCancel(context.WithoutCancel(ctx))
	a.ended = make(chan struct{})
	go func() {
		defer close(a.ended)
		_ = a.session.Run(ctx) // reconnects until it is canceled
	}()
}

// close shuts the session down gracefully and waits for it.
func (a *simulatedAgent) close() {
	if a.stop != nil {
		a.stop()
		<-a.ended
	}
}

// admit raises the node's pod capacity and reports it in a new session. The old session must close gracefully. Otherwise real
// agents would fail to reach the node, and it would be declared lost within a second.
func (a *simulatedAgent) admit(ctx context.Context) {
	a.mu.Lock()
	a.capacity = a.maxPods
	a.mu.Unlock()
	a.close()
	a.start(ctx)
}

// cut closes the connection abruptly, to simulate a network failure. The session reconnects immediately.
func (a *simulatedAgent) cut() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.conn != nil {
		a.conn.Close()
	}
}

// States returns the current state of all the agent's probes.
func (a *simulatedAgent) States() []spec.ProbeState {
	ids, _ := a.pods.probes()
	out := make([]spec.ProbeState, len(ids))
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, id := range ids {
		changed, ok := a.changed[id]
		if out[i] = changed; !ok {
			out[i] = spec.ProbeState{ID: id, Verdict: spec.ResultSuccess, Since: a.pods.since, RunLength: 1}
		}
	}
	return out
}

// setState changes a probe's state and reports it to the coordinator.
func (a *simulatedAgent) setState(s spec.ProbeState) {
	a.mu.Lock()
	a.changed[s.ID] = s
	a.mu.Unlock()
	a.results.SetState(s)
}

// newSimulatedAgent returns an agent for a node that has joined. Unless admitted is true, it accepts no pods until admit is
// called. run is the value of the node's simulatedLabel, and guard is the optional address of its guard.
func newSimulatedAgent(node, run string, maxPods int, admitted bool, guard, server string, creds *identity.Credentials) *simulatedAgent {
	holder := &identity.Holder{}
	holder.Set(creds.TLS())
	tls := credentials.NewTLS(identity.AgentTLS(creds.CA, holder))
	a := &simulatedAgent{
		maxPods: int32(maxPods), changed: map[spec.ProbeID]spec.ProbeState{}, results: session.NewResults(),
		pods:  &simulatedPods{statuses: map[string]spec.ReportedStatus{}, notify: make(chan struct{}, 1), since: time.Now()},
		lease: &simulatedLease{sessions: time.Now().UnixMilli()},
	}
	info := spec.NodeInfo{
		Address: "127.0.0.1", GuardAddress: guard, Allocatable: spec.ResourceList{MilliCPU: 1 << 20, MemoryBytes: 1 << 50},
		Runtimes:  []string{"process"},
		Isolation: "full", Images: "ignore", BootID: node, Instance: node, Version: version.Version, OS: "linux", Network: spec.NetworkNone,
		Labels: map[string]string{simulatedLabel: run},
	}
	if admitted {
		a.capacity = a.maxPods
	}
	a.session = session.New(session.Config{
		Node: node, Incarnation: fence.Incarnation{Instance: node, Boot: node}, Version: version.Version, NodeInfo: func() spec.NodeInfo {
			a.mu.Lock()
			defer a.mu.Unlock()
			info.MaxPods = a.capacity
			return info
		},
		Dial: func(context.Context, error) (*grpc.ClientConn, error) {
			conn, err := grpc.NewClient("passthrough:///"+server, append(session.DialOptions(1), grpc.WithTransportCredentials(tls))...)
			if err != nil {
				return nil, err
			}
			return a.setConn(conn)
		},
		Welcomed: func(session.Welcome) {},
	}, session.Deps{
		Lease: a.lease, Pods: a.pods, Probes: simulatedProbes{states: a.States}, Results: a.results,
		Events: simulatedEvents{}, Log: slog.New(slog.DiscardHandler),
	})
	a.pods.setState = a.results.SetState
	return a
}

// feed generates one successful attempt per period for each probe except skip, until ctx is canceled. The attempts are evenly
// spread, in an order that seed determines. It calls count with the size of each batch.
func (a *simulatedAgent) feed(ctx context.Context, skip spec.ProbeID, period time.Duration, seed uint64, count func(int)) {
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // must be reproducible
	every := min(max(period/10, minFeedInterval), maxFeedInterval)
	sleep(ctx, time.Duration(r.Int64N(int64(every)))) // stagger the agents
	var ids []spec.ProbeID
	known, start, done := 0, time.Now(), 0
	for tick := time.NewTicker(every); ; {
		select {
		case <-ctx.Done():
			tick.Stop()
			return
		case <-tick.C:
		}
		if a.pods.changed(known) {
			fresh, version := a.pods.probes()
			ids, known = slices.DeleteFunc(fresh, func(id spec.ProbeID) bool { return id == skip }), version
			r.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
			start, done = time.Now(), 0
		}
		due := int(time.Since(start).Seconds() / period.Seconds() * float64(len(ids)))
		count(due - done)
		for ; done < due; done++ {
			a.results.AddAttempt(ids[done%len(ids)], spec.Attempt{
				Start: time.Now(), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess, Duration: time.Millisecond, CPU: -1, Lag: time.Millisecond,
			})
		}
	}
}

// An agent generates results ten times per period, within these bounds. More precision is useless, because results are sent once
// per second.
const minFeedInterval, maxFeedInterval = 50 * time.Millisecond, time.Second

// simulatedLease numbers sessions and records the first acknowledgement after a coordinator restart. It does not fence pods.
type simulatedLease struct {
	mu sync.Mutex
	// sessions is the latest session number. It starts at the current time, to exceed the numbers that earlier tests used for this node.
	sessions int64
	// mark is the last session before the coordinator was killed. first is the time of the first acknowledgement in a later session.
	mark  int64
	first time.Time
}

func (l *simulatedLease) Hello() (int64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sessions++
	return l.sessions, nil
}

func (l *simulatedLease) Sent(int64, uint64) {}

func (l *simulatedLease) Acked(session int64, _ uint64, _ time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if session > l.mark && l.mark > 0 && l.first.IsZero() {
		l.first = time.Now()
	}
}

func (l *simulatedLease) Longest() time.Duration { return 0 }

// markRestart makes firstAck ignore all sessions opened so far.
func (l *simulatedLease) markRestart() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mark, l.first = l.sessions, time.Time{}
}

// firstAck returns the time of the first acknowledgement after markRestart, or zero if there is none yet.
func (l *simulatedLease) firstAck() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first
}

// simulatedPods replaces the agent's runner. It reports pods as running as soon as they are assigned.
type simulatedPods struct {
	mu       sync.Mutex
	statuses map[string]spec.ReportedStatus
	// ids lists the probes of all pods. version increases with each call of Assign.
	ids     []spec.ProbeID
	version int
	// since is the timestamp of all initial verdicts. setState reports a verdict to the coordinator.
	since    time.Time
	setState func(spec.ProbeState)
	// unsent queues statuses for Next. notify wakes Next after a change.
	unsent []spec.ReportedStatus
	notify chan struct{}
}

func (p *simulatedPods) Assign(a runner.Assignments) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if a.Full {
		wanted := map[string]bool{}
		for _, at := range a.Assigned {
			wanted[at.Pod.UID] = true
		}
		for uid := range p.statuses {
			if !wanted[uid] {
				p.dropLocked(uid)
			}
		}
	}
	for _, at := range a.Assigned {
		stop := at.Stop || at.Pod.Deleting()
		if was, known := p.statuses[at.Pod.UID]; known && was.Epoch == at.Epoch && was.Stopped == stop {
			continue // unchanged
		}
		status := spec.ReportedStatus{UID: at.Pod.UID, Epoch: at.Epoch, Stopped: stop, Status: runningStatus(at.Pod, now)}
		if _, known := p.statuses[at.Pod.UID]; !known {
			for _, c := range at.Pod.Spec.AllContainers() {
				for kind, probe := range map[spec.ProbeKind]*spec.Probe{
					spec.Liveness: c.Liveness, spec.Readiness: c.Readiness, spec.Startup: c.Startup,
				} {
					if probe != nil {
						id := spec.ProbeID{PodUID: at.Pod.UID, Container: c.Name, Kind: kind}
						p.ids = append(p.ids, id)
						p.setState(spec.ProbeState{ID: id, Verdict: spec.ResultSuccess, Since: p.since}) // the initial state has no attempt
					}
				}
			}
		}
		p.statuses[at.Pod.UID] = status
		p.unsent = append(p.unsent, status)
	}
	for _, gone := range a.Removed {
		p.dropLocked(gone.UID)
	}
	p.version++
	select {
	case p.notify <- struct{}{}:
	default:
	}
}

func (p *simulatedPods) dropLocked(uid string) {
	delete(p.statuses, uid)
	p.ids = slices.DeleteFunc(p.ids, func(id spec.ProbeID) bool { return id.PodUID == uid })
}

func (p *simulatedPods) SetRestartPermits([]spec.RestartPermit) {}
func (p *simulatedPods) Disconnected()                          {}

func (p *simulatedPods) LocalPods(context.Context) []spec.LocalPod { return nil }

func (p *simulatedPods) NextRestarts(ctx context.Context, all bool) ([]spec.RestartReport, error) {
	if all {
		return nil, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// runningStatus returns a status in which all containers of p are running and ready.
func runningStatus(p *spec.Pod, since time.Time) spec.PodStatus {
	s := spec.PodStatus{Phase: spec.PhaseRunning, PodIP: "127.0.0.1", HostIP: "127.0.0.1", StartTime: since}
	for _, t := range []string{"PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"} {
		s.Conditions = append(s.Conditions, spec.Condition{Type: t, Status: spec.ConditionTrue, TransitionTime: since})
	}
	for _, c := range p.Spec.Containers {
		s.Containers = append(s.Containers, spec.ContainerStatus{
			Name: c.Name, ID: "process://" + p.UID + "/" + c.Name + "/0-simulated", Started: true, Ready: true,
			State: spec.ContainerState{Running: &spec.Running{StartedAt: since}},
		})
	}
	return s
}

func (p *simulatedPods) All(context.Context) ([]spec.ReportedStatus, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unsent = nil
	return slices.Collect(maps.Values(p.statuses)), true
}

func (p *simulatedPods) Next(ctx context.Context, n int) ([]spec.ReportedStatus, error) {
	for {
		p.mu.Lock()
		out := p.unsent[:min(n, len(p.unsent))]
		p.unsent = p.unsent[len(out):]
		p.mu.Unlock()
		if len(out) > 0 {
			return out, nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-p.notify:
		}
	}
}

// changed reports whether the probes may have changed since the given version.
func (p *simulatedPods) changed(version int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.version != version
}

// probes returns a copy of the list of probes, and its version.
func (p *simulatedPods) probes() (ids []spec.ProbeID, version int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.ids), p.version
}

// count returns the number of pods that are not stopped.
func (p *simulatedPods) count() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.statuses {
		if !s.Stopped {
			n++
		}
	}
	return n
}

func (p *simulatedPods) Acked([]container.PodRef, []container.PodRef) {}
func (p *simulatedPods) Configure(runner.Configs)                     {}
func (p *simulatedPods) Reopen() <-chan struct{}                      { return nil }

var errSimulated = fmt.Errorf("a simulated agent runs no containers: %w", runner.ErrNotFound)

func (p *simulatedPods) Logs(context.Context, string, string, bool, container.LogOptions, io.Writer) error {
	return errSimulated
}

func (p *simulatedPods) ContainerHistory(context.Context, string, string) ([]spec.ContainerHistory, error) {
	return nil, errSimulated
}

func (p *simulatedPods) Exec(context.Context, string, string, container.Interaction) (int32, error) {
	return 0, errSimulated
}

func (p *simulatedPods) Dial(context.Context, string, int) (container.Conn, error) {
	return nil, errSimulated
}

// simulatedProbes provides probe states without a history of attempts.
type simulatedProbes struct{ states func() []spec.ProbeState }

func (p simulatedProbes) States() []spec.ProbeState           { return p.states() }
func (simulatedProbes) Last(spec.ProbeID, int) []spec.Attempt { return nil }
func (simulatedProbes) Follow(ctx context.Context, _ func(spec.ProbeID) bool, take func([]spec.ProbeAttempt, uint64) error) error {
	if err := take(nil, 0); err != nil {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

// simulatedEvents is an event source that stays empty.
type simulatedEvents struct{}

func (simulatedEvents) Next(ctx context.Context, _ int) ([]spec.Event, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}
