package costs

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// wantProblem fails the test unless there is exactly one problem, with the given text. An empty
// text means no problem.
func wantProblem(t *testing.T, problems []string, want string) {
	t.Helper()
	if want == "" && len(problems) == 0 {
		return
	}
	if want == "" || len(problems) != 1 || !strings.Contains(problems[0], want) {
		t.Errorf("got the problems %q, want %q", problems, want)
	}
}

func TestFiguresAreScaledToAttemptsSecondsAndDays(t *testing.T) {
	f := &figures{
		elapsed: 5 * time.Minute, cpu: 3 * time.Second, wakeUps: 6000, anonBytes: 40 << 20,
		traffic: traffic{queries: 600, responses: 300}, diskWrites: diskWrites{diskBytes: 1_000_000, flushes: 75},
	}
	for name, c := range map[string]struct{ got, want float64 }{
		"CPU per second": {f.cpuMillisPerSecond(), 10}, "CPU per attempt": {f.cpuMicrosPerAttempt(), 10_000},
		"wake-ups per second": {f.wakeUpsPerSecond(), 20}, "wake-ups per attempt": {f.wakeUpsPerAttempt(), 20},
		"queries": {f.queriesPerAttempt(), 2}, "memory": {f.anonMiB(), 40},
		"disk": {f.diskMBPerDay(), 288}, "flushes": {f.flushesPerDay(), 21_600},
	} {
		if twoDecimals(c.got) != twoDecimals(c.want) {
			t.Errorf("%s: got %v, want %v", name, c.got, c.want)
		}
	}
}

// sessionWith returns a session whose table has the CPU time of each subject, in ms per second for
// each run.
func sessionWith(cpu map[string][]time.Duration) *session {
	s := &session{progress: io.Discard, table: table{
		headings: rowKey{"setup", "build"}, subjects: []string{musterName, baselineName},
		columns: []column{{"CPU", (*figures).cpuMillisPerSecond, oneDecimal, []string{baselineName}}},
	}}
	for subject, runs := range cpu {
		for run, ms := range runs {
			s.record(run, rowKey{"small", subject}, figures{elapsed: time.Second, cpu: ms * time.Millisecond})
		}
	}
	return s
}

func TestRatiosCompareProgramsOfTheSameRun(t *testing.T) {
	// The ratio of the medians would be 0.30.
	s := sessionWith(map[string][]time.Duration{musterName: {5, 20, 6}, baselineName: {10, 40, 20}})
	want := `
| setup | build | CPU | ÷ baseline |
|---|---|---|---|
| small | muster | 6.0 (5.0–20.0) | 0.50 (0.30–0.50) |
|  | baseline | 20.0 (10.0–40.0) | 1.00 |
`
	if got := s.table.markdown(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestTableHasNoRatiosWithoutBaseline(t *testing.T) {
	s := sessionWith(map[string][]time.Duration{musterName: {5}})
	want := "\n| setup | build | CPU |\n|---|---|---|\n| small | muster | 5.0 |\n"
	if got := s.table.markdown(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRatioToZeroIsOmitted(t *testing.T) {
	if got := formatRatios([]float64{1, 1}, []float64{2, 0}); got != "" {
		t.Errorf("got %q, want no ratio", got)
	}
}

func TestOnlyValidRunsReachTheDocument(t *testing.T) {
	const makeTarget = "bench NAME=idle"
	const empty = "<!-- begin: written by make bench NAME=idle -->\n<!-- end: written by make bench NAME=idle -->\n"
	for _, problems := range [][]string{nil, {"failed attempts: 1"}} {
		s := sessionWith(map[string][]time.Duration{musterName: {5}})
		s.Write = filepath.Join(t.TempDir(), "performance.md")
		if err := os.WriteFile(s.Write, []byte(empty), 0o600); err != nil {
			t.Fatal(err)
		}
		s.record(1, rowKey{"small", musterName}, figures{elapsed: time.Second}, problems...)
		var stdout strings.Builder
		err := s.publish(makeTarget, &stdout)
		document, _ := os.ReadFile(s.Write)
		invalid := len(problems) > 0
		if errors.Is(err, ErrInvalid) != invalid || (string(document) == empty) != invalid {
			t.Errorf("with the problems %q: got the error %v and the document %q", problems, err, document)
		}
		if strings.Contains(stdout.String(), "- run 2, small, muster: failed attempts: 1") != invalid {
			t.Errorf("with the problems %q: got the output %s", problems, &stdout)
		}
	}
}

func TestDocumentHasAPlaceForEachTable(t *testing.T) {
	for _, b := range []Benchmark{&HTTPS{}, &Idle{}, &Fleet{}, &Scale{}} {
		cfg := Config{Runs: 1, Duration: time.Minute, Write: "../../../docs/reference/performance.md", Muster: "/missing"}
		if err := Run(t.Context(), b, cfg, io.Discard, io.Discard); err == nil || !strings.Contains(err.Error(), "find muster") {
			t.Errorf("%s: got %v, want only the missing binary", b.Name(), err)
		}
	}
}

func TestEachAttemptMustResolveShakeHandsAndGetAResponse(t *testing.T) {
	for name, c := range map[string]struct {
		traffic traffic
		http2   bool
		want    string
	}{
		"complete":           {traffic: traffic{1200, 600, 600, 0}},
		"under way":          {traffic: traffic{1190, 596, 590, 0}},
		"HTTP/2":             {traffic: traffic{1200, 600, 600, 600}, http2: true},
		"missing attempts":   {traffic: traffic{1080, 540, 540, 0}, want: "answered 540 attempts, want 600"},
		"retries":            {traffic: traffic{1320, 660, 660, 0}, want: "answered 660 attempts, want 600"},
		"resumed sessions":   {traffic: traffic{1200, 300, 600, 0}, want: "300 full handshakes"},
		"broken connections": {traffic: traffic{1200, 700, 600, 0}, want: "700 full handshakes"},
		"cached names":       {traffic: traffic{100, 600, 600, 0}, want: "only 100 DNS queries"},
		"unwanted HTTP/2":    {traffic: traffic{1200, 600, 600, 600}, want: "HTTP/2, want 0"},
		"missing HTTP/2":     {traffic: traffic{1200, 600, 600, 0}, http2: true, want: "HTTP/2, want 600"},
	} {
		t.Run(name, func(t *testing.T) {
			work := workload{targets: 300, period: 10 * time.Second, http2: c.http2}
			wantProblem(t, work.problems(&figures{elapsed: 20 * time.Second, traffic: c.traffic}), c.want)
		})
	}
}

func TestWindowWithoutAttemptsIsInvalidAtAnySize(t *testing.T) {
	wantProblem(t, workload{targets: 1, period: time.Second}.problems(&figures{elapsed: time.Second}), "answered 0 attempts")
}

func TestOneFailedAttemptOrMissingTargetIsInvalid(t *testing.T) {
	const up, unknown = musterv1.CheckVerdict_CHECK_VERDICT_UP, musterv1.CheckVerdict_CHECK_VERDICT_UNKNOWN
	const success, failure = musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS, musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE
	target := func(verdict musterv1.CheckVerdict, outcomes ...musterv1.ProbeOutcome) []*musterv1.CheckTarget {
		return []*musterv1.CheckTarget{{Verdict: verdict, RecentOutcomes: outcomes}}
	}
	wantProblem(t, targetProblems(target(up, success, success), 1, 2), "")
	wantProblem(t, targetProblems(target(up, failure, success), 1, 2), "failed attempts: 1")
	wantProblem(t, targetProblems(target(up, failure, success), 1, 1), "")
	wantProblem(t, targetProblems(target(unknown, success, success), 1, 2), "is not Up")
	wantProblem(t, targetProblems(target(up, success, success), 2, 2), "has 1 targets, want 2")
}

func TestWakeUpsAreVoluntarySwitchesOfRemainingAndNewThreads(t *testing.T) {
	if got, err := parseWakeUps("Name:\tmuster\nvoluntary_ctxt_switches:\t12\nnonvoluntary_ctxt_switches:\t34\n"); got != 12 || err != nil {
		t.Errorf("got %d, %v, want 12", got, err)
	}
	if _, err := parseWakeUps("Name:\tmuster\nnonvoluntary_ctxt_switches:\t34\n"); err == nil {
		t.Error("a status without the counter gave no error")
	}
	if got := wakeUpsBetween(map[int]int64{1: 100, 2: 900}, map[int]int64{1: 110, 3: 5}); got != 15 {
		t.Errorf("got %d wake-ups, want 15", got)
	}
}

func TestDiskStatGivesWrittenBytesAndFlushes(t *testing.T) {
	got, err := parseDiskStat("  1 2 3 4   5 6 7 8   9 10 11   12 13 14 15   16 17\n")
	if want := (diskWrites{diskBytes: 7 * 512, flushes: 16}); got != want || err != nil {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
	if _, err := parseDiskStat("1 2 3 4 5 6 7 8 9 10 11\n"); err == nil {
		t.Error("statistics without flushes gave no error")
	}
}

func TestCaptionWarnsOfWindowThatCutsTheCycle(t *testing.T) {
	for window, warns := range map[time.Duration]bool{time.Minute: true, 5 * time.Minute: false, 6 * time.Minute: true, time.Hour: false} {
		if got := coverage(window); strings.Contains(got, "wrong") != warns {
			t.Errorf("%v: %s", window, got)
		}
	}
}
