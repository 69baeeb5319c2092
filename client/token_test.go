package client

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"path"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

// recordingServer records each call with its credentials. It refuses calls without any, and never
// responds to GetLeader.
type recordingServer struct {
	config Config
	dialer grpc.DialOption

	mu    sync.Mutex
	calls []string
}

func newRecordingServer(t *testing.T) *recordingServer {
	key := must(identity.NewKey())
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		URIs: []*url.URL{identity.Principal{Kind: identity.KindCoordinator, Name: "c"}.URI()},
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key))
	listener := bufconn.Listen(1 << 16)
	s := &recordingServer{
		config: selfSigned("coordinator:7700"),
		dialer: grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
	}
	s.config.CA = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	server := grpc.NewServer(grpc.UnknownServiceHandler(s.serve), grpc.Creds(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, ClientAuth: tls.RequestClientCert,
	})))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return s
}

func (s *recordingServer) serve(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	method, _ := grpc.Method(ctx)
	remote, _ := peer.FromContext(ctx)
	shown := metadata.ValueFromIncomingContext(ctx, identity.APITokenHeader)
	if len(remote.AuthInfo.(credentials.TLSInfo).State.PeerCertificates) > 0 {
		shown = append(shown, "certificate")
	}
	s.mu.Lock()
	s.calls = append(s.calls, fmt.Sprint(path.Base(method), shown))
	s.mu.Unlock()
	if len(shown) == 0 {
		return status.Error(codes.Unauthenticated, "no credentials")
	}
	if method == musterv1.CoordinatorService_GetLeader_FullMethodName {
		<-ctx.Done()
	}
	return stream.SendMsg(&musterv1.GetCallerResponse{})
}

// mustHaveSeen compares the calls of the next second, in any order.
func (s *recordingServer) mustHaveSeen(t *testing.T, want ...string) {
	t.Helper()
	time.Sleep(time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := slices.Sorted(slices.Values(s.calls)); !slices.Equal(got, want) {
		t.Errorf("the calls are %q, want %q", got, want)
	}
}

func TestAClientForOthersShowsOnlyTheirTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRecordingServer(t)
		s.config.Token = "own"
		own := must(New(s.config, s.dialer))
		defer own.Close()
		others := must(own.WithoutCertificate())
		defer others.Close()
		_, _ = others.Pods.GetPod(t.Context(), &musterv1.GetPodRequest{})
		must(others.Pods.DeletePod(WithToken(t.Context(), "ada"), &musterv1.DeletePodRequest{}))
		s.mustHaveSeen(t, "DeletePod[Bearer ada]", "GetLeader[Bearer own certificate]", "GetPod[]")
	})
}

func TestACallCarriesOnlyTheTokenThatWasGivenLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRecordingServer(t)
		c := must(New(Config{Server: s.config.Server, CA: s.config.CA, Token: "own\n"}, s.dialer))
		defer c.Close()
		must(c.Pods.GetPod(t.Context(), &musterv1.GetPodRequest{}))
		must(c.Pods.ListPods(WithToken(WithToken(t.Context(), "ada"), "bob"), &musterv1.ListPodsRequest{}))
		s.mustHaveSeen(t, "GetLeader[Bearer own]", "GetPod[Bearer own]", "ListPods[Bearer bob]")
	})
}

func TestAClientWithoutCredentialsDoesNotKeepAskingForTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRecordingServer(t)
		c := must(New(Config{Server: s.config.Server, CA: s.config.CA}, s.dialer))
		defer c.Close()
		must(c.Pods.GetPod(WithToken(t.Context(), "ada"), &musterv1.GetPodRequest{}))
		s.mustHaveSeen(t, "GetLeader[]", "GetPod[Bearer ada]")
	})
}
