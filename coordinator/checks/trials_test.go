package checks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func nodesOf(results []check.Result) (nodes []string) {
	for _, r := range results {
		nodes = append(nodes, r.Node)
	}
	return nodes
}

func usesSecret(c *check.Check) { c.Spec.Probe.TLS = &check.TLS{SecretName: "s"} }

func TestTrialOfAStoredCheckUsesTheNodesOfItsTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3", "n4", "n5")
		f.apply()
		errored := f.Targets(shop)[0].Votes[0].Node // the target gets a fourth node for it
		f.agents[errored].disconnect()
		call := f.open(errored)
		f.sleep(time.Second)
		var handle uint64
		f.Do(func(table *verdict.Table, _ time.Time) {
			_, targets := table.Assignment(errored, shop)
			handle = targets[0].Handle
		})
		attempt := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeErrored, Message: "denied"}
		call.report([]check.VoteReport{{Handle: handle, Vote: check.VoteMissing, Since: attempt.Time, Attempt: attempt}}, nil)
		f.sleep(2 * time.Second)
		var want []string
		for _, vote := range f.Targets(shop)[0].Votes {
			want = append(want, vote.Node)
		}
		slices.Sort(want)
		results, err := f.Try(t.Context(), newCheck(), TryOptions{})
		if got := nodesOf(results); err != nil || len(want) != 4 || !slices.Equal(got, want) {
			t.Errorf("got %v, %v, want the four nodes %v", got, err, want)
		}
	})
}

func TestTrialOnAllNodesObeysTheSelectorAndKeepsSecretsFromOutposts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3", "n4")
		f.connect("outpost", &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}})
		f.put(store.Key{Family: store.NodeInfo, Name: "n2"},
			&spec.NodeInfo{
				CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, Labels: map[string]string{"site": "office"},
			})
		f.sleep(time.Second)
		for want, change := range map[string]func(*check.Check){
			"[n1 n2 n3 n4 outpost]": func(*check.Check) {},
			"[n1 n2 n3 n4]":         usesSecret,
			"[n2]":                  func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{"site": "office"} },
		} {
			if results, err := f.Try(t.Context(), newCheck(change), TryOptions{AllNodes: true}); err != nil || fmt.Sprint(nodesOf(results)) != want {
				t.Errorf("got %v, %v, want %s", nodesOf(results), err, want)
			}
		}
	})
}

func TestTrialWithOnlyOutpostsBlamesTheSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.connect("outpost", &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}})
		f.sleep(time.Second)
		_, err := f.Try(t.Context(), newCheck(usesSecret), TryOptions{})
		if !errors.Is(err, ErrCannotTry) || !strings.Contains(err.Error(), "secretsOnOutposts") || strings.Contains(err.Error(), "handler") {
			t.Errorf("got %v", err)
		}
	})
}

func TestTrialWithTooManyAttemptsStartsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3", "n4")
		f.sleep(time.Second)
		_, err := f.Try(t.Context(), newCheck(manyTargets(251)), TryOptions{AllNodes: true})
		if !errors.Is(err, ErrCannotTry) || f.lastTrial > 0 {
			t.Errorf("got %v after %d attempts", err, f.lastTrial)
		}
		if results, err := f.Try(t.Context(), newCheck(manyTargets(250)), TryOptions{AllNodes: true}); len(results) != maxTrialAttempts {
			t.Errorf("got %d results and %v", len(results), err)
		}
	})
}

func TestTrialWaitsForPathsAndSaysWhyOneIsMissing(t *testing.T) {
	const silent, off = "the node has sent no path in time", check.NoTrace
	for name, c := range map[string]struct {
		traces, asked, attempts bool
		pathAfter, took         time.Duration
		message                 string
	}{
		"a slow trace":        {true, true, true, 40 * time.Second, 40 * time.Second, ""},
		"a lost path":         {true, true, true, time.Hour, trialTraceWait + time.Second, silent},
		"a silent node":       {true, true, false, time.Hour, newCheck().Spec.Probe.Timeout + check.TrialMargin, silent},
		"tracing is off":      {false, true, true, 0, 0, off},
		"an unrequested path": {true, false, true, 0, 0, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			info := &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckTrace: c.traces}
			f.put(store.Key{Family: store.NodeInfo, Name: "n1"}, info)
			call, began := f.open("n1"), time.Now()
			path := &check.Path{Time: began, Address: "10.0.0.1", Hops: []check.PathHop{{TTL: 1, Address: "10.0.0.9"}}}
			var results []check.Result
			var took time.Duration
			go func() {
				got, _ := f.Try(t.Context(), newCheck(), TryOptions{Trace: c.asked})
				f.locked(func() { results, took = got, time.Since(began) })
			}()
			synctest.Wait()
			if c.attempts && c.pathAfter > 0 {
				call.report(nil, failure(1))
			}
			time.Sleep(c.pathAfter)
			call.report(nil, append([]check.VoteReport{{Handle: 1, Vote: check.VoteMissing, Path: path}}, failure(1)...))
			synctest.Wait()
			f.locked(func() {
				got := results[0].Path
				if took != c.took || (got != nil) != c.asked || got != nil && (got.Message != c.message || (len(got.Hops) > 0) != (c.message == "")) {
					t.Errorf("%s: got %+v after %v", name, got, took)
				}
			})
		})
	}
}

// interruptTrials starts calls of 20 attempts and ends each after a millisecond, until one is
// refused. It returns the number of attempts.
func (f *fixture) interruptTrials(options TryOptions) (attempts int) {
	for range 2 * maxTrialAttempts / MaxTrialTargets {
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Millisecond)
		results, err := f.Try(ctx, newCheck(manyTargets(MaxTrialTargets)), options)
		cancel()
		if errors.Is(err, ErrTooManyTrials) {
			break
		}
		attempts += len(results)
	}
	return attempts
}

func TestAttemptsOfAnInterruptedTrialCountUntilTheNodeIsDone(t *testing.T) {
	timeout := newCheck().Spec.Probe.Timeout + check.TrialMargin
	for name, c := range map[string]struct {
		trace, responds bool
		wait            time.Duration
		free            int
	}{
		"the attempts still run":  {false, false, timeout - time.Second, 0},
		"the node has responded":  {false, true, 0, maxTrialAttempts},
		"the node never responds": {false, false, timeout, maxTrialAttempts},
		"the traces still run":    {true, true, trialTraceWait, 0},
		"the paths never come":    {true, true, 2 * trialTraceWait, maxTrialAttempts},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			info := &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckTrace: true}
			f.put(store.Key{Family: store.NodeInfo, Name: "n1"}, info)
			call := f.open("n1")
			if got := f.interruptTrials(TryOptions{Trace: c.trace}); got != maxTrialAttempts {
				t.Fatalf("%s: the node got %d attempts", name, got)
			}
			if c.responds {
				var reports []check.VoteReport
				for handle := range uint64(maxTrialAttempts) {
					reports = append(reports, failure(handle+1)...)
				}
				call.report(nil, reports)
			}
			f.sleep(c.wait)
			if got := f.interruptTrials(TryOptions{}); got != c.free {
				t.Errorf("%s: %d further attempts are allowed, want %d", name, got, c.free)
			}
		})
	}
}
