package probes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// A write may fail, succeed, or succeed without an answer. Its changes are then written again,
// together with newer ones.
func TestRepeatedWritesStoreTheLastChangesOfEachProbeOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var record, unstored []spec.VerdictChange
		want := map[spec.ProbeKind][]spec.VerdictChange{}
		for i := range rapid.IntRange(0, 60).Draw(t, "changes") {
			kind := rapid.SampledFrom(spec.ProbeKinds[:]).Draw(t, "kind")
			c := spec.VerdictChange{Time: time.Unix(int64(i*7%61), 0), Kind: kind} // the clock jumps back and forth
			unstored = merge(unstored, c)
			want[kind] = append(want[kind][max(0, len(want[kind])-spec.MaxVerdictChanges+1):], c)
			switch rapid.SampledFrom([]string{"failed", "stored", "unknown"}).Draw(t, "write") {
			case "stored":
				record, unstored = merge(record, unstored...), nil
			case "unknown":
				record = merge(record, unstored...)
			}
		}
		got := map[spec.ProbeKind][]spec.VerdictChange{}
		for _, c := range merge(record, unstored...) {
			got[c.Kind] = append(got[c.Kind], c)
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}

func TestTheRecordOfTheLargestPodFitsAndHasEveryVerdict(t *testing.T) {
	cause := &spec.Attempt{Start: time.Now(), Duration: time.Hour, CPU: time.Hour, Lag: time.Hour, Output: strings.Repeat("x", 1024)}
	cause = cause.AsCause()
	var all []spec.VerdictChange
	for container := range spec.MaxContainers {
		for _, kind := range spec.ProbeKinds {
			for epoch := range int64(spec.MaxVerdictChanges) {
				all = append(all, spec.VerdictChange{
					Time: time.Now(), Container: fmt.Sprintf("%063d", container), Kind: kind, Cause: cause, Node: strings.Repeat("n", 253), Epoch: epoch,
				})
			}
		}
	}
	record, latest := &spec.ProbeRecord{Changes: merge(nil, all...)}, 0
	for _, c := range record.Changes {
		if c.Epoch == spec.MaxVerdictChanges-1 {
			latest++
		}
	}
	data, err := wire.Codec{}.Encode(record)
	want := spec.MaxContainers * len(spec.ProbeKinds)
	if err != nil || len(data) > store.MaxValueBytes || len(record.Changes) > 1000 || latest != want {
		t.Errorf("%d changes in %d bytes with %d latest verdicts (want %d): %v", len(record.Changes), len(data), latest, want, err)
	}
}

func TestChangesThatArriveDuringAWriteStayUnstored(t *testing.T) {
	table := New()
	table.Declare("u1", web, "node-1", 7, []spec.ProbeState{{ID: live}})
	h := table.Handle(Key{live, 7})
	table.SetVerdict(h, &spec.ProbeState{Verdict: spec.ResultFailure, Since: t0})
	writing := table.Unstored("u1")
	table.SetVerdict(h, &spec.ProbeState{Verdict: spec.ResultSuccess, Since: t0.Add(time.Second)})
	table.Release(writing)
	if u := table.Unstored("u1"); u == nil || u.changes[len(u.changes)-1].Verdict != spec.ResultSuccess {
		t.Errorf("unstored: %+v, want the success", u)
	}
}

func TestAPodThatSetStaleMissedIsCorrectedByItsNextDeclaration(t *testing.T) {
	table := New()
	table.Declare("u1", web, "node-1", 7, []spec.ProbeState{{ID: live}})
	table.SetStale("node-1", false, nil)
	table.Declare("u1", web, "node-1", 7, []spec.ProbeState{{ID: live}})
	if rows := table.List(Filter{}); rows[0].Stale {
		t.Errorf("%+v, want a verdict that is not stale", rows)
	}
}

func TestARestartedAgentDoesNotReplaceAnEqualVerdict(t *testing.T) {
	table := New()
	table.Declare("u1", web, "node-1", 7, []spec.ProbeState{{ID: live, Verdict: spec.ResultFailure, Since: t0}})
	table.SetVerdict(table.Handle(Key{live, 7}),
		&spec.ProbeState{Verdict: spec.ResultFailure, Since: t0.Add(time.Hour), Reason: spec.ReasonAgentRestarted})
	if rows, u := table.List(Filter{}), table.Unstored("u1"); !rows[0].Since.Equal(t0) || u != nil {
		t.Errorf("%+v and the change %+v, want the old time and no change", rows, u)
	}
}

func TestLongTextsFromAnAgentAreCutOff(t *testing.T) {
	table, id := New(), spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}
	table.Declare("u", spec.ObjectName{Name: "p"}, "n", 1, []spec.ProbeState{{ID: id}})
	long := strings.Repeat("x", 1<<20)
	a := &spec.Attempt{Start: time.Now(), Instance: long, Output: long, HTTPStatus: 401}
	table.SetVerdict(table.Handle(Key{id, 1}), &spec.ProbeState{Since: a.Start, ErroredReason: long, Last: a, Cause: a})
	r := table.List(Filter{})[0]
	if r.Last.HTTPStatus != 401 {
		t.Errorf("the last attempt has the HTTP status %d, want 401", r.Last.HTTPStatus)
	}
	for _, text := range []string{r.ErroredReason, r.Last.Instance, r.Last.Output, r.Cause.Output} {
		if text == "" || len(text) > maxText {
			t.Errorf("a text has %d bytes, want 1 to %d", len(text), maxText)
		}
	}
}

func TestRestartsOfTheAgentKeepTheLastUnreadiness(t *testing.T) {
	change := func(second int64, verdict spec.Result, reason spec.VerdictReason) spec.VerdictChange {
		return spec.VerdictChange{Time: time.Unix(second, 0), Kind: spec.Readiness, Verdict: verdict, Reason: reason}
	}
	unready := []spec.VerdictChange{change(1, spec.ResultFailure, spec.ReasonThreshold), change(2, spec.ResultSuccess, spec.ReasonThreshold)}
	record := unready
	var unstored []spec.VerdictChange // no write gets an answer, so each repeats the earlier changes
	for second := int64(10); second < 50; second += 2 {
		unstored = merge(unstored,
			change(second, spec.ResultUnknown, spec.ReasonAgentRestarted), change(second+1, spec.ResultSuccess, spec.ReasonThreshold))
		record = merge(record, unstored...)
	}
	record = merge(record, unstored...)
	if !reflect.DeepEqual(record[:2], unready) || !reflect.DeepEqual(record[2:], unstored[2:]) {
		t.Errorf("got %v, want the unreadiness and the last 8 changes", record)
	}
}
