package promise

import (
	"slices"
	"time"
)

// A crash loop has spells of at least shortestCrash, and breaks of at most longestRestart.
const shortestCrash, longestRestart = 45 * second, 25 * second

// samples has a value for each multiple of judgeEvery.
type samples []string

func sample(length time.Duration, value func(at time.Duration) string) (values samples) {
	for at := time.Duration(0); at <= length; at += judgeEvery {
		values = append(values, value(at))
	}
	return values
}

func (s samples) at(at time.Duration) string { return s[at/judgeEvery] }

// isCrashLoop reports whether a fault is present most of the time, with only short breaks.
func (f *fault) isCrashLoop() bool {
	for i, spell := range f.spells[:len(f.spells)-1] {
		if spell.length() < shortestCrash || f.spells[i+1].from-spell.to > longestRestart {
			return false
		}
	}
	return true
}

// isBroken reports whether a target fails. One that is in a crash loop counts as failing all the
// time, if the attempts can see that.
func (j *judge) isBroken(t target, at time.Duration) bool {
	return slices.ContainsFunc(j.faults, func(f fault) bool {
		if !f.overlaps(at, at) || !j.breaks(f, t) {
			return false
		}
		seenAsLoop := f.kind == refuses && f.isCrashLoop() && !f.inStepWith(t.period)
		return seenAsLoop || f.present(at, at)
	})
}

// inStepWith reports whether many attempts in a row can fall into the breaks of a fault, before
// they drift out of them.
func (f *fault) inStepWith(period time.Duration) bool {
	if !f.repeats() || period < minute {
		return false
	}
	cycle, pause := f.spells[1].from-f.from, f.spells[1].from-f.spells[0].to
	return (cycle+pause/2)%period < pause
}

// need returns the severity of the alert that a target's state needs outside of a pause, or "". No
// prober can see through the lie of its only witness.
func (j *judge) need(t target, at time.Duration) string {
	if t.noAlert {
		return ""
	}
	honest, liars := j.witnesses(t, at)
	blind := len(honest) == 0 || j.has(at, t.name, noSecret)
	fails := j.isBroken(t, at) || !j.linked(home, t.site, at)
	switch {
	case len(honest) == 0 && j.hasDrainedNode(t, at):
		return ""
	case fails && !blind && len(liars) > 0 && !liars[0].outpost:
		return "warning"
	case fails && !blind:
		return "critical"
	case len(liars) > 0:
		return ""
	case blind || j.has(at, t.name, slow):
		return "warning"
	}
	return ""
}

// hasDrainedNode reports whether a drain covers one of the nodes that may probe a target.
func (j *judge) hasDrainedNode(t target, at time.Duration) bool {
	return slices.ContainsFunc(j.nodes, func(n node) bool { return t.allows(n) && j.isDrained(n.name, at, at) })
}

// told reports whether a target is named at its receiver, taken by a user, or covered by an alert
// about one of its dependencies.
func (j *judge) told(t target, suffices alertFilter, at time.Duration) bool {
	dependencies := j.dependencies(t.simulatedCheck)
	isKnown := j.isOpen(t.receiver, t.url, suffices, at) || j.isTakenUnnamed(t, suffices, at)
	return isKnown || slices.ContainsFunc(j.targets, func(other target) bool {
		return slices.Contains(dependencies, other.name) && j.isOpen(t.receiver, other.url, t.isOutageAlert, at)
	})
}

// requireNamed checks the rules 1 and 3 for a target. One alert may take some minutes to follow
// another one that has covered the target.
func (j *judge) requireNamed(t target, needs samples) {
	limit := t.limit()
	if j.happens(0, j.length, "", wrongClock) { // an older build has no steady time, so its wrong clock can restart the wait
		limit += t.alertAfter
	}
	j.eachTimeAfter(t.simulatedCheck, limit, func(at time.Duration) bool {
		needed := needs.at(at) != ""
		j.demands["1, named"] += oneIf(needed)
		// A late message can have the start and the end of an alert, which is then never open at
		// the time of a comparison.
		isNamed := j.wasOpen(t.receiver, t.url, at-judgeEvery, at)
		return needed && !isNamed && !j.told(t, anyAlert, at)
	}, func(at time.Duration) {
		j.require(!j.accepts(t.receiver, at) || j.isExcused(t.url, at), "1, named", t.url, at)
	})
	untold := func(at time.Duration) bool { return needs.at(at) == "critical" && !j.told(t, t.isOutageAlert, at) }
	j.eachTimeAfter(t.simulatedCheck, limit, untold, func(at time.Duration) {
		j.require(!j.accepts(t.receiver, at) || j.isExcused(t.url, at), "1, an outage has its severity", t.url, at)
	})
	undeliverable := func(at time.Duration) bool {
		isRefused := j.has(at, t.receiver, rejects) && !j.usersAct(at, at)
		return untold(at) && isRefused && !j.has(at, t.name, paused) && !j.hasGap(at-judgeEvery, at)
	}
	j.eachTimeAfter(t.simulatedCheck, limit+someMinutes, undeliverable, func(at time.Duration) {
		j.require(len(j.to("heartbeat", at-judgeEvery, at)) == 0, "3, the heartbeat stops", t.url, at)
		for _, other := range []string{"default", "team"} {
			j.require(!j.accepts(other, at) || j.isOpen(other, "NotificationsFailing", anyAlert, at), "3, the others are told", other, at)
		}
	})
}

// seenBadTime returns the watched time in which a target needs an alert, in spells that the
// attempts can see. It also returns the starts of these spells.
func (j *judge) seenBadTime(t target, needs samples) (bad timeline, starts []time.Duration) {
	watched := j.watched[t.name]
	seconds := make([]bool, j.length/second)
	for _, f := range j.faults {
		if !j.harms(f, t) {
			continue
		}
		for _, spell := range f.spells {
			if watched.between(spell.from, spell.to) < t.shortestSeen(f.kind) {
				continue
			}
			starts = append(starts, spell.from)
			for at := spell.from; at < min(spell.to, j.length); at += second {
				inSpell := max(at, spell.from+judgeEvery) // the sample of an earlier second is from before the spell
				if watched.includes(at) && needs.at(inSpell) != "" {
					seconds[at/second] = true
				}
			}
		}
	}
	return newTimeline(seconds), starts
}

// requireShareNamed checks that a target which is bad for 20% of 20 minutes is named by their end.
// The minutes begin with a spell.
func (j *judge) requireShareNamed(t target, needs samples) {
	bad, starts := j.seenBadTime(t, needs)
	span := t.memory()
	for _, from := range starts {
		to := j.watched[t.name].after(from, span)
		if to >= j.length || bad.between(from, to) < span/5 {
			continue
		}
		forgets := j.happens(from, to, "", restore, wrongClock)
		refused := j.happens(from, to, t.receiver, rejects)
		if forgets || refused || j.mayBeSilenced(t.url, from, to) {
			continue
		}
		named := j.wasOpen(t.receiver, t.url, from, to)
		for at := from; at <= to && !named; at += judgeEvery {
			named = j.told(t, anyAlert, at)
		}
		j.require(named, "1, bad for a fifth of the time", t.url, to)
	}
}

func (j *judge) requireNodeNamed(n node) {
	untold := func(at time.Duration) bool {
		missed := !j.connected(n, at) && !j.isDrained(n.name, at, at)
		j.demands["1, a lost node is named"] += oneIf(missed)
		return missed && !j.isOpen("default", n.name, anyAlert, at)
	}
	j.eachTimeAfter(noCheck, someMinutes, untold, func(at time.Duration) {
		j.require(!j.accepts("default", at) || j.isExcused(n.name, at), "1, a lost node is named", n.name, at)
	})
}

// requireEventsNamed requires an alert after the end of each selected fault.
func (j *judge) requireEventsNamed(alert, rule string, selected func(fault) bool) {
	for _, f := range j.faults {
		limit := f.to + someMinutes
		if selected(f) && !j.hasGap(f.to, limit) && j.accepts("default", limit) {
			named := slices.ContainsFunc(j.to("default", f.to, limit), func(m message) bool {
				return slices.ContainsFunc(m.Alerts, func(n notification) bool { return n.name() == alert && n.Status == "firing" })
			})
			j.require(named, rule, "", f.to)
		}
	}
}

// Four terms within ten minutes raise LeaderFlapping.
const (
	flappingTerms = 4
	flappingTime  = 10 * minute
)

// termStarts returns when each term has begun, apart from the first one and those that follow
// planned work.
func (j *judge) termStarts() (starts []time.Duration) {
	for _, f := range j.faults {
		isPlanned := f.kind == handover || j.isDrained(f.leader, f.from, f.to)
		if !slices.Contains(leaderFaults, f.kind) || isPlanned {
			continue
		}
		for _, spell := range f.spells {
			starts = append(starts, spell.to)
		}
	}
	return starts
}

// countIn returns how many of the times lie in a time, including both of its ends.
func countIn(times []time.Duration, from, to time.Duration) (count int) {
	for _, at := range times {
		count += oneIf(from <= at && at <= to)
	}
	return count
}

func (j *judge) requireShortTermsNamed() {
	starts := j.termStarts()
	for _, at := range starts {
		from, to := at-flappingTime+minute, at+someMinutes
		excused := j.happens(from, to, "", restore, wrongClock) || j.hasGap(at, to) || j.happens(at, to, "default", rejects)
		if countIn(starts, from, at) >= flappingTerms && !excused {
			j.require(j.wasOpen("default", "LeaderFlapping", at, to), "3, short terms are named", "", at)
		}
	}
}
