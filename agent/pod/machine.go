package pod

import (
	"fmt"
	"iter"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// retryFirst is the first delay before a failed action is retried. The delay doubles after each
	// failure, up to retryMax.
	retryFirst = time.Second
	retryMax   = 30 * time.Second
	// retryFenced is the delay before an action is retried if the node's lease was the reason for
	// its failure. A pod that must never run twice can't start while the lease has expired or is
	// about to expire.
	retryFenced = 200 * time.Millisecond
	// extraReadinessInterval is how often an unready container gets an extra readiness probe, in
	// addition to the probe's own period.
	// A change of the pod's state also triggers an extra probe.
	extraReadinessInterval = time.Minute
	// sandboxKillDelay is how long a container may keep running after its grace period before the
	// whole sandbox is removed.
	sandboxKillDelay = 5 * time.Second
	// maxText limits external text, such as errors and probe output, in a status or an event.
	maxText = 1024
	// maxMessages limits the total bytes of a pod's termination messages. As in the kubelet, each
	// container gets an equal share.
	maxMessages = 12 << 10
)

// Machine is the state machine for one binding of a pod. It is not safe for concurrent use.
//
// Each call of Decide handles the pod in the first of these states that applies:
//
//	state       condition                         what Decide plans
//	stopped     stopped                           nothing
//	stopping    Desired.stopping                  stop the containers, then remove the sandbox (planStop)
//	final       the phase is Succeeded or Failed  nothing
//	evicted     evictedMessage is set             stop the containers (planDeadline or planEviction)
//	fenced      fenced                            nothing, until Reassigned is called
//	finishing   Machine.finished                  stop the sidecars
//	resetting   resetting                         stop the remaining containers (planResets)
//	running     otherwise                         create the sandbox, start and restart containers (planRun)
//
// These invariants hold:
//   - stopped, a final phase and evictedMessage never revert.
//   - stopped becomes true only when the pod has no sandbox, and no action other than an image pull
//     is in flight.
//   - At most one StartContainer action is in flight.
//   - Decide plans no action unless Observed.Known is true.
type Machine struct {
	containers map[string]*container
	status     spec.PodStatus
	stopped    bool
	// fenced is true if the pod was killed because the node's lease (its time-limited right to run
	// the pod) expired. The pod cannot run until the coordinator assigns it to this node again.
	fenced bool
	// fencedSandbox is the creation time of the sandbox that was killed when the lease expired. It
	// prevents the Machine from handling the same expiry twice.
	fencedSandbox time.Time
	// evictedMessage is the pod's status message if the node has terminated the pod permanently.
	// Otherwise it is empty.
	evictedMessage string
	// evictedReason is the pod's status reason if the node has terminated the pod permanently. It
	// defaults to ReasonEvicted.
	evictedReason string
	// mayHaveStarted means that a container's command may have run, although the runtime never
	// confirmed the start.
	mayHaveStarted bool
	// rebuild means that the sandbox must be removed before any container starts.
	rebuild bool
	// resetting is true while a RestartAllContainers action is still stopping containers. No
	// container may start during that time.
	resetting bool
	// unassigned is true if the pod must never run twice (failover class "fenced"), and the agent
	// has only loaded it from disk at startup. The pod gets no new sandbox until the coordinator
	// assigns it to this node again.
	unassigned bool
	// deadSandbox is the creation time of the last sandbox whose supervisor process died. It
	// ensures that each dead sandbox causes only one SupervisorDied event.
	deadSandbox time.Time
	// stopSince is when the pod began to terminate, either on request or because its regular
	// containers finished.
	stopSince time.Time
	// seq is the sequence number of the last planned action.
	seq int
	// inflight has the actions that were planned but whose results have not arrived, by sequence
	// number.
	inflight map[int]Action
	// retry is the back-off for creating and removing the sandbox.
	retry retry
	// events collects the events for the next Plan.
	events []Event
	// changed is true if the pod's state has changed. Decide then runs the readiness probes of
	// unready containers early, and clears the flag.
	changed bool
	// triggered is when Decide last ran readiness probes early.
	triggered time.Time
}

// retry is the exponential back-off of a failing action.
type retry struct {
	delay time.Duration
	at    time.Time
}

func (r *retry) failed(now time.Time) {
	r.delay = min(max(2*r.delay, retryFirst), retryMax)
	r.at = now.Add(r.delay)
}

// role distinguishes regular containers, init containers and sidecars.
type role uint8

const (
	regular role = iota
	// plainInit is an init container that must complete before the next container starts.
	plainInit
	// sidecar is an init container that keeps running alongside the regular containers.
	sidecar
)

type container struct {
	ContainerCheckpoint
	role role
	// ending is true if the container is a sidecar and the pod's work is over. The sidecar then
	// does not restart.
	ending bool
	// restored is the container's status from before the agent restarted. It is ignored once the
	// container itself has restarted (rule 11.3 of docs/reference/probes.md).
	restored spec.ContainerStatus
	verdicts [spec.Startup + 1]verdict
	// ended is the instance's exit time on the monotonic clock.
	ended time.Time
	// stopping is the ID of the instance that is being stopped.
	stopping string
	// deadline is when the grace period of the stopping instance ends.
	deadline time.Time
	// deferredSince is when the container, after a liveness failure, began to wait for the
	// coordinator's permission to restart. It is zero if the container is not waiting.
	deferredSince time.Time
	// deferralReported is true once an event has reported that the container is waiting for
	// permission to restart.
	deferralReported bool
	// stillDeferred is true if the current call of Decide has found that the restart must keep
	// waiting.
	stillDeferred bool
	// killed is the time at which a failed liveness probe last killed the container, on the
	// monotonic clock. It is zero if the agent has restarted since then.
	killed time.Time
	// preStopStarted is the ID of the instance whose preStop hook has already started or must be
	// skipped.
	preStopStarted string
	// backoffReported is the number of the last restart that got a BackOff event. It limits these
	// events to one per restart.
	backoffReported int32
	// waiting is the reason why the container cannot start now.
	waiting spec.Waiting
	retry   retry
	pull    pull
	// due is true if the last call of Decide found that the container should start, and that its
	// back-off is over.
	due bool
	// needsMemoryUsage means that the container was OOM-killed, and its last measured memory usage
	// has not been requested yet.
	needsMemoryUsage bool
}

// verdict is the state of one probe of a container's newest instance.
type verdict struct {
	result spec.Result
	// errored is the error message while the probe cannot be executed.
	errored string
	// unhealthy is set if an attempt has failed since the last Healthy event.
	unhealthy bool
}

// New returns the state machine for a pod. The machine resumes from the checkpoint m, which is nil
// for a new pod.
// restartCounts may be nil; it holds each container's restart count from the pod's previous nodes.
// If the parameter assigned is false, the pod gets no sandbox until Reassigned is called.
func New(p *spec.Pod, m *Checkpoint, restartCounts map[string]int32, assigned bool) *Machine {
	mc := &Machine{containers: map[string]*container{}, inflight: map[int]Action{}, unassigned: !assigned, changed: true}
	for i, sc := range p.Spec.AllContainers() {
		c := &container{ContainerCheckpoint: ContainerCheckpoint{First: restartCounts[sc.Name]}, backoffReported: -1}
		switch {
		case i >= len(p.Spec.InitContainers):
		case sc.Sidecar():
			c.role = sidecar
		default:
			c.role = plainInit
		}
		mc.containers[sc.Name] = c
	}
	if m == nil {
		return mc
	}
	mc.status = m.Status
	mc.stopped = m.Stopped
	mc.fenced = m.Fenced
	mc.fencedSandbox = m.FencedSandbox
	mc.evictedMessage = m.Evicted
	mc.evictedReason = m.EvictedReason
	mc.mayHaveStarted = m.MayHaveStarted
	for name, c := range mc.containers {
		if cm, ok := m.Containers[name]; ok {
			c.ContainerCheckpoint = cm
		}
		if s := m.Status.Container(name); s != nil {
			c.restored = *s
		}
	}
	return mc
}

// Checkpoint returns the state to persist. New can resume from it.
func (m *Machine) Checkpoint() Checkpoint {
	mem := Checkpoint{Status: m.status, Stopped: m.stopped, Fenced: m.fenced, FencedSandbox: m.fencedSandbox, Evicted: m.evictedMessage}
	mem.Containers = map[string]ContainerCheckpoint{}
	mem.EvictedReason = m.evictedReason
	mem.MayHaveStarted = m.mayHaveStarted || m.pending(StartContainer, "")
	for name, c := range m.containers {
		cm := c.ContainerCheckpoint
		if cm.Instance != nil {
			cm.Instance = new(*cm.Instance)
		}
		if cm.Stop != nil {
			cm.Stop = new(*cm.Stop)
		}
		mem.Containers[name] = cm
	}
	return mem
}

// Reassigned tells the Machine that the coordinator has assigned the pod to this node again. A pod
// that was killed because the node's lease expired may then start again. For such a pod, the
// assignment must come from a session (a connection to the coordinator) that began after the lease
// expired.
func (m *Machine) Reassigned() {
	m.unassigned = false
	if m.fenced {
		m.fenced = false
		m.rebuild = true
	}
}

// Evict terminates the pod permanently. After its containers have exited, the pod has the phase
// Failed and the given status message. Evict does nothing if the pod is already finished, stopped
// or evicted.
func (m *Machine) Evict(why string) {
	if m.evictedMessage != "" || m.stopped || m.status.Phase.Final() {
		return
	}
	m.evictedMessage = excerpt.Truncate(why, maxText)
	m.changed = true
	m.event(spec.EventWarning, ReasonEvicted, m.evictedMessage, "")
}

// Idle reports whether all actions have finished. It ignores image pulls, because they do not touch
// the sandbox.
func (m *Machine) Idle() bool {
	for _, a := range m.inflight {
		if a.Kind != PullImage {
			return false
		}
	}
	return true
}

// Done records the result of an action. The caller must then observe the pod again before it calls
// Decide.
func (m *Machine) Done(now time.Time, w Desired, seq int, r Result) {
	a, ok := m.inflight[seq]
	if !ok {
		return
	}
	delete(m.inflight, seq)
	m.changed = true
	c := m.containers[a.Container]
	text := excerpt.Truncate(r.Text, maxText)
	switch a.Kind {
	case EnsureSandbox, RemoveSandbox:
		switch r.Failure {
		case None:
			m.retry = retry{}
			if a.Kind == RemoveSandbox {
				m.rebuild = false
			}
		case Fenced:
			m.retry.at = now.Add(retryFenced)
		default:
			m.retry.failed(now)
			reason := spec.ReasonSandboxFailed
			if a.Kind == RemoveSandbox {
				reason = "FailedKillPod"
			}
			m.event(spec.EventWarning, reason, fmt.Sprintf("%s: %s", a.Kind, text), "")
		}
	case StartContainer:
		m.startDone(now, c, a, r, text)
	case StopContainer:
		if c.stopping == a.ID && !m.pending(StopContainer, a.Container) {
			c.stopping = ""
			if c.running() {
				c.retry.failed(now)
			}
			if r.Failure != None {
				m.event(spec.EventWarning, "FailedKillPod", "error killing container: "+text, a.Container)
			}
		}
		if r.HookFailed {
			m.event(spec.EventWarning, "FailedPreStopHook", "PreStopHook failed", a.Container)
		}
	case RunPostStart:
		m.postStartDone(&w, c, a, r)
	case PullImage:
		m.pulled(now, w.Pod.Spec.Container(a.Container), c, r)
	}
}

func (m *Machine) startDone(now time.Time, c *container, a Action, r Result, text string) {
	if r.Failure == None || r.Failure == CannotStart {
		c.ImageID = c.pull.imageID
		c.FailureHint = r.FailureHint
	}
	if r.Failure != Fenced {
		c.pull = pull{}
	}
	switch r.Failure {
	case None:
		m.event(spec.EventNormal, "Created", "Container created", a.Container)
		m.event(spec.EventNormal, "Started", "Container started", a.Container)
		m.observeInstance(now, c, r.Instance)
	case CannotStart:
		m.event(spec.EventWarning, "Failed", "Error: "+text, a.Container)
		m.observeInstance(now, c, Instance{Name: a.Container, Attempt: a.Attempt, StartedAt: now, FinishedAt: now, ExitCode: 128,
			Reason: ReasonStartError, Message: text})
	case Fenced:
		c.retry.at = now.Add(retryFenced)
		c.waiting = spec.Waiting{Reason: ReasonLeaseExpired, Message: "the node's lease has too little time left"}
	case Misconfigured, UnusableImage:
		c.retry.failed(now)
		c.waiting = spec.Waiting{Reason: "CreateContainerConfigError", Message: text}
		if r.Failure == UnusableImage {
			c.waiting.Reason = "CreateContainerError"
		}
		m.event(spec.EventWarning, "Failed", "Error: "+text, a.Container)
	case Other:
		m.mayHaveStarted = true // the runtime may have failed after the command began
		c.retry.failed(now)
		c.waiting = spec.Waiting{Reason: "RunContainerError", Message: text}
		m.event(spec.EventWarning, "Failed", "Error: "+text, a.Container)
	}
}

// Probe records a probe report. If it returns true, the caller should call Decide.
func (m *Machine) Probe(n ProbeReport) (changed bool) {
	c := m.containers[n.Container]
	if c == nil || n.Kind < spec.Liveness || n.Kind > spec.Startup {
		return false
	}
	if !c.running() || c.Instance.ID == "" || c.Instance.ID != n.Instance {
		return false
	}
	v := &c.verdicts[n.Kind]
	output := excerpt.Truncate(n.Output, maxText)
	title := n.Kind.Title()
	warn := func(reason, message string) {
		// Record no warning while the pod terminates, because probes are expected to fail then.
		if m.stopSince.IsZero() {
			m.event(spec.EventWarning, reason, message, n.Container)
		}
	}
	errored := ""
	switch n.Outcome {
	case spec.OutcomeFailure:
		warn("Unhealthy", title+" probe failed: "+output)
		v.unhealthy = true
	case spec.OutcomeErrored:
		warn("Unhealthy", title+" probe errored and resulted in unknown state: "+output)
		errored = output
	case spec.OutcomeWarning:
		warn("ProbeWarning", title+" probe warning: "+output)
	case spec.OutcomeInconclusive:
		errored = v.errored
	}
	// Update the message only when the probe begins or stops having errors. Repeated errors then
	// cause no status updates.
	if (v.errored == "") != (errored == "") {
		v.errored = errored
		changed = true
	}
	if n.Kind == spec.Liveness && n.Verdict == spec.ResultSuccess {
		c.Recovered = !c.LivenessKill.IsZero()
	}
	if n.Verdict != spec.ResultUnknown && n.Verdict != v.result {
		v.result = n.Verdict
		changed = true
		if n.Verdict == spec.ResultSuccess && v.unhealthy && n.Outcome != spec.OutcomeFailure {
			v.unhealthy = false
			m.event(spec.EventNormal, "Healthy", title+" probe succeeded again", n.Container)
		}
	}
	m.changed = m.changed || changed
	return changed || len(m.events) > 0
}

// Decide compares the desired state w with the observed state s, and returns the actions to take
// and the status to report.
func (m *Machine) Decide(now time.Time, w Desired, s Observed) Plan {
	var plan Plan
	if m.status.StartTime.IsZero() {
		m.status.StartTime = wall(now)
	}
	if s.Known && !m.stopped {
		m.observe(now, &w, &s)
		m.failInterrupted(&w, &s)
		m.enforceDeadline(now, &w, &plan)
		m.reportHints()
		m.markResets(&w)
		m.markEnding(&w)
		switch {
		case w.stopping():
			m.planStop(now, &w, &s, &plan)
		case m.status.Phase.Final():
		case m.evictedReason == ReasonDeadlineExceeded:
			m.planDeadline(now, &w, &plan)
		case m.evictedMessage != "":
			m.planEviction(now, &w, &plan)
		default:
			m.planRun(now, &w, &s, &plan)
		}
		m.clearDeferrals()
	}
	status := m.status
	if s.Known {
		status = m.buildStatus(now, &w, &s)
	} else if status.Phase == "" {
		status.Phase = spec.PhasePending
	}
	plan.StatusChanged = !reflect.DeepEqual(status, m.status)
	m.status = status
	plan.Status = status
	plan.Stopped = m.stopped
	plan.Fenced = m.fenced
	plan.CancelPulls = w.stopping() || status.Phase.Final() || m.evictedMessage != ""
	if !m.stopped && !status.Phase.Final() {
		m.planProbes(now, &w, &plan)
	}
	m.requestMemory(&plan)
	plan.Events = m.events
	m.events = nil
	return plan
}

// observe updates the recorded instances from the runtime's state, and detects an expired lease or
// a dead supervisor.
func (m *Machine) observe(now time.Time, w *Desired, s *Observed) {
	expired := s.Dead && s.DeadReason == ReasonLeaseExpired
	seen := map[string]bool{}
	for _, in := range s.Instances {
		c := m.containers[in.Name]
		if c == nil {
			continue
		}
		if s.Dead && in.Running {
			in.Running = false
			in.FinishedAt = wall(now)
			in.ExitCode = 137
			in.Signal = 9
			in.Reason = s.DeadReason
		}
		expired = expired || (!in.Running && in.Reason == ReasonLeaseExpired)
		// The runtime lists only the latest instance of each container. If it lists an instance
		// older than c.Instance, then c.Instance has disappeared.
		seen[in.Name] = c.Instance == nil || in.Attempt >= c.Instance.Attempt
		m.observeInstance(now, c, in)
		c.Sandbox = wall(s.CreatedAt)
	}
	for name, c := range m.containers {
		// Find the running instances that the runtime no longer lists. Skip a container that is
		// being started, because Machine.Done will record its new instance.
		if c.Instance == nil || !c.Instance.Running || seen[name] || m.pending(StartContainer, name) {
			continue
		}
		in := *c.Instance
		in.Running = false
		in.FinishedAt = wall(now)
		in.ExitCode = 137
		in.Signal = 9
		in.Reason = ReasonUnknown
		switch {
		case s.Dead:
			in.Reason = s.DeadReason
		case w.stopping():
			in.Reason = "Error"
		default:
			in.Message = "the container has disappeared: the machine or the pod's supervisor was restarted"
		}
		m.observeInstance(now, c, in)
	}
	if s.Exists && expired && !m.fencedSandbox.Equal(s.CreatedAt) && !m.status.Phase.Final() {
		m.fenced = true
		m.fencedSandbox = s.CreatedAt
		m.changed = true
		if !m.cannotRerun(w) {
			m.event(spec.EventWarning, ReasonLeaseExpired, "The node's lease expired: the pod is stopped until it is assigned again", "")
		}
	}
	if w.stopping() || m.cannotRerun(w) { // no new sandbox will be created, so do not announce one in an event
		return
	}
	if s.Exists && s.Dead && !expired && !m.deadSandbox.Equal(s.CreatedAt) && !m.status.Phase.Final() {
		m.deadSandbox = s.CreatedAt
		m.changed = true
		m.event(spec.EventWarning, ReasonSupervisorDied, "The pod's supervisor and containers died: recreating the sandbox", "")
	}
}

// reportHints shows the user the FailureHint of each instance that has exited with an error. The
// hint goes into one event and into the container's history.
func (m *Machine) reportHints() {
	for name, c := range m.containers {
		if c.FailureHint == "" || c.running() || len(c.Terminations) == 0 {
			continue
		}
		if end := &c.Terminations[len(c.Terminations)-1]; end.Reason == "Error" && end.Signal == 0 && end.Why == "" {
			m.event(spec.EventWarning, "FailureHint", c.FailureHint, name)
			c.Terminations = slices.Clone(c.Terminations) // a Checkpoint may share the old slice
			c.Terminations[len(c.Terminations)-1].Hint = c.FailureHint
		}
		c.FailureHint = ""
	}
}

// observeInstance records the state of an instance. It ignores instances that are older than the
// recorded one.
func (m *Machine) observeInstance(now time.Time, c *container, in Instance) {
	in.StartedAt = wall(in.StartedAt)
	in.FinishedAt = wall(in.FinishedAt)
	in.Message = excerpt.Head(in.Message, maxMessages/len(m.containers))
	if !in.Running && c.Reset == in.Attempt+1 && !c.CausedReset {
		in.Reason = reasonRestartingAll
		in.Message = restartingAllText
	}
	old := c.Instance
	switch {
	case old == nil:
	case old.ID == in.ID && old.Attempt == in.Attempt:
		if !old.Running || *old == in {
			return // unchanged, or already terminated
		}
	case in.Attempt == old.Attempt && in.ID == "" && old.Running: // the instance was listed as running, but then failed to start
	case in.Attempt <= old.Attempt:
		return
	default:
		if old.Running {
			old.Running = false
			old.FinishedAt = wall(now)
			old.ExitCode = 137
			old.Reason = ReasonUnknown
			c.recordTermination(old)
		}
		c.Last = terminated(old)
		c.verdicts = [spec.Startup + 1]verdict{}
		c.stopping = ""
		c.MustRestart = ""
		c.HookFailed = false
	}
	c.Instance = &in
	c.retry = retry{}
	c.waiting = spec.Waiting{}
	m.changed = true
	if !in.Running {
		c.ended = now.Add(-max(0, now.Sub(in.FinishedAt)))
		c.recordTermination(&in)
	}
}

// endTime returns the time at which the newest instance exited, on the monotonic clock.
func (c *container) endTime(now time.Time) time.Time {
	if c.ended.IsZero() { // the instance exited before the agent restarted
		c.ended = now.Add(-max(0, now.Sub(c.Instance.FinishedAt)))
	}
	return c.ended
}

func (c *container) running() bool { return c.Instance != nil && c.Instance.Running }

func (c *container) exited() bool { return c.Instance != nil && !c.Instance.Running }

func (c *container) succeeded() bool { return c.exited() && c.Instance.ExitCode == 0 }

func (c *container) nextAttempt() int32 {
	if c.Instance == nil {
		return c.First
	}
	return c.Instance.Attempt + 1
}

// expired reports whether the container's newest instance was killed because the node's lease
// expired.
// The restart policy does not apply to such an exit.
func (c *container) expired() bool {
	return c.exited() && c.Instance.Reason == ReasonLeaseExpired
}

// willStart reports whether a container that is not running will be started, now or after a
// back-off.
func (c *container) willStart(w *Desired, sc *spec.Container) bool {
	switch {
	case w.stopping():
		return false
	case c.Instance == nil, c.expired():
		return true
	case c.MustRestart != "" && c.MustRestart == c.Instance.ID, c.reset():
		return true
	case c.role == plainInit && c.Instance.ExitCode == 0:
		return false
	}
	if c.role == sidecar {
		return !c.ending
	}
	return restarts(w.Pod, sc, c.Instance.ExitCode)
}

// planRun plans the actions for a pod that should be running.
func (m *Machine) planRun(now time.Time, w *Desired, s *Observed, plan *Plan) {
	for _, c := range m.containers {
		c.due = false
	}
	if m.fenced {
		m.stopSince = time.Time{}
		return
	}
	if m.finished(w) {
		if m.stopSince.IsZero() {
			m.stopSince = now
			m.changed = true
		}
		m.stopSidecar(now, w, plan)
		return
	}
	m.stopSince = time.Time{}
	if m.resetting {
		m.planResets(now, w, plan)
		return
	}
	m.planKills(now, w, plan)
	m.planHooks(w, plan)
	due := m.due(now, w, s, plan)
	if len(due) == 0 || m.pending(EnsureSandbox, "") || m.pending(RemoveSandbox, "") {
		return
	}
	if s.Exists && (s.Dead || m.rebuild) {
		if m.Idle() && m.mayRetry(now, &m.retry, plan) {
			m.act(plan, Action{Kind: RemoveSandbox, Why: "the sandbox must be recreated"})
		}
		return
	}
	m.rebuild = false
	if !s.Exists {
		if !w.Blocked && !m.unassigned && m.Idle() && m.mayRetry(now, &m.retry, plan) {
			m.act(plan, Action{Kind: EnsureSandbox})
		}
		return
	}
	m.planPulls(now, w, due, plan)
	for _, sc := range due { // start one container at a time, in spec order
		c := m.containers[sc.Name]
		if m.pending(StartContainer, "") {
			return
		}
		if c.needsImage(w, sc) {
			if m.pending(PullImage, sc.Name) && c.keepsOrder(s) {
				return
			}
			continue
		}
		if !m.mayRetry(now, &c.retry, plan) {
			continue
		}
		if c.needsBackoff() {
			c.Backoff.begin(now, c.endTime(now), c.nextAttempt())
		}
		m.act(plan, Action{Kind: StartContainer, Container: sc.Name, Attempt: c.nextAttempt()})
	}
}

// planEviction stops all running containers with the minimum grace period.
func (m *Machine) planEviction(now time.Time, w *Desired, plan *Plan) {
	for sc, c := range m.inOrder(w) {
		if c.running() {
			m.stop(now, w, sc, c, 0, MinGrace, "Stopping container "+sc.Name, plan)
		}
	}
}

// planKills stops containers whose liveness probe, startup probe or postStart hook has failed
// (rules 8.1 and 8.3.1).
func (m *Machine) planKills(now time.Time, w *Desired, plan *Plan) {
	type kill struct {
		sc   *spec.Container
		kind spec.ProbeKind
	}
	var kills []kill
	anyLeft := false
	for sc, c := range m.inOrder(w) {
		kind := spec.ProbeKind(0)
		if c.running() {
			switch spec.ResultFailure {
			case c.verdicts[spec.Liveness].result:
				kind = spec.Liveness
			case c.verdicts[spec.Startup].result:
				kind = spec.Startup
			}
		}
		restarted := policy(w.Pod, sc) != spec.RestartNever
		if kind == spec.Liveness {
			if m.deferRestart(now, w, sc, c, plan) {
				anyLeft = true
				continue
			}
			c.killedByLiveness(now, w)
		}
		if kind == 0 && c.hookFailed() {
			anyLeft = true
			m.stop(now, w, sc, c, 0, grace(w, sc, 0), "FailedPostStartHook", plan)
			continue
		}
		switch {
		// Only a sidecar can fail a probe here, because other init containers have no probes (rule
		// 9.2 of docs/reference/probes.md).
		case c.role != regular:
			if kind != 0 {
				m.stop(now, w, sc, c, kind, grace(w, sc, kind), fmt.Sprintf("Init container %s failed %s probe", sc.Name, kind), plan)
			}
		case kind != 0:
			kills = append(kills, kill{sc, kind})
			anyLeft = anyLeft || restarted
		case c.running() || c.willStart(w, sc):
			anyLeft = true
		}
	}
	for _, k := range kills {
		c := m.containers[k.sc.Name]
		if !anyLeft {
			m.stop(now, w, k.sc, c, k.kind, grace(w, k.sc, 0), "Stopping container "+k.sc.Name, plan)
			continue
		}
		why := fmt.Sprintf("Container %s failed %s probe", k.sc.Name, k.kind)
		if policy(w.Pod, k.sc) != spec.RestartNever {
			why += ", will be restarted"
			c.MustRestart = c.Instance.ID
		}
		m.stop(now, w, k.sc, c, k.kind, grace(w, k.sc, k.kind), why, plan)
	}
}

// stop adds an action to the plan that stops a running container, with the grace period g. If the
// container is already stopping, the grace period can only become shorter. If a failed probe caused
// the stop, pass the probe's kind. Otherwise pass 0.
func (m *Machine) stop(
	now time.Time, w *Desired, sc *spec.Container, c *container, probe spec.ProbeKind, g time.Duration, why string, plan *Plan,
) {
	deadline := now.Add(g)
	hook := false
	if c.stopping == c.Instance.ID {
		if !w.stopping() || !deadline.Before(c.deadline) {
			return
		}
	} else {
		if !m.mayRetry(now, &c.retry, plan) {
			return
		}
		m.event(spec.EventNormal, "Killing", why, sc.Name)
		// A deletion with a grace period of 0 skips the preStop hook (rule 8.2 of
		// docs/reference/probes.md).
		hook = sc.PreStop != nil && c.preStopStarted != c.Instance.ID && (!w.Pod.Deleting() || w.Pod.DeleteGrace > 0)
	}
	if c.recordStop(now, g, why, probe) && probe != 0 {
		plan.DetailRequests = append(plan.DetailRequests, DetailRequest{Container: sc.Name, Instance: c.Instance.ID, Probe: probe})
	}
	c.stopping = c.Instance.ID
	c.deadline = deadline
	if hook {
		c.preStopStarted = c.Instance.ID
	}
	m.act(plan, Action{Kind: StopContainer, Container: sc.Name, ID: c.Instance.ID, Grace: g, PreStop: hook, Why: why})
}

// planStop terminates a pod that is deleted or must leave the node, or whose node shuts down
// (section 10 of docs/reference/probes.md).
func (m *Machine) planStop(now time.Time, w *Desired, s *Observed, plan *Plan) {
	if m.stopSince.IsZero() {
		m.stopSince = now
		m.changed = true
	}
	if !s.Exists {
		m.stopped = m.Idle() && w.leaving()
		return
	}
	if m.pending(RemoveSandbox, "") {
		return
	}
	last := m.stopSince
	alive := false
	for sc, c := range m.inOrder(w) {
		if s.Dead || !c.running() || c.role == sidecar {
			continue
		}
		alive = true
		if !w.Pod.Deleting() && !w.Pod.InJob() {
			c.MustRestart = c.Instance.ID // if the request to stop the pod is withdrawn, the container must restart
		}
		m.stop(now, w, sc, c, 0, grace(w, sc, 0), "Stopping container "+sc.Name, plan)
		if c.deadline.After(last) {
			last = c.deadline
		}
	}
	if !alive && !s.Dead {
		if c := m.stopSidecar(now, w, plan); c != nil {
			alive = true
			if c.deadline.After(last) {
				last = c.deadline
			}
		}
	}
	if m.pending(EnsureSandbox, "") || m.pending(StartContainer, "") {
		return
	}
	overdue := last.Add(sandboxKillDelay)
	if alive && now.Before(overdue) {
		plan.recheck(overdue)
		return
	}
	if m.mayRetry(now, &m.retry, plan) {
		m.act(plan, Action{Kind: RemoveSandbox, Why: "the pod is stopped"})
	}
}

// inOrder yields the spec and state of each container, init containers first.
func (m *Machine) inOrder(w *Desired) iter.Seq2[*spec.Container, *container] {
	return func(yield func(*spec.Container, *container) bool) {
		for _, sc := range w.Pod.Spec.AllContainers() {
			if c := m.containers[sc.Name]; c != nil && !yield(sc, c) {
				return
			}
		}
	}
}

// any reports whether at least one container matches.
func (m *Machine) any(match func(*container) bool) bool {
	for _, c := range m.containers {
		if match(c) {
			return true
		}
	}
	return false
}

func (m *Machine) act(plan *Plan, a Action) {
	m.seq++
	a.Seq = m.seq
	m.inflight[a.Seq] = a
	plan.Actions = append(plan.Actions, a)
}

// pending reports whether an action of kind k is in progress for the named container. If name is
// empty, it checks the actions of all containers and of the sandbox.
func (m *Machine) pending(k ActionKind, name string) bool {
	for _, a := range m.inflight {
		if a.Kind == k && (name == "" || a.Container == name) {
			return true
		}
	}
	return false
}

func (m *Machine) mayRetry(now time.Time, r *retry, plan *Plan) bool {
	if now.Before(r.at) {
		plan.recheck(r.at)
		return false
	}
	return true
}

func (m *Machine) event(kind, reason, message, name string) {
	m.events = append(m.events, Event{Type: kind, Reason: reason, Message: message, Container: name})
}

func (p *Plan) recheck(t time.Time) {
	if p.Recheck.IsZero() || t.Before(p.Recheck) {
		p.Recheck = t
	}
}

// planProbes lists the probes that should run. It also triggers the readiness probes of unready
// containers (rule 5.5.1 of docs/reference/probes.md).
func (m *Machine) planProbes(now time.Time, w *Desired, plan *Plan) {
	trigger := m.changed || now.Sub(m.triggered) >= extraReadinessInterval
	for sc, c := range m.inOrder(w) {
		if c.Instance == nil || c.Instance.ID == "" {
			continue
		}
		for _, kind := range spec.ProbeKinds {
			// An exited container that will not restart has no probes (rule 5.1.4). A terminating
			// pod keeps only its readiness probes (rule 10.1).
			if sc.Probe(kind) == nil || c.waitsForHook(sc) || (w.stopping() && kind != spec.Readiness) || (!c.running() && !c.willStart(w, sc)) {
				continue
			}
			row := Probe{Container: sc.Name, Kind: kind, Instance: c.Instance.ID, StartedAt: c.Instance.StartedAt,
				Running: c.running(), Started: c.started(sc), Adopted: c.restored.ID == c.Instance.ID,
				ReportFirst: kind == spec.Liveness && w.Limiter.On, Deferred: kind == spec.Liveness && !c.deferredSince.IsZero()}
			plan.Probes = append(plan.Probes, row)
			if kind != spec.Readiness || !row.Started || c.ready(sc) {
				continue
			}
			if trigger {
				plan.Trigger = append(plan.Trigger, row)
				m.triggered = now
			}
			plan.recheck(m.triggered.Add(extraReadinessInterval))
		}
	}
	m.changed = false
}

// started reports whether the container is running, has finished its postStart hook and has passed
// its startup probe, if it has them. After each restart, the container must pass the startup probe
// again (rules 7.1 and 11.3 of docs/reference/probes.md).
func (c *container) started(sc *spec.Container) bool {
	switch {
	case !c.running(), c.waitsForHook(sc):
		return false
	case c.verdicts[spec.Startup].result != spec.ResultUnknown:
		return c.verdicts[spec.Startup].result == spec.ResultSuccess
	case c.restored.ID == c.Instance.ID && c.restored.Started:
		return true
	}
	return sc.Startup == nil
}

// ready reports whether the container is ready (rule 7.2). After an agent restart, each container
// keeps its own saved readiness until its probe reaches a verdict (rule 11.3).
func (c *container) ready(sc *spec.Container) bool {
	switch {
	case c.role == plainInit:
		return c.succeeded() // an init container is ready once it has succeeded (rule 7.3)
	case !c.running() || !c.started(sc):
		return false
	case sc.Readiness == nil:
		return true
	case c.verdicts[spec.Readiness].result == spec.ResultUnknown:
		return c.restored.ID == c.Instance.ID && c.restored.Ready
	}
	return c.verdicts[spec.Readiness].result == spec.ResultSuccess
}

// podText formats a pod's identity as in the kubelet's events.
func podText(p *spec.Pod) string { return fmt.Sprintf("%s_%s(%s)", p.Name, p.Namespace, p.UID) }

// wall returns t in UTC without its monotonic reading, so that it compares equal after being stored
// and loaded.
func wall(t time.Time) time.Time { return t.Round(0).UTC() }
