package probes

import (
	"bufio"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/loadtest/harness"
)

// Kinds of probes, and of the servers that answer them. KindSlow and KindFailing are HTTP servers
// that respond late or with an error.
const (
	KindHTTP    = "http"
	KindHTTPS   = "https"
	KindTCP     = "tcp"
	KindGRPC    = "grpc"
	KindSlow    = "slow"
	KindFailing = "failing"
	// KindExec needs no server: its probes run commands in pods.
	KindExec = "exec"
)

// TargetKinds lists the valid values of Target.Kind.
var TargetKinds = []string{KindHTTP, KindHTTPS, KindTCP, KindGRPC, KindSlow, KindFailing}

// Target configures the server that a load test probes. The server listens on all of 127.0.0.0/8
// and is unreachable from other machines.
type Target struct {
	// Kind is one of TargetKinds.
	Kind string
	// Port is the port to listen on, from 0 to 65535. The value 0 selects a free port.
	Port int
	// Delay is the response time if Kind is KindSlow, from 0 to MaxDelay.
	Delay time.Duration
	// Body is the size of HTTP and HTTPS response bodies, from 0 to MaxBody bytes.
	Body int
	// CAFile is an optional output file for the root certificate of an HTTPS server; see
	// certificate.
	CAFile string
}

// MaxDelay bounds Target.Delay.
const MaxDelay = time.Minute

func (t Target) body() string { return strings.Repeat("ok\n", t.Body/3+1)[:t.Body] }

// Listening is a target whose port is open.
type Listening struct {
	Kind string
	Port int
	// connections is the number of accepted connections. The test compares it with the prober's own
	// count of attempts.
	connections *atomic.Int64
	run         func(ctx context.Context) error
}

// listen opens the target's port but does not serve it yet; see Serve.
func (t Target) listen() (*Listening, error) {
	l := &Listening{Kind: t.Kind, connections: &atomic.Int64{}}
	switch t.Kind {
	case KindHTTP, KindTCP, KindSlow, KindFailing:
		s, err := listenRaw(t, l.connections)
		if err != nil {
			return nil, fmt.Errorf("listen for %s: %w", t.Kind, err)
		}
		l.Port, l.run = s.port, s.run
		return l, nil
	case KindHTTPS, KindGRPC:
	default:
		return nil, fmt.Errorf("unknown kind of target %q", t.Kind)
	}
	cert, err := t.certificate()
	if err != nil {
		return nil, err
	}
	plain, err := (&net.ListenConfig{Control: loopbackOnly}).Listen(context.Background(), "tcp4", fmt.Sprintf("0.0.0.0:%d", t.Port))
	if err != nil {
		return nil, fmt.Errorf("listen for %s: %w", t.Kind, err)
	}
	l.Port = plain.Addr().(*net.TCPAddr).Port
	counted := &countingListener{plain, l.connections}
	l.run = func(ctx context.Context) error { return serveHTTPS(ctx, counted, cert, t.body()) }
	if t.Kind == KindGRPC {
		l.run = func(ctx context.Context) error { return serveGRPC(ctx, counted) }
	}
	return l, nil
}

type countingListener struct {
	net.Listener
	n *atomic.Int64
}

func (c *countingListener) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	if err == nil {
		c.n.Add(1)
	}
	return conn, err
}

// loopbackOnly binds a socket to the loopback device. A listener on 0.0.0.0 then accepts
// connections to all of 127.0.0.0/8, but none from other machines.
func loopbackOnly(_, _ string, c syscall.RawConn) error {
	var err error
	if control := c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), "lo") }); control != nil {
		return control
	}
	return os.NewSyscallError("bind to device lo", err)
}

func serveGRPC(ctx context.Context, l net.Listener) error {
	s := grpc.NewServer()
	healthpb.RegisterHealthServer(s, health.NewServer()) // reports SERVING by default
	defer context.AfterFunc(ctx, s.Stop)()
	return s.Serve(l)
}

func serveHTTPS(ctx context.Context, l net.Listener, cert tls.Certificate, body string) error {
	s := &http.Server{
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }),
		TLSConfig:         &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true},
		ReadHeaderTimeout: 10 * time.Second, ErrorLog: log.New(io.Discard, "", 0),
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	if err := s.ServeTLS(l, "", ""); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// certificate creates a certificate for "localhost". If CAFile is set, the certificate has a chain
// with an intermediate and a root, like that of a public site. Otherwise it is self-signed, which
// is enough because the probes of pods don't verify certificates.
func (t Target) certificate() (cert tls.Certificate, err error) {
	names := []string{"localhost"}
	if t.CAFile != "" && t.Kind == KindHTTPS {
		names = []string{"root", "intermediate", "localhost"}
	}
	var issuer *x509.Certificate
	for _, name := range names {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return cert, err
		}
		c := &x509.Certificate{
			Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IsCA: name != "localhost", BasicConstraintsValid: true,
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(365 * 24 * time.Hour),
		}
		der, err := x509.CreateCertificate(rand.Reader, c, cmp.Or(issuer, c), &key.PublicKey, cmp.Or[any](cert.PrivateKey, key))
		issuer = c
		cert.PrivateKey = key
		if err == nil && name == "root" {
			err = os.WriteFile(t.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600)
		} else {
			cert.Certificate = append([][]byte{der}, cert.Certificate...)
		}
		if err != nil {
			return cert, err
		}
	}
	return cert, nil
}

// Serve opens the ports of all targets and passes the listening targets to the callback. It then
// serves requests until ctx is canceled.
func Serve(ctx context.Context, targets []Target, ready func([]*Listening) error) error {
	g, ctx := errgroup.WithContext(ctx)
	var all []*Listening
	for _, t := range targets {
		l, err := t.listen()
		if err != nil {
			return err
		}
		all = append(all, l)
	}
	if err := ready(all); err != nil {
		return err
	}
	for _, l := range all {
		g.Go(func() error { return l.run(ctx) })
	}
	return g.Wait()
}

// RunTargets implements the child process that serves the targets. It first writes a line of JSON
// with the port of each kind of target. It then responds to each input line with the number of
// connections for each kind. It returns when the input is closed.
func RunTargets(ctx context.Context, targets []Target, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return Serve(ctx, targets, func(all []*Listening) error {
		enc := json.NewEncoder(out)
		send := func(of func(*Listening) int64) error {
			counts := map[string]int64{}
			for _, l := range all {
				counts[l.Kind] = of(l)
			}
			return enc.Encode(counts)
		}
		go func() { // may run until the process exits, because a read of stdin can't be canceled
			defer cancel()
			lines := bufio.NewScanner(in)
			for {
				if !lines.Scan() {
					return
				}
				if send(func(l *Listening) int64 { return l.connections.Load() }) != nil {
					return
				}
			}
		}()
		return send(func(l *Listening) int64 { return int64(l.Port) })
	})
}

// Connections returns the number of connections that the target process has accepted, or 0 if
// target is nil.
func Connections(target *harness.Child) (n int64, err error) {
	if target == nil {
		return 0, nil
	}
	counts, err := target.Counts()
	if err != nil {
		return 0, fmt.Errorf("query the targets: %w", err)
	}
	for _, of := range counts {
		n += of
	}
	return n, nil
}
