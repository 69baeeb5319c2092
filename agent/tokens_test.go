package agent

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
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
