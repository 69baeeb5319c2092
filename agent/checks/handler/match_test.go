package handler

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// slowPattern is an ordinary pattern that must look at each character of slowText.
const slowPattern = `(?i)\w+ (error|warning|fault) \d+`

var slowText = strings.Repeat("some text ", maxBody/10)

func newAttempt(ctx context.Context, node *Handlers, timeout time.Duration) *attempt {
	return &attempt{Probe: &Probe{Handlers: node, spec: &check.Probe{Timeout: timeout}}, parent: ctx,
		result: &check.Attempt{Time: time.Now()}}
}

func TestMatchAgreesWithPackageRegexp(t *testing.T) {
	t.Parallel()
	node := newNode(Config{})
	join := func(t *rapid.T, label string, parts ...string) string {
		return strings.Join(rapid.SliceOfN(rapid.SampledFrom(parts), 0, 5).Draw(t, label), "")
	}
	if newAttempt(t.Context(), node, patience).match(regexp.MustCompile("^ab$"), "bab") { // it has the literal prefix "ab"
		t.Fatal("^ matches in the middle of the text")
	}
	rapid.Check(t, func(rt *rapid.T) {
		pattern := join(rt, "pattern", "a", "b", "é", "^", "$", ".", "a*", "|", `\b`, `\.`, "(?i)", "(?m)", "\ufffd")
		re, text := regexp.MustCompile(pattern), join(rt, "text", "a", "b", "A", "é", ".", "\n", "\xff")
		if got, _ := newAttempt(t.Context(), node, patience).find(re, text); !slices.Equal(got, re.FindStringIndex(text)) {
			rt.Errorf("got %v", got)
		}
	})
}

func TestExpensivePatternsEndSoonAfterTimeout(t *testing.T) {
	testenv.Slow(t, "keeps all cores busy")
	t.Parallel()
	// Without a limit, they would take several seconds. Being forbidden, they would also pass if
	// they were only cut short.
	patterns := slices.Repeat([]string{slowPattern}, 320)
	c := withHTTP("http://"+serveHTTP(t, nil, page(slowText)), check.HTTP{FailIfBodyMatchesRegexp: patterns})
	c.node = newNode(Config{})
	c.node.judges = semaphore.NewWeighted(1)
	c.wantAtTimeout(t, "errored: the assertions took too long on this node: use fewer or simpler ones, or raise timeoutSeconds")
	if !c.node.judges.TryAcquire(1) || !c.node.largeBodies.TryAcquire(maxLargeBodies) {
		t.Error("the attempt has kept a place")
	}
}

func TestPatternsTakeTurns(t *testing.T) {
	testenv.Slow(t, "keeps all cores busy")
	t.Parallel()
	node, re := newNode(Config{}), regexp.MustCompile(slowPattern)
	node.judges = semaphore.NewWeighted(1)
	ctx, cancel := context.WithCancel(t.Context())
	long, done := newAttempt(ctx, node, time.Hour), make(chan bool)
	go func() { done <- long.match(re, strings.Repeat(slowText, 20)) }()
	waitFor(t, "the long match to take the only place", func() bool {
		free := node.judges.TryAcquire(1)
		if free {
			node.judges.Release(1)
		}
		return !free
	})
	if !newAttempt(t.Context(), node, time.Hour).match(re, slowText[:100<<10]+"an error 1") {
		t.Error("the short match has found nothing")
	}
	cancel()
	<-done
	if !long.overrun {
		t.Error("the long match has ended before the short one")
	}
}

func TestCheapAssertionsNeedNoPlace(t *testing.T) {
	t.Parallel()
	node := newNode(Config{})
	node.judges = semaphore.NewWeighted(0) // a wait for it never ends
	withHTTP("http://"+serveHTTP(t, nil, page(`{"status": "UP"}`)), check.HTTP{
		FailIfBodyNotMatchesRegexp: []string{"UP"}, FailIfBodyMatchesRegexp: []string{"DOWN.*"}, JSON: []check.JSONAssertion{{Path: ".status"}},
	}).from(node).want(t, "ok: status 200")
}

func TestResponseInLastMomentIsJudged(t *testing.T) {
	t.Parallel()
	a := newAttempt(t.Context(), newNode(Config{}), 0)
	if matched := a.match(regexp.MustCompile("^a.c$"), "abc"); !matched && time.Since(a.result.Time) < judgeTime {
		t.Error("the pattern was not applied")
	}
}
