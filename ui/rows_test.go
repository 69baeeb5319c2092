package ui

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// newDetachedServer returns a page that makes no calls. The test changes the mirror's copy, and
// builds the snapshots.
func newDetachedServer(public bool) *Server {
	cfg := Config{Public: public, Token: token, Listen: DefaultAddress}
	s := newServer(cfg, address{text: cfg.Listen}, &client.Client{}, &client.Client{}, slog.Default())
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	s.details.work = ended
	s.viewers.releaser()()
	s.mirror.objects = objects{
		checks: map[string]*musterv1.Check{}, targets: map[string]*musterv1.CheckTarget{}, nodes: map[string]*musterv1.Node{},
		pods: map[string]*musterv1.Pod{}, deployments: map[string]*musterv1.Deployment{}, jobs: map[string]*musterv1.Job{},
	}
	s.mirror.report(contactSource, nil)
	return s
}

func viewsOf(public bool) []string {
	if public {
		return []string{"", jsonPath}
	}
	return []string{"", "?q=up", "checks", "places", "alerts", "outages", "nodes", "node?name=a", "pods", "pods?q=cronjob"}
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func setOrDelete[T message](r *rand.Rand, all map[string]T, changes *map[string]T, key func(T) string, object T) {
	var deleted T
	setObject(all, changes, key(object), oneOf(r, object, object, object, deleted))
}

// changeAtRandom changes one input of the snapshots.
func changeAtRandom(r *rand.Rand, m *mirror) {
	name := func() string { return oneOf(r, "a", "b") }
	meta := fmt.Sprintf(`namespace: "default" name: %q uid: %[1]q`, name())
	recently := ago(oneOf(r, time.Minute, 0, -3*time.Second))
	vote := func(node string) string {
		return fmt.Sprintf(`votes {node: %q vote: %d cause {duration {seconds: %d}}}`, node, 1+r.IntN(4), oneOf(r, 1, 5))
	}
	switch r.IntN(14) {
	case 0, 1:
		settings := oneOf(r, `}`, `labels {key: "group" value: "g"}}`, `} spec {targets: ["tcp://a:1", "tcp://b:1"]}`,
			`annotations {key: "`+spec.AnnotationDisplayName+`" value: "z"}}`)
		setOrDelete(r, m.checks, &m.changes.checks, objectKey,
			parse[musterv1.Check](`meta {%s %s status {verdict: %d}`, meta, settings, 1+r.IntN(4)))
	case 2, 3, 4:
		setOrDelete(r, m.targets, &m.changes.targets, targetKey, parse[musterv1.CheckTarget](
			`namespace: "default" check: %q target: "tcp://a:1" node: %q %s %s verdict: %d
			history {create_time %s transitions {time %[6]s verdict: %[5]d}}`,
			name(), oneOf(r, "", "a", "b"), vote("a"), vote(oneOf(r, "b", "c")), 1+r.IntN(4), recently))
	case 5:
		setOrDelete(r, m.nodes, &m.changes.nodes, objectKey, parse[musterv1.Node](
			`meta {name: %q} status {verdict: %s troubles {verdict: %[2]s}} info {capacity {milli_cpu: 1000}}`,
			name(), oneOf(r, "NODE_VERDICT_READY", "NODE_VERDICT_LOST")))
	case 6, 7:
		status := oneOf(r, `phase: 1 containers {state {waiting {reason: "ErrImagePull"}}}`,
			`conditions {type: "Ready" status: 1} containers {last {terminated {finished_at `+ago(117*time.Second)+`}}}`)
		setOrDelete(r, m.pods, &m.changes.pods, objectKey,
			parse[musterv1.Pod](`meta {%s owner {kind: "Job" name: %q}} node: %q status {%s}`, meta, name(), name(), status))
	case 8:
		setOrDelete(r, m.jobs, &m.changes.jobs, objectKey, parse[musterv1.Job](
			`meta {%s owner {kind: "CronJob"}} status {conditions {type: "Failed" status: 1 transition_time %s}}`, meta, recently))
		setOrDelete(r, m.deployments, &m.changes.deployments, objectKey,
			parse[musterv1.Deployment](`meta {%s} status {conditions {type: "Progressing" status: %d}}`, meta, oneOf(r, 1, 2)))
	case 9:
		m.diagnoses = map[string]diagnosis{name(): {word: "ErrImagePull", summary: name()}}
		m.usages = map[string]*musterv1.Usage{name(): {MicroCpu: new(r.Int64N(1e6))}}
	case 10:
		about := fmt.Sprintf(`namespace: "default" check: %q target: "tcp://a:1"`, name())
		m.alerts.Alerts = []*musterv1.Alert{parse[musterv1.Alert](`name: %q targets {%s}`, name(), about)}
		m.outages.outages = []*musterv1.Outage{parse[musterv1.Outage](`%s start_time %s`, about, recently)}
	case 11:
		m.troubles.troubles = parse[musterv1.ListTroublesResponse](`troubles {workload: "Job/a"} troubles {workload: "Job/%s"}`, name()).Troubles
		m.notices = []*musterv1.Notice{parse[musterv1.Notice](`meta {%s} spec {public: true checks: %q} status {active: true}`, meta, name())}
	case 12:
		m.report(contactSource, oneOf(r, nil, io.EOF))
	case 13:
		m.clock.offset.Store(int64(oneOf(r, 0, 0, -time.Minute)))
	}
}

func TestViewsAfterRandomChangesEqualThoseBuiltFromNothing(t *testing.T) {
	testenv.Slow(t, "renders many views")
	for _, public := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			s := newDetachedServer(public)
			m := s.mirror
			render := func(from *snapshot, view string) string {
				m.current.Store(from)
				w := get(s, view)
				if w.Code == http.StatusInternalServerError {
					t.Fatalf("%q can't be rendered", view)
				}
				// Pods have the most inputs, so each step compares them, whatever its view.
				for _, p := range from.Pods {
					fmt.Fprintln(w, p.words(), p.boundTo)
				}
				return w.Body.String()
			}
			for _, view := range viewsOf(public) {
				for step := range 35 {
					for range r.IntN(10) {
						changeAtRandom(r, m)
					}
					time.Sleep(oneOf(r, time.Second, 4*time.Second))
					next := m.snapshot()
					want := render(newSnapshot(&m.copied, public, next.Time), view)
					if got := render(next, view); got != want {
						t.Fatalf("public %t, view %q, step %d:\n%s", public, view, step, cmp.Diff(want, got))
					}
				}
			}
		})
	}
}

// allocationsOfAChange returns what it costs to show one changed target among n, by view.
func allocationsOfAChange(public bool, n int, verdict musterv1.CheckVerdict) map[string]float64 {
	s := newDetachedServer(public)
	m := s.mirror
	set := func(i int, verdict musterv1.CheckVerdict) {
		meta := &musterv1.ObjectMeta{Namespace: "default", Name: fmt.Sprint(i)}
		check := &musterv1.Check{Meta: meta, Status: &musterv1.CheckStatus{Verdict: verdict}}
		target := &musterv1.CheckTarget{
			Namespace: "default", Check: meta.Name, Target: "tcp://a:1", Verdict: verdict, Votes: []*musterv1.NodeVote{{Node: "a"}},
		}
		setObject(m.checks, &m.changes.checks, objectKey(check), check)
		setObject(m.targets, &m.changes.targets, targetKey(target), target)
	}
	node := parse[musterv1.Node](`meta {name: "a"} status {verdict: NODE_VERDICT_READY}`)
	setObject(m.nodes, &m.changes.nodes, objectKey(node), node)
	for i := range n {
		set(i, verdict)
		pod := &musterv1.Pod{Meta: &musterv1.ObjectMeta{Name: fmt.Sprint(i)}, Node: "a"}
		setObject(m.pods, &m.changes.pods, objectKey(pod), pod)
	}
	costs := map[string]float64{}
	flaps := 0
	for _, view := range viewsOf(public) {
		// The JSON has all checks, and no pages.
		if view == jsonPath {
			continue
		}
		costs[view] = testing.AllocsPerRun(2, func() {
			flaps++
			set(0, musterv1.CheckVerdict(1+flaps%2))
			m.current.Store(m.snapshot())
			get(s, view)
		})
	}
	return costs
}

func TestOneChangeAmongTenTimesTheRowsCostsAboutTheSame(t *testing.T) {
	testenv.Slow(t, "renders many views")
	synctest.Test(t, func(t *testing.T) {
		for _, public := range []bool{false, true} {
			for _, verdict := range []musterv1.CheckVerdict{musterv1.CheckVerdict_CHECK_VERDICT_UP, musterv1.CheckVerdict_CHECK_VERDICT_DOWN} {
				few := allocationsOfAChange(public, 130, verdict)
				for view, many := range allocationsOfAChange(public, 1300, verdict) {
					// The second limit fails if a view renders its unchanged rows again.
					if many > 1.25*few[view] || many > 150*pageRows {
						t.Errorf("public %t, %v, view %q: %.0f allocations have become %.0f", public, verdict, view, few[view], many)
					}
				}
			}
		}
	})
}

func TestPollsWithEqualResultsBuildNoSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		m := newMirror(f.dial(t), &Config{}, slog.Default())
		for i, poll := range []func(context.Context, string) (time.Duration, error){
			m.pollCoordinators, m.pollStatus, m.pollAlerts, m.pollNotices, m.pollOutages, m.pollTroubles,
		} {
			poll(t.Context(), "")
			m.changed = make(chan struct{}, 1)
			if _, err := poll(t.Context(), ""); err != nil || len(m.changed) > 0 {
				t.Errorf("poll %d asks for a snapshot, or fails: %v", i, err)
			}
		}
	})
}

func TestPageReadsTheTargetsOnlyOnceAtItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.start(t, Config{})
		for want := range 3 {
			f.change(func() {
				if got := f.calls["ListCheckTargets"]; got != want {
					t.Errorf("%d lists after %d intervals", got, want)
				}
			})
			time.Sleep(uptimeInterval)
		}
	})
}
