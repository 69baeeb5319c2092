package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/musterhq/muster/internal/model/spec"
)

type builder struct {
	*Input
	out Diagnosis
}

func (t *builder) conclude(k Kind, since time.Time, summary string) {
	t.out.Kind = k
	t.out.Since = since
	t.out.Summary = summary
}

func (t *builder) step(s Step) { t.out.Steps = append(t.out.Steps, s) }

func (t *builder) note(format string, args ...any) {
	t.out.Notes = append(t.out.Notes, fmt.Sprintf(format, args...))
}

// containers returns the containers selected by Input.Container, in the order of the spec.
func (t *builder) containers() []*spec.Container {
	return slices.DeleteFunc(t.Pod.Spec.AllContainers(), func(c *spec.Container) bool { return t.Container != "" && c.Name != t.Container })
}

func (t *builder) history(name string) *spec.ContainerHistory {
	for i := range t.Histories {
		if t.Histories[i].Container == name {
			return &t.Histories[i]
		}
	}
	return &spec.ContainerHistory{Container: name}
}

// terminations returns the recent terminations of a container, oldest first. If the agent reported
// none, they are derived from the pod status.
func (t *builder) terminations(name string) []spec.TerminationRecord {
	if e := t.history(name); len(e.Terminations) > 0 {
		return e.Terminations
	}
	st := t.Status.Container(name)
	if st == nil {
		return nil
	}
	var ends []spec.TerminationRecord
	last := st.Restarts - 1
	if st.State.Running == nil && st.State.Terminated == nil {
		last = st.Restarts // the container is waiting to restart, so st.Restarts has not been incremented yet
	}
	if st.Last.Terminated != nil {
		ends = append(ends, spec.TerminationRecord{Terminated: *st.Last.Terminated, Attempt: max(last, 0)})
	}
	if st.State.Terminated != nil {
		ends = append(ends, spec.TerminationRecord{Terminated: *st.State.Terminated, Attempt: st.Restarts})
	}
	return ends
}

// lastTermination returns the most recent termination of any container, or nil. It ignores init
// containers that succeeded.
func (t *builder) lastTermination() (c *spec.Container, last *spec.TerminationRecord) {
	for _, sc := range t.containers() {
		ends := t.terminations(sc.Name)
		if len(ends) == 0 {
			continue
		}
		e := &ends[len(ends)-1]
		if t.isInit(sc) && e.ExitCode == 0 {
			continue
		}
		if last == nil || e.FinishedAt.After(last.FinishedAt) {
			c, last = sc, e
		}
	}
	return c, last
}

// isInit reports whether sc is an init container other than a sidecar.
func (t *builder) isInit(sc *spec.Container) bool {
	return !sc.Sidecar() && slices.ContainsFunc(t.Pod.Spec.InitContainers, func(c spec.Container) bool { return c.Name == sc.Name })
}

// explainProblem diagnoses the first unhealthy container. If all containers are healthy, it looks
// for an unmet readiness gate. It reports whether it found a problem.
func (t *builder) explainProblem() bool {
	for _, sc := range t.containers() {
		st := t.Status.Container(sc.Name)
		if st == nil {
			st = &spec.ContainerStatus{Name: sc.Name}
		}
		ends := t.terminations(sc.Name)
		var last *spec.TerminationRecord
		if len(ends) > 0 {
			last = &ends[len(ends)-1]
		}
		w := st.State.Waiting
		lostReadiness, _ := t.lastUnreadiness(sc)
		switch {
		case st.Ready && st.State.Terminated == nil, t.isInit(sc) && st.State.Terminated != nil && st.State.Terminated.ExitCode == 0:
			continue
		case st.State.Terminated != nil && last != nil:
			t.explainTermination(sc, last)
		case st.State.Running == nil && last != nil && (w == nil || w.Reason == last.Reason || slices.Contains(routineWaitReasons, w.Reason)):
			t.explainTermination(sc, last)
			t.addRestart(sc)
		case st.State.Running == nil:
			t.explainWaiting(sc, w)
		case last != nil && lostReadiness == nil && t.Now.Sub(st.State.Running.StartedAt) < time.Minute:
			t.explainTermination(sc, last)
			t.addRestart(sc)
		case !st.Started:
			t.explainNotStarted(sc, st)
		default:
			t.explainUnready(sc, st)
		}
		return true
	}
	if c := t.Status.Condition(spec.ConditionReady); c != nil && c.Status != spec.ConditionTrue && t.Container == "" {
		t.conclude(Unready, c.TransitionTime, "the pod is not ready: "+cmp.Or(c.Message, c.Reason, "the agent reported no reason"))
		t.step(Step{Time: c.TransitionTime, Kind: State, Text: "not ready: " + cmp.Or(c.Message, c.Reason)})
		return true
	}
	return false
}

// routineWaitReasons lists the values of Waiting.Reason that do not explain a failure. If a
// container has one of these values, the diagnosis describes its previous termination instead.
var routineWaitReasons = []string{"CrashLoopBackOff", "ContainerCreating", "PodInitializing", "LeaseExpired"}

func (t *builder) explainWaiting(sc *spec.Container, w *spec.Waiting) {
	why := "the agent has not reported its status yet"
	if w != nil {
		why = w.Reason
		if w.Message != "" {
			why += ": " + w.Message
		}
	}
	t.conclude(Starting, t.Status.StartTime, "container "+sc.Name+" has not started: "+why)
	t.step(Step{Time: t.Status.StartTime, Kind: State, Text: "node " + t.Node + " accepted the pod"})
	t.step(Step{Kind: State, Container: sc.Name, Text: "waiting: " + why})
}

func (t *builder) explainNotStarted(sc *spec.Container, st *spec.ContainerStatus) {
	at := st.State.Running.StartedAt
	t.step(Step{Time: at, Kind: Started, Container: sc.Name, Text: startedText(st.Restarts)})
	results := t.resultsOrCause(sc, spec.Startup, st.ID)
	inPostStart := len(results) == 0 && sc.PostStart != nil
	if sc.Startup == nil || inPostStart {
		t.conclude(Hook, at, "container "+sc.Name+" has not started: its postStart hook is still running")
		t.step(Step{Kind: State, Container: sc.Name, Text: "the postStart hook is still running"})
		return
	}
	t.conclude(Startup, at, "container "+sc.Name+" has not started: its startup probe has not succeeded yet")
	t.addResults(sc, spec.Startup, st.ID)
	text := "the container is killed after " + thresholdText(sc.Startup)
	if t.FromAgent {
		text = english.Plural(consecutiveFailures(results), "failure", "") + " so far; " + text
	}
	t.step(Step{Kind: State, Container: sc.Name, Text: text})
}

func (t *builder) explainUnready(sc *spec.Container, st *spec.ContainerStatus) {
	since := time.Time{}
	why := "no reason was reported"
	if p := t.probe(sc.Name, spec.Readiness); p != nil {
		since = p.Since
	}
	// A restarted agent reaches the verdict again, so the probe's own time may be too late.
	if begin, end := t.lastUnreadiness(sc); begin != nil && end == nil {
		since = begin.Time
	}
	if c := t.Status.Condition(spec.ConditionReady); since.IsZero() && c != nil {
		since = c.TransitionTime
	}
	if since.IsZero() || since.Before(st.State.Running.StartedAt) {
		since = st.State.Running.StartedAt
		t.step(Step{Time: since, Kind: Started, Container: sc.Name, Text: startedText(st.Restarts)})
	}
	if sc.Readiness != nil {
		why = "its readiness probe fails"
		results := t.resultsOrCause(sc, spec.Readiness, st.ID)
		if len(results) == 0 {
			why = "its readiness probe has not run yet"
		} else if consecutiveFailures(results) == 0 {
			why = "its readiness probe has not succeeded yet"
		}
		t.addResults(sc, spec.Readiness, st.ID)
	}
	t.conclude(Unready, since, "container "+sc.Name+" is not ready: "+why)
	text := "not ready"
	if sc.Readiness != nil {
		successes := english.Plural(int(max(sc.Readiness.SuccessThreshold, 1)), "success", "")
		text += "; becomes ready after " + successes + " and unready after " + thresholdText(sc.Readiness)
	}
	t.step(Step{Time: since, Kind: State, Container: sc.Name, Text: text})
	slices.SortStableFunc(t.out.Steps, func(a, b Step) int { return a.Time.Compare(b.Time) })
}

func (t *builder) probe(name string, kind spec.ProbeKind) *spec.ProbeState {
	for i := range t.Probes {
		if p := &t.Probes[i]; p.ID.Container == name && p.ID.Kind == kind {
			return p
		}
	}
	return nil
}

// resultsOf returns the recent probe attempts of a container. If kind is 0, it includes all kinds
// of probe. If instance is empty, it includes all instances of the container.
func (t *builder) resultsOf(sc *spec.Container, kind spec.ProbeKind, instance string) []spec.ProbeAttempt {
	return slices.DeleteFunc(slices.Clone(t.history(sc.Name).Results), func(a spec.ProbeAttempt) bool {
		otherKind := kind != 0 && a.ID.Kind != kind
		otherInstance := instance != "" && a.Instance != "" && a.Instance != instance
		return otherKind || otherInstance
	})
}

// resultsOrCause is like resultsOf. But if the agent could not be queried, its recent attempts are
// not available. resultsOrCause then returns the stored attempt that led to the probe's current
// state, if there is such an attempt.
func (t *builder) resultsOrCause(sc *spec.Container, kind spec.ProbeKind, instance string) []spec.ProbeAttempt {
	if p := t.probe(sc.Name, kind); !t.FromAgent && p != nil && p.Cause != nil {
		return []spec.ProbeAttempt{{ID: p.ID, Attempt: *p.Cause}}
	}
	return t.resultsOf(sc, kind, instance)
}

func (t *builder) addResults(sc *spec.Container, kind spec.ProbeKind, instance string) {
	for _, a := range t.resultsOf(sc, kind, instance) {
		t.addAttempt(sc, a)
	}
}

func (t *builder) addAttempt(sc *spec.Container, a spec.ProbeAttempt) {
	text := t.attemptText(a.ID.Kind.String()+" probe", sc.Probe(a.ID.Kind), &a.Attempt)
	t.step(Step{Time: a.Start, Kind: Attempt, Container: sc.Name, Text: text, Attempt: &a})
}

// explainTermination sets the summary of the diagnosis to describe the termination e. It adds
// timeline steps for e and for earlier terminations.
func (t *builder) explainTermination(sc *spec.Container, e *spec.TerminationRecord) {
	kind, what := classify(e)
	if e.Reason == "StartError" && e.Message != "" {
		what += " (" + e.Message + ")"
	}
	t.conclude(kind, e.FinishedAt, "container "+sc.Name+" "+what)
	ends := t.terminations(sc.Name)
	for i := range ends {
		if ends[i].Attempt >= e.Attempt {
			break
		}
		_, what := classify(&ends[i])
		t.step(Step{Time: ends[i].FinishedAt, Kind: Ended, Container: sc.Name, Text: "earlier: it " + what + exitNote(&ends[i]),
			Terminated: &ends[i].Terminated})
	}
	t.addTermination(sc, e)
}

// addTermination adds the timeline steps of one container instance, from its start to its
// termination.
func (t *builder) addTermination(sc *spec.Container, e *spec.TerminationRecord) {
	if e.Hint != "" {
		t.note("%s", e.Hint)
	}
	if !e.StartedAt.IsZero() && e.Reason != "StartError" {
		t.step(Step{Time: e.StartedAt, Kind: Started, Container: sc.Name, Text: startedText(e.Attempt)})
	}
	p := sc.Probe(e.Probe)
	for _, a := range e.Attempts {
		t.addAttempt(sc, spec.ProbeAttempt{ID: spec.ProbeID{PodUID: t.Pod.UID, Container: sc.Name, Kind: e.Probe}, Attempt: a})
	}
	if !e.StopTime.IsZero() {
		why := e.Why
		switch {
		case p != nil:
			why = fmt.Sprintf("its %s probe failed: %s", e.Probe, thresholdText(p))
		case e.HookFailed:
			why = "its postStart hook failed; see the agent's log"
		}
		signal := "SIGTERM"
		if sc.Image != "" {
			signal = "its stop signal"
		}
		t.step(Step{Time: e.StopTime, Kind: Kill, Container: sc.Name, Duration: e.Grace,
			Text: fmt.Sprintf("stopping (%s, then SIGKILL after %s): %s", cmp.Or(sc.StopSignal, signal), durationText(e.Grace), why)})
	}
	if e.Reason == "OOMKilled" && e.MemoryBytes > 0 {
		t.step(Step{Time: e.MemoryTime, Kind: State, Container: sc.Name,
			Text: fmt.Sprintf("used %.0fMi of memory when last measured", float64(e.MemoryBytes)/(1<<20))})
	}
	t.step(Step{Time: e.FinishedAt, Kind: Ended, Container: sc.Name, Text: t.terminationText(sc, e), Terminated: &e.Terminated})
	failed := e.StopTime.IsZero() || e.Probe != 0
	if own := t.terminations(sc.Name); failed && len(own) > 0 && own[len(own)-1].ID == e.ID {
		for line := range strings.Lines(string(t.history(sc.Name).Log)) {
			line = strings.TrimRight(line, "\r\n")
			if line != "" {
				t.step(Step{Time: e.FinishedAt, Kind: Output, Container: sc.Name, Text: "last output: " + line})
			}
		}
	}
}

func (t *builder) terminationText(sc *spec.Container, e *spec.TerminationRecord) string {
	_, what := classify(e)
	text := what + exitNote(e)
	if e.Reason == "OOMKilled" {
		text = "was killed by the kernel: out of memory" + exitNote(e)
		if limit := sc.Resources.Limits.MemoryBytes; limit > 0 {
			text += "; its limit is " + spec.Quantity(limit)
		}
	}
	if !e.StopTime.IsZero() {
		took := e.FinishedAt.Sub(e.StopTime)
		text = "exited" + exitNote(e)
		if e.Signal == 9 && took >= e.Grace {
			text += fmt.Sprintf(": the grace period of %s expired", durationText(e.Grace))
		} else {
			text += fmt.Sprintf(" after %s (grace period %s)", durationText(took), durationText(e.Grace))
		}
	}
	if e.Message != "" {
		text += ": " + strings.Join(strings.Fields(e.Message), " ")
	}
	return text
}

// addRestart adds the timeline steps that follow the last termination of a container. If the
// container is still waiting, it adds the back-off. Otherwise, it adds the restart and the relevant
// probe attempts.
func (t *builder) addRestart(sc *spec.Container) {
	st, e := t.Status.Container(sc.Name), t.history(sc.Name)
	ends := t.terminations(sc.Name)
	last := &ends[len(ends)-1]
	if st == nil || st.State.Running == nil {
		switch {
		case !e.RestartTime.IsZero():
			t.out.Summary += ", and is waiting to restart"
			t.step(Step{Time: e.RestartTime, Kind: Backoff, Container: sc.Name, Duration: e.Backoff,
				Text: "restarts after a back-off of " + durationText(e.Backoff)})
		case st != nil && st.State.Waiting != nil:
			t.out.Summary += ", and is waiting to restart"
			t.step(Step{Kind: Backoff, Container: sc.Name, Text: "waiting: " + cmp.Or(st.State.Waiting.Message, st.State.Waiting.Reason)})
		}
		return
	}
	started := st.State.Running.StartedAt
	t.out.Summary += ", and was restarted"
	text := fmt.Sprintf("%s, %s after the exit", startedText(st.Restarts), durationText(started.Sub(last.FinishedAt)))
	if e.Backoff > 0 {
		text += "; the next back-off is " + durationText(e.Backoff)
	}
	t.step(Step{Time: started, Kind: Started, Container: sc.Name, Text: text})
	if !st.Ready {
		t.out.Summary += ", but is not ready yet"
		kind := spec.Readiness
		if !st.Started {
			kind = spec.Startup
		}
		t.addResults(sc, kind, st.ID)
	}
}

// classify returns the kind of a termination and a description, such as "ran out of memory". The
// description completes a sentence that starts with "container NAME".
func classify(e *spec.TerminationRecord) (Kind, string) {
	switch {
	case e.Probe == spec.Liveness:
		return Liveness, "was killed by its liveness probe"
	case e.Probe == spec.Startup:
		return Startup, "was killed by its startup probe"
	case e.HookFailed:
		return Hook, "was killed because its postStart hook failed"
	case e.Reason == "OOMKilled":
		return OOMKilled, "ran out of memory"
	case e.Why != "":
		return Stopped, "was stopped (" + e.Why + ")"
	case e.Reason == "LeaseExpired":
		return Stopped, "was stopped because the lease of its node expired"
	case e.Reason == "SupervisorDied":
		return Stopped, "was stopped because the supervisor of its pod died"
	case e.Reason == "StartError":
		return Crashed, "could not be started"
	case e.Reason == "ContainerStatusUnknown":
		return Stopped, "could not be found"
	case e.Signal != 0:
		return Crashed, "was killed by a signal"
	case e.ExitCode == 0:
		return Crashed, "exited"
	}
	return Crashed, "crashed"
}

func exitNote(e *spec.TerminationRecord) string {
	if e.Signal != 0 {
		return fmt.Sprintf(" (signal %d, exit code %d)", e.Signal, e.ExitCode)
	}
	return fmt.Sprintf(" (exit code %d)", e.ExitCode)
}
