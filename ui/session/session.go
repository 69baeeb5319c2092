// Package session finds out who has a named token, and remembers the answer. So the requests of an
// open page cause no calls, and a visitor stays signed in while the coordinator is down. Cookies
// and the sign-in form belong to package ui.
package session

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxSessions limits the named tokens that the page remembers. The one that was used least
	// recently must then be verified again.
	maxSessions = 500
	// recheckInterval is the time between two verifications of a remembered token. With many tokens
	// that time grows, because minRecheckGap is the shortest pause between two such calls.
	recheckInterval, minRecheckGap = 2 * time.Second, 20 * time.Millisecond
	// rareRecheckInterval replaces recheckInterval while the page has no viewer.
	rareRecheckInterval = time.Minute
	// newTokenSlots limits the concurrent verifications of new tokens. A wrong token keeps its slot
	// for wrongTokenDelay. So the coordinator gets at most 200 wrong tokens a second, and a valid
	// one waits about 5 s behind 1000 wrong ones.
	newTokenSlots, wrongTokenDelay = 4, 20 * time.Millisecond
	// callTimeout limits one verification. It is longer than an ordinary election of a leader.
	callTimeout = 3 * time.Second
)

// ErrNotAToken means that a text does not have the form of a named token.
var ErrNotAToken = errors.New("not a named token")

// Cache remembers the named tokens that the coordinator has accepted, and their users. It forgets a
// token when the coordinator refuses it, or when it expires. While the coordinator is down, the
// remembered tokens stay valid, and no other token is accepted.
type Cache struct {
	credentials musterv1.CredentialServiceClient
	known       *lru.Cache[string, entry]
	slots       chan struct{}
	// recheckStart is when the running call of Recheck began. It is nil while there is none.
	recheckStart atomic.Pointer[time.Time]
}

// entry describes a remembered token. verified is when Verify or Confirm has last asked about it
// with success.
type entry struct {
	user     *musterv1.GetCallerResponse
	verified time.Time
}

// NewCache returns an empty Cache. The client must have no certificate, so that each call has only
// the rights of its token.
func NewCache(credentials musterv1.CredentialServiceClient) *Cache {
	known, _ := lru.New[string, entry](maxSessions) // fails only for a size below 1
	return &Cache{credentials: credentials, known: known, slots: make(chan struct{}, newTokenSlots)}
}

// User returns the user of a remembered token, or nil. It makes no call. isCurrent is true if
// [Cache.Recheck] has run without a break since the token was verified. Otherwise the token may
// have been revoked a while ago, and needs [Cache.Confirm].
func (c *Cache) User(token string) (user *musterv1.GetCallerResponse, isCurrent bool) {
	e, found := c.known.Get(token)
	expiry := e.user.GetExpireTime()
	hasExpired := expiry != nil && time.Now().After(expiry.AsTime())
	if !found || hasExpired {
		return nil, false
	}
	start := c.recheckStart.Load()
	return e.user, start != nil && !e.verified.Before(*start)
}

// Confirm asks the coordinator about a remembered token and its user. It fails only if the
// coordinator refuses the token. Without an answer in 3 s, it returns the remembered user. Wrong
// tokens don't delay it.
func (c *Cache) Confirm(ctx context.Context, token string, remembered *musterv1.GetCallerResponse) (*musterv1.GetCallerResponse, error) {
	// A failed call lets the visitor in. So the visitor must not be able to end the call by closing
	// a half of the connection.
	user, err := c.remember(context.WithoutCancel(ctx), token)
	switch {
	case IsWrongToken(err):
		c.known.Remove(token)
		return nil, err
	case err != nil:
		return remembered, nil
	}
	return user, nil
}

// Verify asks the coordinator for the user of a token, and remembers the token if it is valid.
// Callers get their turns in the order of their arrival, so many wrong tokens delay a valid one,
// but never refuse it.
func (c *Cache) Verify(ctx context.Context, token string) (*musterv1.GetCallerResponse, error) {
	select {
	case c.slots <- struct{}{}:
		defer func() { <-c.slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// A visitor could free the slot early by closing the connection. So the call and the delay
	// ignore the end of the request.
	user, err := c.remember(context.WithoutCancel(ctx), token)
	if err != nil {
		time.Sleep(wrongTokenDelay)
	}
	return user, err
}

// remember asks the coordinator for the user of a token, and stores a valid token.
func (c *Cache) remember(ctx context.Context, token string) (*musterv1.GetCallerResponse, error) {
	asked := time.Now()
	user, err := c.getCaller(ctx, token)
	if err == nil {
		c.known.Add(token, entry{user: user, verified: asked})
	}
	return user, err
}

// Recheck verifies the remembered tokens in turn, until ctx ends. It includes those that no page
// uses at present. Otherwise a revoked token could come back while the coordinator is down.
func (c *Cache) Recheck(ctx context.Context) {
	c.recheckStart.Store(new(time.Now()))
	defer c.recheckStart.Store(nil)
	c.recheckEvery(ctx, recheckInterval)
}

// RecheckRarely replaces Recheck while the page has no viewer. It verifies each token once a
// minute, and makes no call without tokens.
func (c *Cache) RecheckRarely(ctx context.Context) { c.recheckEvery(ctx, rareRecheckInterval) }

func (c *Cache) recheckEvery(ctx context.Context, interval time.Duration) {
	for ctx.Err() == nil {
		tokens := c.known.Keys()
		if len(tokens) == 0 {
			wake.Sleep(ctx, interval)
		}
		for _, token := range tokens {
			if !wake.Sleep(ctx, max(interval/time.Duration(len(tokens)), minRecheckGap)) {
				return
			}
			if _, err := c.getCaller(ctx, token); IsWrongToken(err) {
				c.known.Remove(token)
			}
		}
	}
}

func (c *Cache) getCaller(ctx context.Context, token string) (*musterv1.GetCallerResponse, error) {
	ctx, cancel := context.WithTimeout(client.WithToken(ctx, token), callTimeout)
	defer cancel()
	return c.credentials.GetCaller(ctx, &musterv1.GetCallerRequest{})
}

// IsWrongToken reports whether an error about a token is certain to mean that the token is not
// valid.
func IsWrongToken(err error) bool {
	code := status.Code(err)
	return errors.Is(err, ErrNotAToken) || code == codes.Unauthenticated || code == codes.PermissionDenied
}
