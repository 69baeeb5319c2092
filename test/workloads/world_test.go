package workloads

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// world is the state of one history. It has one workload, the app, and the Jobs that are made from
// it.
type world struct {
	kind    string
	storage storage
	random  *rand.Rand
	now     time.Time
	serial  int
	// calm is true at the end of a history. Nothing fails then, but machines that are off stay off.
	calm bool
	// repaired is true once the user has repaired the program neverReady.
	repaired   bool
	lastChange time.Time
	restores   int

	machines []*machine
	records
	leader   leader
	snapshot *snapshot
	// manifest is the app as the user has last applied it.
	manifest spec.Workload
	// messages has the events, and the warnings of apply.
	messages []message

	rollouts rolloutRule
	work     workRule
	data     dataRule
	waits    waitRule
	spread   spreadRule
	// exercised counts the situations that the rules have judged, over all histories.
	exercised map[situation]int
	// violation is the first broken rule, or "".
	violation string
	// story describes each step, unless it is nil.
	story *strings.Builder
}

// machine is the true state of a node.
type machine struct {
	name   string
	labels map[string]string
	on     bool
	// since is when the machine last went on or off.
	since time.Time
	// volumes maps the UID of each claim with a directory on the disk to its "namespace/name".
	volumes map[string]string
}

// records is the content of the store. The objects of package spec in it are replaced, and never
// changed.
type records struct {
	// workloads have their status.
	workloads []spec.Workload
	revisions []*spec.ControllerRevision
	pods      []*pod
	claims    []*claim
	nodes     []*node
	// released has the UIDs of the deleted claims whose directory must be deleted.
	released []string
}

type node struct {
	*machine
	info     *spec.NodeInfo
	cordoned bool
	// restored is true if the node has not connected since a restore.
	restored bool
}

type claim struct {
	*spec.PersistentVolumeClaim
	volume   *spec.PersistentVolume
	restored bool
}

type pod struct {
	*spec.Pod
	// machine and binding are nil until the pod is bound.
	machine      *machine
	binding      *spec.Binding
	riskAccepted bool
	report
}

// report is the status of a pod on its node.
type report struct {
	phase spec.Phase
	// readySince is zero if the pod is not ready.
	readySince time.Time
	restarts   int32
	lostWith   string
	// stopped is true if the agent has stopped a deleted pod.
	stopped bool
	// unreported is a success that only the machine knows, or nil.
	unreported *success
}

// message is a text for users about the object with the given name.
type message struct {
	about, text string
	warning     bool
	time        time.Time
}

func (s *records) clone() records {
	return records{
		workloads: slices.Clone(s.workloads), revisions: slices.Clone(s.revisions), released: slices.Clone(s.released),
		pods: cloneEach(s.pods), claims: cloneEach(s.claims), nodes: cloneEach(s.nodes),
	}
}

func (s *records) app() spec.Workload { return s.workload(appName) }

func (s *records) workload(name string) spec.Workload { return named(s.workloads, name) }

func (s *records) node(name string) *node {
	return find(s.nodes, func(n *node) bool { return n.name == name })
}

func (s *records) podsOf(o spec.Workload) []*pod {
	return filter(s.pods, func(p *pod) bool { return p.Owner.UID == o.ObjectMeta().UID })
}

func (s *records) jobsOf(o spec.Workload) []spec.Workload {
	return filter(s.workloads, func(job spec.Workload) bool {
		owner := job.ObjectMeta().Owner
		return owner != nil && owner.UID == o.ObjectMeta().UID
	})
}

// update replaces the workload with the same name.
func (s *records) update(o spec.Workload) {
	s.workloads[slices.Index(s.workloads, s.workload(o.ObjectMeta().Name))] = o
}

// program returns how a pod behaves now.
func (w *world) program(p *pod) string {
	program := p.Spec.Containers[0].Command[0]
	if w.repaired || w.calm && program != neverReady {
		return works
	}
	return program
}

func (p *pod) runs() bool { return p.phase == spec.PhaseRunning && p.machine.on }

func (p *pod) ready() bool { return p.runs() && !p.readySince.IsZero() }

func version(o spec.Workload) string { return o.Template().Labels["version"] }

// updated reports whether the pod has the workload's current template.
func (p *pod) updated(o spec.Workload) bool {
	return p.Labels["version"] == version(o)
}

func (w *world) runsJobs() bool { return w.kind == spec.KindJob || w.kind == spec.KindCronJob }

func (w *world) unique(prefix string) string {
	w.serial++
	return prefix + strconv.Itoa(w.serial)
}

// note records a change of the world.
func (w *world) note(format string, args ...any) {
	w.lastChange = w.now
	w.logf(format, args...)
}

func (w *world) logf(format string, args ...any) {
	if w.story != nil {
		fmt.Fprintln(w.story, w.now.Format(time.TimeOnly), fmt.Sprintf(format, args...))
	}
}

// require counts a situation that a rule has judged, and records a violation unless the rule holds.
func (w *world) require(s situation, holds bool, format string, args ...any) {
	w.exercised[s]++
	if !holds && w.violation == "" {
		w.violation = string(s) + ": " + fmt.Sprintf(format, args...)
		w.logf("VIOLATION of %s", w.violation)
	}
}

// show gives the user a message. A repeated message only gets a new time.
func (w *world) show(about, text string, warning bool) {
	if i := slices.IndexFunc(w.messages, func(m message) bool { return m.about == about && m.text == text }); i >= 0 {
		w.messages[i].time = w.now
		return
	}
	w.logf("    message about %s: %s", about, text)
	w.messages = append(w.messages, message{about, text, warning, w.now})
}

// create stores a new object.
func (w *world) create(o spec.Object) {
	meta := o.ObjectMeta()
	meta.UID = w.unique("uid")
	meta.CreateTime = w.now
	w.note("  %s is created: %T %s", meta.Name, o, meta.Labels["version"])
	switch o := o.(type) {
	case *spec.Pod:
		w.pods = append(w.pods, &pod{Pod: o, report: report{phase: spec.PhasePending}})
	case *spec.PersistentVolumeClaim:
		w.claims = append(w.claims, &claim{PersistentVolumeClaim: o})
	case spec.Workload:
		w.workloads = append(w.workloads, o)
	}
}

func (w *world) deletePod(p *pod) {
	if !p.Deleting() {
		w.note("  %s is deleted", p.Name)
		p.Pod = new(*p.Pod)
		p.DeleteTime = w.now
		p.DeleteGrace = p.Spec.TerminationGrace
	}
}

func (w *world) deleteWorkload(name string) {
	w.note("  %s is deleted", name)
	o := w.workload(name).WithStatus(nil)
	o.ObjectMeta().DeleteTime = w.now
	w.update(o)
}

var machineNames = []string{"node0", "node1", "node2", "node3"}

func (w *world) addMachine() {
	i := len(w.machines)
	m := &machine{name: machineNames[i], labels: map[string]string{"disk": []string{"ssd", "hdd"}[i%2]}, volumes: map[string]string{}}
	w.machines = append(w.machines, m)
	w.switchOn(m)
}

func (w *world) switchOff(m *machine) {
	if m.on {
		w.note("%s goes off", m.name)
		m.on = false
		m.since = w.now
		w.rollouts.nodeFailed(m)
	}
}

func (w *world) switchOn(m *machine) {
	if m.on {
		return
	}
	w.note("%s goes on", m.name)
	m.on = true
	m.since = w.now
	w.connect(m)
	for _, p := range w.pods {
		switch {
		case p.machine != m || !p.runs():
		case p.unreported != nil:
			p.phase = spec.PhaseSucceeded
			p.unreported.unknown = false
			p.unreported.time = w.now
		default:
			p.loseProcess()
		}
	}
}

// loseProcess is what an agent reports about a pod whose process has vanished.
func (p *pod) loseProcess() {
	p.report = report{phase: spec.PhasePending, restarts: p.restarts}
	if p.Spec.RestartPolicy == spec.RestartNever {
		p.phase = spec.PhaseFailed
	}
}

// connect registers a machine, deletes its released directories, and reports the others.
func (w *world) connect(m *machine) {
	if w.node(m.name) == nil {
		w.nodes = append(w.nodes, &node{machine: m})
		slices.SortFunc(w.nodes, func(a, b *node) int { return strings.Compare(a.name, b.name) })
	}
	for _, uid := range w.released {
		delete(m.volumes, uid)
	}
	n := w.node(m.name)
	n.restored = false
	n.info = &spec.NodeInfo{DataDirID: m.name, Volumes: maps.Clone(m.volumes)}
}

// runAgents lets most pods take their next step.
func (w *world) runAgents() {
	for _, p := range w.pods {
		switch {
		case p.machine == nil || !p.machine.on || p.stopped:
		case !w.calm && w.chance(25):
		case w.leader.restoring && p.phase == spec.PhasePending:
		case p.Deleting():
			w.stop(p)
		case p.phase == spec.PhasePending:
			w.start(p)
		case p.phase.Final():
		case w.program(p) == killsLater:
			w.switchOff(p.machine)
		case w.runsJobs() && (w.calm || w.chance(25)):
			w.exit(p, w.calm || w.chance(70))
		case w.program(p) == works && !p.ready():
			w.note("  %s is ready again", p.Name)
			p.readySince = w.now
		}
	}
}

func (w *world) start(p *pod) {
	w.note("  %s starts on %s", p.Name, p.machine.name)
	w.work.podStarts(p)
	w.data.podStarts(p)
	for _, name := range p.Spec.Claims() {
		c := named(w.claims, name)
		p.machine.volumes[c.UID] = c.Key().String()
		w.connect(p.machine)
	}
	p.phase = spec.PhaseRunning
	switch w.program(p) {
	case works, killsLater:
		p.readySince = w.now
	case killsAtStart:
		w.switchOff(p.machine)
	}
}

// stop ends a deleted pod. The pod of a Job may finish its work during the grace period.
func (w *world) stop(p *pod) {
	if p.runs() {
		w.exit(p, w.runsJobs() && w.chance(50))
	}
	p.stopped = true
}

func (w *world) exit(p *pod, success bool) {
	w.note("  %s exits, success: %t", p.Name, success)
	switch {
	case success:
		p.phase = spec.PhaseSucceeded
		w.work.podSucceeded(p)
	case p.Spec.RestartPolicy == spec.RestartOnFailure && !p.Deleting():
		p.restarts++
	default:
		p.phase = spec.PhaseFailed
	}
}

func named[T interface{ ObjectMeta() *spec.Meta }](all []T, name string) T {
	return find(all, func(o T) bool { return o.ObjectMeta().Name == name })
}

// find returns the first match, or zero.
func find[T any](all []T, matches func(T) bool) (first T) {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i]
	}
	return first
}

func filter[T any](all []T, matches func(T) bool) (some []T) {
	for _, one := range all {
		if matches(one) {
			some = append(some, one)
		}
	}
	return some
}

func count[T any](all []T, matches func(T) bool) int { return len(filter(all, matches)) }

func without[T comparable](all []T, unwanted T) []T {
	return filter(all, func(one T) bool { return one != unwanted })
}

func cloneEach[T any](all []*T) (clones []*T) {
	for _, one := range all {
		clones = append(clones, new(*one))
	}
	return clones
}
