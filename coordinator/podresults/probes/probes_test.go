package probes

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/spec"
)

var (
	web  = spec.ObjectName{Namespace: "default", Name: "web"}
	live = spec.ProbeID{PodUID: "u1", Container: "c", Kind: spec.Liveness}
	t0   = time.Unix(1000, 0)
)

func declareProbes(t *Table, epoch int64, ids ...spec.ProbeID) {
	var ps []spec.ProbeState
	for _, id := range ids {
		ps = append(ps, spec.ProbeState{ID: id, Period: time.Second})
	}
	t.Declare("u1", web, "node-1", epoch, ps)
}

func observe(t *Table, k Key, a spec.Attempt) {
	h := t.Handle(k)
	t.Observe(func(yield func(Handle, *spec.Attempt) bool) { yield(h, &a) })
}

var all = Filter{}

func TestUpdatesForOldEpochAreIgnored(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	table.SetVerdict(table.Handle(Key{live, 6}), &spec.ProbeState{Verdict: spec.ResultFailure})
	observe(table, Key{live, 6}, spec.Attempt{Start: t0, Result: spec.ResultFailure})
	if r := table.List(all)[0]; r.Verdict != spec.ResultUnknown || r.Last != nil {
		t.Errorf("row = %+v, want the update to be ignored", r)
	}
}

func TestNewEpochResetsProbeState(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	table.SetVerdict(table.Handle(Key{live, 7}), &spec.ProbeState{Verdict: spec.ResultSuccess, Since: t0})
	declareProbes(table, 7, live)
	if r := table.List(all)[0]; r.Verdict != spec.ResultSuccess {
		t.Errorf("verdict = %v after the same declaration, want success", r.Verdict)
	}
	declareProbes(table, 8, live)
	if r := table.List(all)[0]; r.Verdict != spec.ResultUnknown {
		t.Errorf("verdict = %v after a new epoch, want unknown", r.Verdict)
	}
}

func TestOnlyTheLastEightAttemptsAreKept(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	for i := range 11 {
		observe(table, Key{live, 7}, spec.Attempt{Start: t0.Add(time.Duration(i) * time.Second), Result: spec.ResultSuccess})
	}
	got := table.Recent(live)
	if len(got) != RingSize || !got[0].Start.Equal(t0.Add(3*time.Second)) || !got[RingSize-1].Start.Equal(t0.Add(10*time.Second)) {
		t.Errorf("recent = %v, want attempts 3 to 10", got)
	}
	if r := table.List(all)[0]; r.RunLength != 11 || table.TotalAttempts() != 11 {
		t.Errorf("run length = %d, %d taken; want 11 of both", r.RunLength, table.TotalAttempts())
	}
}

func TestSubscriberSeesVerdictChangesAndDeletions(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	sub := table.Subscribe(all)
	rows := sub.Take(10)
	defer sub.Close()
	if len(rows) != 1 {
		t.Fatalf("rows = %v, want one", rows)
	}
	table.SetVerdict(table.Handle(Key{live, 7}), &spec.ProbeState{Verdict: spec.ResultFailure, Since: t0})
	table.SetVerdict(table.Handle(Key{live, 7}), &spec.ProbeState{Verdict: spec.ResultFailure, Since: t0})
	table.Forget("u1", 6)
	if c := sub.Take(10); len(c) != 1 || c[0].Type != Modified || c[0].Row.Verdict != spec.ResultFailure {
		t.Errorf("changes = %+v, want one failure: a repeated verdict and a Forget for an old epoch must have no effect", c)
	}
	table.Forget("u1", 7)
	if c := sub.Take(10); len(c) != 1 || c[0].Type != Deleted {
		t.Errorf("later changes = %+v, want one deletion", c)
	}
	if len(table.List(all)) != 0 {
		t.Errorf("rows %v; want none", table.List(all))
	}
}

func TestSubscriberGetsOnlyMatchingRows(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	failing := Filter{Namespace: "default", Pod: "web", Node: "node-1", Match: func(r *Row) bool { return r.Verdict == spec.ResultFailure }}
	sub := table.Subscribe(failing)
	rows := sub.Take(10)
	defer sub.Close()
	elsewhere := []*Subscription{}
	for _, f := range []Filter{{Namespace: "other"}, {Pod: "other"}, {Node: "node-2"}} {
		s := table.Subscribe(f)
		defer s.Close()
		elsewhere = append(elsewhere, s)
	}
	if len(rows) != 0 {
		t.Errorf("rows %v, want none", rows)
	}
	var got []ChangeType
	take := func() {
		for _, c := range sub.Take(10) {
			got = append(got, c.Type)
		}
	}
	for i, v := range []spec.Result{
		spec.ResultSuccess, spec.ResultFailure, spec.ResultFailure, spec.ResultSuccess, spec.ResultUnknown, spec.ResultFailure,
	} {
		table.SetVerdict(table.Handle(Key{live, 7}), &spec.ProbeState{Verdict: v, Since: t0.Add(time.Duration(i) * time.Second)})
		take()
	}
	table.Forget("u1", 7)
	take()
	if want := []ChangeType{Added, Modified, Deleted, Added, Deleted}; !slices.Equal(got, want) {
		t.Errorf("changes %v, want %v", got, want)
	}
	for _, s := range elsewhere {
		if len(s.C()) > 0 {
			t.Errorf("the subscriber with filter %+v received %+v", s.filter, s.Take(10))
		}
	}
}

func TestPagesHaveEveryRowOnce(t *testing.T) {
	table := New()
	var want []spec.ProbeID
	for i := range 10 {
		uid := fmt.Sprint("u", i)
		id := spec.ProbeID{PodUID: uid, Container: "c", Kind: spec.Liveness}
		table.Declare(uid, spec.ObjectName{Namespace: "default", Name: fmt.Sprint("pod-", i)},
			fmt.Sprint("n", i%2), 1, []spec.ProbeState{{ID: id}})
		if i%2 == 0 {
			want = append(want, id)
		}
	}
	var got []spec.ProbeID
	last := ""
	for {
		rows := nextPage(table, Filter{Node: "n0"}, &last, 2)
		if len(rows) == 0 {
			break
		}
		for _, r := range rows {
			got = append(got, r.ID)
		}
		if len(got) == 2 { // add one pod and remove another between pages
			table.Declare("new", spec.ObjectName{Namespace: "default", Name: "pod-0a"}, "n0",
				1, []spec.ProbeState{{ID: spec.ProbeID{PodUID: "new"}}})
			table.Forget("u8", 1)
			want = slices.Delete(want, 4, 5)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOrderCountsAndPagingSurviveChurn(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, there := New(), map[string]bool{}
		verdict := func(t *rapid.T) spec.Result { return spec.Result(rapid.IntRange(0, 2).Draw(t, "verdict")) }
		epoch := func(t *rapid.T) int64 { return rapid.Int64Range(1, 2).Draw(t, "epoch") }
		key := func(r *Row) string {
			return fmt.Sprint(r.Pod.Name, "/", r.ID.PodUID, "/", r.ID.Container, "/", uint8(r.ID.Kind))
		}
		t.Repeat(map[string]func(*rapid.T){
			"come": func(t *rapid.T) {
				n := rapid.IntRange(0, 99).Draw(t, "pod")
				uid := fmt.Sprintf("u%02d", n)
				var states []spec.ProbeState
				for _, c := range []string{"b", "a"} {
					for _, kind := range spec.ProbeKinds {
						states = append(states, spec.ProbeState{ID: spec.ProbeID{PodUID: uid, Container: c, Kind: kind}, Verdict: verdict(t)})
					}
				}
				table.Declare(uid, spec.ObjectName{Name: fmt.Sprint("pod-", n%7)}, "n1", epoch(t), states)
				there[uid] = true
			},
			"speak": func(t *rapid.T) {
				id := spec.ProbeID{PodUID: fmt.Sprintf("u%02d", rapid.IntRange(0, 99).Draw(t, "pod")), Container: "a", Kind: spec.Liveness}
				table.SetVerdict(table.Handle(Key{id, epoch(t)}), &spec.ProbeState{Verdict: verdict(t)})
			},
			"go": func(t *rapid.T) {
				uid := fmt.Sprintf("u%02d", rapid.IntRange(0, 99).Draw(t, "pod"))
				table.Forget(uid, 2)
				delete(there, uid)
			},
			"": func(t *rapid.T) {
				if rapid.Bool().Draw(t, "skip checks") {
					return
				}
				var all []string
				verdicts := map[spec.Result]int{}
				for _, r := range table.List(Filter{}) {
					all = append(all, key(&r))
					verdicts[r.Verdict]++
				}
				for _, v := range []spec.Result{spec.ResultUnknown, spec.ResultSuccess, spec.ResultFailure} {
					if table.Count(v) != verdicts[v] {
						t.Fatalf("%d probes are counted as %v, and there are %d", table.Count(v), v, verdicts[v])
					}
				}
				if len(all) != 6*len(there) || !slices.IsSorted(all) {
					t.Fatalf("%d rows of %d pods: %v", len(all), len(there), all)
				}
				var paged []string
				for last := ""; ; {
					rows := nextPage(table, Filter{}, &last, 4)
					if len(rows) == 0 {
						break
					}
					for _, r := range rows {
						paged = append(paged, key(&r))
					}
				}
				if !slices.Equal(paged, all) {
					t.Fatalf("paged %v, unpaged %v", paged, all)
				}
			},
		})
	})
}

// nextPage returns up to size rows after the key last, and advances that key.
func nextPage(table *Table, f Filter, last *string, size int) (rows []Row) {
	for key, row := range table.Scan(f, *last) {
		if len(rows) == size {
			break
		}
		rows = append(rows, row)
		*last = key
	}
	return rows
}

func TestSlowSubscriberGetsLatestStateOnce(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	sub := table.Subscribe(all)
	if sub.Synced() {
		t.Error("synced before the initial rows were taken")
	}
	if c := sub.Take(10); len(c) != 1 || c[0].Type != Added || !sub.Synced() {
		t.Errorf("initial changes %+v, want the existing row", c)
	}
	say := func(id spec.ProbeID, v spec.Result, at int) {
		table.SetVerdict(table.Handle(Key{id, 7}), &spec.ProbeState{Verdict: v, Since: t0.Add(time.Duration(at) * time.Second)})
	}
	for i := range 5000 {
		say(live, []spec.Result{spec.ResultFailure, spec.ResultSuccess}[i%2], i)
	}
	declare := func(uid string) spec.ProbeID {
		id := spec.ProbeID{PodUID: uid, Container: "c", Kind: spec.Liveness}
		table.Declare(uid, spec.ObjectName{Namespace: "default", Name: uid}, "node-1", 7, []spec.ProbeState{{ID: id}})
		return id
	}
	say(declare("came"), spec.ResultFailure, 1)
	declare("came-and-went")
	table.Forget("came-and-went", 7)
	table.Forget(live.PodUID, 7)
	declare("came-and-went-again")
	table.Forget("came-and-went-again", 7)
	declare("came-and-went-again")
	if len(sub.C()) != 1 {
		t.Error("the subscriber was not notified")
	}
	first, rest := sub.Take(1), sub.Take(10)
	if len(first) != 1 || first[0].Type != Deleted || first[0].Row.ID != live || first[0].Row.Verdict != spec.ResultSuccess {
		t.Errorf("first change %+v, want the deletion of the first probe", first)
	}
	var got []string
	for _, c := range rest {
		if c.Type != Added {
			t.Errorf("change %+v, want only additions", c)
		}
		got = append(got, fmt.Sprint(c.Row.ID.PodUID, " ", c.Row.Verdict))
	}
	if want := []string{"came " + spec.ResultFailure.String(),
		"came-and-went-again " + spec.ResultUnknown.String()}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if more := sub.Take(10); len(more) != 0 {
		t.Errorf("delivered twice: %+v", more)
	}
}

func TestUpdatesForRemovedProbeAreIgnored(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	late := table.Handle(Key{live, 7})
	sub := table.Subscribe(all)
	defer sub.Close()
	table.Forget("u1", 7)
	declareProbes(table, 7, live)
	sub.Take(10)
	table.SetVerdict(late, &spec.ProbeState{Verdict: spec.ResultFailure, Since: t0})
	if c := sub.Take(10); len(c) != 0 {
		t.Errorf("the subscriber received %+v, want nothing", c)
	}
	if r := table.List(all)[0]; r.Verdict != spec.ResultUnknown {
		t.Errorf("verdict = %v, want unknown", r.Verdict)
	}
}

func TestStalledSubscriberDoesNotRetainRemovedRows(t *testing.T) {
	table := New()
	declareProbes(table, 7, live)
	sub := table.Subscribe(all)
	defer sub.Close()
	for i := range 10_000 {
		uid := fmt.Sprint("came-and-went-", i)
		table.Declare(uid, spec.ObjectName{Namespace: "default", Name: uid}, "n1", 8, []spec.ProbeState{
			{ID: spec.ProbeID{PodUID: uid, Container: "c", Kind: spec.Liveness}},
		})
		table.Forget(uid, 8)
	}
	if n := len(sub.order); n > 4 {
		t.Errorf("%d rows are queued, want at most 4", n)
	}
	if n := len(ordered.Values(table.order.Scan(ordered.Range{}))); n != 1 {
		t.Errorf("the table retains %d pods, want 1", n)
	}
	if got := sub.Take(100); len(got) != 1 || got[0].Type != Added || got[0].Row.ID != live || !sub.Synced() {
		t.Errorf("received %+v, synced %v; want only the existing row", got, sub.Synced())
	}
}

func TestConfirmedRunContinuesWithTheNextAttempt(t *testing.T) {
	for result, want := range map[spec.Result]int32{spec.ResultSuccess: 501, spec.ResultFailure: 1} {
		table, id := New(), spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Readiness}
		table.Declare("u", spec.ObjectName{Name: "p"}, "n", 1, []spec.ProbeState{{ID: id, Verdict: spec.ResultSuccess}})
		h := table.Handle(Key{id, 1})
		table.SetRunLength(h, 500)
		table.Observe(func(yield func(Handle, *spec.Attempt) bool) {
			yield(h, &spec.Attempt{Start: time.Now(), Result: result})
		})
		if got := table.List(Filter{})[0].RunLength; got != want {
			t.Errorf("after a %v, the run has %d attempts, want %d", result, got, want)
		}
	}
}
