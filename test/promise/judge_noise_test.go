package promise

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// cause is a reason for alerts about a subject.
type cause struct {
	interval
	// alerts is the number of alerts that the cause may give.
	alerts int
	// repeats is true if the cause has breaks.
	repeats bool
	// echo is for how long the cause may still show after its end.
	echo time.Duration
}

// causes returns a cause for each fault that may give alerts.
func (j *judge) causes(allowed func(fault) int) (causes []cause) {
	for _, f := range j.faults {
		if alerts := allowed(f); alerts > 0 {
			causes = append(causes, cause{interval: f.interval, alerts: alerts})
		}
	}
	return causes
}

// harms reports whether a fault makes a target itself fail or slow.
func (j *judge) harms(f fault, t target) bool {
	isSlow := f.kind == slow && f.subject == t.name
	return isSlow || j.breaks(f, t)
}

func (j *judge) targetCauses(t target) []cause {
	causes := j.causes(func(f fault) int { return j.allowedBlindAlerts(f, t) })
	for _, f := range j.faults {
		if !j.harms(f, t) {
			continue
		}
		c := cause{interval: f.interval, alerts: 1, repeats: f.repeats()}
		if f.repeats() {
			c.alerts += j.apparentRecoveries(f, t)
		}
		// Short spells look like scattered failures. The warning about those ends only after many
		// attempts; see docs/reference/verdicts.md.
		isShort := func(spell interval) bool { return spell.length() < t.shortestSeen(f.kind) }
		if f.repeats() && f.kind != slow && slices.ContainsFunc(f.spells[:len(f.spells)-1], isShort) {
			c.echo = 500 * t.period
		}
		causes = append(causes, c)
	}
	return sortCauses(causes)
}

func sortCauses(causes []cause) []cause {
	slices.SortStableFunc(causes, func(a, b cause) int { return cmp.Compare(a.from, b.from) })
	return causes
}

// apparentRecoveries returns the number of breaks of a fault after which a new alert may begin. A
// break looks like a recovery unless it is very short, or a recent one was as long. A break of
// minutes needs two earlier ones, to show a pattern. So regular trouble gives at most three alerts,
// unless its spells are far apart.
func (j *judge) apparentRecoveries(f fault, t target) (count int) {
	watched := j.watched[t.name]
	resolution := t.resolution(f.kind)
	// relapses has the latest breaks in a row that were too short for the next spell to be a new
	// outage.
	var breaks, relapses []interval
	for i, spell := range f.spells[1:] {
		current := interval{f.spells[i].to, spell.from}
		isVeryShort := current.length()+resolution < min(2*t.alertAfter, minute)
		wasAsLong := func(earlier interval) bool {
			return earlier.length() >= current.length() && current.from-earlier.from+resolution < t.memory()
		}
		hasPattern := i >= 2 && current.from-breaks[i-2].from+resolution < t.memory() && current.length()+resolution < t.memory()/2
		fitsPattern := hasPattern && slices.ContainsFunc(breaks, wasAsLong)
		count += oneIf(!isVeryShort && !fitsPattern && !slices.ContainsFunc(relapses, wasAsLong))
		breaks = append(breaks, current)
		relapses = append(relapses, current)
		if current.length()+resolution >= 3*minute {
			relapses = nil
		}
	}
	// If the attempts miss some spells, the breaks seem to have other lengths than they have.
	mayBeMissed := func(spell interval) bool {
		needed := t.shortestSeen(f.kind)
		// Each new leader probes the dependency again before it calls a target Down. These waits
		// add up to a minute.
		if t.dependsOn != "" && j.happens(spell.from, spell.to, "", leaderFaults...) {
			needed += minute
		}
		return watched.between(spell.from, spell.to) < needed
	}
	if slices.ContainsFunc(f.spells[:len(f.spells)-1], mayBeMissed) {
		count = max(count, min(len(f.spells), 3+int(f.length()/t.memory())*2))
	}
	// Without its Secret, a check sees no spells. It then needs two more breaks to find the pattern
	// again.
	if j.happens(f.from, f.to, t.name, noSecret) {
		count += 2
	}
	// After a wrong clock, the loss of a zone looks new for two periods. The outage is then
	// unconfirmed until its first break.
	losesTime := j.happens(f.from-2*t.period, f.to, "", wrongClock) || j.hasGap(f.from, f.to)
	return count + oneIf(losesTime)
}

// allowedBlindAlerts returns the number of alerts about a target that a fault may cause by keeping
// muster from judging it.
func (j *judge) allowedBlindAlerts(f fault, t target) int {
	switch {
	case j.harms(f, t):
		return 0
	case f.kind == noSecret:
		return oneIf(f.subject == t.name)
	case f.kind == liesFail: // if the liar is the only witness, the target is Down until the node is suspect, and then Unknown
		return 1 + oneIf(t.from != "")
	case f.kind == noUplink && t.site != home:
		return 1
	case f.kind == noUplink || f.kind == noPower || f.kind == liesSilence:
		for at := f.from; at < f.to; at += judgeEvery {
			if honest, _ := j.witnesses(t, at); len(honest) == 0 {
				return 1
			}
		}
	}
	return 0
}

func (j *judge) allowedNodeAlerts(f fault, n node) int {
	isOwn := f.subject == n.name || f.subject == n.zone
	if f.kind == liesFail {
		return oneIf(isOwn)
	}
	losesPower := f.kind == noPower && isOwn
	losesUplink := f.kind == noUplink && n.zone != home
	if !losesPower && !losesUplink {
		return 0
	}
	// If the node was lost just before, its alert may go on during the drain.
	from, to := f.from-someMinutes, f.from-second
	wasLost := j.happens(from, to, n.name, noPower) || j.happens(from, to, n.zone, noPower) || j.happens(from, to, home, noUplink)
	// A restore can bring back the alert about an earlier loss, which then goes on in the same way.
	isRestored := j.happens(from, f.to, "", restore)
	if j.isDrained(n.name, f.from, f.to+judgeEvery) && !wasLost && !isRestored {
		return 0
	}
	// A silenced NodeLost does not cover the coordinator on its machine, so the end of the silence
	// brings both alerts.
	alerts := 1 + oneIf(n.zone == home && j.mayBeSilenced(n.name, f.from, f.to))
	// A drain may end the alert about a node that is already lost. Another one then follows the
	// drain.
	return alerts + oneIf(j.happens(f.from, f.to, n.name, drained) && !j.isDrained(n.name, f.from, f.from))
}

// shortTermCauses returns the times in which LeaderFlapping may fire. The first term of the history
// may count as one of the four.
func (j *judge) shortTermCauses() (causes []cause) {
	starts := j.termStarts()
	for _, at := range starts {
		from := at - flappingTime - judgeEvery
		if countIn(starts, from, at)+oneIf(from <= 0) < flappingTerms {
			// An alert that has begun goes on until five minutes pass without a new term.
			if last := len(causes) - 1; last >= 0 && at < causes[last].to-flappingTime+5*minute {
				causes[last].to = at + flappingTime
			}
			continue
		}
		stillFlaps := countIn(starts, at-flappingTime+minute, at-second) >= flappingTerms && countIn(starts, at-4*minute, at-second) > 0
		if stillFlaps {
			causes[len(causes)-1].to = at + flappingTime
		} else {
			causes = append(causes, cause{interval: interval{at, at + flappingTime}, alerts: 1})
		}
	}
	return causes
}

// settled returns when the messages about a cause must be over: a limit after its end, and after
// what has delayed them. The limit counts the time in which a check is watched. A quick takeover
// does not restart it.
func (j *judge) settled(c *simulatedCheck, end, limit time.Duration, receiver string) time.Duration {
	watched := j.watched[c.name]
	settled := watched.after(end, limit)
	for _, f := range j.faults {
		isRefused := f.subject == receiver && slices.Contains(receiverFaults, f.kind)
		delays := f.isGap() || f.kind == wrongClock || isRefused
		bringsBack := f.kind == restore && f.from-f.offset < settled && end < f.to
		isDelayed := delays && f.overlaps(end, settled)
		if isDelayed || bringsBack {
			settled = max(settled, watched.after(f.to, limit))
		}
	}
	return settled
}

// trouble lasts from a cause until the alerts about all overlapping ones must have ended.
type trouble struct {
	interval
	// alerts is the number of alerts that may still begin.
	alerts int
	// mayWarnFirst is true if muster may still remember earlier trouble. The first failing vote can
	// then give a warning of its own.
	mayWarnFirst bool
}

// troubles joins the causes of a subject, which must be sorted.
func (j *judge) troubles(subject string, c *simulatedCheck, causes []cause, receiver string) (troubles []*trouble) {
	remembered := -second
	for _, cause := range causes {
		limit := c.limit() + cause.echo
		isRemembered := cause.from <= remembered
		relapsed := cause.repeats || isRemembered || j.newEvidence(subject, cause.from, cause.to) > 0
		if relapsed && c != noCheck {
			limit += c.memory() / 2
		}
		remembered = max(remembered, j.settled(c, cause.to, c.limit()+c.memory(), ""))
		if len(troubles) == 0 || troubles[len(troubles)-1].to < cause.from {
			troubles = append(troubles, &trouble{interval: interval{from: cause.from}, mayWarnFirst: isRemembered})
		} else {
			troubles[len(troubles)-1].alerts++ // the end of a second cause can uncover the first
		}
		current := troubles[len(troubles)-1]
		current.to = max(current.to, j.settled(c, cause.to, limit, receiver))
		current.alerts += cause.alerts
	}
	return troubles
}

// follows reports whether an alert has begun during a cause, or soon after it.
func (j *judge) follows(s *span, c *simulatedCheck, causes []cause) bool {
	return slices.ContainsFunc(causes, func(cause cause) bool {
		return cause.from <= s.from && s.from <= j.settled(c, cause.to, c.limit()+cause.echo, s.receiver)
	})
}

// requireCauses checks rule 2 for a subject.
func (j *judge) requireCauses(subject string, c *simulatedCheck, causes []cause) {
	for _, receiver := range []string{"default", "team"} {
		troubles := j.troubles(subject, c, causes, receiver)
		for _, s := range j.spans[subject] {
			if s.receiver != receiver {
				continue
			}
			i := slices.IndexFunc(troubles, func(t *trouble) bool { return t.from <= s.from && s.from <= t.to })
			// A message can wait for its receiver, or come again after a restore, for as long as
			// the alert may fire.
			isLate := j.happens(0, s.from, receiver, receiverFaults...) || j.happens(0, s.from, "", restore)
			isTimely := isLate || j.isHeldBack(s) || j.follows(s, c, causes)
			j.require(i >= 0 && isTimely, "2, what is healthy gives none", subject, s.from)
			if i < 0 {
				continue
			}
			isEarlyWarning := troubles[i].mayWarnFirst && s.Annotations["reason"] == "Partial"
			troubles[i].mayWarnFirst = false
			troubles[i].alerts -= oneIf(!isEarlyWarning)
			j.require(troubles[i].alerts+j.newEvidence(subject, troubles[i].from, s.from) >= 0, "2, one alert for one cause", subject, s.from)
			forgotten := j.happens(s.from, troubles[i].to, "", restore)
			j.require(s.to <= troubles[i].to || forgotten, "2, an end follows", subject, troubles[i].to)
		}
	}
}

// requireShortSpellsQuiet checks that one spell an hour gives no message if it is shorter than the
// wait, or lies inside a pause.
func (j *judge) requireShortSpellsQuiet(t target, causes []cause) {
	spacing := 60 * t.unit()
	for _, f := range j.faults {
		near := 0
		for _, c := range causes {
			near += oneIf(c.overlaps(f.from-spacing, f.to+t.limit()))
		}
		if !j.harms(f, t) || near > 1 {
			continue
		}
		for i, spell := range f.spells {
			isCrowded := i > 0 && spell.from-f.spells[i-1].from < spacing
			if isCrowded {
				break
			}
			end := spell.to + t.resolution(f.kind)
			isShort := spell.length() < t.alertAfter
			isPaused := j.watched[t.name].between(spell.from, end) == 0
			isHarmless := isShort || isPaused
			if !isHarmless || j.isConfused(t, spell) {
				continue
			}
			until := end + t.limit()
			if i+1 < len(f.spells) {
				until = min(until, f.spells[i+1].from)
			}
			begins := slices.ContainsFunc(j.spans[t.url], func(s *span) bool { return spell.from <= s.from && s.from < until })
			j.require(!begins, "2, a short or paused spell gives none", t.url, spell.from)
		}
	}
}

// isConfused reports whether muster may take longer than a period to see that a spell is over.
func (j *judge) isConfused(t target, spell interval) bool {
	from, to := spell.from-3*minute, spell.to+3*minute
	return j.happens(from, to+15*minute, "", restore, wrongClock) || slices.ContainsFunc(j.faults, func(f fault) bool {
		confuses := f.changesWitness() || j.breaksDependency(f, t.url)
		return confuses && f.overlaps(from, to)
	})
}

func (j *judge) requirePausesQuiet(t target) {
	for _, s := range j.spans[t.url] {
		inPause := j.has(s.from, t.name, pauses...) && j.has(s.from-judgeEvery, t.name, pauses...)
		j.require(!inPause || !j.isPrompt(s.receiver, s.from) || j.isHeldBack(s), "2, no alert begins in a pause", t.url, s.from)
	}
}

// requireCoveredQuiet checks that a receiver gets no alert about a target's outage while its
// dependency is surely Down, and the receiver has an alert about that which is as severe.
func (j *judge) requireCoveredQuiet(t target) {
	i := slices.IndexFunc(j.targets, func(other target) bool { return other.name == t.dependsOn })
	if i < 0 {
		return
	}
	dependency := j.targets[i]
	down := j.sureOutages(dependency, func(f fault) bool { return f.subject != dependency.url })
	for _, s := range j.spans[t.url] {
		before := s.from - judgeEvery
		isDown := slices.ContainsFunc(down, func(outage interval) bool { return outage.contains(before, s.from) })
		if isDown && t.isOutageAlert(s.Labels) && j.isPrompt(s.receiver, s.from) && !j.usersAct(j.troubleSince(s.receiver, s.from), s.from) {
			// The dependency may just have left a group's alert, for a less severe one of its own.
			coversAt := func(at time.Duration) bool { return j.isOpen(s.receiver, dependency.url, t.isOutageAlert, at) }
			isCovered := coversAt(before) && coversAt(s.from)
			j.require(!isCovered, "2, a covered outage gives none", t.url, s.from)
		}
	}
}

// requireDrainsQuiet checks that neither a drained node nor its coordinator raises an alert. A
// lying node may still become suspect.
func (j *judge) requireDrainsQuiet(n node) {
	for _, s := range j.spans[n.name] {
		inDrain := j.isDrained(n.name, s.from-judgeEvery, s.from) && s.name() != "CheckNodeSuspect"
		j.require(!inDrain || !j.isPrompt(s.receiver, s.from) || j.isHeldBack(s), "2, no alert begins in a drain", n.name, s.from)
	}
}

func (f fault) changesWitness() bool {
	return f.kind == noPower || f.kind == noUplink || slices.Contains(lies, f.kind)
}

// newEvidence counts the events in a time that change what muster can know or may say about a
// subject: a witness comes or goes, a pause ends, a dependency changes, or a restore brings back an
// old state. Takeovers, edits, clocks and recurring windows are not among them.
func (j *judge) newEvidence(subject string, from, to time.Duration) (events int) {
	isProbed := strings.HasPrefix(subject, "http://")
	isJob := strings.HasPrefix(subject, "push://")
	for _, f := range j.faults {
		ownPause := f.kind == paused && strings.Contains(subject, f.subject)
		changesWitness := f.changesWitness() && !isJob
		if !changesWitness && !ownPause && !j.breaksDependency(f, subject) && f.kind != restore {
			continue
		}
		for _, spell := range f.spells {
			events += oneIf(from < spell.from && spell.from < to) + oneIf(from < spell.to && spell.to <= to)
		}
	}
	flaps := func(f fault) bool {
		return f.repeats() && f.subject != "" && strings.Contains(subject, f.subject) && f.overlaps(from, to)
	}
	if isProbed && slices.ContainsFunc(j.faults, flaps) { // each new alert has a first break
		return 2 * events
	}
	return events
}

// breaksDependency reports whether a fault hits a dependency of a target, without breaking that
// target too.
func (j *judge) breaksDependency(f fault, url string) bool {
	return slices.ContainsFunc(j.targets, func(t target) bool {
		isSubject := func(dependency string) bool {
			blinded := f.kind == noSecret && f.subject == dependency
			return blinded || strings.HasPrefix(f.subject, "http://"+dependency)
		}
		return t.url == url && slices.ContainsFunc(j.dependencies(t.simulatedCheck), isSubject)
	})
}

// requireTrueDown checks that a broken uplink or a lie is not blamed on a target. That needs an
// honest witness in another zone.
func (j *judge) requireTrueDown(t target) {
	for _, s := range j.spans[t.url] {
		excused := slices.ContainsFunc(j.faults, func(f fault) bool {
			if s.from < f.from || s.from > j.settled(t.simulatedCheck, f.to, t.limit(), s.receiver) {
				return false
			}
			honest, _ := j.witnesses(t, f.from-second)
			oneZone := !slices.ContainsFunc(honest, func(n node) bool { return n.zone != home })
			oneZone = oneZone || j.happens(f.from-t.period, f.from, t.name, noSecret) // the other zone's last attempt was errored
			misled := slices.ContainsFunc(j.nodes, func(n node) bool { return j.misleads(n, f) })
			misled = misled || j.happens(f.from, f.from+3*minute, "", wrongClock) // the loss of the other zone can look old
			cutOff := f.kind == noUplink && (oneZone || misled)
			onlyWitness := f.kind == liesFail && t.from != ""
			return j.breaks(f, t) || cutOff || onlyWitness
		})
		repeated := s != j.spans[t.url][0] && j.happens(0, s.from, "", restore)
		j.require(s.name() != "CheckDown" || excused || repeated || j.isHeldBack(s), "2, only a broken target is Down", t.url, s.from)
	}
}

// misleads reports whether a node lies while its reports count as evidence about a broken uplink.
func (j *judge) misleads(n node, uplink fault) bool {
	if n.zone == home {
		return j.happens(uplink.from, uplink.to, n.name, liesPass, liesFail)
	}
	return j.has(uplink.to, n.name, liesFail)
}
