package objects

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// These are the tests of "muster discover" that need an API. The others are in
// integrations/discovery.

const oneTarget = "- targets: [a:1]\n"

// discoverOnce runs one round of the source "s" over a file with the given text.
func (s *shell) discoverOnce(text string, flags ...string) result {
	return s.run(append([]string{"discover", "file", file(s.t, text), "--name=s", "--once"}, flags...)...)
}

func TestDiscoveryRemovesOnlyTheChecksOfItsNameAndNamespace(t *testing.T) {
	s := realShell(t)
	for _, flag := range []string{"--name=s", "--name=other", "--namespace=other"} {
		if got := s.discoverOnce(oneTarget, flag); got.status != 0 {
			t.Fatalf("%s: %+v", flag, got)
		}
	}
	const path = `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.labels.muster\.dev/source} {end}`
	for _, step := range []struct{ flag, want string }{
		{"--allow-empty=false", "default/other default/s other/s "},
		{"--allow-empty", "default/other other/s "},
	} {
		got := s.discoverOnce("[]", step.flag)
		if left := s.ok("get", "checks", "-A", "-o", path); got.status != 0 || left != step.want {
			t.Errorf("%s: got the checks %q, want %q; %+v", step.flag, left, step.want, got)
		}
	}
}

func TestOnlyAnErrorAboutOneCheckLetsTheRoundFinish(t *testing.T) {
	var beats atomic.Int32
	heartbeat := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { beats.Add(1) }))
	defer heartbeat.Close()
	c := newCluster(t)
	s := newShell(t, c)
	for reason, wantBeats := range map[string]int32{
		"ALREADY_EXISTS": 1, "INVALID": 1, "TOO_LARGE": 1, "REVISION_CONFLICT": 1, "NOT_FOUND": 1, "STORE_FULL": 0,
	} {
		fail[*musterv1.CreateCheckRequest](c, withReason(codes.FailedPrecondition, "refused", reason))
		got := s.discoverOnce(oneTarget, "--heartbeat", heartbeat.URL)
		if n := beats.Swap(0); got.status != 1 || n != wantBeats {
			t.Errorf("%s: got %d heartbeats, want %d and the exit status 1; %+v", reason, n, wantBeats, got)
		}
	}
}

func TestDiscoveryLogsAProblemAgainOnlyIfItWasGone(t *testing.T) {
	const bad, good = `[{"targets": ["a:1", "no-port"]}]`, `[{"targets": ["a:1"]}]`
	for second, want := range map[string]int{bad: 1, good: 2} {
		responses := make(chan string)
		source := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			select {
			case text := <-responses:
				w.Write([]byte(text))
			case <-r.Context().Done():
			}
		}))
		_, log, stop := realShell(t).background("discover", "http", source.URL, "--name=s", "--interval=1ms")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		// When the fourth round asks for its list, the third has ended.
		for _, text := range []string{bad, second, bad, good} {
			select {
			case responses <- text:
			case <-ctx.Done():
				t.Errorf("a round is missing:\n%s", log)
			}
		}
		cancel()
		stop()
		source.Close()
		if got := strings.Count(log.String(), `the target \"tcp://no-port`); got != want {
			t.Errorf("with %s in the second round: got %d lines about the target, want %d:\n%s", second, got, want, log)
		}
	}
}
