package verdict

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
)

// shopAndDatabase returns a world with the checks db and shop, which are Up.
func shopAndDatabase(t *testing.T, dependsOn string) *world {
	w := newWorld(t, "", "", "")
	w.apply("db", 1)
	w.apply("shop", 1, func(c *check.Check) { c.Spec.DependsOn = dependsOn })
	w.cast(idOf("db", 0), "PPP")
	w.cast(idOf("shop", 0), "PPP")
	w.skip(time.Second)
	return w
}

func TestDependsOnChangesNoRecordOfATargetThatAnswers(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		with, without := shopAndDatabase(t, "db"), shopAndDatabase(t, "")
		for range 15 {
			db := rapid.SampledFrom([]string{"SSS", "TTT", "PPP", "EEE", "TPP", "---"}).Draw(r, "db")
			// Only the third node may get no answer, so each quorum has one that does.
			shop := rapid.StringMatching("[SPW]{2}[SPWTFE-]").Draw(r, "shop")
			pause := time.Duration(rapid.IntRange(1, 50).Draw(r, "seconds")) * time.Second
			for _, w := range []*world{with, without} {
				w.cast(idOf("db", 0), db)
				w.cast(idOf("shop", 0), shop)
				w.skip(pause)
			}
		}
		if diff := cmp.Diff(without.table.Record(idOf("shop", 0)), with.table.Record(idOf("shop", 0))); diff != "" {
			r.Fatalf("-without +with:\n%s", diff)
		}
	})
}

func TestTargetIsUnknownFromItsFirstFailureUntilItAnswersANode(t *testing.T) {
	w := shopAndDatabase(t, "db")
	began := w.now
	w.cast(idOf("shop", 0), "TTF")
	w.skip(20 * time.Second)
	w.cast(idOf("db", 0), "TTT")
	w.skip(time.Second)
	if since := w.want("shop", check.Unknown, check.ReasonDependency).Since; !since.Equal(began) {
		t.Errorf("Unknown since %v, want %v", since, began)
	}
	w.cast(idOf("shop", 0), "TTS")
	w.want("shop", check.Down, check.ReasonTimeout)
}

func TestDependencyThatNoNodeCanProbeHidesNoShortOutage(t *testing.T) {
	for _, dependency := range []string{"db", "job"} {
		w := shopAndDatabase(t, dependency)
		addPushCheck(w.table, "job", "", w.now)
		w.cast(idOf("db", 0), "EEE")
		for _, votes := range []string{"FFF", "FFF", "PPP"} {
			w.cast(idOf("shop", 0), votes)
			w.skip(2 * time.Second)
		}
		w.wantVerdicts("shop", "[Up Down Up]")
	}
}
