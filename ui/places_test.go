package ui

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestOnlyAFailureThatOtherNodesOutvoteCountsAgainstANode(t *testing.T) {
	s := newSnapshot(&copied{objects: objects{
		nodes: parseAll(objectKey[*musterv1.Node], `meta {name: "a"}`, `meta {name: "b"}`),
		targets: parseAll(targetKey,
			`check: "out" verdict: CHECK_VERDICT_DOWN votes [{node: "a" vote: VOTE_FAIL}, {node: "b" vote: VOTE_FAIL}, {vote: VOTE_PASS}]`,
			`check: "partial" verdict: CHECK_VERDICT_UP votes [{node: "a" vote: VOTE_PASS}, {node: "b" vote: VOTE_FAIL}, {vote: VOTE_PASS}]`,
			`check: "alone" verdict: CHECK_VERDICT_UNKNOWN votes {node: "a" vote: VOTE_FAIL}`),
	}}, false, time.Now())
	if a, b := s.VotesOf(s.Nodes[0]), s.VotesOf(s.Nodes[1]); a.Outvoted != 0 || b.Outvoted != 1 {
		t.Errorf("a is outvoted %d times, and b %d times", a.Outvoted, b.Outvoted)
	}
}

func TestAPlaceIsSlowOnlyAfterSeveralSlowAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var millis, attempt atomic.Int64
		current := func() *musterv1.CheckTarget {
			const usual = "vote: VOTE_PASS cause {duration {nanos: 20000000}}"
			return parse[musterv1.CheckTarget](`check: "x" target: "tcp://a:1" verdict: CHECK_VERDICT_UP votes [{node: "a" %s}, {node: "b" %[1]s},
				{node: "c" vote: VOTE_PASS cause {duration {nanos: %d} outcome: PROBE_OUTCOME_SUCCESS time {seconds: %d}}}]`,
				usual, millis.Load()*1e6, attempt.Load())
		}
		millis.Store(20)
		f := newCluster(0, "x")
		f.responses["WatchCheckTargets"] = []proto.Message{&musterv1.WatchCheckTargetsResponse{Type: 1, Target: current()}}
		handle(f, "ListCheckTargets", func(_ context.Context, _ *musterv1.ListCheckTargetsRequest, send func(any) error) {
			send(&musterv1.ListCheckTargetsResponse{Targets: []*musterv1.CheckTarget{current()}})
		})
		s := f.start(t, Config{})
		get(s, "places")
		millis.Store(200)
		for _, want := range []string{"!slow: 200ms", "!slow: 200ms", "slow: 200ms 10×"} {
			attempt.Add(1)
			time.Sleep(30 * time.Second)
			wantWords(t, s, "places", "200ms", want)
		}
	})
}
