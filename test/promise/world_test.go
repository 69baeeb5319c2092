package promise

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/uptime/report"
)

// Times in this package count from the start of the history.
const (
	second, minute, hour = time.Second, time.Minute, time.Hour
	// calmTime is the end of each history, in which nothing is wrong.
	calmTime = 10 * minute
)

// home is the zone of the coordinators. Each node in it shares its machine with a coordinator,
// which has the same name.
const home = "a"

type node struct {
	name, zone string
	outpost    bool
}

type simulatedCheck struct {
	name               string
	period, alertAfter time.Duration
	dependsOn          string
	noAlert            bool
	// receiver is the name of a webhook. secondReceiver is another one, or "".
	receiver, secondReceiver string
	// severity is the check's label of that name, or "".
	severity string
	// answers is true if the targets refuse a request with the status 503, and false if they refuse
	// the connection.
	answers bool
	// site is the zone of the targets, or "" for the internet. from is the zone that must probe
	// them, or "".
	site, from string
	// grace is set only for a push check. Its job runs at the multiples of the period if it is
	// scheduled, and otherwise one period after its last run.
	grace     time.Duration
	scheduled bool
}

func (c *simulatedCheck) isJob() bool { return c.grace > 0 }

func (c *simulatedCheck) receivers() []string {
	if c.secondReceiver == "" {
		return []string{c.receiver}
	}
	return []string{c.receiver, c.secondReceiver}
}

// allows reports whether a node may probe the check's targets.
func (c *simulatedCheck) allows(n node) bool { return c.from == "" || c.from == n.zone }

// nextRun returns when a job is due after a run.
func (c *simulatedCheck) nextRun(last time.Duration) time.Duration {
	if c.scheduled {
		return (last + 2*second).Truncate(c.period) + c.period // docs/reference/push.md: a run may be 2 s early
	}
	return last + c.period
}

type target struct {
	*simulatedCheck
	url string
}

// seenBy returns the target as if its check had only this receiver.
func (t target) seenBy(receiver string) target {
	c := *t.simulatedCheck
	c.receiver, c.secondReceiver = receiver, ""
	return target{&c, t.url}
}

type faultKind string

// The subject of these faults is a target's URL, or a check's name for all its targets.
const (
	refuses  faultKind = "refuses"
	hangs    faultKind = "hangs"
	slow     faultKind = "is slow"
	noSecret faultKind = "lacks its Secret"
	paused   faultKind = "is paused"
	edited   faultKind = "is edited"
	// maintained is a notice with a schedule. Its spells are the windows, and one opens at each
	// multiple of the fault's offset.
	maintained faultKind = "is in a window"
)

// The subject of these faults is the name of a push check. Its job also runs at the start and at
// the end of each spell of runsFail, and at the end of runsMissing.
const (
	runsFail    faultKind = "has failing runs"
	runsMissing faultKind = "does not run"
)

// The subject of these faults is a node. A zone can lose its power too, and only the zone "home"
// its uplink.
const (
	noPower     faultKind = "has no power"
	noUplink    faultKind = "has no uplink"
	liesPass    faultKind = "reports only passes"
	liesFail    faultKind = "reports only failures"
	liesSilence faultKind = "reports nothing"
	// drained lasts until the user uncordons the node. The fault's offset is the time that the user
	// has announced for the work.
	drained faultKind = "is drained"
)

// The subject of these faults is a target's URL, a check's name or a node. With an offset, the user
// deletes the silence at the fault's end.
const (
	// silenced is made for the fault's length plus its offset.
	silenced faultKind = "is silenced"
	// acknowledged takes the alerts that fire at the fault's start.
	acknowledged faultKind = "is acknowledged"
)

// There is no leader during these faults. They have no subject.
const (
	takeover faultKind = "takeover"
	// handover is a takeover that the leader has begun on purpose.
	handover faultKind = "handover"
	// restore goes back to the state at the fault's offset before its start.
	restore faultKind = "restore"
	// wrongClock is a takeover from a leader of an older build, whose clock was ahead by the
	// fault's offset.
	wrongClock faultKind = "wrong clock"
)

// During clockStep, the leader's clock is ahead by the fault's offset. It steps at the start and at
// the end, unless the leader changes then. The subject is theClock.
const clockStep faultKind = "is wrong"

const theClock = "the leader's clock"

// The subject of these faults is a receiver.
const (
	rejects     faultKind = "answers 500"
	losesAnswer faultKind = "accepts, but its answer is lost"
)

var (
	failures       = []faultKind{refuses, hangs}
	pauses         = []faultKind{paused, maintained}
	lies           = []faultKind{liesPass, liesFail, liesSilence}
	leaderFaults   = []faultKind{takeover, handover, restore, wrongClock}
	receiverFaults = []faultKind{rejects, losesAnswer}
)

// interval includes its start, but not its end.
type interval struct{ from, to time.Duration }

func (i interval) String() string { return fmt.Sprint(i.from, " to ", i.to) }

func (i interval) length() time.Duration { return i.to - i.from }

func (i interval) overlaps(from, to time.Duration) bool { return i.from <= to && from < i.to }

func (i interval) contains(from, to time.Duration) bool { return i.from <= from && to < i.to }

// fault is one cause of trouble, or one act of a user. It is present in its spells, and absent in
// the breaks between them.
type fault struct {
	kind    faultKind
	subject string
	// interval reaches from the start of the first spell to the end of the last one.
	interval
	spells []interval
	offset time.Duration
	// leader is set for a takeover that a node's reboot causes. It is the name of that node.
	leader string
}

// newFault returns a fault with one spell.
func newFault(subject string, kind faultKind, from, to time.Duration) fault {
	return fault{kind: kind, subject: subject, interval: interval{from, to}, spells: []interval{{from, to}}}
}

func (f fault) withOffset(offset time.Duration) fault {
	f.offset = offset
	return f
}

// takeoverFrom returns the takeover that follows when the leader's machine goes off.
func takeoverFrom(node string, at time.Duration) fault {
	f := newFault("", takeover, at, at+3*second)
	f.leader = node
	return f
}

// split divides a fault into spells. It calls the functions for the length of each spell and of
// each break.
func (f fault) split(spell, pause func() time.Duration) fault {
	f.spells = nil
	for at := f.from; at < f.to; at += pause() {
		end := min(at+spell(), f.to)
		f.spells = append(f.spells, interval{at, end})
		at = end
	}
	f.to = f.spells[len(f.spells)-1].to
	return f
}

func always(length time.Duration) func() time.Duration { return func() time.Duration { return length } }

// windows returns a recurring maintenance with a number of windows. The cycle must divide both an
// hour and the start.
func windows(check string, from, open, cycle time.Duration, count int) fault {
	return newFault(check, maintained, from, from+time.Duration(count)*cycle).split(always(open), always(cycle-open)).withOffset(cycle)
}

func (f fault) repeats() bool { return len(f.spells) > 1 }

// present reports whether a spell overlaps a time.
func (f *fault) present(from, to time.Duration) bool {
	return f.overlaps(from, to) && slices.ContainsFunc(f.spells, func(spell interval) bool { return spell.overlaps(from, to) })
}

// announced returns the time that a drain covers.
func (f fault) announced() interval { return interval{f.from, min(f.to, f.from+f.offset)} }

func (f fault) String() string {
	text := fmt.Sprintf("%v: %s %s", f.interval, f.subject, f.kind)
	if f.offset != 0 {
		text += fmt.Sprintf(" (offset %v)", f.offset)
	}
	if f.leader != "" {
		text += " from " + f.leader
	}
	if !f.repeats() {
		return text
	}
	length, cycle := f.spells[0].length(), f.spells[1].from-f.from
	if slices.Equal(f.spells, f.split(always(length), always(cycle-length)).spells) {
		return fmt.Sprintf("%s for %v of each %v", text, length, cycle)
	}
	return fmt.Sprint(text, " in the spells ", f.spells)
}

// world is the true state of everything, at all times.
type world struct {
	seed   uint64
	layout string
	nodes  []node
	checks []*simulatedCheck
	// targets has the targets that nodes probe, and jobs has those of the push checks.
	targets []target
	jobs    []target
	faults  []fault
	length  time.Duration
	// compared means that each second is compared with an evaluation of everything.
	compared bool
	// start is when the history has begun to run.
	start time.Time
	// takings has the results of the acknowledgements, after the history has run.
	takings []taking
	// reports has the report of each check, after the history has run.
	reports map[string]report.Totals
}

// newWorld returns a world with 12 targets and no faults. Its checks have the default settings.
func newWorld(layout string) *world {
	w := &world{layout: layout}
	for i, zone := range strings.Split(layout, "") {
		w.nodes = append(w.nodes, node{fmt.Sprint(zone, i+1), zone, zone == "o"})
	}
	remote := w.nodes[len(w.nodes)-1].zone
	w.addCheck(simulatedCheck{name: "uplink"}, 2)
	w.addCheck(simulatedCheck{name: "shop", dependsOn: "uplink"}, 2)
	w.addCheck(simulatedCheck{name: "cart", dependsOn: "shop"}, 1)
	w.addCheck(simulatedCheck{name: "web"}, 3)
	w.addCheck(simulatedCheck{name: "local", site: home}, 2)
	w.addCheck(simulatedCheck{name: "remote", site: remote}, 1)
	w.addCheck(simulatedCheck{name: "pinned", from: remote}, 1)
	return w
}

func (w *world) addCheck(c simulatedCheck, targets int) *simulatedCheck {
	c.period, c.alertAfter = 30*second, minute
	c.receiver = "default"
	w.checks = append(w.checks, &c)
	for i := range targets {
		w.targets = append(w.targets, target{&c, fmt.Sprintf("http://%s%d.test/", c.name, i+1)})
	}
	return &c
}

// addJob adds a push check with the default wait.
func (w *world) addJob(name string, period, grace time.Duration) *simulatedCheck {
	c := &simulatedCheck{name: name, period: period, grace: grace, receiver: "default"}
	w.checks = append(w.checks, c)
	w.jobs = append(w.jobs, target{c, "push://" + name})
	return c
}

func (w *world) check(name string) *simulatedCheck {
	return w.checks[slices.IndexFunc(w.checks, func(c *simulatedCheck) bool { return c.name == name })]
}

func (w *world) add(faults ...fault) {
	for _, f := range faults {
		w.faults = append(w.faults, f)
		w.length = max(w.length, f.to+calmTime)
	}
	slices.SortStableFunc(w.faults, func(a, b fault) int { return cmp.Compare(a.from, b.from) })
}

// happens reports whether one of these faults of a subject is present at some moment of a time.
func (w *world) happens(from, to time.Duration, subject string, kinds ...faultKind) bool {
	for i := range w.faults {
		f := &w.faults[i]
		if f.overlaps(from, to) && f.subject == subject && slices.Contains(kinds, f.kind) && f.present(from, to) {
			return true
		}
	}
	return false
}

func (w *world) has(at time.Duration, subject string, kinds ...faultKind) bool {
	return w.happens(at, at, subject, kinds...)
}

func (w *world) powered(n node, at time.Duration) bool {
	return !w.has(at, n.name, noPower) && !w.has(at, n.zone, noPower)
}

// isDrained reports whether one drain covers a node for a whole time.
func (w *world) isDrained(node string, from, to time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool {
		return f.kind == drained && f.subject == node && f.announced().contains(from, to)
	})
}

// clockError returns how far the leader's clock is ahead.
func (w *world) clockError(at time.Duration) time.Duration {
	for i := range w.faults {
		if f := &w.faults[i]; f.kind == clockStep && f.overlaps(at, at) {
			return f.offset
		}
	}
	return 0
}

// connected reports whether a node can reach the coordinators.
func (w *world) connected(n node, at time.Duration) bool {
	return w.powered(n, at) && w.linked(n.zone, home, at)
}

func (w *world) linked(from, to string, at time.Duration) bool {
	return (from == home) == (to == home) || !w.has(at, home, noUplink)
}

// breaks reports whether a fault makes a target fail. The failure of a whole check also breaks
// those that depend on it.
func (w *world) breaks(f fault, t target) bool {
	if f.kind == noPower {
		return f.subject == t.site
	}
	if !slices.Contains(failures, f.kind) {
		return false
	}
	return f.subject == t.url || f.subject == t.name || slices.Contains(w.dependencies(t.simulatedCheck), f.subject)
}

func (w *world) dependencies(c *simulatedCheck) (names []string) {
	for ; c.dependsOn != ""; c = w.check(c.dependsOn) {
		names = append(names, c.dependsOn)
	}
	return names
}

// answer returns what a node reports about an attempt: refuses, hangs, slow, noSecret, or "" for a
// success.
func (w *world) answer(n node, t target, at time.Duration) faultKind {
	switch {
	case w.has(at, n.name, liesPass):
		return ""
	case w.has(at, n.name, liesFail):
		return refuses
	case w.has(at, t.name, noSecret):
		return noSecret
	case !w.linked(n.zone, t.site, at):
		return hangs
	}
	for _, f := range w.faults {
		if !f.present(at, at) || !w.breaks(f, t) {
			continue
		}
		if f.kind == refuses {
			return refuses
		}
		return hangs
	}
	if w.has(at, t.name, slow) {
		return slow
	}
	return ""
}

// ping is the end of a job's run.
type ping struct {
	at     time.Duration
	failed bool
	// lost is true if no coordinator was running. In a quick takeover, a coordinator keeps the ping
	// for the next leader.
	lost bool
}

// pings returns the pings that a job sends. The first one comes at the start of the history.
func (w *world) pings(job target) (pings []ping) {
	for at := time.Duration(0); at < w.length; at = w.runAfter(job, at) {
		if !w.has(at, job.name, runsMissing) {
			pings = append(pings, ping{at: at, failed: w.has(at, job.name, runsFail), lost: w.hasGap(at, at)})
		}
	}
	return pings
}

func (w *world) runAfter(job target, last time.Duration) time.Duration {
	next := job.nextRun(last)
	for _, f := range w.faults {
		if f.subject != job.name || !slices.Contains([]faultKind{runsFail, runsMissing}, f.kind) {
			continue
		}
		for _, spell := range f.spells {
			if f.kind == runsFail && spell.from > last {
				next = min(next, spell.from)
			}
			if spell.to > last {
				next = min(next, spell.to)
			}
		}
	}
	return next
}

// quickTakeover is the longest time without a leader that is no gap.
const quickTakeover = 10 * second

// isGap reports whether a fault is more than a quick takeover.
func (f *fault) isGap() bool {
	isLong := slices.Contains(leaderFaults, f.kind) && f.spells[0].length() > quickTakeover
	return isLong || f.kind == restore
}

func (w *world) hasGap(from, to time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool { return f.overlaps(from, to) && f.isGap() })
}
