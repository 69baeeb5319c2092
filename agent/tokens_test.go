package agent

import (
	"context"
	"errors"
	"net/netip"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity"
)

func TestTokenReviewsAreCachedAndRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reviews, valid := 0, "good"
		c := newTokenCache(func(_ context.Context, token string) error {
			if reviews++; token != valid {
				return errors.New("unknown")
			}
			return nil
		})
		accepts := func(token string) bool { return c.check(t.Context(), token) == nil }
		for range 3 {
			if !accepts("good") || reviews != 1 {
				t.Fatalf("want the token accepted with one review, got %d reviews", reviews)
			}
		}
		time.Sleep(tokenCacheTTL)
		for i := range 1000 {
			if accepts(strconv.Itoa(i)) || reviews > 10 {
				t.Fatalf("want invalid tokens refused with few reviews, got %d reviews", reviews)
			}
		}
		if !accepts("good") {
			t.Error("invalid tokens locked out a known token")
		}
		valid = ""
		if time.Sleep(tokenCacheTTL); accepts("good") {
			t.Error("a revoked token is still accepted")
		}
	})
}

// A token review must not change the node's address. Otherwise the agent would not notice that its session still uses the old address.
func TestTokenReviewDoesNotChangeTheNodeAddress(t *testing.T) {
	c := serveJoins(t)
	d := &dialer{join: []string{c.address}, ca: c.ca, certificate: &identity.Holder{}, connected: func(local netip.Addr) {
		t.Errorf("the review reported its local address %s", local)
	}}
	if err := d.reviewToken(t.Context(), "token"); status.Code(err) != codes.Unimplemented {
		t.Errorf("got %v, want a response from the fake coordinator", err)
	}
}
