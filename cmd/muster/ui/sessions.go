package ui

import (
	"context"
	"errors"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxSessions limits the named tokens that the page remembers. The one that was used least recently must then be verified again.
	maxSessions = 500
	// recheckInterval is the time between two verifications of a remembered token. With many tokens that time grows, because
	// minRecheckGap is the shortest pause between two such calls.
	recheckInterval, minRecheckGap = 2 * time.Second, 20 * time.Millisecond
	// newTokenSlots limits the concurrent verifications of new tokens. A wrong token keeps its slot for wrongTokenDelay. So the
	// coordinator gets at most 200 wrong tokens a second, and a valid one waits about 5 s behind maxConns wrong ones.
	newTokenSlots, wrongTokenDelay = 4, 20 * time.Millisecond
)

// errNotAToken means that a text does not have the form of a named token.
var errNotAToken = errors.New("not a named token")

// sessions remembers the named tokens that the coordinator has accepted, and their users. It forgets a token when the coordinator
// refuses it, or when it expires. While the coordinator is down, the remembered tokens stay valid, and no other token is accepted.
type sessions struct {
	known *lru.Cache[string, *musterv1.GetCallerResponse]
	slots chan struct{}
}

func newSessions() *sessions {
	known, _ := lru.New[string, *musterv1.GetCallerResponse](maxSessions) // fails only for a size below 1
	return &sessions{known: known, slots: make(chan struct{}, newTokenSlots)}
}

// user returns the user of a remembered token, or nil. It makes no call.
func (s *sessions) user(token string) *musterv1.GetCallerResponse {
	user, _ := s.known.Get(token)
	if expiry := user.GetExpireTime(); expiry != nil && time.Now().After(expiry.AsTime()) {
		return nil
	}
	return user
}

// verify asks the coordinator for the user of a token, and remembers the token if it is valid. Callers get their turns in the order
// of their arrival, so many wrong tokens delay a valid one, but never refuse it.
func (s *sessions) verify(ctx context.Context, c *client.Client, token string) (*musterv1.GetCallerResponse, error) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	// A visitor could free the slot early by closing the connection. So the call and the delay ignore the end of the request.
	user, err := getCaller(context.WithoutCancel(ctx), c, token)
	if err != nil {
		time.Sleep(wrongTokenDelay)
		return nil, err
	}
	s.known.Add(token, user)
	return user, nil
}

// recheck verifies the remembered tokens in turn, until ctx ends. It includes those that no page uses at present. Otherwise a revoked
// token could come back while the coordinator is down.
func (s *sessions) recheck(ctx context.Context, c *client.Client) {
	for ctx.Err() == nil {
		tokens := s.known.Keys()
		if len(tokens) == 0 {
			wake.Sleep(ctx, recheckInterval)
		}
		for _, token := range tokens {
			if !wake.Sleep(ctx, max(recheckInterval/time.Duration(len(tokens)), minRecheckGap)) {
				return
			}
			if _, err := getCaller(ctx, c, token); isWrongToken(err) {
				s.known.Remove(token)
			}
		}
	}
}

func getCaller(ctx context.Context, c *client.Client, token string) (*musterv1.GetCallerResponse, error) {
	ctx, cancel := context.WithTimeout(client.WithToken(ctx, token), contactTimeout)
	defer cancel()
	return c.Credentials.GetCaller(ctx, &musterv1.GetCallerRequest{})
}

// isWrongToken reports whether an error about a token is certain to mean that the token is not valid.
func isWrongToken(err error) bool {
	code := status.Code(err)
	return errors.Is(err, errNotAToken) || code == codes.Unauthenticated || code == codes.PermissionDenied
}
