package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

var id = spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}

func starts(as []spec.Attempt) (text string) {
	for _, a := range as {
		text += fmt.Sprint(a.Start.Unix(), " ")
	}
	return text
}

func TestTheNewestAttemptsAreKeptOldestFirst(t *testing.T) {
	h := New(nil)
	if got := h.Last(id, 5); len(got) != 0 {
		t.Errorf("attempts of an unknown probe: %v", got)
	}
	for i := range 3 {
		h.Add(id, spec.Attempt{Start: time.Unix(int64(i), 0)})
	}
	for n, want := range map[int]string{0: "", 2: "1 2 ", 3: "0 1 2 ", 100: "0 1 2 "} {
		if got := starts(h.Last(id, n)); got != want {
			t.Errorf("last %d: %q, want %q", n, got, want)
		}
	}
	for i := range 3 * RingSize {
		h.Add(id, spec.Attempt{Start: time.Unix(int64(i), 0)})
	}
	if got := h.Last(id, 10*RingSize); len(got) != RingSize || got[0].Start.Unix() != 2*RingSize ||
		got[RingSize-1].Start.Unix() != 3*RingSize-1 {
		t.Errorf("%d kept: %s", len(got), starts(got))
	}
}

func TestOutputsAreCutToTheirBound(t *testing.T) {
	h := New(nil)
	h.Add(id, spec.Attempt{Output: strings.Repeat("x", MaxOutput+1)})
	h.Add(id, spec.Attempt{Output: "short"})
	if got := h.Last(id, 2); len(got[0].Output) != MaxOutput || got[1].Output != "short" {
		t.Errorf("%d bytes, then %q", len(got[0].Output), got[1].Output)
	}
}

func TestForgetRemovesOnlyThatProbe(t *testing.T) {
	h := New(nil)
	other := id
	other.Kind = spec.Readiness
	h.Add(id, spec.Attempt{})
	h.Add(other, spec.Attempt{})
	h.Forget(id)
	if len(h.Last(id, 1)) != 0 || len(h.Last(other, 1)) != 1 || len(h.rings) != 1 {
		t.Errorf("%d probes are kept", len(h.rings))
	}
}

func TestLastReturnsCopy(t *testing.T) {
	h := New(nil)
	h.Add(id, spec.Attempt{Start: time.Unix(1, 0)})
	got := h.Last(id, 1)
	for i := range RingSize {
		h.Add(id, spec.Attempt{Start: time.Unix(int64(100+i), 0)})
	}
	if got[0].Start.Unix() != 1 {
		t.Errorf("the attempt changed to %v", got[0].Start)
	}
}

func TestUsageIncludesOverwrittenAttempts(t *testing.T) {
	h := New(nil)
	for range 10 * RingSize {
		h.Add(id, spec.Attempt{CPU: time.Millisecond})
		h.Add(id, spec.Attempt{CPU: -1})
	}
	if cpu, n := h.Usage(id); cpu != 10*RingSize*time.Millisecond || n != 10*RingSize {
		t.Errorf("%v in %d attempts, want %v in %d", cpu, n, 10*RingSize*time.Millisecond, 10*RingSize)
	}
	h.Forget(id)
	if cpu, n := h.Usage(id); cpu != 0 || n != 0 {
		t.Errorf("after Forget: %v in %d attempts", cpu, n)
	}
}

// After any sequence of operations, History.Last must return the attempts that were added. A
// probe's output must be freed once no stored attempt refers to it.
func TestHistoryReturnsAddedAttempts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := New(nil)
		ids := []spec.ProbeID{{PodUID: "u"}, {PodUID: "v"}, {PodUID: "w", Kind: spec.Startup}}
		added := map[spec.ProbeID][]spec.Attempt{}
		second, instances := int64(0), map[spec.ProbeID]int{}
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			id := rapid.SampledFrom(ids).Draw(t, "probe")
			if rapid.IntRange(0, 60).Draw(t, "forget") == 0 {
				h.Forget(id)
				delete(added, id)
				continue
			}
			if rapid.IntRange(0, 3).Draw(t, "restart") == 0 {
				instances[id]++
			}
			second++
			a := spec.Attempt{
				Start: time.Unix(second, second), Outcome: spec.OutcomeFailure, Result: spec.ResultFailure,
				Duration: time.Duration(rapid.IntRange(0, 1<<20).Draw(t, "took")) * time.Microsecond, CPU: -1, Lag: -1,
				Instance: fmt.Sprint(instances[id]), Output: rapid.SampledFrom([]string{"", "a", "b", "c"}).Draw(t, "output"),
				HTTPStatus: rapid.Int32Range(0, 999).Draw(t, "status"), Answer: rapid.SampledFrom([]string{"", "a", "z"}).Draw(t, "answer"),
			}
			if rapid.Bool().Draw(t, "measured") {
				a.CPU, a.Lag = 3*time.Microsecond, 0
			}
			h.Add(id, a)
			added[id] = append(added[id], a)
		}
		texts := map[string]bool{}
		for _, id := range ids {
			want := added[id][max(0, len(added[id])-RingSize):]
			for _, a := range want {
				if a.Output != "" {
					texts[a.Output] = true
				}
			}
			if diff := cmp.Diff(want, h.Last(id, 100), cmpopts.EquateEmpty()); diff != "" {
				t.Fatal(diff)
			}
		}
		if len(h.outputs.numbers) != len(texts) || h.outputs.bytes != len(texts) {
			t.Fatalf("%d texts in %d bytes, want %d", len(h.outputs.numbers), h.outputs.bytes, len(texts))
		}
		for _, id := range ids {
			h.Forget(id)
		}
		if h.answers.bytes != 0 {
			t.Fatalf("%d bytes of answers remain without a probe", h.answers.bytes)
		}
	})
}

func TestOutputsOfANodeAreBounded(t *testing.T) {
	h := New(nil)
	long := strings.Repeat("x", MaxOutput-8)
	probe := func(i int) spec.ProbeID { return spec.ProbeID{PodUID: fmt.Sprint(i / RingSize)} }
	for i := range MaxOutputs/MaxOutput + 100 {
		h.Add(probe(i), spec.Attempt{Output: fmt.Sprintf("%08d", i) + long})
	}
	if got := h.Last(probe(0), 1)[0].Output; !strings.HasPrefix(got, "0000") {
		t.Errorf("the first: %.20q", got)
	}
	last := probe(MaxOutputs/MaxOutput + 99)
	if got := h.Last(last, 1)[0].Output; got != LostOutput {
		t.Errorf("the last: %.20q", got)
	}
	h.Forget(probe(0))
	h.Add(last, spec.Attempt{Output: "there is room again"})
	if got := h.Last(last, 1)[0].Output; got != "there is room again" {
		t.Errorf("after space was freed: %.20q", got)
	}
}

func BenchmarkAdd(b *testing.B) {
	h := New(nil)
	ids := make([]spec.ProbeID, 10000)
	for i := range ids {
		ids[i] = spec.ProbeID{PodUID: fmt.Sprint(i), Container: "c"}
	}
	a := spec.Attempt{Start: time.Unix(1, 0), Outcome: spec.OutcomeSuccess, Output: "ok", Instance: "process://u/c/0-1"}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		h.Add(ids[i%len(ids)], a)
	}
}
