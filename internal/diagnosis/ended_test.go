package diagnosis

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func atSecond(s int) time.Time { return time.Unix(1e9+int64(s), 0) }

func textOf(summary string, steps []Step) string {
	lines := []string{summary}
	for _, step := range steps {
		lines = append(lines, step.Text)
	}
	return strings.Join(lines, "\n")
}

func refusal(second int) spec.Attempt {
	return spec.Attempt{
		Start: atSecond(second), Outcome: spec.OutcomeFailure, Result: spec.ResultFailure, Output: "503", Answer: fmt.Sprint("secret ", second),
	}
}

// recoveredPod was not ready from second 100 to 265. Its agent restarted in that time, and after
// it.
func recoveredPod() *Input {
	change := func(second int, verdict spec.Result, reason spec.VerdictReason) spec.VerdictChange {
		c := spec.VerdictChange{Time: atSecond(second), Container: "c", Kind: spec.Readiness, Verdict: verdict, Reason: reason}
		if verdict == spec.ResultFailure {
			c.Cause = new(refusal(second))
		}
		return c
	}
	return &Input{
		Now: atSecond(100000), Node: "n1", FromAgent: true, ShowAnswers: true,
		Pod: &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c", Readiness: &spec.Probe{}}}}},
		Status: spec.PodStatus{StartTime: atSecond(0), Containers: []spec.ContainerStatus{{
			Name: "c", Started: true, Ready: true, State: spec.ContainerState{Running: &spec.Running{StartedAt: atSecond(0)}},
		}}},
		Changes: []spec.VerdictChange{
			change(0, spec.ResultFailure, spec.ReasonContainerStarted), change(5, spec.ResultSuccess, spec.ReasonThreshold),
			change(100, spec.ResultFailure, spec.ReasonThreshold),
			change(150, spec.ResultUnknown, spec.ReasonAgentRestarted), change(155, spec.ResultFailure, spec.ReasonThreshold),
			change(265, spec.ResultSuccess, spec.ReasonThreshold),
			change(300, spec.ResultUnknown, spec.ReasonAgentRestarted), change(305, spec.ResultSuccess, spec.ReasonThreshold),
		},
	}
}

func TestAPodShowsItsLatestTroubleAlsoAfterItsEnd(t *testing.T) {
	crash := func(second int) func(*Input) {
		return func(f *Input) {
			f.Status.Containers[0].Last.Terminated = &spec.Terminated{ExitCode: 1, FinishedAt: atSecond(second)}
		}
	}
	absence := func(podsNotReady bool) func(*Input) {
		return func(f *Input) {
			f.NodeStatus = &spec.NodeStatus{Troubles: []spec.NodeTrouble{
				{StartTime: atSecond(400), EndTime: atSecond(420), Verdict: spec.VerdictUnreachable, PodsNotReady: podsNotReady},
			}}
		}
	}
	lasts := func(f *Input) {
		f.Changes = f.Changes[:5]
		f.Status.Containers[0].Ready = false
		f.Histories = []spec.ContainerHistory{{Container: "c"}}
		for second := 98; second < 106; second++ {
			a := spec.ProbeAttempt{ID: spec.ProbeID{Kind: spec.Readiness}, Attempt: refusal(second)}
			f.Histories[0].Results = append(f.Histories[0].Results, a)
		}
	}
	for name, c := range map[string]struct {
		change func(*Input)
		since  int
		want   string
	}{
		"unreadiness":        {func(*Input) {}, 100, "503: secret 100"},
		"without the agent":  {func(f *Input) { f.FromAgent = false }, 100, "503: secret 100"},
		"a first start":      {func(f *Input) { f.Changes = f.Changes[:2] }, 0, "nothing has happened"},
		"an earlier binding": {func(f *Input) { f.Epoch++ }, 0, "nothing has happened"},
		"an earlier crash":   {crash(-1), 100, "not ready for 2m45s"},
		"a later crash":      {crash(400), 400, "c crashed"},
		"a late node":        {absence(false), 100, "not ready for 2m45s"},
		"an absent node":     {absence(true), 400, "was Unreachable for 20s"},
		"folded attempts":    {lasts, 100, "503: secret 105 (took 0s) [8 times in 7s]"},
	} {
		f := recoveredPod()
		c.change(f)
		d := Diagnose(f)
		if text := textOf(d.Summary, d.Steps); strings.Count(text, c.want) != 1 || !d.Since.Equal(atSecond(c.since)) {
			t.Errorf("%s: want %q once, since second %d; got since %v:\n%s", name, c.want, c.since, d.Since.Sub(atSecond(0)), text)
		}
		f.ShowAnswers = false
		d = Diagnose(f)
		if text := textOf(d.Summary, d.Steps); strings.Contains(text, "secret") {
			t.Errorf("%s: the answer is shown without ShowAnswers:\n%s", name, text)
		}
	}
}

func TestANodeShowsItsLatestTroubleAndWhereItsPodsWent(t *testing.T) {
	in := &NodeInput{Name: "n1"}
	judge := func(second int, verdict spec.Verdict) {
		in.Now = atSecond(second)
		next := &spec.NodeStatus{Verdict: verdict, Since: in.Now, PodsNotReady: verdict == spec.VerdictLost}
		next.Troubles = next.TroublesAfter(in.Status)
		in.Status = next
	}
	want := func(since int, summary string) {
		t.Helper()
		if d := DiagnoseNode(in); d.Summary != summary || !d.Since.Equal(atSecond(since)) {
			t.Errorf("got %q since %v, want %q since second %d", d.Summary, d.Since.Sub(atSecond(0)), summary, since)
		}
	}
	judge(0, spec.VerdictReady)
	want(0, "the node is Ready, and no trouble is recorded")
	judge(10, spec.VerdictUnreachable)
	judge(11, spec.VerdictLost)
	in.Moves = []spec.Failover{{Cause: "Lost", To: "n2", Time: atSecond(8), Phases: spec.FailoverPhases{Detect: 3 * time.Second}}}
	want(10, "the node is Lost; 1 pod moved to n2")
	judge(20, spec.VerdictReady)
	for second := 30; second < 50; second += 2 {
		judge(second, spec.VerdictAgentDown)
		judge(second+1, spec.VerdictReady)
	}
	want(10, "the node was Lost for 10s; 1 pod moved to n2")
	judge(50, spec.VerdictLost)
	judge(55, spec.VerdictReady)
	want(50, "the node was Lost for 5s; no move of a pod is recorded")
	if len(in.Status.Troubles) != 2 {
		t.Errorf("got %v, want one trouble for each verdict", in.Status.Troubles)
	}
	in.Cordon = &spec.NodeCordon{StartTime: atSecond(60), EndTime: atSecond(70)}
	want(50, "the node was Lost for 5s; no move of a pod is recorded")
	in.Cordon.Pods = []spec.CordonedPod{{Name: "web", UID: "u"}}
	want(60, "the node was drained for 10s; 1 pod left it")
	in.Cordon.StartTime = atSecond(5)
	in.Moves[0].PodUID = "u"
	want(50, "the node was Lost for 5s; no move of a pod is recorded")
	in.Status = &spec.NodeStatus{Verdict: spec.VerdictLost, Since: atSecond(80)} // as version 0.1.0 stores it
	want(80, "the node is Lost; no move of a pod is recorded")
}

func TestEndedLossOfANodeHasWholeSecondsAndClaimsNoWaitingPod(t *testing.T) {
	start := time.Unix(1e6, 0)
	loss := spec.NodeTrouble{Verdict: spec.VerdictLost, StartTime: start, EndTime: start.Add(39690 * time.Millisecond)}
	d := DiagnoseNode(&NodeInput{
		Now: start.Add(time.Hour), Name: "a", Status: &spec.NodeStatus{Verdict: spec.VerdictReady, Troubles: []spec.NodeTrouble{loss}},
		Moves: []spec.Failover{{From: "a", Cause: string(spec.VerdictLost), Time: start}},
	})
	if d.Summary != "the node was Lost for 39s; 1 pod left it" || !strings.Contains(fmt.Sprint(d.Steps), "no new node is recorded") {
		t.Errorf("got %+v", d)
	}
}
