package checks

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestPathsOfNodesAndOutpostsAreStoredForTheNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		for _, name := range []string{"outpost1", "outpost2", "outpost3"} {
			f.connect(name, &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckTrace: true})
		}
		f.apply()
		f.locked(func() { f.silent = true })
		f.fail(true)
		f.sleep(3 * time.Second)
		before := f.want(check.Down)
		f.stop()
		f.startCoordinator()
		after := f.want(check.Down)
		same := func(a, b check.NodeVote) bool {
			return a.Path.Time.Equal(b.Path.Time) && slices.Equal(a.Path.Hops, b.Path.Hops)
		}
		if before.LastHop != "10.80.5.1" || after.LastHop != before.LastHop || !slices.EqualFunc(before.Votes, after.Votes, same) {
			t.Errorf("got %+v, and then %+v", before, after)
		}
	})
}

func TestLargeRecordLosesItsOldestPathsBeforeAnyVote(t *testing.T) {
	path := &check.Path{Hops: slices.Repeat([]check.PathHop{{Address: "2001:db8:1111:2222:3333:4444:5555:6666"}}, check.MaxPathHops)}
	votes := slices.Repeat([]check.NodeVote{{Node: "n", Path: path}}, 3)
	shared := slices.Repeat([]check.Transition{{Verdict: check.Down, Votes: votes}}, 5)
	got := fit(&check.TargetRecord{Transitions: shared}).Transitions
	if len(got[0].Votes) != 3 || got[0].Votes[0].Path != nil || got[4].Votes[0].Path == nil {
		t.Errorf("got %+v", got)
	}
	if shared[0].Votes[0].Path == nil {
		t.Error("the table's record was changed")
	}
}
