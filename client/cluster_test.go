package client_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// TestMain starts a fake coordinator for the examples, and points MUSTER_CONFIG at it.
func TestMain(m *testing.M) {
	key := must(identity.NewKey())
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		URIs: []*url.URL{identity.Principal{Kind: identity.KindCoordinator, Name: "example"}.URI()},
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key))
	s := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key})))
	musterv1.RegisterProbeServiceServer(s, probeServer{})
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	go s.Serve(l)

	text := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	conf := clientconfig.Config{Contexts: []clientconfig.Context{{
		Name: "example", Server: l.Addr().String(), CA: text("CERTIFICATE", der), Certificate: text("CERTIFICATE", der),
		Key: text("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key))),
	}}}
	dir := must(os.MkdirTemp("", "muster-example-"))
	must(0, conf.Save(filepath.Join(dir, "client.yaml")))
	os.Setenv("MUSTER_CONFIG", filepath.Join(dir, "client.yaml"))
	os.Unsetenv("MUSTER_CONTEXT")
	defer os.RemoveAll(dir)
	defer s.Stop()
	m.Run()
}

var probes = []*musterv1.ProbeState{
	{
		Pod: &musterv1.ObjectReference{Name: "db"}, Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE,
		Cause: &musterv1.ProbeAttempt{Output: "connection refused"},
	},
	{Pod: &musterv1.ObjectReference{Name: "web"}, Verdict: musterv1.ProbeResult_PROBE_RESULT_SUCCESS},
}

type probeServer struct {
	musterv1.UnimplementedProbeServiceServer
}

func (probeServer) ListProbes(_ context.Context, r *musterv1.ListProbesRequest) (*musterv1.ListProbesResponse, error) {
	resp := &musterv1.ListProbesResponse{}
	for _, p := range probes {
		if want := r.GetFilter().GetVerdict(); want == 0 || want == p.Verdict {
			resp.Probes = append(resp.Probes, p)
		}
	}
	return resp, nil
}

func (probeServer) WatchProbes(_ *musterv1.WatchProbesRequest, s musterv1.ProbeService_WatchProbesServer) error {
	for _, p := range probes {
		s.Send(&musterv1.WatchProbesResponse{Type: musterv1.ChangeType_CHANGE_TYPE_ADDED, Probe: p})
	}
	s.Send(&musterv1.WatchProbesResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED})
	<-s.Context().Done()
	return nil
}

func (probeServer) ListProbeResults(context.Context, *musterv1.ListProbeResultsRequest) (*musterv1.ListProbeResultsResponse, error) {
	info := &errdetails.ErrorInfo{Domain: reason.Domain, Reason: "NODE_UNREACHABLE"}
	return nil, must(status.New(codes.Unavailable, "no session with the node").WithDetails(info)).Err()
}
