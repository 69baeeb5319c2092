// Package etcdtest runs real etcd servers for tests. Each server is a child process that
// re-executes the test binary.
package etcdtest

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/musterhq/muster/internal/sys/proc"
)

// serverEnv is the environment variable that makes the test binary run as a server. Its value has
// the form "DIR LISTEN QUOTA CERT KEY CA". Without TLS, the last three fields are "-".
const serverEnv = "MUSTER_TEST_ETCD"

// Main must be called from TestMain. In a server process, it runs etcd and never returns.
func Main() {
	if file := os.Getenv(memberEnv); file != "" {
		fmt.Fprintln(os.Stderr, serveMember(file))
		os.Exit(1)
	}
	line := os.Getenv(serverEnv)
	if line == "" {
		return
	}
	if err := serve(strings.Fields(line)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func serve(args []string) error {
	cfg := embed.NewConfig()
	cfg.Dir = args[0]
	cfg.LogLevel = "panic"
	cfg.UnsafeNoFsync = true
	if _, err := fmt.Sscan(args[2], &cfg.QuotaBackendBytes); err != nil {
		return err
	}
	scheme := "http"
	if args[3] != "-" {
		scheme = "https"
		cfg.ClientTLSInfo = transport.TLSInfo{CertFile: args[3], KeyFile: args[4], TrustedCAFile: args[5], ClientCertAuth: true}
	}
	peer := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	client := []url.URL{{Scheme: scheme, Host: args[1]}}
	cfg.ListenPeerUrls, cfg.ListenClientUrls = peer, client
	cfg.AdvertisePeerUrls, cfg.AdvertiseClientUrls = peer, client
	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	cfg.TickMs, cfg.ElectionMs = 10, 100
	cfg.BcryptCost = 4 // the minimum; at the default, each login takes seconds under the race detector
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	<-e.Server.ReadyNotify()
	fmt.Println(e.Clients[0].Addr())
	// Exit when the parent process closes stdin.
	_, _ = bufio.NewReader(os.Stdin).ReadByte()
	e.Close()
	return nil
}

// Config configures a Server.
type Config struct {
	// QuotaBytes limits the size of the database. Zero means etcd's default.
	QuotaBytes int64
	// TLS enables TLS and requires client certificates.
	TLS bool
}

// Server is a single-member etcd in a child process.
type Server struct {
	// URL is the client endpoint.
	URL string
	// CA, Cert and Key are the paths of the client's PEM files if TLS is enabled.
	CA, Cert, Key string

	t    *testing.T
	cfg  Config
	dir  string
	addr string
	cmd  *exec.Cmd
	in   *os.File
}

// Start starts a server and kills it when the test ends.
func Start(t *testing.T, cfg Config) *Server {
	t.Helper()
	// Listen on a random loopback address. On 127.0.0.1, an outgoing connection of any process
	// could take the server's port while the server is down, and Restart would then fail.
	var random [2]byte
	rand.Read(random[:])
	ip := net.IPv4(127, 200, random[0], random[1])
	s := &Server{t: t, cfg: cfg, dir: t.TempDir(), addr: ip.String() + ":0"}
	if cfg.TLS {
		s.certificates(ip)
	}
	s.start()
	t.Cleanup(s.Kill)
	return s
}

func (s *Server) start() {
	s.t.Helper()
	files := "- - -"
	scheme := "http://"
	if s.cfg.TLS {
		files = strings.Join([]string{s.Cert, s.Key, s.CA}, " ")
		scheme = "https://"
	}
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %s %d %s", serverEnv, filepath.Join(s.dir, "data"), s.addr, s.cfg.QuotaBytes, files))
	cmd.Stderr = os.Stderr
	r, w, err := os.Pipe()
	if err != nil {
		s.t.Fatal(err)
	}
	cmd.Stdin = r
	out, err := cmd.StdoutPipe()
	if err != nil {
		s.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	r.Close()
	s.cmd, s.in = cmd, w
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		s.Kill()
		s.t.Fatalf("the server did not start: %v", err)
	}
	s.addr = strings.TrimSpace(line)
	s.URL = scheme + s.addr
}

// Kill kills the server and waits for it to exit.
func (s *Server) Kill() {
	if s.cmd == nil {
		return
	}
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
	s.in.Close()
	s.cmd = nil
}

// Restart starts a killed server again, with the same data and address.
func (s *Server) Restart() {
	s.t.Helper()
	s.start()
}

// Stop suspends the server with SIGSTOP and waits until all its threads have stopped.
func (s *Server) Stop() { suspend(s.t, s.cmd.Process) }

func suspend(t *testing.T, p *os.Process) {
	t.Helper()
	_ = p.Signal(syscall.SIGSTOP)
	Until(t.Context(), t, "all threads have stopped", func() bool {
		threads := proc.Numbered(fmt.Sprintf("/proc/%d/task", p.Pid))
		return len(threads) > 0 && !slices.ContainsFunc(threads, func(id int) bool {
			stat, err := proc.ReadStat(id)
			return err != nil || !stat.Stopped()
		})
	})
}

// Continue resumes a server after Stop.
func (s *Server) Continue() { _ = s.cmd.Process.Signal(syscall.SIGCONT) }

// certificates creates one self-signed certificate, which acts as the CA, the server certificate
// and the client certificate.
func (s *Server) certificates(ip net.IP) {
	s.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		s.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "muster"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, IPAddresses: []net.IP{ip},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		s.t.Fatal(err)
	}
	private, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		s.t.Fatal(err)
	}
	write := func(name, kind string, data []byte) string {
		path := filepath.Join(s.dir, name)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: data}), 0o600); err != nil {
			s.t.Fatal(err)
		}
		return path
	}
	s.Cert, s.Key = write("cert.pem", "CERTIFICATE", der), write("key.pem", "EC PRIVATE KEY", private)
	s.CA = s.Cert
}

// Until polls the callback until it returns true. It fails the test after 20 s.
func Until(ctx context.Context, t *testing.T, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(20 * time.Second)
	for {
		if ok() {
			return
		}
		if time.Now().After(end) || ctx.Err() != nil {
			t.Fatalf("not within 20 s: %s", what)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
