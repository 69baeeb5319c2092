package uptime

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// MaxTransitions limits the transitions (changes of the verdict or the pause) in a Past.
	// ExplainedTransitions is the number of latest transitions that keep their votes and their
	// message; see dropExplanations.
	MaxTransitions, ExplainedTransitions = 50, 5
	// recentTransitions is the number of latest transitions that dropTransitions never touches,
	// because the alert rules read them.
	recentTransitions = 10
)

// IsUp reports whether a verdict counts as uptime.
func IsUp(verdict check.Verdict) bool { return verdict == check.Up || verdict == check.Warning }

// IsEmpty reports whether the target has had no transition yet.
func (p *Past) IsEmpty() bool { return len(p.transitions) == 0 }

// Current returns the last transition. Before the first one, a target is Unknown.
func (p *Past) Current() check.Transition {
	if count := len(p.transitions); count > 0 {
		last := p.transitions[count-1]
		// A stored transition may lack the verdict.
		last.Verdict = cmp.Or(last.Verdict, check.Unknown)
		return last
	}
	return check.Transition{Time: p.createTime, Verdict: check.Unknown, Reason: check.ReasonNoNodes, Message: "no result yet"}
}

// sinceURLChange returns the transitions of the current URL. Only these may influence its verdict
// and its alerts.
func (p *Past) sinceURLChange() []check.Transition {
	for i, transition := range slices.Backward(p.transitions) {
		if transition.URLChanged {
			return p.transitions[i:]
		}
	}
	return p.transitions
}

// LastKnown returns the target's latest verdict other than Unknown, or Unknown.
func (p *Past) LastKnown() check.Verdict {
	for _, transition := range slices.Backward(p.sinceURLChange()) {
		if transition.Verdict != check.Unknown {
			return transition.Verdict
		}
	}
	return check.Unknown
}

// VerdictSince returns when the current verdict began. A pause does not change it.
func (p *Past) VerdictSince() time.Time {
	first := p.Current()
	for _, transition := range slices.Backward(p.sinceURLChange()) {
		if transition.Verdict != first.Verdict {
			break
		}
		first = transition
	}
	return first.Time
}

// PausedAt reports whether a target was paused at a time that its transitions cover.
func (p *Past) PausedAt(when time.Time) bool {
	for _, transition := range slices.Backward(p.transitions) {
		if !transition.Time.After(when) {
			return transition.Paused
		}
	}
	return false
}

// PauseStart returns when the pause of the last transition began.
func (p *Past) PauseStart() (start time.Time) {
	for _, transition := range slices.Backward(p.transitions) {
		if !transition.Paused {
			break
		}
		start = transition.Time
	}
	return start
}

// knownTransitions returns the states of a Past since it last dropped a transition. A new target
// has the state Unknown.
func (p *Past) knownTransitions() []check.Transition {
	known := slices.Concat([]check.Transition{{Time: p.createTime, Verdict: check.Unknown}}, p.transitions)
	return slices.DeleteFunc(known, func(state check.Transition) bool { return state.Time.Before(p.transitionsSince) })
}

// dropTransitions removes one or two old transitions from a full Past. It prefers those of pauses,
// so that a nightly maintenance does not push out the outages. The parameter window is the result
// of Window for the check.
func (p *Past) dropTransitions(gaps []Gap, window time.Duration) {
	all := p.transitions
	isBeforeWindow := func(i int) bool {
		return Timeline{transitions: all[i:], gaps: gaps}.length(all[len(all)-1].Time) >= window
	}
	drop := func(i, count int) {
		p.transitionsSince = spec.Later(p.transitionsSince, all[i+1].Time)
		p.transitions = slices.Delete(all, i, i+count)
	}
	for i := 1; i < len(all)-recentTransitions; i++ {
		switch before, after := all[i-1], all[i+1]; {
		case !all[i].Paused || all[i].URLChanged:
		case before.Paused:
			// The verdict has changed during a pause.
			drop(i, 1)
			return
		case !after.Paused && !after.URLChanged && after.Verdict == before.Verdict && isBeforeWindow(i+1):
			// The verdict is the same before and after the pause, so its start and its end can both
			// go. The pause then looks like watched time, so it must be too old to matter for the
			// target's bad time.
			drop(i, 2)
			return
		}
	}
	// No pause can be removed, so remove the oldest transition.
	p.earlier = p.sumUpOldest(gaps, window)
	drop(0, 1)
}

// dropExplanations removes the votes and the message from old transitions, to save space. Three
// groups of transitions keep them: the latest ExplainedTransitions, the latest ExplainedTransitions
// among those that do not involve a pause, and all changes of the URL. The message of such a change
// names the previous URL.
func dropExplanations(transitions []check.Transition) {
	unrelated := 0
	for i, transition := range slices.Backward(transitions) {
		keep := transition.URLChanged || i >= len(transitions)-ExplainedTransitions
		if !transition.Paused && !changesOnlyPause(transitions, i) {
			unrelated++
			keep = keep || unrelated <= ExplainedTransitions
		}
		if !keep {
			transitions[i].Votes, transitions[i].Message = nil, ""
		}
	}
}

func changesOnlyPause(transitions []check.Transition, i int) bool {
	return i > 0 && transitions[i].Paused != transitions[i-1].Paused && transitions[i].Verdict == transitions[i-1].Verdict
}
