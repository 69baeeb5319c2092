package failover

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
)

func TestDetectsOverlappingInstances(t *testing.T) {
	for _, tc := range []struct {
		name  string
		lines []journalEntry
		// began lists the IDs of the pod instances that overlapDetector must find.
		began []uint64
		// double is the expected number of old pod instances that ran at the same time as a newer
		// one.
		double int
	}{
		{"empty", nil, nil, 0},
		{"one", []journalEntry{{1, 7, 0}, {1, 7, 1}}, []uint64{7}, 0},
		{"one after the other", []journalEntry{{1, 7, 0}, {2, 8, 1}, {2, 8, 2}}, []uint64{7, 8}, 0},
		{"restarted in its place", []journalEntry{{1, 7, 0}, {1, 8, 1}}, []uint64{7, 8}, 0},
		{"the old one writes again", []journalEntry{{1, 7, 0}, {2, 8, 1}, {1, 7, 2}, {2, 8, 3}, {1, 7, 4}}, []uint64{7, 8}, 1},
		{"two of one epoch", []journalEntry{{1, 7, 0}, {1, 8, 1}, {1, 7, 2}}, []uint64{7, 8}, 1},
		{"an older epoch begins", []journalEntry{{2, 7, 0}, {1, 8, 1}}, []uint64{7, 8}, 1},
		{"two old ones write again", []journalEntry{{1, 7, 0}, {2, 8, 1}, {3, 9, 2}, {1, 7, 3}, {2, 8, 4}}, []uint64{7, 8, 9}, 2},
	} {
		var w overlapDetector
		var began []uint64
		for _, l := range tc.lines {
			w.add(l)
		}
		for _, b := range w.firstEntries {
			began = append(began, b.instance)
		}
		if !slices.Equal(began, tc.began) || len(w.overlapping) != tc.double {
			t.Errorf("%s: began %v, %d doubled, want %v and %d", tc.name, began, len(w.overlapping), tc.began, tc.double)
		}
	}
}

func TestJournalReadsCompleteLinesAndRejectsMalformedOnes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pod")
	j := journal{path: path}
	write := func(text string) error {
		f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := f.WriteString(text); err != nil {
			t.Fatal(err)
		}
		return j.read()
	}
	if err := j.read(); err != nil {
		t.Errorf("before there is a file: %v", err)
	}
	for _, step := range []struct {
		text  string
		began int
	}{{"1 7 10\n1 7", 1}, {" 20\n", 1}, {"2 8 30\n", 2}, {strings.Repeat("2 8 40\n", 20000), 2}} {
		if err := write(step.text); err != nil || len(j.firstEntries) != step.began || len(j.overlapping) != 0 {
			t.Errorf("%.20q: %v, began %v, doubled %v", step.text, err, j.firstEntries, j.overlapping)
		}
	}
	if err := write("junk\n"); err == nil {
		t.Error("a malformed line was accepted")
	}
	j.offset = 0
	if err := os.WriteFile(path, []byte(strings.Repeat("x", 1<<17)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := j.read(); err == nil {
		t.Error("an overlong line was accepted")
	}
}

func TestMarkerFileSpeedsUpWriter(t *testing.T) {
	j := journal{path: filepath.Join(t.TempDir(), "pod")}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- RunWriter(ctx, filepath.Dir(j.path), "pod", "1") }()
	// pause returns the time between the next two lines that RunWriter writes.
	pause := func() time.Duration {
		for from := j.last.at; ; time.Sleep(time.Millisecond) {
			if err := j.read(); err != nil {
				t.Fatal(err)
			}
			if j.last.at != from && from != 0 {
				return j.last.at - from
			}
			from = j.last.at
		}
	}
	if got := pause(); got < slowWriteInterval {
		t.Errorf("it writes after %v, want %v at least", got, slowWriteInterval)
	}
	if err := os.WriteFile(j.path+fastSuffix, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for limit := time.Now().Add(10 * time.Second); pause() >= slowWriteInterval; {
		if time.Now().After(limit) {
			t.Fatal("it does not write more often")
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestDefaultFaultsDependOnPrivileges(t *testing.T) {
	cfg := Config{Agents: 3, Rounds: 1}
	all, err := cfg, simhost.CheckSupport()
	if problem := all.check(); problem != nil || needsHosts(all.Kinds) != (err == nil) || !slices.Contains(all.Kinds, LossHang) {
		t.Errorf("%v, kinds %v, simhost.CheckSupport: %v", problem, all.Kinds, err)
	}
	notes := (&Result{LeftOut: all.leftOut}).Notes()
	if strings.Contains(notes, "left out: the faults cut, power and full, and the client's outage") != (err != nil) {
		t.Errorf("simhost.CheckSupport: %v, notes: %s", err, notes)
	}
	cfg.Kinds = []string{LossCut}
	if problem := cfg.check(); !errors.Is(problem, err) {
		t.Errorf("%v, want it because of %v", problem, err)
	}
}

func TestFailoverNotesWarnAboutBusyMachine(t *testing.T) {
	r := Result{Losses: []Loss{{Busy: 0.5}, {Busy: 0.95}}}
	if got := r.Notes(); !strings.Contains(got, "in 1 of 2 rounds") {
		t.Errorf("notes: %s", got)
	}
	r.Losses = r.Losses[:1]
	if got := r.Notes(); strings.Contains(got, "busy") {
		t.Errorf("notes: %s", got)
	}
}

func TestFiguresAreGroupedByFaultAndClass(t *testing.T) {
	r := &Result{Losses: []Loss{
		{Kind: LossKill, Detected: 100, Moves: []Move{
			{Class: ClassFast, Bound: 1, Started: 2, Ready: 3, Doubled: true}, {Class: ClassFast, Bound: 5, Started: 6, Ready: 7},
			{Class: ClassFenced, Bound: 50, Started: 60, Ready: 70},
		}},
		{Kind: LossKill, Detected: 200, Doubled: 1, Moves: []Move{{Class: ClassFast, Bound: 9, Started: 10, Ready: 11}}},
		{Kind: LossHang, Detected: 300, Moves: []Move{{Class: ClassFenced, Bound: 400, Started: 500, Ready: 600}}},
	}}
	r.summarize([]string{LossKill, LossHang})
	type row struct {
		kind, class     string
		moves           int
		shown, p50, max float64
	}
	var got []row
	value := func(v *float64) float64 {
		if v == nil {
			return -1
		}
		return *v
	}
	for _, f := range r.Figures {
		got = append(got, row{f.Kind, f.Class, f.Moves, value(f.Detected.Max), value(f.Bound.P50), value(f.Ready.Max)})
	}
	want := []row{
		{LossKill, ClassFast, 3, 200, 5, 11}, {LossKill, ClassFenced, 1, 100, 50, 70},
		{LossHang, ClassFast, 0, -1, -1, -1}, {LossHang, ClassFenced, 1, 300, 400, 600},
	}
	if !slices.Equal(got, want) || r.Doubled != 1 || r.Overlapped != 1 {
		t.Errorf("got %v, doubled %d, overlapped %d, want %v, 1 and 1", got, r.Doubled, r.Overlapped, want)
	}
	var page strings.Builder
	if err := r.Report(&page); err != nil || !strings.Contains(page.String(), "two writers") {
		t.Errorf("%v in\n%s", err, page.String())
	}
}

func TestNotesShowTheWorstOutageOfEachClient(t *testing.T) {
	fresh, open := Client{ClassFast, connectionNew}, Client{ClassFast, connectionOpen}
	r := &Result{Losses: []Loss{
		{Kind: LossKill},
		{Kind: LossPower, Outages: []Outage{{fresh, 2000, 100}, {open, 9000, 7100}}},
		{Kind: LossPower, Outages: []Outage{{fresh, 3000, 200}, {open, 3100, 300}}},
	}}
	r.summarize([]string{LossKill, LossPower})
	notes := strings.Join(strings.Fields(r.Notes()), " ")
	for _, want := range []string{
		"in 2 power losses",
		"fast server, new connection: 2.00s 3.00s 3.00s; after the replacement was ready: 0.10s 0.20s 0.20s",
		"fast server, open connection: 3.10s 9.00s 9.00s; after the replacement was ready: 0.30s 7.10s 7.10s",
	} {
		if !strings.Contains(notes, want) {
			t.Errorf("the notes lack %q: %s", want, notes)
		}
	}
}

func TestNearestRanks(t *testing.T) {
	var values []float64
	for v := 20.0; v >= 1; v-- {
		values = append(values, v)
	}
	for n, want := range map[int][3]float64{1: {20, 20, 20}, 2: {19, 20, 20}, 20: {10, 19, 20}} {
		q := nearestRanks(values[:n])
		if *q.P50 != want[0] || *q.P95 != want[1] || *q.Max != want[2] {
			t.Errorf("of %v: %v %v %v, want %v", values[:n], *q.P50, *q.P95, *q.Max, want)
		}
	}
}

func TestRejectsInvalidConfig(t *testing.T) {
	for want, cfg := range map[string]Config{
		"agents 2: must be 3 to 100": {Agents: 2, Rounds: 1},
		"pods 101: must be 1 to 100": {Agents: 3, Pods: 101, Rounds: 1},
		"rounds 0: must be 1 to 100": {Agents: 3},
		"at most once":               {Agents: 3, Rounds: 1, Kinds: []string{LossKill, LossKill}},
	} {
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
