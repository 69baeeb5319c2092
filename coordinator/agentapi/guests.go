package agentapi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/connlimit"
)

// A guest is a connection without a client certificate. Each of its calls has a valid API token, or
// is anonymous, as a join is. All other calls are refused before gRPC reads their message.
//
// gRPC has one set of limits for all connections of a server, and the first call with a token may
// come at any time. So the gRPC server for guests has the limits of users, and this file applies
// the limits of strangers. A guest is in one of two states:
//   - stranger: it counts toward maxUnauthBytes, and is closed after maxUnauthAge.
//   - trusted: it has carried a valid token. It counts toward maxTrustedGuests instead, and is
//     closed when all its tokens have ended.
//
// The limits of anonymous calls apply in both states.
const (
	// MaxAnonymousCalls limits the concurrent anonymous calls of a connection.
	MaxAnonymousCalls = 4
	// MaxAnonymousMessage limits the request of an anonymous call, in bytes. A join or a login
	// needs less than 2 KiB.
	MaxAnonymousMessage = 16 << 10
	// maxAnonymousBacklog is how many bytes a stranger may send before the request of an anonymous
	// call is complete. It leaves room for the headers and requests of the concurrent calls.
	maxAnonymousBacklog = MaxAnonymousCalls * (MaxAnonymousMessage + 8<<10)
	// anonymousCallCost is the estimated memory in bytes of an anonymous call. It is never given
	// back, because gRPC does not report when it has freed a call. A client can keep that memory in
	// use, for example by never reading the response.
	anonymousCallCost = 8 << 10

	// maxTrustedGuests limits the trusted guests of a coordinator, and maxGuestsPerUser those that
	// one user has made trusted.
	maxTrustedGuests, maxGuestsPerUser = 2048, 256
)

// ErrGuestLimit means that a connection has too many anonymous calls, or that too many connections
// use API tokens.
var ErrGuestLimit = errors.New("too many requests")

// errAnonymousTooLarge has the code with which gRPC itself refuses a large message.
var errAnonymousTooLarge = status.Errorf(codes.ResourceExhausted,
	"a request without a certificate or an API token may have at most %d bytes", MaxAnonymousMessage)

// guest is a connection without a client certificate.
type guest struct {
	*peerConn
	// limited is the TCP connection, which counts toward maxUnauthBytes while the guest is a
	// stranger.
	limited *connlimit.Conn
	// expiry closes a stranger at the age maxUnauthAge.
	expiry  *time.Timer
	trusted atomic.Bool

	mu sync.Mutex
	// received counts the bytes that the guest has sent as a stranger.
	received int
	// calls has the anonymous calls that may still be running.
	calls []*anonymousCall
}

// anonymousCall is a call without a certificate or token.
type anonymousCall struct {
	ctx context.Context
	// start is the value of guest.received when the call began.
	start int
	// tooLarge is closed when the guest has sent more than maxAnonymousBacklog since then.
	tooLarge chan struct{}
}

type anonymousCallKey struct{}

// guestInfo is the credentials.AuthInfo of a guest. It leads from a call to its connection.
type guestInfo struct {
	credentials.TLSInfo
	guest *guest
}

// trustedGuests contains the trusted guests. Each has the set of the tokens that it has carried.
type trustedGuests struct {
	mu     sync.Mutex
	tokens map[*guest]map[identity.Principal]struct{}
	// perUser counts the guests that each user has made trusted.
	perUser map[string]int
}

// AdmitGuestCall applies the limits of a connection from Unauthenticated to a new call, before gRPC
// reads its message. The caller is the user of a valid API token, or the zero value for an
// anonymous call. AdmitGuestCall returns the context for the call.
func (h *Handshakes) AdmitGuestCall(ctx context.Context, caller identity.Principal) (context.Context, error) {
	remote, _ := peer.FromContext(ctx)
	g := remote.AuthInfo.(guestInfo).guest
	if caller.Token == "" {
		return g.admitAnonymous(ctx)
	}
	return ctx, h.trusted.add(g, caller)
}

func (g *guest) admitAnonymous(ctx context.Context) (context.Context, error) {
	g.limited.Charge(anonymousCallCost)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls = slices.DeleteFunc(g.calls, func(c *anonymousCall) bool { return c.ctx.Err() != nil })
	if len(g.calls) >= MaxAnonymousCalls {
		return ctx, fmt.Errorf("%w: a connection may have %d calls without a certificate or an API token", ErrGuestLimit, MaxAnonymousCalls)
	}
	call := &anonymousCall{ctx: ctx, start: g.received, tooLarge: make(chan struct{})}
	g.calls = append(g.calls, call)
	return context.WithValue(ctx, anonymousCallKey{}, call), nil
}

// Read implements net.Conn. If a stranger has sent too much during an anonymous call, Read refuses
// that call and waits for its end.
// Otherwise gRPC would keep reading, up to the size of a user's message.
func (g *guest) Read(p []byte) (int, error) {
	n, err := g.peerConn.Read(p)
	if g.trusted.Load() {
		return n, err
	}
	for _, call := range g.takeOverdrawnCalls(n) {
		close(call.tooLarge)
		select {
		case <-call.ctx.Done():
		case <-g.ctx.Done():
		}
	}
	return n, err
}

// takeOverdrawnCalls counts n received bytes. It removes and returns the calls that have now
// exceeded maxAnonymousBacklog.
func (g *guest) takeOverdrawnCalls(n int) (overdrawn []*anonymousCall) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.received += n
	for len(g.calls) > 0 && g.received-g.calls[0].start > maxAnonymousBacklog {
		overdrawn = append(overdrawn, g.calls[0])
		g.calls = g.calls[1:]
	}
	return overdrawn
}

// GuestServer wraps the gRPC server for Unauthenticated. The services that are registered through
// it refuse an anonymous request above MaxAnonymousMessage. Only unary methods allow anonymous
// calls.
type GuestServer struct{ reflection.GRPCServer }

// RegisterService implements grpc.ServiceRegistrar.
func (s GuestServer) RegisterService(desc *grpc.ServiceDesc, service any) {
	limited := *desc
	limited.Methods = slices.Clone(desc.Methods)
	for i, method := range desc.Methods {
		limited.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
			call, isAnonymous := ctx.Value(anonymousCallKey{}).(*anonymousCall)
			if !isAnonymous {
				return method.Handler(srv, ctx, decode, next)
			}
			return method.Handler(srv, ctx, func(req any) error { return call.receive(decode, req) }, next)
		}
	}
	s.GRPCServer.RegisterService(&limited, service)
}

// receive reads the call's request with the function decode. If the request is too large, receive
// does not wait for decode. That function then returns when gRPC ends the call.
func (c *anonymousCall) receive(decode func(any) error, req any) error {
	decoded := make(chan error, 1)
	go func() { decoded <- decode(req) }()
	select {
	case <-c.tooLarge:
		return errAnonymousTooLarge
	case err := <-decoded:
		if err == nil && proto.Size(req.(proto.Message)) > MaxAnonymousMessage {
			return errAnonymousTooLarge
		}
		return err
	}
}

// add records that a guest has carried a valid token. If the guest is a stranger, it becomes
// trusted.
func (t *trustedGuests) add(g *guest, user identity.Principal) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if tokens, ok := t.tokens[g]; ok {
		tokens[user] = struct{}{}
		return nil
	}
	if t.perUser[user.Name] >= maxGuestsPerUser {
		return fmt.Errorf("%w: user %s has %d connections with API tokens, which is the limit", ErrGuestLimit, user.Name, maxGuestsPerUser)
	}
	if len(t.tokens) >= maxTrustedGuests {
		return fmt.Errorf("%w: the coordinator has %d connections with API tokens, which is the limit", ErrGuestLimit, maxTrustedGuests)
	}
	t.tokens[g] = map[identity.Principal]struct{}{user: {}}
	t.perUser[user.Name]++
	g.trusted.Store(true)
	g.expiry.Stop()
	g.limited.Release()
	context.AfterFunc(g.ctx, func() { t.remove(g, user.Name) })
	return nil
}

// remove forgets a closed guest, which the named user has made trusted.
func (t *trustedGuests) remove(g *guest, user string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.tokens, g)
	t.perUser[user]--
	if t.perUser[user] == 0 {
		delete(t.perUser, user)
	}
}

// sweep forgets the tokens that have ended, and closes the guests that an earlier sweep has left
// without tokens. The streams of such a guest have had time to end with an error that explains the
// reason.
func (t *trustedGuests) sweep(check func(identity.Principal) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for g, tokens := range t.tokens {
		if len(tokens) == 0 {
			g.abort()
		}
		maps.DeleteFunc(tokens, func(user identity.Principal, _ struct{}) bool { return check(user) != nil })
	}
}
