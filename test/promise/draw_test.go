package promise

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// layouts has the clusters that a random history can have. A letter is a node's zone, and "o" is an
// outpost.
var layouts = []string{"aaa", "aaao", "aab", "aaabbo", "abc", "ao"}

// drawer fills a world with random episodes. An episode is a few faults that belong together, such
// as a drain and a reboot. Independent draws would rarely combine them.
type drawer struct {
	*world
	random *rand.Rand
	// liar is the only node that lies. calm is the time at which all faults are over.
	liar node
	calm time.Duration
	// shared has the targets that any episode may hit.
	shared []target
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// drawWorld returns a random history. Most take less than an hour. The others have room for spells
// and breaks of an hour.
func drawWorld(seed uint64) *world {
	random := rand.New(rand.NewPCG(seed, 0))
	w := newWorld(pick(random, layouts...))
	w.seed = seed
	d := &drawer{world: w, random: random, shared: w.targets}
	d.calm = pick(random, 35*minute, 35*minute, 35*minute, 35*minute, 35*minute, 50*minute, 50*minute, 130*minute)
	w.length = d.calm + calmTime
	d.drawSettings()
	d.liar = w.nodes[len(w.nodes)-1]
	if d.oneIn(4) {
		d.liar = pick(random, w.nodes...)
	}
	if d.oneIn(2) {
		w.add(d.rareCrashes())
	}
	if d.oneIn(2) {
		w.add(d.hourlySpells())
	}
	episodes := []func() []fault{
		d.outage, d.outage, d.outage, d.flapping, d.flapping, d.flapping, d.warning, d.pauseOrEdit, d.maintenance, d.jobTrouble, d.jobTrouble,
		d.powerLoss, d.uplinkOrLie, d.reboots, d.receiverTrouble, d.leaderChange, d.leaderChange, d.takeovers, d.clockSteps,
	}
	for missing := 10 + int(d.calm/(10*minute)); missing > 0; {
		faults := pick(random, episodes...)()
		if !slices.ContainsFunc(faults, d.conflicts) {
			w.add(faults...)
			missing--
		}
	}
	d.drawSilences()
	d.drawDependencies()
	return w
}

func (d *drawer) drawSettings() {
	for _, c := range d.checks {
		c.period = pick(d.random, 15*second, 30*second, 30*second, 30*second, minute, minute)
		c.alertAfter = pick(d.random, 0, 10*second, minute, minute, minute, 4*minute)
	}
	if d.oneIn(2) { // a short period takes much of the CPU time
		pick(d.random, d.checks...).period = 5 * second
	}
	d.check("uplink").noAlert = d.oneIn(3)
	d.addJob("backup", d.between(90*second, 5*minute), d.between(30*second, 2*minute))
	d.addJob("report", pick(d.random, 2*minute, 5*minute), d.between(30*second, 90*second)).scheduled = true
	for _, c := range d.checks {
		c.receiver = pick(d.random, "default", "default", "default", "team")
	}
}

// drawDependencies gives the checks their severities, second receivers and ways to refuse. In some
// histories, it lets a dependency fail, and a target stay broken after that. Its own source keeps
// the other faults of a seed the same.
func (d *drawer) drawDependencies() {
	d.random = rand.New(rand.NewPCG(d.seed, 2))
	for _, c := range d.checks {
		if c.isJob() {
			continue
		}
		c.severity = pick(d.random, "", "", "page", "warning", "info")
		c.answers = d.oneIn(2)
		if c.dependsOn != "" && d.oneIn(3) {
			c.receiver, c.secondReceiver = "default", "team"
		}
	}
	if d.oneIn(5) {
		rest := d.sometime(pick(d.random, "shop", "cart"), refuses, 20*minute)
		d.add(rest, newFault("uplink", refuses, rest.from, rest.from+d.between(2*minute, 12*minute)))
	}
}

// conflicts reports whether a fault lies outside of the time for faults, or contradicts another
// one.
func (d *drawer) conflicts(f fault) bool {
	if slices.ContainsFunc(d.faults, func(other fault) bool { return movesTimesOf(f, other) || movesTimesOf(other, f) }) {
		return true
	}
	exclusives := [][]faultKind{
		lies, leaderFaults, receiverFaults, {paused}, {maintained}, {drained}, {clockStep}, {runsFail, runsMissing}, {silenced},
	}
	for _, exclusive := range exclusives {
		contradicts := func(other fault) bool {
			return other.subject == f.subject && slices.Contains(exclusive, other.kind) && other.overlaps(f.from-second, f.to+second)
		}
		if slices.Contains(exclusive, f.kind) && slices.ContainsFunc(d.faults, contradicts) {
			return true
		}
	}
	return f.from < minute || f.to > d.calm
}

// movesTimesOf reports whether a wrong clock changes the meaning of another fault. Dates and
// schedules follow the leader's clock (see docs/reference/limits.md), and so does the gap of a
// restore.
func movesTimesOf(step, f fault) bool {
	if step.kind != clockStep {
		return false
	}
	switch f.kind {
	case paused:
		return f.overlaps(step.from+min(step.offset, 0), step.to)
	case maintained:
		return step.offset%f.offset != 0 && f.overlaps(step.from-noticeMargin, step.to+noticeMargin)
	case drained, wrongClock:
		return f.overlaps(step.from, step.to)
	case restore:
		return step.overlaps(f.from-f.offset-second, f.to)
	}
	return false
}

func (d *drawer) oneIn(n int) bool { return d.random.IntN(n) == 0 }

// between returns whole seconds from low to high.
func (d *drawer) between(low, high time.Duration) time.Duration {
	return (low + time.Duration(d.random.Int64N(int64(high-low+second)))).Truncate(second)
}

// anyLength is like between, but each order of magnitude is equally likely.
func (d *drawer) anyLength(low, high time.Duration) time.Duration {
	return time.Duration(float64(low) * math.Pow(float64(high)/float64(low), d.random.Float64())).Round(second)
}

// lengths returns a source of lengths for a regular shape, or for an irregular one.
func (d *drawer) lengths(regular bool, low, high time.Duration) func() time.Duration {
	if regular {
		return always(d.anyLength(low, high))
	}
	one, other := d.anyLength(low, high), d.anyLength(low, high)
	return func() time.Duration { return d.anyLength(one, other) }
}

// sometime returns a fault with one spell. It is shorter than length only if the history has no
// room.
func (d *drawer) sometime(subject string, kind faultKind, length time.Duration) fault {
	length = min(length, d.calm-minute)
	from := d.between(minute, d.calm-length)
	return newFault(subject, kind, from, from+length)
}

// longest returns the longest spell or break for which the history has room.
func (d *drawer) longest() time.Duration { return min(hour, d.calm-5*minute) }

// shortOrLong returns a length for trouble that is not the subject of a check. Half of these
// outlast the promise's minutes.
func (d *drawer) shortOrLong() time.Duration {
	return pick(d.random, d.anyLength(5*second, 8*minute), d.between(8*minute, 20*minute))
}

func (d *drawer) target() target { return pick(d.random, d.shared...) }

func (d *drawer) outage() []fault {
	t := d.target()
	length := pick(d.random, d.anyLength(3*second, d.longest()), d.anyLength(8*minute, d.longest()))
	return []fault{d.sometime(pick(d.random, t.url, t.url, t.name), pick(d.random, failures...), length)}
}

func (d *drawer) flapping() []fault {
	t := d.target()
	f := d.sometime(t.url, pick(d.random, refuses, refuses, refuses, hangs), d.between(10*minute, d.calm-minute))
	if d.oneIn(8) {
		f.subject, f.kind = t.name, slow
	}
	if d.oneIn(4) { // a crash loop
		return []fault{f.split(always(d.between(shortestCrash, 100*second)), always(d.between(5*second, longestRestart)))}
	}
	regular, longest := d.oneIn(2), min(hour, f.length()*3/4)
	return []fault{f.split(d.lengths(regular, 3*second, longest), d.lengths(regular, pick(d.random, 3*second, minute), longest))}
}

// rareCrashes adds a target that is bad for little more than a fifth of the time, in spells that
// are shorter than its wait.
func (d *drawer) rareCrashes() fault {
	c := d.addCheck(simulatedCheck{name: "shaky"}, 1)
	c.period = pick(d.random, 15*second, 30*second)
	if d.calm >= 50*minute {
		c.alertAfter = pick(d.random, minute, 2*minute)
	}
	spell := d.between(c.alertAfter*3/4, c.alertAfter-second)
	pause := func() time.Duration { return d.between(spell*7/2, 4*spell) }
	if d.oneIn(2) {
		pause = always(pause())
	}
	return d.sometime(c.name, refuses, 27*c.alertAfter).split(always(spell), pause)
}

// hourlySpells adds a target that has one spell an hour, which is shorter than its wait.
func (d *drawer) hourlySpells() fault {
	c := d.addCheck(simulatedCheck{name: "steady"}, 1)
	c.period = pick(d.random, 15*second, 30*second)
	spell := d.between(10*second, c.alertAfter-second)
	from := d.between(minute, min(hour, d.calm-minute))
	return newFault(c.name, refuses, from, d.calm).split(always(spell), always(hour-spell))
}

func (d *drawer) warning() []fault {
	return []fault{d.sometime(d.target().name, pick(d.random, slow, noSecret, noSecret), d.shortOrLong())}
}

func (d *drawer) pauseOrEdit() []fault {
	return []fault{d.sometime(d.target().name, pick(d.random, paused, edited), d.shortOrLong())}
}

func (d *drawer) windows(check string) fault {
	cycle := pick(d.random, 2*minute, 3*minute, 5*minute, 5*minute, 10*minute, 30*minute)
	open := d.anyLength(minute, cycle/2)
	f := d.sometime(check, maintained, d.between(15*minute, d.longest()))
	return windows(check, f.from.Truncate(cycle)+cycle, open, cycle, max(1, int(f.length()/cycle)-1))
}

// maintenance returns recurring windows, with an outage across them or inside one of them.
func (d *drawer) maintenance() []fault {
	t := d.target()
	notice := d.windows(t.name)
	outage := interval{notice.from + d.between(-3*minute, 3*minute), notice.to + 3*minute}
	if d.oneIn(3) {
		window := pick(d.random, notice.spells...)
		outage = interval{window.from + 5*second, window.from + d.between(15*second, window.length())}
	}
	return []fault{notice, newFault(t.url, refuses, outage.from, min(max(outage.to, outage.from+minute/4), d.calm))}
}

func (d *drawer) jobTrouble() []fault {
	job := pick(d.random, d.jobs...)
	switch d.random.IntN(8) {
	case 0, 1: // a success follows the failure at once
		return []fault{d.sometime(job.name, runsFail, d.anyLength(second, minute))}
	case 2:
		f := d.sometime(job.name, runsFail, d.shortOrLong())
		return []fault{f.split(d.lengths(false, second, 10*minute), d.lengths(false, 3*second, 10*minute))}
	case 3: // one run is overdue, often by seconds
		return []fault{d.sometime(job.name, runsMissing, job.grace+d.between(job.period/2, job.period+20*second))}
	case 4:
		return []fault{d.sometime(job.name, runsMissing, d.anyLength(5*minute, d.longest()))}
	case 5:
		notice := d.windows(job.name)
		return []fault{notice, newFault(job.name, pick(d.random, runsFail, runsMissing), notice.from-minute, notice.to)}
	}
	// The job's machine is off for a maintenance, or its runs fail in it.
	pause := d.sometime(job.name, paused, d.between(job.period, 15*minute))
	if d.oneIn(2) {
		pause = windows(job.name, pause.from.Truncate(30*minute)+30*minute, pause.length(), 30*minute, 1)
	}
	if d.oneIn(3) {
		return []fault{pause, newFault(job.name, runsFail, pause.from+10*second, pause.to-10*second)}
	}
	return []fault{pause, newFault(job.name, runsMissing, pause.from+10*second, pause.to+d.between(0, job.period))}
}

func (d *drawer) powerLoss() []fault {
	lost := pick(d.random, d.nodes...)
	subject := lost.name
	if lost.zone != home {
		subject = pick(d.random, lost.name, lost.zone, lost.zone)
	}
	return []fault{d.sometime(subject, noPower, d.shortOrLong())}
}

func (d *drawer) uplinkOrLie() []fault {
	if d.oneIn(3) {
		return []fault{d.sometime(home, noUplink, d.shortOrLong())}
	}
	return []fault{d.sometime(d.liar.name, pick(d.random, liesPass, liesPass, liesFail, liesSilence), d.shortOrLong())}
}

// reboots drains and reboots some machines in turn. Sometimes a machine stays away beyond the
// announced time.
func (d *drawer) reboots() (faults []fault) {
	at := d.between(minute, d.calm)
	for _, i := range d.random.Perm(len(d.nodes))[:pick(d.random, 1, 1, min(3, len(d.nodes)))] {
		announced, away := 30*minute, d.anyLength(30*second, 8*minute)
		if d.oneIn(3) {
			announced = d.between(2*minute, 6*minute)
			away = announced + d.between(-minute, 10*minute)
		}
		off := at + d.between(5*second, minute)
		uncordon := off + away + d.between(10*second, minute)
		name := d.nodes[i].name
		faults = append(faults, newFault(name, drained, at, uncordon).withOffset(announced), newFault(name, noPower, off, off+away))
		if d.nodes[i].zone == home && !d.oneIn(3) {
			faults = append(faults, takeoverFrom(name, off))
		}
		at = uncordon + d.between(second, 30*second)
	}
	return faults
}

func (d *drawer) receiverTrouble() []fault {
	return []fault{d.sometime(pick(d.random, "default", "team", "chat"), pick(d.random, rejects, rejects, losesAnswer), d.shortOrLong())}
}

func (d *drawer) leaderChange() []fault {
	length := pick(d.random, 3*second, 3*second, quickTakeover, d.anyLength(70*second, 10*minute))
	f := d.sometime("", pick(d.random, takeover, takeover, takeover, takeover, restore, wrongClock), length)
	switch f.kind {
	case restore:
		f.offset = d.between(second, min(f.from, 15*minute)-second)
	case wrongClock:
		f.offset = pick(d.random, 30*minute, 2*minute, -30*minute)
	}
	return []fault{f}
}

// clockSteps sets the leader's clock ahead or back, and later corrects it. Often an outage follows.
func (d *drawer) clockSteps() []fault {
	offset := pick(d.random, hour, 24*hour, d.anyLength(5*second, 2*hour)) * time.Duration(pick(d.random, 1, -1))
	step := d.sometime(theClock, clockStep, d.anyLength(10*second, 20*minute)).withOffset(offset)
	faults := []fault{step}
	if d.oneIn(3) { // only one of two leaders has the wrong clock
		at := pick(d.random, step.from, step.to)
		faults = append(faults, newFault("", takeover, at-second, at+2*second))
	}
	if from := pick(d.random, step.from, step.to) + d.between(-minute, minute); d.oneIn(2) {
		faults = append(faults, newFault(d.target().url, refuses, from, from+10*minute))
	}
	return faults
}

// takeovers returns a series of short terms. A target loses its Secret, fails or recovers in the
// first minutes of the series.
func (d *drawer) takeovers() []fault {
	terms := d.lengths(d.oneIn(2), 20*second, pick(d.random, minute, minute, 5*minute))
	series := d.sometime("", pick(d.random, takeover, takeover, takeover, handover), d.between(10*minute, 20*minute))
	series = series.split(always(pick(d.random, 3*second, 3*second, quickTakeover)), terms)
	t := d.target()
	early := series.from + d.between(0, minute)
	switch d.random.IntN(5) {
	case 0, 1:
		return []fault{series, newFault(t.name, noSecret, early, series.to)}
	case 2:
		return []fault{series, newFault(t.url, pick(d.random, failures...), early, series.to)}
	}
	return []fault{series, newFault(t.url, refuses, max(minute, series.from-6*minute), early+second)}
}

// A rule of the judge proves nothing unless the histories often have its case.
func TestEachKindOfTroubleIsDrawnOften(t *testing.T) {
	var worlds []*world
	for seed := range uint64(defaultHistories) {
		worlds = append(worlds, drawWorld(seed))
	}
	hasShortTerms := func(w *world, at time.Duration) bool {
		return slices.ContainsFunc(w.faults, func(f fault) bool {
			return f.kind == takeover && f.contains(at, at+8*minute) && f.length()/time.Duration(len(f.spells)) < minute
		})
	}
	breaksAtLeast := func(length time.Duration) func(*world, fault) bool {
		return func(_ *world, f fault) bool {
			isFlapping := slices.Contains(failures, f.kind) && strings.HasPrefix(f.subject, "http://") && f.repeats()
			return isFlapping && f.spells[1].from-f.spells[0].to >= length
		}
	}
	meets := func(own faultKind, subject string, other faultKind) func(*world, fault) bool {
		return func(w *world, f fault) bool { return f.kind == own && w.happens(f.from, f.to, subject, other) }
	}
	for name, kind := range map[string]struct {
		percent int
		matches func(*world, fault) bool
	}{
		"outage of seconds":      {20, func(_ *world, f fault) bool { return f.kind == hangs && f.spells[0].length() < minute }},
		"outage of half an hour": {3, func(_ *world, f fault) bool { return f.kind == hangs && f.spells[0].length() > 30*minute }},
		"break of minutes":       {20, breaksAtLeast(3 * minute)},
		"break of half an hour":  {1, breaksAtLeast(30 * minute)},
		"missing Secret in short terms": {5, func(w *world, f fault) bool {
			return f.kind == noSecret && f.length() > 8*minute && hasShortTerms(w, f.from)
		}},
		"recovery in short terms": {5, func(w *world, f fault) bool { return f.kind == refuses && hasShortTerms(w, f.to) }},
		"outage across windows": {20, func(w *world, f fault) bool {
			return f.kind == maintained && f.repeats() && w.has(f.spells[1].from, "http://"+f.subject+"1.test/", refuses)
		}},
		"failed run before a success": {20, func(_ *world, f fault) bool { return f.kind == runsFail && f.length() < minute }},
		"clock that steps ahead":      {10, func(_ *world, f fault) bool { return f.kind == clockStep && f.offset > minute }},
		"clock that steps back":       {10, func(_ *world, f fault) bool { return f.kind == clockStep && f.offset < -minute }},
		"silence that ends in an outage": {10, func(w *world, f fault) bool {
			return f.kind == silenced && w.has(f.to, f.subject, failures...)
		}},
		"silence across a takeover":      {10, meets(silenced, "", takeover)},
		"silence across a restore":       {1, meets(silenced, "", restore)},
		"silence across a wrong clock":   {5, meets(silenced, theClock, clockStep)},
		"silence while a receiver fails": {3, meets(silenced, "default", rejects)},
		"acknowledgement and a takeover": {10, meets(acknowledged, "", takeover)},
		"outage of a milder dependency": {5, func(w *world, f fault) bool {
			return f.kind == refuses && f.subject == "uplink" && !isAsSevere(w.check("uplink").severity, w.check("shop").severity)
		}},
		"outage of a dependency with fewer receivers": {5, func(w *world, f fault) bool {
			return f.kind == refuses && f.subject == "uplink" && len(w.check("shop").receivers()) > 1
		}},
		"runs missing in a pause": {10, func(w *world, f fault) bool {
			return f.kind == runsMissing && w.has(f.from, f.subject, pauses...)
		}},
		"reboot of a drained coordinator": {10, func(w *world, f fault) bool {
			return f.kind == noPower && strings.HasPrefix(f.subject, home) && f.length() > 90*second && w.isDrained(f.subject, f.from, f.to)
		}},
		"machine that stays away after its drain": {5, func(w *world, f fault) bool {
			return f.kind == drained && w.has(f.announced().to+someMinutes, f.subject, noPower) && f.length() > f.offset+someMinutes
		}},
	} {
		found := 0
		for _, w := range worlds {
			found += oneIf(slices.ContainsFunc(w.faults, func(f fault) bool { return kind.matches(w, f) }))
		}
		if percent := 100 * found / defaultHistories; percent < kind.percent {
			t.Errorf("%s: in %d%% of the histories, want at least %d%%", name, percent, kind.percent)
		}
	}
}
