package health

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/uitest"
)

func TestPodIsAProblemOnlyAfterItsTimeToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		running := func(more string) string {
			return `node: "a" status {phase: 2 containers {state {running {started_at {seconds: 946684800}}} ` + more + `}}`
		}
		waiting := func(reason string) string {
			return `node: "a" status {phase: 1 containers {state {waiting {reason: "` + reason + `"}}}}`
		}
		const restarted = "ready: true last {terminated {finished_at {seconds: 946684800}}}} conditions {type: 'Ready' status: 1"
		const sidecar = "ready: true} conditions {type: 'Initialized' status: 1} " +
			"init_containers {started: true state {running {started_at {seconds: 946684800}}}"
		const oneHasFinished = "ready: true} containers {state {terminated {reason: 'Completed'}}"
		cases := map[string][3]string{ // after 5 s, a minute and ten minutes
			running(restarted):                              {"warning Ready, restarted", "warning Ready, restarted", "ok Ready"},
			running(sidecar):                                {"neutral Starting", "failing NotReady", "failing NotReady"},
			running(oneHasFinished):                         {"failing NotReady", "failing NotReady", "failing NotReady"},
			running("started: true"):                        {"neutral Starting", "failing NotReady", "failing NotReady"},
			running(""):                                     {"neutral Starting", "neutral Starting", "failing NotReady"},
			running("last {terminated {exit_code: 1}}"):     {"failing NotReady", "failing NotReady", "failing NotReady"},
			waiting("ContainerCreating"):                    {"neutral ContainerCreating", "neutral ContainerCreating", "warning ContainerCreating"},
			waiting("ErrImagePull"):                         {"failing ErrImagePull", "failing ErrImagePull", "failing ErrImagePull"},
			`node: "a" status {phase: 3}`:                   {"neutral Succeeded", "neutral Succeeded", "neutral Succeeded"},
			`status {conditions {reason: "Unschedulable"}}`: {"failing Unschedulable", "failing Unschedulable", "failing Unschedulable"},
		}
		created := timestamppb.Now()
		for i, age := range []time.Duration{5 * time.Second, time.Minute, 10 * time.Minute} {
			time.Sleep(time.Until(created.AsTime().Add(age)))
			for text, want := range cases {
				p := uitest.Parse[musterv1.Pod]("%s", text)
				p.Meta, p.Status.StartTime = &musterv1.ObjectMeta{CreateTime: created}, created
				if s := OfPod(p, time.Now()); fmt.Sprint(s.Level, " ", s.Word) != want[i] {
					t.Errorf("after %v: %s: %v %s, want %s", age, text, s.Level, s.Word, want[i])
				}
			}
		}
	})
}

func TestHeadlineNamesFailuresAndOtherwiseWarnings(t *testing.T) {
	var h Headline
	step := func(noun string, total int, s State, want string) {
		t.Helper()
		h.Add(noun, total, s)
		if h.Sentence("fine").Word != want {
			t.Errorf("%q, want %q", h.Sentence("fine").Word, want)
		}
	}
	step("target", 140, OfVerdict(musterv1.CheckVerdict_CHECK_VERDICT_UP, true), "Fine")
	step("target", 140, OfVerdict(musterv1.CheckVerdict_CHECK_VERDICT_DOWN, true), "1 of 140 targets is paused")
	step("target", 140, OfVerdict(musterv1.CheckVerdict_CHECK_VERDICT_WARNING, false),
		"1 of 140 targets has a warning; 1 of 140 targets is paused")
	step("target", 140, OfVerdict(musterv1.CheckVerdict_CHECK_VERDICT_DOWN, false), "1 of 140 targets is down")
	step("target", 140, OfVerdict(musterv1.CheckVerdict_CHECK_VERDICT_DOWN, false), "2 of 140 targets are down")
	step("node", 1, OfNode(uitest.Parse[musterv1.Node]("status {verdict: NODE_VERDICT_LOST}")), "2 of 140 targets are down; 1 node is lost")
}
