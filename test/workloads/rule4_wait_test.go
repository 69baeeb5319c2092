package workloads

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

var (
	leaderRests  = newSituation("rule 4: the leader comes to rest")
	statusWaits  = newSituation("rule 4: a status names a wait")
	runIsLate    = newSituation("rule 4: a run is due and has not started")
	appIsBlocked = newSituation("rule 4: a workload makes no progress")
	adviceTaken  = newSituation("rule 4: the user follows the advice")
	historyEnds  = newSituation("rule 4: a history ends")
)

// patience is how long a workload may stand still without an explanation.
const patience = time.Minute

// waitRule requires an explanation for each wait, and tries the command that the explanation names.
type waitRule struct{ *world }

func waiting(o spec.Workload) string { return field(o, "Status.Waiting").String() }

// check judges the world while the leader rests.
func (r waitRule) check() {
	for _, o := range r.workloads {
		if name, text := o.ObjectMeta().Name, waiting(o); text != "" {
			recorded := slices.ContainsFunc(r.messages, func(m message) bool { return m.about == name && m.text == text })
			r.require(statusWaits, recorded, "%s has no event for: %s", name, text)
			r.require(statusWaits, strings.Contains(text, `"muster `), "no command is in: %s", text)
		}
	}
	for i, due := range r.work.runs {
		switch {
		case due.started || due.explained:
		case r.app().(*spec.CronJob).Spec.Suspend:
			r.require(runIsLate, strings.Contains(waiting(r.app()), "suspended"), "the status does not name the suspension")
		default:
			explained := slices.ContainsFunc(r.messages, func(m message) bool { return r.explains(m, i) })
			r.require(runIsLate, explained, "no event is about the run of %v", due.time)
		}
		due.explained = true
	}
}

var namedRuns = regexp.MustCompile(`run of (\S+Z)(?: and the next (\d+))?`)

// explains reports whether a message is about the run with the index i.
func (r waitRule) explains(m message, i int) bool {
	runs := r.work.runs
	if m.about != appName || m.time.Before(runs[i].time) {
		return false
	}
	match := namedRuns.FindStringSubmatch(m.text)
	if match == nil {
		return strings.Contains(m.text, "No earlier run will start")
	}
	first, _ := time.Parse(time.RFC3339, match[1])
	more, _ := strconv.Atoi(match[2])
	between := count(runs[:i+1], func(due *run) bool { return due.time.After(first) })
	return !first.After(runs[i].time) && between <= more
}

// followAdvice ends all disturbances. Whenever the app stands still, the user does what "muster
// why" says. That must end the wait, and the app must reach its goal.
func (r waitRule) followAdvice() {
	const maxSteps = 300
	r.note("the disturbances end")
	r.calm = true
	r.provideNode()
	began := r.now
	user := user{world: r.world}
	var last string
	for steps := 0; r.violation == "" && !r.atGoal(began); steps++ {
		r.require(historyEnds, steps < maxSteps, "the app has not reached its goal")
		r.settle()
		if r.standsStill() && !r.atGoal(began) {
			advice := r.why(r.app())
			r.require(appIsBlocked, advice != "", "muster why has no explanation")
			taken := user.follow(advice)
			r.require(adviceTaken, taken != last, "the wait goes on after: %s", taken)
			last = taken
			r.settle()
		}
		r.pass(min(r.leader.recheck.Sub(r.now)+time.Second, 35*time.Second))
		r.runAgents()
	}
}

// provideNode makes sure that one node takes pods, because no command of muster can add capacity.
func (r waitRule) provideNode() {
	if !slices.ContainsFunc(r.nodes, func(n *node) bool { return n.on && !n.cordoned }) {
		r.switchOn(r.nodes[0].machine)
		r.nodes[0].cordoned = false
	}
}

// standsStill reports whether nothing has changed for too long. A CronJob may rest until a run is
// due.
func (r waitRule) standsStill() bool {
	due := slices.ContainsFunc(r.work.runs, func(due *run) bool { return due.time.After(r.lastChange) })
	return r.now.Sub(r.lastChange) > patience && (due || r.kind != spec.KindCronJob)
}

// atGoal reports whether the app is as its manifest says. A CronJob must have started a run after
// the given time.
func (r waitRule) atGoal(since time.Time) bool {
	done := func(p *pod) bool { return p.updated(r.app()) && r.inService(p) }
	switch app := r.app().(type) {
	case nil:
		return true
	case *spec.Job:
		return app.Status.Finished() != nil
	case *spec.CronJob:
		return slices.ContainsFunc(r.work.runs, func(due *run) bool { return due.started && due.time.After(since) })
	case *spec.DaemonSet:
		return !slices.ContainsFunc(r.daemonNodes(app), func(n *node) bool {
			pods := filter(r.pods, forNode(n))
			return len(pods) != 1 || !done(pods[0])
		})
	default:
		live := filter(r.pods, func(p *pod) bool { return !p.Deleting() })
		return len(live) == int(*app.Replicas()) && count(live, done) == len(live)
	}
}

// why stands in for "muster why KIND/NAME". If only the scheduler blocks a Job, the explanation is
// that of its pod.
func (r waitRule) why(o spec.Workload) string {
	text := waiting(o)
	if r.kind == spec.KindJob {
		for _, p := range r.podsOf(o) {
			text = cmp.Or(text, r.leader.whyPod(p))
		}
	}
	return text
}
