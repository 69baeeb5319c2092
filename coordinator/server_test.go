package coordinator

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// pods is a stub PodService whose CreatePod always succeeds.
type pods struct {
	musterv1.UnimplementedPodServiceServer
}

func (pods) CreatePod(context.Context, *musterv1.CreatePodRequest) (*musterv1.CreatePodResponse, error) {
	return &musterv1.CreatePodResponse{}, nil
}

type agents struct {
	agentv1.UnimplementedAgentServiceServer
}

func (agents) Join(context.Context, *agentv1.JoinRequest) (*agentv1.JoinResponse, error) {
	return &agentv1.JoinResponse{}, nil
}

// serveTest runs a server on loopback until the test ends.
func serveTest(t *testing.T) (address string, authority *trust.Authority) {
	t.Helper()
	return serveStore(t, memory.New(), func() *store.View { return &store.View{} })
}

// serveStore is like serveTest. The view decides which certificates are revoked.
func serveStore(t *testing.T, kept store.Store, view func() *store.View) (address string, authority *trust.Authority) {
	t.Helper()
	authority, err := trust.New(nil)
	if err == nil {
		err = authority.Load(t.Context(), kept)
	}
	if err != nil {
		t.Fatal(err)
	}
	creds, err := authority.IssueCoordinator("coordinator", []string{"127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	holder := &identity.Holder{}
	holder.Set(creds.TLS())
	users := trust.NewUsers(view)
	log := slog.New(slog.DiscardHandler)
	s := newServer(identity.ServerTLS(holder, authority.CA()), 10*time.Second, users, log, func(s reflection.GRPCServer) {
		musterv1.RegisterPodServiceServer(s, pods{})
		agentv1.RegisterAgentServiceServer(s, agents{})
		musterv1.RegisterCoordinatorServiceServer(s, musterv1.UnimplementedCoordinatorServiceServer{})
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.serve(ctx, l, nil) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return l.Addr().String(), authority
}

func dial(t *testing.T, address string, client *tls.Config) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(client)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// This test must not run in parallel, because it measures the memory of the whole process.
func TestIncompleteUnauthenticatedMessagesUseLittleMemory(t *testing.T) {
	testenv.Slow(t, "floods a real server")
	address, authority := serveTest(t)
	user, err := authority.IssueUser("ada", identity.RoleAdmin)
	if err != nil {
		t.Fatal(err)
	}
	holder := &identity.Holder{}
	holder.Set(user.TLS())
	before := inUse()
	const calls, size = 20, 4 << 20
	ctx, cancel := context.WithCancel(t.Context())
	var ended sync.WaitGroup
	defer ended.Wait()
	defer cancel()
	client := &http.Transport{TLSClientConfig: identity.ClientTLS(nil, authority.CA()), ForceAttemptHTTP2: true}
	defer client.CloseIdleConnections()
	for range calls {
		message := binary.BigEndian.AppendUint32([]byte{0}, size)
		body := io.MultiReader(bytes.NewReader(message), io.LimitReader(zeros{}, size-1), until{ctx})
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+musterv1.PodService_CreatePod_FullMethodName, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/grpc")
		ended.Go(func() {
			if resp, err := client.RoundTrip(r); err == nil {
				_, _ = io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
			}
		})
	}
	limit := uint64(0)
	for range 20 {
		time.Sleep(50 * time.Millisecond)
		limit = max(limit, inUse())
	}
	if took := int64(limit) - int64(before); took > 8<<20 {
		t.Errorf("%d unfinished calls take %d KiB", calls, took>>10)
	}

	t.Run("a join still works", func(t *testing.T) {
		conn := dial(t, address, identity.ClientTLS(nil, authority.CA()))
		if _, err := agentv1.NewAgentServiceClient(conn).Join(t.Context(), &agentv1.JoinRequest{Csr: make([]byte, 4<<10)}); err != nil {
			t.Error(err)
		}
		if _, err := musterv1.NewPodServiceClient(conn).CreatePod(t.Context(),
			&musterv1.CreatePodRequest{}); status.Code(err) != codes.Unauthenticated && status.Code(err) != codes.PermissionDenied {
			t.Errorf("another call: %v", err)
		}
	})
	t.Run("a user's large object still fits", func(t *testing.T) {
		conn := dial(t, address, identity.ClientTLS(holder, authority.CA()))
		large := &musterv1.Pod{Meta: &musterv1.ObjectMeta{Annotations: map[string]string{"large": strings.Repeat("x", 3<<20)}}}
		if _, err := musterv1.NewPodServiceClient(conn).CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: large}); err != nil {
			t.Error(err)
		}
	})
}

// serveOutposts returns the connections of an outpost, and of a former one whose certificate is
// revoked.
func serveOutposts(t *testing.T) (valid, revoked *grpc.ClientConn) {
	kept := memory.New()
	cache := store.NewCache(kept, slog.New(slog.DiscardHandler))
	address, authority := serveStore(t, kept, cache.View)
	join := func() *grpc.ClientConn {
		text, _ := authority.Create(t.Context(), identity.RoleOutpost, 0, 0, nil, false)
		token, _ := identity.ParseToken(text)
		key, _ := identity.NewKey()
		csr, _ := identity.Request(key, "o")
		cert, ca, joinErr := authority.Join(t.Context(), token.ID, token.Secret, "o", identity.RoleOutpost, csr)
		creds, err := identity.NewCredentials(key, cert, ca)
		if err != nil {
			t.Fatal(joinErr, err)
		}
		holder := &identity.Holder{}
		holder.Set(creds.TLS())
		return dial(t, address, identity.AgentTLS(holder, authority.CA()))
	}
	revoked = join()
	valid = join()
	var running sync.WaitGroup
	running.Go(func() { _ = cache.Run(t.Context()) })
	t.Cleanup(running.Wait)
	<-cache.Ready()
	return valid, revoked
}

func TestOutpostIsRefusedBeforeItSendsAMessage(t *testing.T) {
	valid, revoked := serveOutposts(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	want := func(conn *grpc.ClientConn, method, why string) {
		call, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, method)
		if err == nil {
			err = call.RecvMsg(&agentv1.JoinResponse{})
		}
		if reason.Of(err) != why {
			t.Errorf("%s: got %v, want %s", method, err, why)
		}
	}
	for _, method := range []string{
		musterv1.PodService_CreatePod_FullMethodName, agentv1.AgentService_ReviewToken_FullMethodName,
		agentv1.AgentService_Connect_FullMethodName,
	} {
		want(valid, method, "DENIED")
		want(revoked, method, reason.Revoked)
	}
	want(revoked, agentv1.AgentService_RotateCertificate_FullMethodName, reason.Revoked)
}

func TestOutpostHasFewSmallCallsAndARevokedOneSmallerOnes(t *testing.T) {
	t.Parallel()
	valid, revoked := serveOutposts(t)
	const served = codes.Unimplemented
	want := func(conn *grpc.ClientConn, size int, code codes.Code, options ...grpc.CallOption) {
		t.Helper()
		request := &musterv1.GetLeaderRequest{Previous: &musterv1.GetLeaderResponse{Term: strings.Repeat("x", size)}}
		if _, err := musterv1.NewCoordinatorServiceClient(conn).GetLeader(t.Context(), request, options...); status.Code(err) != code {
			t.Errorf("%d bytes: got %v, want %v", size, err, code)
		}
	}
	start := time.Now()
	for range 20 {
		want(valid, 1, served)
	}
	if took := time.Since(start); took < 150*time.Millisecond {
		t.Errorf("20 calls take only %v", took)
	}
	want(valid, 900<<10, served)
	want(valid, 1<<20, codes.ResourceExhausted)
	want(valid, 1, codes.Internal, grpc.UseCompressor("gzip"))
	want(revoked, 1, served)
	want(revoked, 16<<10, codes.ResourceExhausted)

	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	for range 20 {
		if _, err := valid.NewStream(ctx, &grpc.StreamDesc{}, musterv1.CoordinatorService_GetLeader_FullMethodName); err != nil {
			return
		}
	}
	t.Error("a connection has 20 calls at a time")
}

func TestFakeAgentsDelayRealAgentsOnlyBriefly(t *testing.T) {
	testenv.Slow(t, "opens 800 connections, and waits for their timeouts")
	address, authority := serveTest(t)
	var hello recorder
	_ = tls.Client(&hello, identity.AgentTLS(nil, authority.CA())).HandshakeContext(t.Context())
	for range 800 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(hello.sent); err != nil {
			t.Fatal(err)
		}
	}
	// The fake agents should delay this handshake by at most 2 s. Allow 8 s in case the machine is
	// busy. That is still shorter than the lease TTL of 10 s.
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
	defer cancel()
	conn := dial(t, address, identity.AgentTLS(nil, authority.CA()))
	if _, err := agentv1.NewAgentServiceClient(conn).Join(ctx, &agentv1.JoinRequest{}); err != nil {
		t.Error(err)
	}
}

func TestSilentConnectionsDoNotDelayShutdown(t *testing.T) {
	testenv.Slow(t, "waits for the timeout of a shutdown")
	var silent []net.Conn
	defer func() {
		for _, conn := range silent {
			conn.Close()
		}
	}()
	var stops time.Time
	t.Run("serve", func(t *testing.T) {
		address, authority := serveTest(t)
		tcp, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		secure, err := tls.Dial("tcp", address, identity.ClientTLS(nil, authority.CA()))
		if err != nil {
			t.Fatal(err)
		}
		silent = append(silent, tcp, secure)
		// The server accepts connections in order. So once Join succeeds, the server has also
		// accepted the two idle connections above.
		conn := dial(t, address, identity.ClientTLS(nil, authority.CA()))
		if _, err := agentv1.NewAgentServiceClient(conn).Join(t.Context(), &agentv1.JoinRequest{}); err != nil {
			t.Fatal(err)
		}
		stops = time.Now()
	})
	if took := time.Since(stops); took > agentapi.ConnectionTimeout/2 {
		t.Errorf("the stop took %v", took)
	}
}

// recorder is a connection that records writes and returns EOF on reads.
type recorder struct {
	net.Conn
	sent []byte
}

func (r *recorder) Write(b []byte) (int, error) {
	r.sent = append(r.sent, b...)
	return len(b), nil
}
func (r *recorder) Read([]byte) (int, error)         { return 0, io.EOF }
func (r *recorder) SetWriteDeadline(time.Time) error { return nil }
func (r *recorder) Close() error                     { return nil }

func inUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc + m.StackInuse
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// until is a reader that blocks until its context is canceled.
type until struct{ ctx context.Context }

func (u until) Read([]byte) (int, error) {
	<-u.ctx.Done()
	return 0, u.ctx.Err()
}
