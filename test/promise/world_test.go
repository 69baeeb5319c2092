package promise

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Times in this package count from the start of the history.
const (
	second, minute = time.Second, time.Minute
	// calmTime is the end of each history, in which nothing is wrong.
	calmTime = 10 * minute
)

// home is the zone of the coordinators.
const home = "a"

type node struct {
	name, zone string
	outpost    bool
}

// layouts has the clusters that a history can have. A letter is a node's zone, and "o" is an outpost.
var layouts = []string{"aaa", "aaao", "aab", "aaabbo", "abc", "ao"}

type simulatedCheck struct {
	name               string
	period, alertAfter time.Duration
	dependsOn          string
	noAlert            bool
	// receiver is the name of a webhook.
	receiver string
	// site is the zone of the targets, or "" for the internet. from is the zone that must probe them, or "".
	site, from string
}

type target struct {
	*simulatedCheck
	url string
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
)

// The subject of these faults is a node. A zone can lose its power too, and only the zone "home" its uplink.
const (
	noPower     faultKind = "has no power"
	noUplink    faultKind = "has no uplink"
	liesPass    faultKind = "reports only passes"
	liesFail    faultKind = "reports only failures"
	liesSilence faultKind = "reports nothing"
)

// There is no leader during these faults. They have no subject.
const (
	takeover faultKind = "takeover"
	// restore goes back to the state at the fault's offset before its start.
	restore faultKind = "restore"
	// wrongClock is a takeover from a leader whose clock was ahead by the fault's offset.
	wrongClock faultKind = "wrong clock"
)

// The subject of these faults is a receiver.
const (
	rejects     faultKind = "answers 500"
	losesAnswer faultKind = "accepts, but its answer is lost"
)

var (
	failures       = []faultKind{refuses, hangs}
	lies           = []faultKind{liesPass, liesFail, liesSilence}
	leaderFaults   = []faultKind{takeover, restore, wrongClock}
	receiverFaults = []faultKind{rejects, losesAnswer}
)

type fault struct {
	kind     faultKind
	subject  string
	from, to time.Duration
	// A flapping fault is present for "bad", then absent for "good", and so on.
	bad, good time.Duration
	offset    time.Duration
}

func (f fault) String() string {
	text := fmt.Sprintf("%v to %v: %s %s", f.from, f.to, f.subject, f.kind)
	if f.good > 0 {
		text += fmt.Sprintf(" for %v of each %v", f.bad, f.bad+f.good)
	}
	if f.offset != 0 {
		text += fmt.Sprint(" by ", f.offset)
	}
	return text
}

func (f fault) overlaps(from, to time.Duration) bool { return f.from <= to && from < f.to }

// world is the true state of everything, at all times.
type world struct {
	seed    uint64
	layout  string
	nodes   []node
	checks  []*simulatedCheck
	targets []target
	faults  []fault
	length  time.Duration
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

func (w *world) addCheck(c simulatedCheck, targets int) {
	c.period, c.alertAfter = 30*second, minute
	c.receiver = "default"
	w.checks = append(w.checks, &c)
	for i := range targets {
		w.targets = append(w.targets, target{&c, fmt.Sprintf("http://%s%d.test/", c.name, i+1)})
	}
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

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// drawWorld returns a history of one hour with 20 faults.
func drawWorld(seed uint64) *world {
	random := rand.New(rand.NewPCG(seed, 0))
	w := newWorld(pick(random, layouts...))
	w.seed = seed
	w.length = time.Hour
	for _, c := range w.checks {
		c.period = pick(random, 5*second, 15*second, 30*second, 30*second, minute)
		c.alertAfter = pick(random, 0, 10*second, minute, minute, 4*minute)
		c.receiver = pick(random, "default", "default", "default", "team")
	}
	w.check("uplink").noAlert = random.IntN(3) == 0
	liar := w.nodes[len(w.nodes)-1]
	if random.IntN(4) == 0 {
		liar = pick(random, w.nodes...)
	}
	for len(w.faults) < 20 {
		if f := w.drawFault(random, liar); w.fits(f) {
			w.add(f)
		}
	}
	return w
}

func (w *world) drawFault(random *rand.Rand, liar node) fault {
	between := func(low, high time.Duration) time.Duration {
		return (low + time.Duration(random.Int64N(int64(high-low)))).Truncate(second)
	}
	f := fault{from: between(minute, w.length-calmTime)}
	duration := pick(random, between(5*second, 3*minute), between(8*minute, 20*minute), between(8*minute, 20*minute))
	chosen := pick(random, w.targets...)
	switch random.IntN(12) {
	case 0, 1, 2:
		f.kind, f.subject = pick(random, failures...), pick(random, chosen.url, chosen.name)
	case 3, 4:
		f.kind, f.subject = refuses, chosen.url
		f.bad, f.good = between(45*second, 100*second), between(5*second, 25*second)
		if drift := (f.bad + f.good + f.good/2) % chosen.period; chosen.period == minute && drift < f.good {
			f.bad += chosen.period / 2 // attempts in step with the flapping can all fall into its breaks; see docs/limits.md
		}
	case 5:
		f.kind, f.subject = pick(random, slow, noSecret, noSecret), chosen.name
	case 6:
		f.kind, f.subject = pick(random, paused, edited), chosen.name
	case 7:
		lost := pick(random, w.nodes...)
		f.kind, f.subject = noPower, lost.name
		if lost.zone != home {
			f.subject = pick(random, lost.name, lost.zone, lost.zone)
		}
	case 8:
		f.kind, f.subject = pick(random, noUplink, noUplink, liesPass, liesPass, liesFail, liesSilence), liar.name
		if f.kind == noUplink {
			f.subject = home
		}
	case 9:
		f.kind, f.subject = pick(random, rejects, rejects, losesAnswer), pick(random, "default", "team", "chat")
	default:
		f.kind = pick(random, takeover, takeover, takeover, restore, wrongClock, wrongClock)
		duration = pick(random, 3*second, 3*second, 3*second, 10*second, 150*second)
		switch f.kind {
		case restore:
			f.offset = between(second, min(f.from, 15*minute))
		case wrongClock:
			f.offset = pick(random, 30*minute, 2*minute, -30*minute)
		}
	}
	f.to = f.from + duration
	return f
}

// fits reports whether a fault ends in time, and does not contradict another one.
func (w *world) fits(f fault) bool {
	for _, exclusive := range [][]faultKind{lies, leaderFaults, receiverFaults, {paused}} {
		if slices.Contains(exclusive, f.kind) && w.happens(f.from-second, f.to+second, f.subject, exclusive...) {
			return false
		}
	}
	return f.to <= w.length-calmTime
}

// happens reports whether one of these faults of a subject overlaps a time. The breaks of a flapping fault belong to it.
func (w *world) happens(from, to time.Duration, subject string, kinds ...faultKind) bool {
	for i := range w.faults {
		if f := &w.faults[i]; f.overlaps(from, to) && f.subject == subject && slices.Contains(kinds, f.kind) {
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

// connected reports whether a node can reach the coordinators.
func (w *world) connected(n node, at time.Duration) bool {
	return w.powered(n, at) && w.linked(n.zone, home, at)
}

func (w *world) linked(from, to string, at time.Duration) bool {
	return (from == home) == (to == home) || !w.has(at, home, noUplink)
}

// breaks reports whether a fault makes a target fail. The failure of a whole check also breaks those that depend on it.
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

// answer returns what a node reports about an attempt: refuses, hangs, slow, noSecret, or "" for a success.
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
		inBreak := f.good > 0 && (at-f.from)%(f.bad+f.good) >= f.bad
		if !f.overlaps(at, at) || inBreak || !w.breaks(f, t) {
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
