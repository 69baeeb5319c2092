package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// world runs a Table with simulated agents and targets, in steps of one second. The agents apply
// the thresholds, retry after 2 s and obey triggers, like the real ones.
type world struct {
	// denied gives errored attempts the reason CheckDenied.
	denied bool
	t      testing.TB
	now    time.Time
	table  *Table
	agents map[string]*agent
	checks map[string]*check.Check
	stored map[TargetID]*check.TargetRecord
	gaps   []uptime.Gap
	writes int
	// outcome returns the result of an attempt that starts now.
	outcome func(node, url string) spec.Outcome
	// eachStep is called after each second.
	eachStep func()
}

type agent struct {
	voters.Node
	probes map[TargetID]*probe
	// ordered has the same probes, sorted by their handles.
	ordered []*probe
}

type probe struct {
	check.VoteReport
	url         string
	spec        check.Probe
	due, ends   time.Time
	running     *check.Attempt
	cause       *check.Attempt
	streak      int32
	streakVote  check.Vote
	streakStart time.Time
}

// newWorld returns a world with one node for each zone name, called n1, n2 and so on. It begins ten
// minutes before midnight.
func newWorld(t testing.TB, zones ...string) *world {
	w := &world{
		t: t, now: time.Date(2026, 3, 1, 23, 50, 0, 0, time.UTC), table: New(), agents: map[string]*agent{}, checks: map[string]*check.Check{},
		stored: map[TargetID]*check.TargetRecord{}, eachStep: func() {},
	}
	w.fail(nil)
	for i, zone := range zones {
		w.addNode(fmt.Sprint("n", i+1), zone)
	}
	return w
}

func (w *world) addNode(name, zone string) {
	labels := map[string]string{voters.ZoneLabel: zone}
	node := voters.Node{Name: name, Labels: labels, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Version: check.Version}
	w.agents[name] = &agent{Node: node}
	w.setReady(name, true)
}

// setReady starts or kills a node.
func (w *world) setReady(name string, ready bool) {
	a := w.agents[name]
	a.Ready, a.probes, a.ordered = ready, map[TargetID]*probe{}, nil
	w.table.SetNode(a.Node, w.now)
	w.table.Reassign(w.now)
	w.assign(a)
}

// fail makes the attempts fail for which broken is true, and all others pass.
func (w *world) fail(broken func(node, url string) bool) {
	w.outcome = func(node, url string) spec.Outcome {
		if broken != nil && broken(node, url) {
			return spec.OutcomeFailure
		}
		return spec.OutcomeSuccess
	}
}

func (w *world) failFrom(nodes ...string) {
	w.fail(func(node, _ string) bool { return slices.Contains(nodes, node) })
}

func (w *world) failAll() { w.fail(func(string, string) bool { return true }) }

func urlOf(check string, i int) string { return fmt.Sprintf("http://%s-%d.test/", check, i) }

func idOf(check string, i int) TargetID {
	return TargetID{Check: spec.ObjectName{Namespace: "default", Name: check}, URL: urlOf(check, i)}
}

// apply creates or replaces a check with default settings, which change may modify.
func (w *world) apply(name string, targets int, change ...func(*check.Check)) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: "uid-" + name}}
	for i := range targets {
		c.Spec.Targets = append(c.Spec.Targets, urlOf(name, i))
	}
	for _, f := range change {
		f(c)
	}
	check.Default(c)
	w.checks[name] = c
	w.setCheck(c)
	w.table.Reassign(w.now)
}

func (w *world) setCheck(c *check.Check) {
	w.table.SetCheck(c, "", func(id TargetID) *check.TargetRecord { return w.stored[id] }, w.now)
}

// restart replaces the coordinator after a downtime. The agents keep probing, and reconnect one per
// second.
func (w *world) restart(downtime time.Duration) {
	if downtime >= Grace {
		w.gaps = append(w.gaps, uptime.Gap{From: w.now, To: w.now.Add(downtime)})
	}
	w.table = nil
	w.run(downtime)
	w.table = New()
	w.table.SetGaps(w.gaps)
	for _, a := range w.agents {
		a.Connected = w.now
		n := a.Node
		n.Ready, n.Lost = false, !a.Ready
		w.table.SetNode(n, w.now)
		for _, p := range a.probes {
			p.Handle = 0
		}
	}
	for _, name := range slices.Sorted(maps.Keys(w.checks)) {
		w.setCheck(w.checks[name])
	}
	w.table.Reassign(w.now)
	w.table.Take()
	for i, a := range w.sortedAgents() {
		w.table.SetNode(a.Node, w.now)
		if i < 3 {
			w.table.Reassign(w.now)
			w.assign(a)
			w.run(time.Second)
		}
	}
	w.table.Reassign(w.now)
	for _, a := range w.sortedAgents() {
		w.assign(a)
	}
}

// cutOff makes the links of nodes fail for a while. The nodes keep probing, and resend their votes
// when they have reconnected.
func (w *world) cutOff(d time.Duration, nodes ...string) {
	w.failFrom(nodes...)
	for _, name := range nodes {
		a := w.agents[name]
		a.Ready = false
		w.table.SetNode(a.Node, w.now)
		for _, p := range a.probes {
			p.Handle = 0
		}
	}
	w.run(d)
	w.fail(nil)
	w.now = w.now.Add(time.Second)
	for _, name := range nodes {
		a := w.agents[name]
		a.Ready, a.Connected = true, w.now
		w.table.SetNode(a.Node, w.now)
		w.table.Reassign(w.now)
		w.assign(a)
	}
}

func (w *world) sortedAgents() []*agent {
	agents := slices.AppendSeq(make([]*agent, 0, len(w.agents)), maps.Values(w.agents))
	slices.SortFunc(agents, func(x, y *agent) int { return cmp.Compare(x.Name, y.Name) })
	return agents
}

// assign gives a connected agent its targets.
func (w *world) assign(a *agent) {
	if !w.table.nodes[a.Name].Ready {
		return
	}
	old := a.probes
	a.probes = map[TargetID]*probe{}
	for _, name := range w.table.AssignedChecks(a.Name) {
		c, targets := w.table.Assignment(a.Name, name)
		for _, g := range targets {
			id := TargetID{Check: name, URL: g.URL}
			p := old[id]
			if p == nil || p.spec.Period != c.Spec.Probe.Period {
				p = &probe{VoteReport: check.VoteReport{Vote: check.VoteMissing}, url: g.URL, spec: c.Spec.Probe, due: w.now}
				if !g.Urgent {
					p.due = w.now.Add(time.Duration(voters.Hash(a.Name+g.URL) % uint64(p.spec.Period)))
				}
			}
			a.probes[id] = p
			if p.Handle == g.Handle {
				continue
			}
			p.Handle = g.Handle
			for _, attempt := range []*check.Attempt{p.cause, p.Attempt} {
				if attempt != nil {
					w.table.Observe(a.Name, check.VoteReport{Handle: p.Handle, Vote: p.Vote, Since: p.Since, Attempt: attempt, Resent: true}, w.now)
				}
			}
		}
	}
	a.ordered = slices.SortedFunc(maps.Values(a.probes), func(x, y *probe) int { return cmp.Compare(x.Handle, y.Handle) })
}

func (w *world) run(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end); {
		w.now = w.now.Add(time.Second)
		for _, a := range w.sortedAgents() {
			for _, p := range a.ordered {
				w.step(a, p)
			}
		}
		if w.table != nil {
			w.table.Tick(w.now)
			w.deliver()
			w.eachStep()
		}
	}
}

// step starts or ends an attempt. A failure takes the whole timeout.
func (w *world) step(a *agent, p *probe) {
	if p.running == nil && !w.now.Before(p.due) {
		p.running, p.ends = &check.Attempt{Time: w.now, Outcome: w.outcome(a.Name, p.url), Duration: time.Millisecond}, w.now
		switch p.running.Outcome {
		case spec.OutcomeFailure:
			p.running.Reason, p.running.Message, p.ends = check.ReasonTimeout, "no response", w.now.Add(p.spec.Timeout)
		case spec.OutcomeWarning:
			p.running.Reason, p.running.Message = check.ReasonCertificateExpires, "expires in 9 days"
		case spec.OutcomeErrored:
			p.running.Message = "the address is denied"
			if w.denied {
				p.running.Reason = check.ReasonDenied
			}
		}
	}
	if p.running == nil || w.now.Before(p.ends) {
		return
	}
	p.Attempt, p.running = p.running, nil
	p.due = p.Attempt.Time.Add(p.spec.Period)
	if vote := check.VoteOf(p.Attempt.Outcome); vote != check.VoteMissing {
		if vote != p.streakVote {
			p.streakVote = vote
			p.streak = 0
			p.streakStart = p.Attempt.Time
		}
		p.streak++
		if vote != p.Vote && (vote == check.VotePass || p.streak >= p.spec.FailureThreshold) {
			p.Vote, p.Since = vote, p.streakStart
		}
		if vote == p.Vote {
			p.cause = p.Attempt
		} else {
			p.due = p.Attempt.Time.Add(2 * time.Second)
		}
	}
	if w.table != nil {
		w.table.Observe(a.Name, p.VoteReport, w.now)
	}
}

func (w *world) deliver() {
	changes := w.table.Take()
	for _, node := range slices.Sorted(maps.Keys(changes.Assignments)) {
		if a := w.agents[node]; a != nil {
			w.assign(a)
		}
	}
	for node, handles := range changes.Triggers {
		for _, p := range w.agents[node].probes {
			if slices.Contains(handles, p.Handle) && p.running == nil {
				p.due = w.now
			}
		}
	}
	for id, record := range changes.Targets {
		if record {
			w.stored[id] = w.table.Record(id)
			w.writes++
		}
	}
}

func (w *world) target(check string, i int) *check.TargetStatus {
	return w.table.Target(idOf(check, i), w.now)
}

// Targets returns the current state of all targets of a check.
func (t *Table) Targets(name spec.ObjectName, now time.Time) (targets []*check.TargetStatus) {
	for _, target := range t.targetsOf(name) {
		targets = append(targets, new(t.statusOf(target, now)))
	}
	return targets
}

// want fails unless a check's first target has the verdict and reason.
func (w *world) want(check string, verdict check.Verdict, reason check.Reason) *check.TargetStatus {
	w.t.Helper()
	g := w.target(check, 0)
	if g.Verdict != verdict || g.Reason != reason {
		w.t.Fatalf("%s is %s (%s: %s), want %s (%s); votes %+v", check, g.Verdict, g.Reason, g.Message, verdict, reason, g.Votes)
	}
	return g
}

// verdicts returns the stored verdicts of a target, oldest first.
func (w *world) verdicts(c string, i int) string {
	var all []check.Verdict
	for _, t := range w.table.Record(idOf(c, i)).Transitions {
		all = append(all, t.Verdict)
	}
	return fmt.Sprint(all)
}

func (w *world) wantVerdicts(check string, want string) {
	w.t.Helper()
	for i := range w.checks[check].Spec.Targets {
		if got := w.verdicts(check, i); got != want {
			w.t.Fatalf("%s had the verdicts %s, want %s", urlOf(check, i), got, want)
		}
		w.wantMonthsLikeDays(idOf(check, i))
	}
}

// wantMonthsLikeDays fails unless a record's months and days count the same times. After an edit of
// the URL, the months count less.
func (w *world) wantMonthsLikeDays(id TargetID) {
	w.t.Helper()
	record := w.table.Record(id)
	var down, excluded time.Duration
	for _, month := range record.Months {
		down += month.Down
		excluded += month.Paused + month.Unknown
	}
	for _, day := range record.Days {
		down -= day.Down
		excluded -= day.NotMeasured
	}
	isEqual := down == 0 && excluded == 0
	if !isEqual && record.MonthsSince.Equal(record.CreateTime) {
		w.t.Fatalf("the months are %+v, and the days %+v", record.Months, record.Days)
	}
}

func (w *world) nodesOf(check string, i int) (nodes []string) {
	for _, v := range w.target(check, i).Votes {
		nodes = append(nodes, v.Node)
	}
	return nodes
}

func dayOf(t time.Time) int32 { return int32(t.Unix() / int64(spec.Day/time.Second)) }
