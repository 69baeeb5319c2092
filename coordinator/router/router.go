// Package router decides where a gRPC call runs. The gRPC server lives as long as the process, but
// most services live for one term, which is one period in which this coordinator is the leader.
//
// On the leader, a call runs in the services of the current term, and ends with that term. A
// follower passes the call on to the leader, with the caller's identity (forward.go). While a
// leader is being elected, the call waits. Only the streams of a node's session are never passed
// on: the agent looks for the leader itself.
package router

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// retryPause is how often a waiting call looks for a leader.
	retryPause = 20 * time.Millisecond
	// maxBuildPause is added to retryPause while this coordinator has won the election but is still
	// starting its services. All agents may be waiting then, and frequent polling would slow the
	// start.
	maxBuildPause = 250 * time.Millisecond
	// maxWait limits how long a call waits for a leader that is known, but can't be reached.
	maxWait = 5 * time.Second
)

// agentService is the prefix of the methods for a node's session.
const agentService = "/muster.agent.v1.AgentService/"

// leaseMethods keep the leases of nodes valid. They need no index, so a new leader serves them
// first.
var leaseMethods = []string{agentService + "ResumeLease", "/muster.agent.v1.LeaseService/RenewLeases"}

// Services is a set of gRPC methods by their full names. It is a grpc.ServiceRegistrar.
type Services map[string]handler

// handler serves one method. Either unary or stream is set.
type handler struct {
	service any
	unary   grpc.MethodHandler
	stream  grpc.StreamHandler
}

// RegisterService implements grpc.ServiceRegistrar.
func (s Services) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		s["/"+desc.ServiceName+"/"+m.MethodName] = handler{service: service, unary: m.Handler}
	}
	for _, m := range desc.Streams {
		s["/"+desc.ServiceName+"/"+m.StreamName] = handler{service: service, stream: m.Handler}
	}
}

// Peers knows the leader. The methods are documented on peers.Peers.
type Peers interface {
	Leader() (*peers.Leader, error)
	Conn(address string) (*grpc.ClientConn, error)
	Dial(address string) (*grpc.ClientConn, error)
}

// Router is safe for concurrent use.
type Router struct {
	peers Peers
	own   Services
	term  atomic.Pointer[term]
	// begun is closed and replaced whenever this coordinator starts to serve calls as the leader.
	begun atomic.Pointer[chan struct{}]
}

type term struct {
	ctx      context.Context
	services Services
	confirm  func(context.Context) error
	indexed  <-chan struct{}
}

// New returns a Router. The parameter own contains the methods that every coordinator serves
// itself, without passing them on to the leader.
func New(p Peers, own Services) *Router {
	r := &Router{peers: p, own: own}
	r.begun.Store(new(make(chan struct{})))
	return r
}

// Serve routes calls to the given services while this coordinator is the leader, which is until ctx
// ends. Before a user's call runs, the callback confirm must succeed, so that a replaced leader
// does not answer with old data. Until the channel indexed is closed, only leases are renewed, and
// all other calls wait.
func (r *Router) Serve(ctx context.Context, services Services, confirm func(context.Context) error, indexed <-chan struct{}) {
	r.term.Store(&term{ctx, services, confirm, indexed})
	close(*r.begun.Swap(new(make(chan struct{}))))
	<-ctx.Done()
	r.term.Store(nil)
}

// Register adds all of muster's services to a server. The server must have a unary interceptor. Its
// interceptors run before a call is routed.
func (r *Router) Register(s grpc.ServiceRegistrar) {
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			if service := f.Services().Get(i); strings.HasPrefix(string(service.FullName()), "muster.") {
				s.RegisterService(r.describe(service), nil)
			}
		}
		return true
	})
}

func (r *Router) describe(service protoreflect.ServiceDescriptor) *grpc.ServiceDesc {
	desc := &grpc.ServiceDesc{ServiceName: string(service.FullName()), Metadata: service.ParentFile().Path()}
	for i := range service.Methods().Len() {
		m := service.Methods().Get(i)
		name := fmt.Sprintf("/%s/%s", service.FullName(), m.Name())
		if !m.IsStreamingClient() && !m.IsStreamingServer() {
			request, _ := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()) // the generated code registers it
			desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: string(m.Name()), Handler: r.unary(name, request)})
			continue
		}
		shape := grpc.StreamDesc{StreamName: string(m.Name()), ClientStreams: m.IsStreamingClient(), ServerStreams: m.IsStreamingServer()}
		shape.Handler = func(_ any, stream grpc.ServerStream) error {
			return r.route(stream.Context(), call{
				method: name, stream: true,
				run: func(ctx context.Context, h handler) error { return h.stream(h.service, contextStream{stream, ctx}) },
				forward: func(ctx context.Context, leader string) error {
					return r.forwardStream(ctx, leader, name, &shape, stream)
				},
			})
		}
		desc.Streams = append(desc.Streams, shape)
	}
	return desc
}

func (r *Router) unary(name string, request protoreflect.MessageType) grpc.MethodHandler {
	return func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		req := request.New().Interface()
		if err := decode(req); err != nil {
			return nil, err
		}
		return intercept(ctx, req, &grpc.UnaryServerInfo{FullMethod: name}, func(ctx context.Context, _ any) (resp any, err error) {
			err = r.route(ctx, call{
				method: name,
				run: func(ctx context.Context, h handler) (err error) {
					resp, err = h.call(ctx, name, req)
					return err
				},
				forward: func(ctx context.Context, leader string) (err error) {
					resp, err = r.forwardUnary(ctx, leader, name, req)
					return err
				},
			})
			return resp, err
		})
	}
}

// call runs a unary method. A handler may change its request, and the audit log reads the request
// afterwards. So the handler gets a copy.
// The methods of leases need none, and copying their batches would double the garbage of a leader
// at rest.
func (h handler) call(ctx context.Context, method string, req proto.Message) (any, error) {
	if !slices.Contains(leaseMethods, method) {
		req = proto.Clone(req)
	}
	// Generated code makes its own empty request, and only an interceptor can replace that.
	skipDecoding := func(any) error { return nil }
	replaceRequest := func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, run grpc.UnaryHandler) (any, error) {
		return run(ctx, req)
	}
	return h.unary(h.service, ctx, skipDecoding, replaceRequest)
}

type contextStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s contextStream) Context() context.Context { return s.ctx }

// call is a gRPC call. run answers it on this coordinator, and forward passes it on to the leader.
type call struct {
	method  string
	stream  bool
	run     func(context.Context, handler) error
	forward func(ctx context.Context, leader string) error
}

// errNotBegun means that a call has not reached its handler, and may be routed again.
var errNotBegun = errors.New("not begun")

func (r *Router) route(ctx context.Context, c call) error {
	if h, ok := r.own[c.method]; ok {
		return c.run(ctx, h)
	}
	start := time.Now()
	for {
		begun := r.begun.Load()
		leader, err := r.peers.Leader()
		switch t := r.term.Load(); {
		case t != nil && t.ctx.Err() == nil:
			err = t.serve(ctx, c)
		// This coordinator has won the election, but is still starting the leader's services.
		case leader != nil && leader.Self:
			err = errNotBegun
			start = time.Now()
			wake.WaitAtMost(ctx, *begun, maxBuildPause)
			if r.begun.Load() != begun {
				continue
			}
		case c.session() || trust.Forwarded(ctx):
			return election.ErrNotLeader
		case leader != nil:
			err = forward(ctx, leader, c)
		case err == nil: // an election is under way
			err = errNotBegun
		}
		switch {
		case !errors.Is(err, errNotBegun):
			return err
		case time.Since(start) > maxWait:
			return fmt.Errorf("%w, and the leader does not answer", election.ErrNotLeader)
		case !wake.Sleep(ctx, retryPause):
			return ctx.Err()
		}
	}
}

// until returns a child of ctx that is also canceled when the second context ends.
func until(ctx, other context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(other, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func (t *term) serve(ctx context.Context, c call) error {
	ctx, cancel := until(ctx, t.ctx)
	defer cancel()
	if !slices.Contains(leaseMethods, c.method) && !wake.Wait(ctx, t.indexed) {
		return errNotBegun
	}
	if trust.Principal(ctx).Kind == identity.KindUser && t.confirm(ctx) != nil {
		return errNotBegun
	}
	err := c.run(ctx, t.services[c.method])
	switch {
	case t.ctx.Err() == nil, !c.stream && !errors.Is(err, context.Canceled):
		return err
	case errors.Is(context.Cause(t.ctx), context.Canceled) && c.repeatable():
		return fmt.Errorf("the coordinator is stopping: %w", store.ErrClosed)
	}
	return c.interrupted()
}

// session reports whether the call belongs to a node's session.
func (c call) session() bool {
	return c.stream && strings.HasPrefix(c.method, agentService)
}

// repeatable reports whether the caller may simply repeat an interrupted call.
func (c call) repeatable() bool {
	reads := func(verb string) bool { return strings.HasPrefix(path.Base(c.method), verb) }
	return c.session() || slices.ContainsFunc([]string{"Get", "List", "Watch", "Read", "Explain", "Save", "Vote"}, reads)
}

// interrupted returns the error for a call that has begun, but has lost its leader.
func (c call) interrupted() error {
	if c.repeatable() {
		return fmt.Errorf("the leader's term has ended: %w", election.ErrNotLeader)
	}
	return fmt.Errorf("the leader's term has ended during the call: %w", store.ErrUnknown)
}
