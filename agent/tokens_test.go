package agent

import (
	"context"
	"encoding/base32"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity"
)

func tokenWithID(id string) string {
	secret := fmt.Appendf(nil, "%25s", id)
	return identity.APITokenPrefix + strings.ToLower(base32.StdEncoding.EncodeToString(secret))
}

func TestTokenReviewsAreCachedAndRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reviews, valid := 0, tokenWithID("good")
		c := newTokenCache(func(_ context.Context, token string) error {
			reviews++
			if token != valid {
				return errors.New("unknown")
			}
			return nil
		})
		accepts := func(id string) bool { return c.check(t.Context(), tokenWithID(id)) == nil }
		login := identity.Token{CAHash: strings.Repeat("0", 64), ID: "id", Secret: strings.Repeat("A", 43)}
		for _, other := range []string{login.String(), valid + "a", ""} {
			if err := c.check(t.Context(), other); err == nil || reviews != 0 {
				t.Fatalf("want %q refused without a review", other)
			}
		}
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
		time.Sleep(tokenCacheTTL)
		if accepts("good") {
			t.Error("a revoked token is still accepted")
		}
	})
}

func TestKnownTokenRecoversFromAnOutageDuringAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var result error
		c := newTokenCache(func(context.Context, string) error { return result })
		for _, result = range []error{nil, status.Error(codes.Unavailable, "down"), nil} {
			if err := c.check(t.Context(), tokenWithID("good")); !errors.Is(err, result) {
				t.Fatalf("got %v, want %v", err, result)
			}
			time.Sleep(tokenCacheTTL)
			c.unknown.AllowN(time.Now(), int(c.unknown.Tokens())) // other peers use up the rate limit
		}
	})
}

func TestConcurrentAndCanceledRequestsDoNotLockOutAKnownTokenDuringAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTokenCache(func(ctx context.Context, _ string) error {
			time.Sleep(time.Second)
			return status.FromContextError(ctx.Err()).Err()
		})
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for round, first := range []context.Context{t.Context(), t.Context(), canceled, t.Context()} {
			var requests sync.WaitGroup
			requests.Go(func() { _ = c.check(first, tokenWithID("good")) })
			synctest.Wait()
			if err := c.check(t.Context(), tokenWithID("good")); err != nil {
				t.Errorf("round %d: %v", round, err)
			}
			requests.Wait()
			time.Sleep(tokenCacheTTL)
			c.unknown.AllowN(time.Now(), int(c.unknown.Tokens())) // other peers use up the rate limit
		}
	})
}

func TestEachCachedTokenEndsAMinuteAfterItsOwnReview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var result error
		c := newTokenCache(func(context.Context, string) error { return result })
		expect := func(id string, want error) {
			t.Helper()
			if err := c.check(t.Context(), tokenWithID(id)); !errors.Is(err, want) {
				t.Fatalf("the %s token: got %v, want %v", id, err, want)
			}
		}
		for _, code := range []codes.Code{codes.Unauthenticated, codes.Unavailable} {
			result = nil
			expect("first", nil)
			time.Sleep(tokenCacheTTL / 2)
			expect("second", nil)
			result = status.Error(code, "no")
			time.Sleep(tokenCacheTTL / 2)
			expect("first", result)
			expect("second", nil)
			time.Sleep(tokenCacheTTL / 2)
			expect("first", result)
			expect("second", result)
		}
	})
}
