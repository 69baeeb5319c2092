package checks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// failure returns a failing vote for a handle.
func failure(handle uint64) []check.VoteReport {
	attempt := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeFailure, Reason: check.ReasonRefused}
	return []check.VoteReport{{Handle: handle, Vote: check.VoteFail, Since: attempt.Time, Attempt: attempt}}
}

func (c *rawCall) report(reports, trials []check.VoteReport) {
	c.send(wire.VoteRequestToProto(reports, trials, time.Now()))
}

func TestOnlyTheCurrentStreamOfItsNodeAnswersAnAssignmentOrATrial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		replaced, current, stranger := f.open("n1"), f.open("n1"), f.open("n2")
		tried := make(chan []check.Result, 1)
		go func() {
			results, _ := f.Try(t.Context(), newCheck(), TryOptions{})
			tried <- results
		}()
		synctest.Wait()
		for _, call := range []*rawCall{replaced, stranger, current} {
			call.report(failure(1), slices.Repeat(failure(1), wire.MaxVoteReports))
			voted, answered := f.Targets(shop)[0].Verdict == check.Down, len(tried) > 0
			if want := call == current; voted != want || answered != want {
				t.Errorf("voted %t, answered %t, want %t", voted, answered, want)
			}
		}
	})
}

func TestVoteCountsOnlyWhileItsNodeIsConnectedAndReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3", "n4")
		f.apply(func(c *check.Check) { c.Spec.From.Nodes = 4 })
		f.agents["n1"].disconnect()
		f.put(store.Key{Family: store.NodeStatus, Name: "n2"}, &spec.NodeStatus{Verdict: spec.VerdictUnreachable})
		f.put(store.Key{Family: store.NodeInfo, Name: "n3"}, nil)
		offline := failure(1)
		f.sleep(time.Second)
		f.open("n4").report(offline, nil)
		votes := f.Targets(shop)[0].Votes
		if len(votes) != 3 || slices.ContainsFunc(votes, func(v check.NodeVote) bool { return v.Vote != check.VoteMissing }) {
			t.Errorf("got %+v", votes)
		}
	})
}

func TestVoteOfAPartitionedNodeCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		f.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: spec.VerdictPartitioned})
		f.sleep(time.Second)
		f.open("n1").report(failure(1), nil)
		if votes := f.Targets(shop)[0].Votes; len(votes) != 1 || votes[0].Vote != check.VoteFail {
			t.Errorf("got %+v", votes)
		}
	})
}

func TestReportsLeaveChangesOfOtherNodesToOneSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leaving := []string{"n1", "n2", "n3"}
		f := start(t, leaving...)
		call := f.open("n4")
		f.sleep(time.Second / 2) // between two ticks
		unsynced := func() int {
			f.Checks.mu.Lock()
			defer f.Checks.mu.Unlock()
			return len(f.staleNodes)
		}
		for _, node := range leaving {
			f.agents[node].disconnect()
			synctest.Wait()
			call.report(nil, nil)
		}
		if got := unsynced(); got != len(leaving) {
			t.Errorf("%d nodes wait for the sync, want all", got)
		}
		f.sleep(syncPause)
		if got := unsynced(); got != 0 {
			t.Errorf("%d nodes still wait after the pause", got)
		}
	})
}

func TestStreamWithoutChecksHasTwoGoroutinesAndOneMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.sleep(time.Second)
		const streams = 50
		before := runtime.NumGoroutine()
		var calls []*rawCall
		for i := range streams {
			node := fmt.Sprint("idle", i)
			f.put(store.Key{Family: store.NodeInfo, Name: node}, &spec.NodeInfo{})
			calls = append(calls, f.open(node))
		}
		if added := runtime.NumGoroutine() - before; added > 2*streams+streams/2 {
			t.Errorf("%d streams have %d goroutines", streams, added)
		}
		if got := calls[0].responses.Load(); got != 1 {
			t.Errorf("the first stream got %d messages", got)
		}
	})
}

func TestFailingVoteTriggersTheOtherNodesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		f.apply()
		f.locked(func() { f.agents["n2"].triggers = nil })
		f.open("n1").report(failure(1), nil)
		f.Try(t.Context(), newCheck(), TryOptions{}) // it causes a further message
		f.locked(func() {
			if got := f.agents["n2"].triggers; !slices.Equal(got, []uint64{1}) {
				t.Errorf("got the triggers %v", got)
			}
		})
	})
}

func TestNodeLosesARecreatedCheckAndGetsTheNewOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		f.apply(func(c *check.Check) { c.UID = "second" })
		if got := f.agents["n1"].checks; len(got) != 1 || got["second"] == nil {
			t.Errorf("got %v", got)
		}
	})
}

func TestSecretValuesOfACheckAreLimitedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(func(c *check.Check) {
			c.Spec.Probe.HTTP = &check.HTTP{}
			for _, name := range []string{"a", "b", "c"} {
				secret := &spec.Secret{Data: map[string][]byte{"key": make([]byte, maxSecretBytes/2)}}
				f.put(store.Key{Family: store.Secrets, Namespace: shop.Namespace, Name: name}, secret)
				header := check.Header{Name: name, Secret: &check.SecretKeyRef{Name: name, Key: "key"}}
				c.Spec.Probe.HTTP.Headers = append(c.Spec.Probe.HTTP.Headers, header)
			}
		})
		if n := len(f.agents["n1"].checks["uid"].GetSecrets()); n != 2 {
			t.Errorf("the node got %d values, want 2", n)
		}
	})
}

func TestUnansweredTrialsAreLimitedAndThenForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.sleep(time.Second)
		f.open("n1")
		for range maxTrialAttempts / MaxTrialTargets {
			go f.Try(t.Context(), newCheck(manyTargets(MaxTrialTargets)), TryOptions{})
		}
		synctest.Wait()
		for _, want := range []error{ErrTooManyTrials, nil} {
			if _, err := f.Try(t.Context(), newCheck(), TryOptions{}); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			f.sleep(10 * time.Second)
		}
	})
}

func TestOutpostIsNotRegisteredWithALargeHelloOrAfterItsDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		for node, version := range map[string]string{"outpost-large": strings.Repeat("1", maxHello), "outpost-deleted": "1"} {
			f.locked(func() { f.revoked = "" })
			call := f.open(node)
			f.locked(func() { f.revoked = "outpost-deleted" })
			err := call.send(&agentv1.VoteRequest{Outpost: &musterv1.NodeInfo{Version: version}})
			if err == nil || f.cache.View().Len(store.NodeInfo) != 0 {
				t.Errorf("%s was registered: %v", node, err)
			}
		}
	})
}

func TestTailGetsOnlyNewAttemptsAtItsTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(manyTargets(2))
		call := f.open("n1")
		got := map[verdict.TargetID]int{}
		want := map[verdict.TargetID]int{{Check: shop}: 2, {Check: shop, URL: shopURL}: 1}
		foreign := verdict.TargetID{Check: spec.ObjectName{Namespace: "other", Name: shop.Name}}
		for _, id := range append(slices.Collect(maps.Keys(want)), foreign) {
			go f.Tail(t.Context(), id, func(results []check.Result, _ uint64) error {
				f.locked(func() { got[id] += len(results) })
				return nil
			})
		}
		synctest.Wait()
		reports := slices.Concat(failure(1), failure(1), failure(2), failure(3))
		reports[0].Resent = true
		call.report(reports, nil)
		if !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestWatchGetsTheChangesOfItsChecksUntilItClosesOrFallsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(manyTargets(2))
		call := f.open("n1")
		current := ordered.Values(f.IDs(ordered.Range{}))
		watch := f.Watch(func(name spec.ObjectName) bool { return name == shop })
		other := f.Watch(func(name spec.ObjectName) bool { return name != shop })
		closed := f.Watch(func(spec.ObjectName) bool { return true })
		closed.Close()
		want := func(watch *Watch, wantErr error, ids ...verdict.TargetID) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if got, err := watch.Next(ctx); !errors.Is(err, wantErr) || !slices.Equal(slices.Collect(maps.Keys(got)), ids) {
				t.Errorf("got %d targets and %v, want %v and %v", len(got), err, ids, wantErr)
			}
		}
		for i := range uint64(2) {
			call.report(failure(i+1), nil)
			want(watch, nil, current[i])
		}
		want(other, context.DeadlineExceeded)
		want(closed, context.DeadlineExceeded)
		if testing.Short() {
			return // the rest adds 200,000 changes
		}
		f.Do(func(*verdict.Table, time.Time) {
			for i := range 2*check.MaxClusterTargets + 2 {
				watch.add(verdict.TargetID{Check: shop, URL: fmt.Sprint(i)})
			}
		})
		want(watch, ErrTooSlow)
	})
}
