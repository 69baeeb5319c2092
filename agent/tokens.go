package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/telemetry"
)

const (
	// tokenCacheTTL is how long the agent trusts an accepted token before it asks the coordinator
	// again. A revoked or expired token can keep working for this long.
	tokenCacheTTL = time.Minute
	// maxCachedTokens limits the number of cached tokens. Each monitoring system needs only one
	// entry.
	maxCachedTokens = 64
	// reviewTimeout limits the wait for the coordinator to validate a token. It is half of
	// Prometheus' default scrape timeout.
	reviewTimeout = 5 * time.Second
)

// tokenCache authenticates bearer tokens on the agent's HTTPS port. It asks the coordinator to
// validate them, and caches the valid ones.
type tokenCache struct {
	review   func(ctx context.Context, token string) error
	accepted *lru.Cache[[sha256.Size]byte, time.Time]
	// unknown limits how often the agent asks the coordinator to validate a token that is not
	// cached. Without a limit, unauthenticated clients could overload the coordinator. The limit is
	// low, because a client can attack through all agents at once, and each validation costs a TLS
	// handshake.
	unknown *rate.Limiter
	checks  singleflight.Group
}

func newTokenCache(review func(context.Context, string) error) *tokenCache {
	accepted, _ := lru.New[[sha256.Size]byte, time.Time](maxCachedTokens) // fails only for a size below 1
	return &tokenCache{review: review, accepted: accepted, unknown: rate.NewLimiter(rate.Every(5*time.Second), 8)}
}

// check returns nil if token is a valid named token of a viewer.
func (c *tokenCache) check(ctx context.Context, token string) error {
	if !identity.IsAPIToken(token) {
		return telemetry.ErrBearer
	}
	// A scraper may request several paths at once. Those requests share one review, which goes on
	// if the first of them is canceled.
	_, err, _ := c.checks.Do(token, func() (any, error) { return nil, c.reviewIfDue(context.WithoutCancel(ctx), token) })
	return err
}

// reviewIfDue asks the coordinator about a token, unless it has accepted the token within
// tokenCacheTTL.
func (c *tokenCache) reviewIfDue(ctx context.Context, token string) error {
	key := sha256.Sum256([]byte(token))
	reviewed, known := c.accepted.Get(key)
	if known && time.Since(reviewed) < tokenCacheTTL {
		return nil
	}
	if !known && !c.unknown.Allow() {
		return errors.New("too many unknown tokens")
	}
	c.accepted.Remove(key)
	err := c.review(ctx, token)
	if err == nil {
		c.accepted.Add(key, time.Now())
	} else if code := status.Code(err); known && (code == codes.Unavailable || code == codes.DeadlineExceeded) {
		// The coordinator did not answer. Keep the token in the cache with its old review time, so
		// that it is not rate-limited as an unknown token.
		c.accepted.Add(key, reviewed)
	}
	return err
}

// reviewToken asks the coordinator whether token is a valid read-only (viewer) token.
func (c *certificate) reviewToken(ctx context.Context, token string) error {
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	conn, err := c.dialCurrent(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = agentv1.NewAgentServiceClient(conn).ReviewToken(ctx, &agentv1.ReviewTokenRequest{Token: token})
	return err
}
