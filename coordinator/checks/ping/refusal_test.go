package ping

import (
	"context"
	"net/http/httptest"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestPingThatTheLeaderRefusesBlocksNoOther(t *testing.T) {
	var accepted []musterv1.PingSignal
	q := newQueue(func(_ context.Context, req *musterv1.PingCheckRequest) error {
		if req.GetSignal() > musterv1.PingSignal_PING_SIGNAL_GAP {
			return status.Error(codes.InvalidArgument, "signal: required")
		}
		accepted = append(accepted, req.GetSignal())
		return nil
	})
	q.add(&ping{token: token, signal: 99})
	q.add(&ping{token: token, signal: musterv1.PingSignal_PING_SIGNAL_FAIL})
	err := q.drain(t.Context())
	if err != nil || q.len() != 0 || !slices.Equal(accepted, []musterv1.PingSignal{musterv1.PingSignal_PING_SIGNAL_FAIL}) {
		t.Errorf("got %v and %v, and %d pings wait", accepted, err, q.len())
	}
}

func TestOnlyAnAcceptedPingKeepsItsConnection(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		for path, want := range map[string]string{"/ping/" + token: "", "/ping/an-unknown-token-of-enough-length": "close", "/": "close"} {
			response := httptest.NewRecorder()
			f.ServeHTTP(response, httptest.NewRequest("GET", path, nil))
			if got := response.Header().Get("Connection"); got != want {
				t.Errorf("%s: got %q, want %q", path, got, want)
			}
		}
	})
}
