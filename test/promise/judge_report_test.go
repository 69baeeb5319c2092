package promise

import (
	"slices"
	"time"
)

// sureOutages returns the times in which muster must know that a target refuses its requests,
// because of the selected faults. The attempts have had the time to see that, and nothing hinders
// them.
func (j *judge) sureOutages(t target, selected func(fault) bool) (outages []interval) {
	lead := t.shortestSeen(refuses)
	seconds := make([]bool, j.length/second)
	for _, f := range j.faults {
		if f.kind != refuses || !j.breaks(f, t) || !selected(f) {
			continue
		}
		for _, spell := range f.spells {
			for at := spell.from + lead + second; at < spell.to; at += second {
				seconds[at/second] = true
			}
		}
	}
	for _, f := range j.faults {
		for _, spell := range j.hindrances(f, t) {
			clear(seconds[spell.from/second : min(spell.to+lead, j.length)/second])
		}
	}
	for i, isSure := range seconds {
		at := time.Duration(i) * second
		if isSure && seconds[i-1] {
			outages[len(outages)-1].to += second
		} else if isSure {
			outages = append(outages, interval{at, at + second})
		}
	}
	return outages
}

// hindrances returns the times in which a fault may keep a target's refusals out of the record.
func (j *judge) hindrances(f fault, t target) []interval {
	hitsCheck := f.subject == t.name && slices.Contains([]faultKind{noSecret, paused, maintained, edited}, f.kind)
	switch {
	case f.kind == restore || f.kind == wrongClock: // these forget or move the past
		return []interval{{0, f.to}}
	case f.changesWitness(): // a node may stay suspect for some time
		return []interval{{f.from, f.to + 2*minute}}
	case f.kind == hangs && j.breaks(f, t): // an attempt hangs until its timeout
		return []interval{{f.from, f.to + 15*second}}
	case hitsCheck:
		return f.spells
	case slices.Contains(leaderFaults, f.kind):
		spells := slices.Clone(f.spells)
		for i, spell := range spells {
			// A flapping target is stored only once a minute, so that it can't flood the store. So
			// a leader's death can lose its last minute.
			if f.kind == takeover && j.flapsBefore(t, spell.from) {
				spells[i].from = max(0, spell.from-minute)
			}
		}
		return spells
	}
	return nil
}

// flapsBefore reports whether a target may have had six verdicts within six minutes, during the
// minute before a time.
func (j *judge) flapsBefore(t target, at time.Duration) bool {
	spells := 0
	for _, f := range j.faults {
		hitsTarget := j.breaks(f, t) || f.subject == t.name
		for _, spell := range f.spells {
			if hitsTarget && spell.overlaps(at-7*minute, at) {
				spells++
			}
		}
	}
	return spells >= 3
}

// requireDowntime checks that the time in which a target has answered with failures is Down time in
// the report. Dependencies, silences and drains are no excuse.
func (j *judge) requireDowntime(c *simulatedCheck) {
	if !c.answers {
		return
	}
	var total time.Duration
	for _, t := range j.targets {
		if t.simulatedCheck != c {
			continue
		}
		for _, outage := range j.sureOutages(t, func(fault) bool { return true }) {
			// A gap begins with the last tick of a leader.
			length := outage.length() - second
			total += length
			j.require(j.listedDowntime(t, outage) >= length, "report, an answered failure is an outage", t.url, outage.from)
		}
	}
	j.require(j.reports[c.name].Down >= total.Seconds(), "report, an answered failure is Down time", c.name, j.length)
}

// listedDowntime returns how much of a time the report's outages of a target can account for.
func (j *judge) listedDowntime(t target, during interval) (sum time.Duration) {
	for _, outage := range j.reports[t.name].Outages {
		listed := interval{outage.Start.Sub(j.start), j.length}
		if !outage.End.IsZero() {
			listed.to = outage.End.Sub(j.start)
		}
		if outage.Target == t.url && listed.overlaps(during.from, during.to) {
			sum += min(outage.Duration, min(listed.to, during.to)-max(listed.from, during.from))
		}
	}
	return sum
}
