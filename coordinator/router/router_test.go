package router

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// method is a method of the API, with the URI of a caller that may use it.
type method struct{ name, caller string }

const user, node = "muster://user/ada?role=admin", "muster://node/n1"

var (
	read    = method{"/muster.v1.PodService/GetPod", user}
	write   = method{"/muster.v1.PodService/DeletePod", user}
	watch   = method{"/muster.v1.PodService/WatchPods", user}
	exec    = method{"/muster.v1.PodService/ExecPod", user}
	own     = method{"/muster.v1.CoordinatorService/GetTime", user}
	review  = method{"/muster.agent.v1.AgentService/ReviewToken", node}
	vote    = method{"/muster.agent.v1.VoterService/Vote", node}
	session = method{"/muster.agent.v1.AgentService/Renew", node}

	forwardable = []method{read, write, watch, exec, review, vote}
)

const unknown = "OUTCOME_UNKNOWN"

// coordinator is a gRPC server with a Router. It is also that Router's Peers.
type coordinator struct {
	t        *testing.T
	name     string
	all      map[string]*coordinator
	router   *Router
	server   *grpc.Server
	listener *bufconn.Listener
	// conn is a connection to this coordinator, and dialed the latest one that it has opened.
	conn              *grpc.ClientConn
	dialed            atomic.Pointer[grpc.ClientConn]
	leader            atomic.Pointer[peers.Leader]
	noQuorum, deposed atomic.Bool
	// calls counts the calls that have reached a handler, and running those that are still there.
	calls, running atomic.Int32
}

func (c *coordinator) Leader() (*peers.Leader, error) {
	if c.noQuorum.Load() {
		return nil, peers.ErrNoQuorum
	}
	return c.leader.Load(), nil
}

func (c *coordinator) Conn(address string) (*grpc.ClientConn, error) { return c.all[address].conn, nil }

func (c *coordinator) Dial(address string) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return c.all[address].listener.DialContext(ctx) }))
	c.dialed.Store(conn)
	return conn, err
}

// authenticate replaces TLS. The caller is a coordinator, unless the header "as" has another URI.
func authenticate(ctx context.Context, info *tap.Info) (context.Context, error) {
	uri, err := url.Parse(append(info.Header.Get("as"), "muster://coordinator/c")[0])
	chain := []*x509.Certificate{{URIs: []*url.URL{uri}}}
	state := tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
	return peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{}, AuthInfo: credentials.TLSInfo{State: state}}), err
}

// forEach runs a test for each method, with the new coordinators a, b and c. They know no leader.
func forEach(t *testing.T, methods []method, test func(m method, a, b *coordinator)) {
	for _, m := range methods {
		synctest.Test(t, func(t *testing.T) {
			all, log := map[string]*coordinator{}, slog.New(slog.DiscardHandler)
			for _, name := range []string{"a", "b", "c"} {
				c := &coordinator{t: t, name: name, all: all, listener: bufconn.Listen(1 << 16)}
				all[name] = c
				unary, streams := trust.Access(log, trust.NewUsers(func() *store.View { return &store.View{} }))
				c.server = grpc.NewServer(grpc.InTapHandle(authenticate),
					grpc.ChainUnaryInterceptor(api.UnaryErrors(log), unary), grpc.ChainStreamInterceptor(api.StreamErrors(log), streams))
				c.router = New(c, Services{own.name: c.handler(succeed)})
				c.router.Register(c.server)
				go c.server.Serve(c.listener)
				defer c.server.Stop()
				c.conn, _ = c.Dial(name)
				defer c.conn.Close()
			}
			test(m, all["a"], all["b"])
		})
	}
}

func succeed(context.Context) error { return nil }

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// handler serves any method. It calls work, and responds with the coordinator's name and the
// caller.
func (c *coordinator) handler(work func(context.Context) error) handler {
	respond := func(ctx context.Context) (any, error) {
		c.calls.Add(1)
		c.running.Add(1)
		defer c.running.Add(-1)
		return wrapperspb.String(fmt.Sprint(c.name, " for ", trust.Principal(ctx).URI())), work(ctx)
	}
	return handler{
		unary: func(_ any, ctx context.Context, _ func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			return respond(ctx)
		},
		stream: func(_ any, s grpc.ServerStream) error {
			resp, err := respond(s.Context())
			if err != nil {
				return err
			}
			return s.SendMsg(resp)
		},
	}
}

// lead begins a term in which all methods call work.
func (c *coordinator) lead(work func(context.Context) error) (end context.CancelCauseFunc) {
	services := Services{session.name: c.handler(work)}
	for _, m := range forwardable {
		services[m.name] = c.handler(work)
	}
	return c.serve(services)
}

func (c *coordinator) serve(services Services) context.CancelCauseFunc {
	ctx, end := context.WithCancelCause(c.t.Context())
	indexed := make(chan struct{})
	close(indexed)
	go c.router.Serve(ctx, services, func(context.Context) error {
		if c.deposed.Load() {
			return election.ErrNotLeader
		}
		return nil
	}, indexed)
	synctest.Wait()
	return end
}

func (c *coordinator) follow(leader *coordinator) (forget func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	c.leader.Store(&peers.Leader{Self: c == leader, Address: leader.name, Context: ctx})
	return func() {
		c.leader.Store(nil)
		cancel()
	}
}

func (c *coordinator) as(caller string) context.Context {
	return metadata.AppendToOutgoingContext(c.t.Context(), "as", caller)
}

// pending is a call in the background.
type pending struct {
	method
	t      *testing.T
	cancel func()
	// result gets the response, or the reason of the error.
	result chan string
}

// call starts a call, and returns when it has ended or waits.
func (c *coordinator) call(m method) pending {
	ctx, cancel := context.WithCancel(c.as(m.caller))
	p := pending{m, c.t, cancel, make(chan string, 1)}
	go func() {
		resp := &wrapperspb.StringValue{}
		err := c.conn.Invoke(ctx, m.name, &frame{}, resp)
		p.result <- resp.GetValue() + reason.Of(err)
	}()
	synctest.Wait()
	return p
}

const waits = "no result yet"

// after compares the state of the call after some time.
func (p pending) after(d time.Duration, want string) {
	p.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	got := waits
	if len(p.result) > 0 {
		got = <-p.result
	}
	if got != want {
		p.t.Errorf("%s: got %q, want %q", p.name, got, want)
	}
}

func (m method) from(c *coordinator) string { return c.name + " for " + m.caller }

func TestACallRunsOnTheLeaderInTheNameOfItsCaller(t *testing.T) {
	forEach(t, forwardable, func(m method, a, b *coordinator) {
		a.lead(succeed)
		b.follow(a)
		a.call(m).after(0, m.from(a))
		b.call(m).after(0, m.from(a))
		b.call(own).after(0, own.from(b))
	})
}

func TestTheLeadersErrorReachesTheCallerWithoutARetry(t *testing.T) {
	for err, want := range map[error]string{store.ErrNotFound: "NOT_FOUND", store.ErrUnknown: unknown} {
		forEach(t, forwardable, func(m method, a, b *coordinator) {
			a.lead(func(context.Context) error { return err })
			b.follow(a)
			b.call(m).after(0, want)
		})
	}
}

func TestOnlyTheLeaderAcceptsASession(t *testing.T) {
	forEach(t, []method{session}, func(m method, a, b *coordinator) {
		b.call(m).after(0, reason.NotLeader)
		a.lead(succeed)
		b.follow(a)
		b.call(m).after(0, reason.NotLeader)
		a.call(m).after(0, m.from(a))
	})
}

func TestACallWaitsForAnElectionButNotWithoutAQuorum(t *testing.T) {
	forEach(t, forwardable, func(m method, a, b *coordinator) {
		call := b.call(m)
		call.after(time.Second, waits)
		a.lead(succeed)
		b.follow(a)
		call.after(retryPause, m.from(a))
		b.noQuorum.Store(true)
		b.call(m).after(0, "NO_QUORUM")
		b.call(own).after(0, own.from(b))
	})
}

func TestACallWaitsAsLongAsTheTermIsBeingBuilt(t *testing.T) {
	forEach(t, []method{write, session}, func(m method, a, _ *coordinator) {
		a.follow(a)
		call := a.call(m)
		call.after(30*(maxBuildPause+retryPause)+time.Millisecond, waits)
		a.lead(succeed)
		call.after(0, m.from(a))
	})
}

func TestAnUnsentCallWaitsFiveSecondsForAnotherLeader(t *testing.T) {
	testenv.Slow(t, "retries a connection hundreds of times")
	forEach(t, forwardable, func(m method, a, b *coordinator) {
		a.listener.Close()
		b.follow(a)
		first := b.call(m)
		first.after(5*time.Second, waits)
		second := b.call(m)
		first.after(retryPause, reason.NotLeader)
		b.lead(succeed)
		second.after(retryPause, m.from(b))
	})
}

func TestACallIsPassedOnOnlyOnce(t *testing.T) {
	forEach(t, []method{write}, func(m method, a, b *coordinator) {
		a.all["c"].lead(succeed)
		a.follow(a.all["c"])
		b.follow(a)
		b.call(watch).after(0, reason.NotLeader) // its request is consumed, so only the caller can repeat it
		call := b.call(m)
		call.after(time.Second, waits)
		a.lead(succeed)
		call.after(retryPause, m.from(a))
	})
}

func TestOnlyUsersWaitForTheConfirmationOfTheTerm(t *testing.T) {
	forEach(t, []method{read, write, watch}, func(m method, a, _ *coordinator) {
		a.lead(succeed)
		a.deposed.Store(true)
		a.call(session).after(0, session.from(a))
		call := a.call(m)
		call.after(time.Second, waits)
		a.deposed.Store(false)
		call.after(retryPause, m.from(a))
	})
}

func TestAFollowerRepeatsOnlyUnaryReadsAfterItLosesTheLeader(t *testing.T) {
	for _, loss := range []string{"crash", "silence", "end of term"} {
		t.Run(loss, func(t *testing.T) {
			forEach(t, forwardable, func(m method, a, b *coordinator) {
				end, forget := a.lead(hang), b.follow(a)
				call := b.call(m)
				b.lead(succeed)
				map[string]func(){"crash": a.server.Stop, "silence": forget, "end of term": func() { end(election.ErrHandOver) }}[loss]()
				switch m {
				case read:
					call.after(retryPause, m.from(b))
				case watch, vote:
					call.after(0, reason.NotLeader)
				default:
					call.after(0, unknown)
				}
			})
		})
	}
}

func TestAStoppingLeaderReportsWhetherACallMayHaveHadAnEffect(t *testing.T) {
	want := map[method]string{read: "STOPPING", watch: "STOPPING", session: "STOPPING", write: unknown, exec: unknown}
	forEach(t, []method{read, watch, session, write, exec}, func(m method, a, _ *coordinator) {
		end := a.lead(hang)
		call := a.call(m)
		end(nil)
		call.after(0, want[m])
	})
}

func TestAWriteThatSucceedsAfterItsTermKeepsItsResponse(t *testing.T) {
	forEach(t, []method{write}, func(m method, a, _ *coordinator) {
		end := a.lead(func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		})
		call, stream := a.call(m), a.call(watch)
		end(election.ErrHandOver)
		call.after(0, m.from(a))
		stream.after(0, watch.from(a)+reason.NotLeader) // a stream must not look complete
	})
}

func TestACanceledCallEndsOnTheLeader(t *testing.T) {
	forEach(t, forwardable, func(m method, a, b *coordinator) {
		a.lead(hang)
		b.follow(a)
		b.call(m).cancel()
		time.Sleep(time.Second)
		if a.calls.Load() != 1 || a.running.Load() != 0 {
			t.Errorf("%s: %d calls, of which %d still run", m.name, a.calls.Load(), a.running.Load())
		}
	})
}

// echo returns what it receives.
type echo struct {
	musterv1.UnimplementedPodServiceServer
}

func (echo) GetPod(_ context.Context, req *musterv1.GetPodRequest) (*musterv1.GetPodResponse, error) {
	return nil, fmt.Errorf("%s: %w", req.GetName(), store.ErrNotFound)
}

func (echo) ExecPod(s musterv1.PodService_ExecPodServer) error {
	if err := relay(s, s); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func TestMessagesPassUnchangedAndAStreamClosesItsConnection(t *testing.T) {
	forEach(t, []method{exec}, func(m method, a, b *coordinator) {
		services := Services{}
		musterv1.RegisterPodServiceServer(services, echo{})
		a.serve(services)
		b.follow(a)
		client := musterv1.NewPodServiceClient(b.conn)
		if _, err := client.GetPod(b.as(user), &musterv1.GetPodRequest{Name: "web"}); !strings.Contains(fmt.Sprint(err), "web: not found") {
			t.Errorf("GetPod: %v", err)
		}
		s, err := client.ExecPod(b.as(m.caller))
		if err != nil {
			b.t.Fatal(err)
		}
		got := &wrapperspb.StringValue{}
		for _, text := range []string{"one", "two"} {
			if err := errors.Join(s.SendMsg(wrapperspb.String(text)), s.RecvMsg(got)); err != nil || got.GetValue() != text {
				t.Errorf("got %v and %v, want %s", got, err, text)
			}
		}
		s.CloseSend()
		if err := s.RecvMsg(got); !errors.Is(err, io.EOF) || b.dialed.Load().GetState() != connectivity.Shutdown {
			t.Errorf("the stream ends with %v, and its connection is %v", err, b.dialed.Load().GetState())
		}
	})
}

func TestOnlyLeasesAreResumedUntilTheTermHasItsIndexes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		indexed := make(chan struct{})
		serving := &term{ctx: t.Context(), indexed: indexed}
		ran := make(chan string, 2)
		for _, method := range []string{agentv1.AgentService_Connect_FullMethodName, agentv1.AgentService_ResumeLease_FullMethodName} {
			go serving.serve(t.Context(), call{method: method, run: func(context.Context, handler) error {
				ran <- method
				return nil
			}})
		}
		time.Sleep(time.Minute)
		if len(ran) != 1 || <-ran != agentv1.AgentService_ResumeLease_FullMethodName {
			t.Fatal("want only ResumeLease to run without the indexes")
		}
		close(indexed)
		<-ran
	})
}
