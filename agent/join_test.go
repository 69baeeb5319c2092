package agent

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/sys/dnscache"
)

func TestCertificateIsRenewedSoonAfterClockJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		// The synctest clock cannot jump, so the test swaps in an older certificate instead.
		aged := func(by time.Duration) *x509.Certificate {
			begin := time.Now().Add(-by)
			return &x509.Certificate{NotBefore: begin, NotAfter: begin.Add(30 * 24 * time.Hour)}
		}
		c := &certificate{cfg: &Config{Node: "n1", Log: slog.New(slog.NewTextHandler(&logged, nil))}}
		c.creds.Store(&identity.Credentials{Certificate: aged(0)})
		c.holder.Set(&tls.Certificate{Leaf: aged(0)})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() {
			done <- c.rotate(ctx, func(context.Context) (locator.Conn, error) { return nil, errors.New("no coordinator") })
		}()
		time.Sleep(time.Hour)
		synctest.Wait()
		if logged.Len() > 0 {
			t.Errorf("a fresh certificate is renewed: %s", &logged)
		}
		c.holder.Set(&tls.Certificate{Leaf: aged(21 * 24 * time.Hour)})
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		if strings.Count(logged.String(), "certificate not renewed") != 3 {
			t.Errorf("in three minutes without a coordinator: %q, want an attempt in each", &logged)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// coordinator is a fake coordinator that signs join requests.
type coordinator struct {
	agentv1.UnimplementedAgentServiceServer
	t       *testing.T
	ca      *x509.Certificate
	key     *ecdsa.PrivateKey
	address string
	// ephemeral is true if the token is ephemeral.
	ephemeral bool

	mu       sync.Mutex
	requests []*agentv1.JoinRequest
	refuse   []error // errors to return for the next requests
}

func (c *coordinator) sign(public any, is identity.Principal, until time.Time) []byte {
	c.t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(2), NotBefore: until.Add(-30 * 24 * time.Hour), NotAfter: until, URIs: []*url.URL{is.URI()},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, c.ca, public, c.key)
	if err != nil {
		c.t.Fatal(err)
	}
	return der
}

func (c *coordinator) Join(_ context.Context, req *agentv1.JoinRequest) (*agentv1.JoinResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests = append(c.requests, req)
	if len(c.refuse) > 0 {
		err := c.refuse[0]
		c.refuse = c.refuse[1:]
		return nil, err
	}
	csr, err := identity.ParseRequest(req.GetCsr())
	if err != nil {
		return nil, err
	}
	is := identity.Principal{Kind: identity.KindNode, Name: req.GetNode(), Role: identity.RoleNode, Ephemeral: c.ephemeral}
	return &agentv1.JoinResponse{Certificate: c.sign(csr.PublicKey, is, time.Now().Add(time.Hour)), Ca: c.ca.Raw}, nil
}

func serveJoins(t *testing.T) *coordinator {
	t.Helper()
	newKey := func() *ecdsa.PrivateKey {
		key, err := identity.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	c := &coordinator{t: t, key: newKey()}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true,
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, c.key.Public(), c.key)
	if err != nil {
		t.Fatal(err)
	}
	if c.ca, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	key := newKey()
	creds, err := identity.NewCredentials(key,
		c.sign(key.Public(), identity.Principal{Kind: identity.KindCoordinator, Name: "c"}, time.Now().Add(time.Hour)), c.ca.Raw)
	if err != nil {
		t.Fatal(err)
	}
	holder := &identity.Holder{}
	holder.Set(creds.TLS())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.address = l.Addr().String()
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(identity.ServerTLS(holder, c.ca))))
	agentv1.RegisterAgentServiceServer(server, c)
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(l) })
	t.Cleanup(func() {
		server.Stop()
		wg.Wait()
	})
	return c
}

func (c *coordinator) config() *Config {
	token := identity.Token{CAHash: identity.CAHash(c.ca), ID: "abc", Secret: strings.Repeat("A", 43)}
	return &Config{Node: "n1", Join: []string{c.address}, Token: token.String(), Log: slog.New(slog.DiscardHandler)}
}

func refusal(code codes.Code, why string) error {
	s, err := status.New(code, "refused").WithDetails(&errdetails.ErrorInfo{Reason: why, Domain: reason.Domain})
	if err != nil {
		panic(err)
	}
	return s.Err()
}

func TestJoinWaitsUntilNodeNameIsFree(t *testing.T) {
	c := serveJoins(t)
	c.refuse = []error{refusal(codes.FailedPrecondition, reason.NodeExists)}
	cert, err := openCertificate(t.Context(), c.config(), t.TempDir(), openNames(t))
	if err != nil || cert.creds.Load().Principal().Name != "n1" {
		t.Fatalf("%v", err)
	}
	if len(c.requests) != 2 || !sameKey(t, c.requests[0], c.requests[1]) {
		t.Errorf("%d requests, want two with the same key, since a new key would use the token again", len(c.requests))
	}
	c.refuse = []error{refusal(codes.Unauthenticated, "TOKEN_USED")}
	if _, err := openCertificate(t.Context(), c.config(), t.TempDir(), openNames(t)); err == nil {
		t.Error("the agent keeps retrying with an exhausted token")
	}
}

func TestTheNextProcessRepeatsAnUnfinishedJoinWithTheSameKey(t *testing.T) {
	c := serveJoins(t)
	dir := t.TempDir()
	c.refuse = []error{refusal(codes.Internal, reason.Internal)}
	if _, err := openCertificate(t.Context(), c.config(), dir, openNames(t)); err == nil {
		t.Fatal("the first join succeeds")
	}
	if _, err := openCertificate(t.Context(), c.config(), dir, openNames(t)); err != nil {
		t.Fatal(err)
	}
	if !sameKey(t, c.requests[0], c.requests[1]) {
		t.Error("the second join has a new key, so it would use the token again")
	}
}

func TestJoinFailsWithoutRetryOnAnotherCluster(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cfg := serveJoins(t).config()
	cfg.Join = []string{serveJoins(t).address}
	if _, err := openCertificate(ctx, cfg, t.TempDir(), openNames(t)); !strings.Contains(fmt.Sprint(err), identity.ErrWrongCA.Error()) {
		t.Errorf("got %v, want %v", err, identity.ErrWrongCA)
	}
}

func sameKey(t *testing.T, a, b *agentv1.JoinRequest) bool {
	t.Helper()
	x, err := identity.ParseRequest(a.GetCsr())
	if err != nil {
		t.Fatal(err)
	}
	y, err := identity.ParseRequest(b.GetCsr())
	if err != nil {
		t.Fatal(err)
	}
	return x.PublicKey.(*ecdsa.PublicKey).Equal(y.PublicKey)
}

func TestExpiredOrRevokedCertificateIsReplaced(t *testing.T) {
	c := serveJoins(t)
	for name, row := range map[string]struct {
		left    time.Duration
		last    error
		token   bool
		byKey   bool
		byToken bool
	}{
		"valid":                             {time.Hour, nil, true, false, false},
		"no coordinator answered":           {time.Hour, refusal(codes.Unavailable, "STOPPING"), true, false, false},
		"expired":                           {-time.Hour, nil, true, true, false},
		"expired, no token":                 {-time.Hour, nil, false, true, false},
		"deleted":                           {time.Hour, refusal(codes.PermissionDenied, reason.Revoked), true, false, true},
		"expired and deleted":               {-time.Hour, refusal(codes.PermissionDenied, reason.Revoked), true, false, true},
		"deleted and expired while offline": {-time.Hour, nil, true, true, true},
		"deleted, no token to join":         {time.Hour, refusal(codes.PermissionDenied, reason.Revoked), false, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			key, err := identity.NewKey()
			if err != nil {
				t.Fatal(err)
			}
			is := identity.Principal{Kind: identity.KindNode, Name: "n1", Role: identity.RoleNode}
			old, err := identity.NewCredentials(key, c.sign(key.Public(), is, time.Now().Add(row.left)), c.ca.Raw)
			if err != nil {
				t.Fatal(err)
			}
			if err := old.Save(filepath.Join(dir, identityFile)); err != nil {
				t.Fatal(err)
			}
			cfg := c.config()
			if !row.token {
				cfg.Token = ""
			}
			cert, err := openCertificate(t.Context(), cfg, dir, openNames(t))
			if err != nil {
				t.Fatal(err)
			}
			c.requests, c.refuse = nil, nil
			if row.byKey && row.byToken { // the coordinator refuses the old key
				c.refuse = []error{refusal(codes.PermissionDenied, reason.Revoked)}
			}
			if err := cert.replace(t.Context(), row.last); err != nil {
				t.Fatal(err)
			}
			byKey := slices.ContainsFunc(c.requests, func(r *agentv1.JoinRequest) bool {
				return bytes.Equal(r.GetCertificate(), old.Certificate.Raw)
			})
			byToken := slices.ContainsFunc(c.requests, func(r *agentv1.JoinRequest) bool { return r.GetTokenId() == "abc" })
			if byKey != row.byKey || byToken != row.byToken || len(c.requests) > 2 || cert.creds.Load().Key.Equal(key) == byToken {
				t.Errorf("used the key %v, used the token %v, %d requests", byKey, byToken, len(c.requests))
			}
			if saved, err := identity.Load(cert.path); err != nil || !bytes.Equal(saved.Certificate.Raw, cert.holder.Get().Certificate[0]) {
				t.Errorf("the saved certificate differs from the one in use: %v", err)
			}
		})
	}
}

func TestServerNameFollowsCurrentCertificate(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := &certificate{cfg: &Config{}}
	c.creds.Store(&identity.Credentials{CA: &x509.Certificate{}})
	holder := &c.holder
	for i := range 2 {
		key, err := identity.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		holder.Set(&tls.Certificate{PrivateKey: key})
		conn, err := c.dial(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		conn.(*grpc.ClientConn).Connect()
		server, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		hello := make([]byte, 512)
		n, err := server.Read(hello)
		if got := identity.FindAgentName(hello[:n]); err != nil || got != identity.AgentTLS(holder, nil).ServerName {
			t.Errorf("certificate %d: requested server name %q, %v", i, got, err)
		}
		conn.Close()
		server.Close()
	}
}

func openNames(t *testing.T) *dnscache.Cache {
	names := dnscache.Open("", slog.New(slog.DiscardHandler))
	t.Cleanup(names.Close)
	return names
}
