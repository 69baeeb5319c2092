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

// notableLag is the start delay from which a probe attempt is shown as late. A delay of 5% of the
// probe's timeout also counts as late.
const notableLag = 20 * time.Millisecond

// attemptText describes an attempt in a sentence that begins with subject, such as "liveness
// probe". p may be nil.
func (t *builder) attemptText(subject string, p *spec.Probe, a *spec.Attempt) string {
	output := a.Output
	if t.ShowAnswers {
		output = a.OutputWithAnswer()
	}
	output = strings.TrimSpace(output)
	if output != "" {
		output = ": " + output
	}
	lateForTimeout := p != nil && a.Lag > 0 && a.Lag >= p.Timeout/20
	late := a.Lag >= notableLag || lateForTimeout

	text := ""
	switch a.Outcome {
	case spec.OutcomeInconclusive:
		return fmt.Sprintf("%s got no response in %s, but the agent was %s late: the result did not count", subject,
			durationText(a.Duration), durationText(max(a.Lag, 0)))
	case spec.OutcomeErrored:
		return subject + " could not run" + output
	case spec.OutcomeFailure:
		text = subject + " failed" + output
	case spec.OutcomeWarning:
		text = subject + " succeeded with a warning" + output
	default:
		text = subject + " succeeded" + output
	}
	text += fmt.Sprintf(" (took %s", durationText(a.Duration))
	if late {
		text += fmt.Sprintf("; the agent was %s late", durationText(a.Lag))
	}
	return text + ")"
}

// changeText describes a change of a probe's state, such as "readiness verdict on node n1: failure;
// probe failed: …".
func (t *builder) changeText(c *spec.VerdictChange) string {
	text := fmt.Sprintf("%s verdict on node %s: %s", c.Kind, c.Node, c.Verdict)
	if c.Reason != "" && c.Reason != spec.ReasonThreshold {
		text += " (" + string(c.Reason) + ")"
	}
	if c.Cause != nil {
		text += "; " + t.attemptText("probe", nil, c.Cause)
	}
	return text
}

// consecutiveFailures counts the failures since the last success. It skips unknown results.
func consecutiveFailures(results []spec.ProbeAttempt) (n int) {
	for _, r := range slices.Backward(results) {
		switch r.Result {
		case spec.ResultFailure:
			n++
		case spec.ResultSuccess:
			return n
		}
	}
	return n
}

// thresholdText describes the failure threshold, period and timeout of a probe.
func thresholdText(p *spec.Probe) string {
	return fmt.Sprintf("%s in a row (period %s, timeout %s)",
		english.Plural(int(max(p.FailureThreshold, 1)), "failure", ""), durationText(p.Period), durationText(p.Timeout))
}

func startedText(attempt int32) string {
	if attempt == 0 {
		return "started"
	}
	return fmt.Sprintf("started (restart %d)", attempt)
}

// durationText formats a duration with about three significant digits.
func durationText(d time.Duration) string {
	switch {
	case d < 0:
		d = 0
	case d >= time.Minute:
		d = d.Round(time.Second)
	case d >= time.Second:
		d = d.Round(10 * time.Millisecond)
	case d >= time.Millisecond:
		d = d.Round(10 * time.Microsecond)
	default:
		d = d.Round(time.Microsecond)
	}
	return d.String()
}

// lengthText formats the length of a trouble. It rounds down to seconds, as lists of outages do.
func lengthText(d time.Duration) string {
	if d >= time.Second {
		d = d.Truncate(time.Second)
	}
	return durationText(d)
}

// causeText returns the reason why a pod left its node.
func causeText(m *spec.Failover) string {
	switch m.Cause {
	case string(spec.VerdictLost):
		return "node " + m.From + " was lost"
	case string(spec.VerdictAgentDown):
		return "the agent of node " + m.From + " was down for longer than its grace period"
	case string(spec.VerdictPartitioned):
		return "the other nodes could not reach node " + m.From
	case "drain":
		return "node " + m.From + " was drained"
	case "shutdown":
		return "node " + m.From + " was shut down"
	case "move":
		return "a user requested the move"
	case "taint":
		return "it does not tolerate a taint of node " + m.From
	}
	return m.Cause
}

func (t *builder) lastMove() *spec.Failover {
	if n := len(t.Moves); n > 0 {
		return &t.Moves[n-1]
	}
	return nil
}

// addMove adds a timeline step for each completed phase of a pod's move, such as "detect" or
// "fence".
func (t *builder) addMove(m *spec.Failover) {
	first := "node " + m.From + " was last seen"
	if m.Cause != string(spec.VerdictLost) && m.Cause != string(spec.VerdictAgentDown) {
		first = "move started from node " + m.From + ": " + causeText(m)
	}
	t.step(Step{Time: m.Time, Kind: State, Text: first})
	at, ph := m.Time, &m.Phases
	for _, p := range []struct {
		name string
		took time.Duration
		text string
	}{
		{"detect", ph.Detect, "node " + m.From + " stopped being Ready"},
		{"confirm", ph.Confirm, "move confirmed: " + causeText(m)},
		{"fence", ph.Fence, fenceText(m)},
		{"place", ph.Place, "bound to node " + cmp.Or(m.To, "<none>")},
		{"deliver", ph.Deliver, "the agent of node " + m.To + " received the pod"},
		{"start", ph.Start, "containers started on the new node"},
		{"ready", ph.Ready, "ready on the new node"},
	} {
		if p.took < 0 {
			continue
		}
		at = at.Add(p.took)
		t.step(Step{Time: at, Kind: Phase, Phase: p.name, Duration: p.took,
			Text: fmt.Sprintf("%s (%s %s)", p.text, p.name, durationText(p.took))})
	}
}

func fenceText(m *spec.Failover) string {
	if m.Class == spec.Fast {
		return "no fencing needed for failover class fast"
	}
	return "the old instance is guaranteed to have stopped"
}
