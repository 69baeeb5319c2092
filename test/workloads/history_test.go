package workloads

import (
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// defaultHistories is enough to reach every situation.
	defaultHistories = 800
	stepsPerHistory  = 24
)

// situation is something that the histories must reach. Otherwise a rule would hold only because it
// was never tried.
type situation string

var situations []situation

func newSituation(name string) situation {
	situations = append(situations, situation(name))
	return situation(name)
}

func editOf(kind, path string) situation { return situation("an edit of " + kind + "." + path) }

func TestTheRulesHoldInRandomHistories(t *testing.T) {
	exercised := map[situation]int{}
	if seed, err := strconv.Atoi(os.Getenv("MUSTER_WORKLOAD_SEED")); err == nil {
		w := runHistory(seed, exercised, &strings.Builder{})
		t.Log("\n", w.story)
		if w.violation != "" {
			t.Fail()
		}
		return
	}
	histories, err := strconv.Atoi(os.Getenv("MUSTER_WORKLOAD_HISTORIES"))
	if err != nil {
		histories = defaultHistories
	}
	for seed := range histories {
		if w := runHistory(seed, exercised, nil); w.violation != "" {
			t.Fatalf("MUSTER_WORKLOAD_SEED=%d (%s with %s) violates %s", seed, w.kind, w.storage, w.violation)
		}
	}
	wanted := slices.Clone(situations)
	for _, kind := range kinds {
		for _, path := range mutableFields[kind] {
			wanted = append(wanted, editOf(kind, path))
		}
	}
	for _, s := range wanted {
		t.Logf("%7d times %s", exercised[s], s)
		if exercised[s] == 0 {
			t.Errorf("no history reaches %q", s)
		}
	}
}

func TestASeedAlwaysGivesTheSameHistory(t *testing.T) {
	story := func(seed int) string { return runHistory(seed, map[situation]int{}, &strings.Builder{}).story.String() }
	for seed := range 25 {
		if first, second := story(seed), story(seed); first != second {
			t.Fatalf("seed %d gives\n%s\nand then\n%s", seed, first, second)
		}
	}
}

// runHistory starts a workload, disturbs it, and then follows muster's advice until the workload
// has reached its goal. At the end all machines return, with the data that they have.
func runHistory(seed int, exercised map[situation]int, story *strings.Builder) *world {
	w := &world{
		kind: kinds[seed%len(kinds)], random: rand.New(rand.NewPCG(uint64(seed), 0)), exercised: exercised, story: story,
		now: time.Date(2030, time.May, 6, 12, 0, 1, 0, time.UTC),
	}
	w.leader = leader{world: w}
	w.rollouts = rolloutRule{world: w}
	w.work = workRule{world: w}
	w.data = dataRule{world: w, hostData: map[string]hostWrite{}}
	w.waits = waitRule{world: w}
	w.spread = spreadRule{world: w}
	w.storage = oneOf(w, noData, inClaim, inHostPath)
	if w.kind == spec.KindDaemonSet && w.storage == inClaim { // a local claim can serve only one node
		w.storage = noData
	}
	for range oneOf(w, 2, 3, 3) {
		w.addMachine()
	}
	w.takeSnapshot()
	if w.chance(50) {
		w.addMachine()
	}
	w.apply(w.drawManifest())
	for i := 0; i < stepsPerHistory && w.violation == "" && w.app() != nil; i++ {
		if w.chance(60) {
			oneOf(w, disturbances...)(w)
		}
		if w.chance(12) {
			w.takeover()
		} else {
			w.step(oneOf[time.Duration](w, 5, 5, 20, 35) * time.Second)
		}
	}
	w.waits.followAdvice()
	for _, m := range w.machines {
		w.switchOn(m)
	}
	w.settle()
	return w
}

// step lets the leader work, and after some time the agents.
func (w *world) step(d time.Duration) {
	w.settle()
	w.pass(d)
	w.runAgents()
}

// settle lets the leader work, and judges the result.
func (w *world) settle() {
	w.leader.reconcile()
	w.work.observed = w.app()
	w.data.check()
	w.waits.check()
}

func (w *world) pass(d time.Duration) {
	w.work.noteDueRuns(w.now.Add(d))
	w.now = w.now.Add(d)
}

// disturbances has what users and faults do. One that is listed twice is twice as likely.
var disturbances = []func(*world){
	(*world).editAnyField,
	(*world).editAnyField,
	(*world).editAnyField,
	(*world).newVersion,
	(*world).newVersion,
	(*world).scale,
	(*world).toggleSuspension,
	(*world).runManually,
	(*world).deleteAnyPod,
	(*world).deleteAnyJob,
	(*world).failReadiness,
	(*world).drainOrUncordon,
	func(w *world) { w.switchOff(oneOf(w, w.machines...)) },
	func(w *world) { w.switchOff(oneOf(w, w.machines...)) },
	func(w *world) { w.switchOn(oneOf(w, w.machines...)) },
	func(w *world) { w.switchOn(oneOf(w, w.machines...)) },
	func(w *world) { w.switchOn(oneOf(w, w.machines...)) },
	(*world).takeSnapshot,
	(*world).restore,
	(*world).loseResult,
}

// apply stores a manifest unless it is invalid.
func (w *world) apply(manifest spec.Workload) {
	warnings, errs := validation.SplitWarnings(admit(manifest))
	if len(errs) > 0 {
		return
	}
	if w.story != nil {
		w.logf("apply %s with %s: %s", w.kind, w.storage, summary(manifest))
	}
	for _, text := range warnings {
		w.show(appName, text, true)
	}
	w.manifest = manifest
	w.rollouts.applies(manifest)
	w.applyClaim()
	old := w.app()
	if old == nil {
		next := manifest.WithStatus(nil)
		*next.ObjectMeta() = spec.Meta{Namespace: namespace, Name: appName, Generation: 1}
		field(next, "Status").SetZero()
		w.create(next)
		return
	}
	next := old.WithStatus(nil)
	next.ObjectMeta().Generation++
	field(next, "Spec").Set(field(manifest, "Spec"))
	w.update(next)
}

// applyClaim creates the claim that the pods of the app share, if it is missing.
func (w *world) applyClaim() {
	if w.storage == inClaim && w.kind != spec.KindStatefulSet && named(w.claims, claimName) == nil {
		w.create(&spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: namespace, Name: claimName}, Spec: localClaim})
	}
}

// set applies the app with another value in one field of its spec.
func (w *world) set(path string, value any) {
	next := w.app().WithStatus(nil)
	field(next, "Spec."+path).Set(reflect.ValueOf(value))
	w.apply(next)
}

// edit takes one field from a random manifest, and counts the parts of it that have changed.
func (w *world) edit(path string) {
	old := w.app()
	w.set(path, field(w.drawManifest(), "Spec."+path).Interface())
	for _, part := range mutableFields[w.kind] {
		value := func(o spec.Workload) any { return field(o, "Spec."+part).Interface() }
		if strings.HasPrefix(part, path) && !reflect.DeepEqual(value(old), value(w.app())) {
			w.exercised[editOf(w.kind, part)]++
		}
	}
}

func (w *world) editAnyField() { w.edit(oneOf(w, mutableFields[w.kind]...)) }

// newVersion makes the edit that matters most for the kind.
func (w *world) newVersion() {
	switch {
	case w.kind == spec.KindCronJob:
		w.edit("Schedule")
	case w.kind == spec.KindJob:
		w.edit("Parallelism")
	case len(w.revisions) > 1 && w.chance(20):
		w.set("Template", oneOf(w, w.revisions...).Template)
	default:
		w.edit("Template")
	}
}

// scale gives a Deployment up to twice as many replicas as there can be nodes.
func (w *world) scale() {
	if w.kind == spec.KindDeployment {
		w.set("Replicas", oneOf[int32](w, 2, 3, 5, 8))
	}
}

func (w *world) toggleSuspension() {
	for _, path := range []string{"Paused", "Suspend"} {
		if f := field(w.app(), "Spec."+path); f.IsValid() {
			w.set(path, !f.Bool())
		}
	}
}

func (w *world) runManually() {
	if cronJob, ok := w.app().(*spec.CronJob); ok {
		job := cronJob.NewJob(w.unique("manual"))
		spec.DefaultJob(job)
		w.create(job)
	}
}

func (w *world) deleteAnyPod() {
	if len(w.pods) > 0 {
		w.userDeletesPod(oneOf(w, w.pods...))
	}
}

func (w *world) userDeletesPod(p *pod) {
	w.note("the user deletes a pod")
	w.deletePod(p)
	w.rollouts.forgive(func(suspect *pod) bool { return suspect == p })
}

func (w *world) deleteAnyJob() {
	if jobs := w.jobsOf(w.app()); len(jobs) > 0 {
		w.note("the user deletes a job")
		w.deleteWorkload(oneOf(w, jobs...).ObjectMeta().Name)
	}
}

func (w *world) failReadiness() {
	if ready := filter(w.pods, (*pod).ready); len(ready) > 0 {
		p := oneOf(w, ready...)
		w.note("%s fails its readiness probe", p.Name)
		p.readySince = time.Time{}
	}
}

// loseResult lets the pod of a Job succeed, and switches its machine off before the agent reports
// that.
func (w *world) loseResult() {
	if p := find(w.pods, (*pod).runs); p != nil && p.Spec.RestartPolicy == spec.RestartNever {
		w.note("%s succeeds unnoticed", p.Name)
		p.unreported = w.work.podSucceeded(p)
		p.unreported.unknown = true
		w.switchOff(p.machine)
	}
}

func (w *world) drainOrUncordon() {
	n := oneOf(w, w.nodes...)
	n.cordoned = !n.cordoned
	w.note("%s is drained: %t", n.name, n.cordoned)
	for _, p := range w.pods {
		if n.cordoned && p.machine == n.machine && !p.OwnerRules().PerNode && !p.phase.Final() {
			w.deletePod(p)
		}
	}
}

// takeover lets the leader die in the middle of a pass. The pods go on until the next leader works.
func (w *world) takeover() {
	w.note("the leader dies")
	w.leader.decide(oneOf(w, w.workloads...), false)
	w.pass(oneOf(w, 5*time.Second, 5*time.Second, 150*time.Second))
	w.runAgents()
}

type snapshot struct {
	records
	time time.Time
}

func (w *world) takeSnapshot() {
	w.note("snapshot")
	w.snapshot = &snapshot{w.clone(), w.now}
}

// restore goes back to the snapshot. The machines keep their disks, and the pods that the snapshot
// knows. If the app is missing, the user applies it again.
func (w *world) restore() {
	w.note("restore of the snapshot of %s", w.snapshot.time.Format(time.TimeOnly))
	lost := w.records
	w.records = w.snapshot.clone()
	w.restores++
	w.leader.restoreTime = w.now
	w.leader.restoring = true
	for _, c := range w.claims {
		c.restored = true
	}
	for _, n := range w.nodes {
		n.restored = true
	}
	for _, m := range w.machines {
		if m.on {
			w.connect(m)
		}
	}
	for _, p := range w.pods {
		if p.machine == nil || !p.machine.on || p.phase.Final() {
			continue
		}
		if same := find(lost.pods, func(q *pod) bool { return q.UID == p.UID && q.machine == p.machine }); same != nil && !same.stopped {
			p.report = same.report
		} else {
			p.loseProcess()
		}
	}
	w.rollouts.suspects = nil
	w.work.restored()
	if w.app() == nil {
		w.apply(w.manifest)
	}
}
