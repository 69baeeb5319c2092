package renewals

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
)

// world is a Forwarder and a fake leader, behind one gRPC server in fake time.
type world struct {
	agentv1.UnimplementedLeaseServiceServer

	t       *testing.T
	conn    *grpc.ClientConn
	leader  atomic.Pointer[peers.Leader]
	revoked atomic.Bool
	// silent keeps the leader from answering the calls that begin while it is set.
	silent atomic.Bool
	stop   context.CancelFunc

	mu      sync.Mutex
	batches []*agentv1.RenewLeasesRequest
}

func (w *world) Leader() (*peers.Leader, error)        { return w.leader.Load(), nil }
func (w *world) Conn(string) (*grpc.ClientConn, error) { return w.conn, nil }

// elect begins a term, and returns the function that ends it.
func (w *world) elect() context.CancelFunc {
	ctx, cancel := context.WithCancel(w.t.Context())
	w.leader.Store(&peers.Leader{Context: ctx})
	return cancel
}

// RenewLeases acknowledges each renewal, with its node and certificate as the invitation.
func (w *world) RenewLeases(ctx context.Context, req *agentv1.RenewLeasesRequest) (*agentv1.RenewLeasesResponse, error) {
	w.mu.Lock()
	w.batches = append(w.batches, req)
	w.mu.Unlock()
	if w.silent.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	resp := &agentv1.RenewLeasesResponse{}
	for _, r := range req.GetRenewals() {
		resp.Responses = append(resp.Responses, &agentv1.ForwardRenewalsResponse{
			Number: r.GetRenewal().GetNumber(), Ttl: durationpb.New(time.Minute),
			GossipInvitation: fmt.Sprint(r.GetHello().GetNode(), " ", r.GetCertificateSeries()),
		})
	}
	return resp, nil
}

// authenticated is a stream from the node that its metadata names.
type authenticated struct{ grpc.ServerStream }

func (s authenticated) Context() context.Context {
	ctx := s.ServerStream.Context()
	return trust.WithPrincipal(ctx, identity.Principal{Name: metadata.ValueFromIncomingContext(ctx, "node")[0], Series: 42})
}

func withForwarder(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t}
		forwarder := New(w, func(identity.Principal) error {
			if w.revoked.Load() {
				return status.Error(codes.Unauthenticated, "revoked")
			}
			return nil
		})
		authenticate := func(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			return handle(service, authenticated{stream})
		}
		server := grpc.NewServer(grpc.StreamInterceptor(authenticate))
		agentv1.RegisterFollowerServiceServer(server, forwarder)
		agentv1.RegisterLeaseServiceServer(server, w)
		l := bufconn.Listen(1 << 20)
		var err error
		w.conn, err = grpc.NewClient("passthrough:///bufconn", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		w.stop = stop
		var running sync.WaitGroup
		running.Go(func() { _ = server.Serve(l) })
		running.Go(func() { _ = forwarder.Run(ctx) })
		defer running.Wait()
		defer stop()
		defer server.Stop()
		defer w.conn.Close()
		test(w)
	})
}

type stream = agentv1.FollowerService_ForwardRenewalsClient

// open starts a stream with the certificate of a node, and sends the first renewal.
func (w *world) open(node string, hello *agentv1.Hello, renewal *agentv1.RenewRequest) stream {
	w.t.Helper()
	s, err := agentv1.NewFollowerServiceClient(w.conn).ForwardRenewals(metadata.AppendToOutgoingContext(w.t.Context(), "node", node))
	if err != nil {
		w.t.Fatal(err)
	}
	_ = s.Send(&agentv1.ForwardRenewalsRequest{Hello: hello, Renewal: renewal}) // Recv returns the error
	return s
}

func (w *world) renew(node string, number uint64) stream {
	return w.open(node, &agentv1.Hello{Node: node}, &agentv1.RenewRequest{Number: number})
}

func TestRenewalsShareOneCallAndEachGetsItsOwnResponse(t *testing.T) {
	withForwarder(t, func(w *world) {
		w.elect()
		var streams []stream
		for i := range 50 {
			streams = append(streams, w.renew(fmt.Sprint("node-", i), uint64(i)))
		}
		for i, s := range streams {
			resp, err := s.Recv()
			if want := fmt.Sprint("node-", i, " 42"); err != nil || resp.GetNumber() != uint64(i) || resp.GetGossipInvitation() != want {
				t.Errorf("got %v, %v, want the response for %s", resp, err, want)
			}
		}
		time.Sleep(time.Minute)
		if len(w.batches) != 1 {
			t.Errorf("%d calls, want 1", len(w.batches))
		}
	})
}

func TestLargeRenewalsAreDividedIntoBatches(t *testing.T) {
	withForwarder(t, func(w *world) {
		w.elect()
		var streams []stream
		for range 600 {
			streams = append(streams, w.open("n", &agentv1.Hello{Node: "n"}, &agentv1.RenewRequest{Suspect: strings.Repeat("x", 8000)}))
		}
		for _, s := range streams {
			if resp, err := s.Recv(); resp.GetTtl() == nil {
				t.Fatalf("got %v, %v", resp, err)
			}
		}
		for _, batch := range w.batches {
			if size := proto.Size(batch); size > 2*maxBatchBytes {
				t.Errorf("a batch has %d bytes", size)
			}
		}
	})
}

func TestBatchWaitsForAnElectionButIsNeverAcknowledgedWithoutALeader(t *testing.T) {
	withForwarder(t, func(w *world) {
		began := time.Now()
		if resp, err := w.renew("n", 1).Recv(); err != nil || resp.GetNumber() != 1 || resp.GetTtl() != nil || time.Since(began) > time.Second {
			t.Errorf("without a leader: got %v, %v after %v", resp, err, time.Since(began))
		}
		s := w.renew("n", 2)
		time.Sleep(maxHold / 2)
		w.elect()
		if resp, err := s.Recv(); resp.GetTtl() == nil {
			t.Errorf("after the election: got %v, %v", resp, err)
		}
	})
}

func TestBatchLeavesASilentLeaderForItsSuccessor(t *testing.T) {
	withForwarder(t, func(w *world) {
		endTerm := w.elect()
		w.silent.Store(true)
		s := w.renew("n", 1)
		time.Sleep(maxHold / 2)
		w.silent.Store(false)
		w.elect()
		endTerm()
		if resp, err := s.Recv(); resp.GetTtl() == nil {
			t.Errorf("got %v, %v", resp, err)
		}
	})
}

func TestBadStreamsEndWithoutReachingTheLeader(t *testing.T) {
	withForwarder(t, func(w *world) {
		w.elect()
		long := strings.Repeat("x", maxRenewalBytes)
		for name, tc := range map[string]struct {
			stream stream
			want   codes.Code
		}{
			"no hello":        {w.open("n", nil, nil), codes.InvalidArgument},
			"another node":    {w.open("n", &agentv1.Hello{Node: "m"}, nil), codes.PermissionDenied},
			"a large hello":   {w.open("n", &agentv1.Hello{Node: "n", BootId: long}, nil), codes.InvalidArgument},
			"a large renewal": {w.open("n", &agentv1.Hello{Node: "n"}, &agentv1.RenewRequest{Suspect: long}), codes.InvalidArgument},
		} {
			if _, err := tc.stream.Recv(); status.Code(err) != tc.want {
				t.Errorf("%s: got %v, want %v", name, err, tc.want)
			}
		}
		if len(w.batches) != 0 {
			t.Errorf("the leader has got %v", w.batches)
		}
	})
}

func TestOpenStreamEndsWhenItsCertificateIsRevokedOrTheCoordinatorStops(t *testing.T) {
	for want, end := range map[codes.Code]func(w *world){
		codes.Unauthenticated: func(w *world) { w.revoked.Store(true) },
		codes.Unavailable:     func(w *world) { w.stop() },
	} {
		withForwarder(t, func(w *world) {
			w.elect()
			s := w.renew("n", 1)
			if _, err := s.Recv(); err != nil {
				t.Fatal(err)
			}
			end(w)
			synctest.Wait()
			_ = s.Send(&agentv1.ForwardRenewalsRequest{}) // Recv returns the error
			if _, err := s.Recv(); status.Code(err) != want {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}
