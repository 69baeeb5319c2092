package leanrpc

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// link is a connection in memory. After cut is closed, it drops what the server sends.
type link struct {
	net.Conn
	listener *bufconn.Listener
	cut      chan struct{}
}

func (l *link) DialContext(ctx context.Context, _, _ string) (_ net.Conn, err error) {
	l.Conn, err = l.listener.DialContext(ctx)
	return l, err
}

func (l *link) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	select {
	case <-l.cut:
		_, _ = io.Copy(io.Discard, l.Conn)
		return 0, io.EOF
	default:
		return n, err
	}
}

// withServer runs a test in fake time, with a connection to a grpc-go server that passes all calls
// to the handler.
func withServer(t *testing.T, handler grpc.StreamHandler, test func(*testing.T, *Conn, *link)) {
	source := httptest.NewTLSServer(nil) // only for its certificate
	source.Close()
	conf := &tls.Config{
		RootCAs: source.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs, ServerName: "example.com", NextProtos: []string{"h2"},
	}
	synctest.Test(t, func(t *testing.T) {
		server := grpc.NewServer(
			grpc.Creds(credentials.NewServerTLSFromCert(&source.TLS.Certificates[0])), grpc.UnknownServiceHandler(handler),
			grpc.StaticStreamWindowSize(100_000), grpc.StaticConnWindowSize(100_000),
			grpc.KeepaliveParams(keepalive.ServerParameters{Time: 15 * time.Second, Timeout: time.Minute}),
			grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		)
		defer server.Stop()
		l := &link{listener: bufconn.Listen(1 << 20), cut: make(chan struct{})}
		go func() { _ = server.Serve(l.listener) }()
		c := Dial(l, "", conf)
		defer c.Close()
		if !c.WaitForStateChange(t.Context(), connectivity.Connecting) || c.GetState() != connectivity.Ready {
			t.Fatal(c.failure())
		}
		test(t, c, l)
	})
}

// slowEcho returns each message. It reads late, so that the client's window fills.
func slowEcho(_ any, s grpc.ServerStream) error {
	for {
		time.Sleep(time.Second)
		var m wrapperspb.BytesValue
		if s.RecvMsg(&m) != nil || s.SendMsg(&m) != nil {
			return nil
		}
	}
}

func open(t *testing.T, c *Conn) grpc.ClientStream {
	t.Helper()
	s, err := c.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/Stream")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestMessagesOfAnySizeArriveUnchanged(t *testing.T) {
	withServer(t, slowEcho, func(t *testing.T, c *Conn, _ *link) {
		s := open(t, c)
		var streamed, unary wrapperspb.BytesValue
		for _, size := range []int{0, 1, maxFrame - 8, maxFrame, 1 << 20, 7} {
			m := wrapperspb.Bytes(make([]byte, size))
			rand.Read(m.GetValue())
			err := errors.Join(s.SendMsg(m), c.Invoke(t.Context(), "/test/Unary", m, &unary), s.RecvMsg(&streamed))
			if err != nil || !bytes.Equal(streamed.GetValue(), m.GetValue()) || !bytes.Equal(unary.GetValue(), m.GetValue()) {
				t.Fatalf("%d bytes have changed: %v", size, err)
			}
		}
		if err := errors.Join(s.CloseSend(), s.RecvMsg(&streamed)); !errors.Is(err, io.EOF) || s.Context().Err() == nil {
			t.Errorf("after CloseSend: %v, want io.EOF and an ended context", err)
		}
	})
}

func TestStatusArrivesWithItsDetails(t *testing.T) {
	plain := status.New(codes.NotFound, "no such node")
	detailed, _ := plain.WithDetails(wrapperspb.String("reason"))
	for _, want := range []*status.Status{plain, detailed} {
		withServer(t, func(any, grpc.ServerStream) error { return want.Err() }, func(t *testing.T, c *Conn, _ *link) {
			m := wrapperspb.Bytes(make([]byte, 1<<20)) // the sender is still waiting for its window
			if got := status.Convert(c.Invoke(t.Context(), "/test/Unary", m, m)); !proto.Equal(got.Proto(), want.Proto()) {
				t.Errorf("got %v, want %v", got.Proto(), want.Proto())
			}
		})
	}
}

func TestDeadlineEndsTheCallOnBothSides(t *testing.T) {
	ended := make(chan struct{}, 1)
	withServer(t, func(_ any, s grpc.ServerStream) error {
		ended <- <-s.Context().Done()
		return nil
	}, func(t *testing.T, c *Conn, _ *link) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		m := wrapperspb.Bytes(nil)
		err := c.Invoke(ctx, "/test/Unary", m, m)
		synctest.Wait()
		if status.Code(err) != codes.DeadlineExceeded || len(ended) != 1 {
			t.Errorf("got %v, and %d handlers have ended", err, len(ended))
		}
	})
}

func TestQuietConnectionLastsAndASilentOneBreaksAfterAnUnansweredPing(t *testing.T) {
	withServer(t, slowEcho, func(t *testing.T, c *Conn, l *link) {
		time.Sleep(5 * time.Minute)
		s := open(t, c)
		m := wrapperspb.Bytes(nil)
		for _, quiet := range []time.Duration{0, 5 * time.Minute} {
			time.Sleep(quiet)
			if err := errors.Join(s.SendMsg(m), s.RecvMsg(m)); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait() // a ping is due at the same instant, and must get its response
		close(l.cut)
		began := time.Now()
		err := s.RecvMsg(m)
		if took := time.Since(began); status.Code(err) != codes.Unavailable || took != pingAfter+pingTimeout {
			t.Errorf("got %v after %v", err, took)
		}
		err = c.Invoke(t.Context(), "/test/Unary", m, m)
		if status.Code(err) != codes.Unavailable || c.GetState() != connectivity.TransientFailure {
			t.Errorf("the next call: %v, in state %v", err, c.GetState())
		}
	})
}
