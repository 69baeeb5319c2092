package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store/etcd/pool"
)

// ClientConfig configures the connection to an external etcd cluster.
type ClientConfig struct {
	// Endpoints lists URLs of the form http://HOST:PORT or https://HOST:PORT. All must use the same
	// scheme.
	Endpoints []string
	// CA is the path of a PEM file with the certificates that verify https servers. The default is
	// the system roots.
	CA string
	// Cert is the path of the client's PEM certificate for https.
	Cert string
	// Key is the path of the PEM private key for Cert.
	Key string
	// User and PasswordFile enable etcd authentication. Trailing newlines in the file are ignored.
	User, PasswordFile string
	Codec              Codec
	Log                *slog.Logger
}

const (
	// tryTimeout limits one connection attempt.
	tryTimeout = 5 * time.Second
	// retryPause is the delay between connection attempts.
	retryPause = time.Second
	// warnInterval is how often Connect logs that the cluster is unreachable.
	warnInterval = 30 * time.Second
)

// Check validates the configuration. Its errors name the command-line flags.
func (c *ClientConfig) Check() error {
	_, err := c.client()
	return err
}

func (c *ClientConfig) client() (clientv3.Config, error) {
	out := clientv3.Config{
		Endpoints: c.Endpoints, DialTimeout: tryTimeout, Username: c.User,
		DialKeepAliveTime: 5 * time.Second, DialKeepAliveTimeout: 3 * time.Second, PermitWithoutStream: true,
		// Reconnect quickly. With gRPC's default backoff, muster could have no leader for up to 2
		// min after a long etcd outage has ended.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: retryPause / 10, Multiplier: 2, MaxDelay: retryPause}, MinConnectTimeout: tryTimeout,
		})},
	}
	scheme := ""
	for _, e := range c.Endpoints {
		u, err := url.Parse(e)
		if err != nil || !isEndpoint(u) {
			return out, fmt.Errorf("--etcd-endpoints %s: want https://HOST:PORT or http://HOST:PORT", e)
		}
		if scheme != "" && u.Scheme != scheme {
			return out, fmt.Errorf("--etcd-endpoints %s: all endpoints must use the same scheme", e)
		}
		scheme = u.Scheme
	}
	if scheme == "http" && c.CA+c.Cert+c.Key != "" {
		return out, errors.New("--etcd-ca, --etcd-cert and --etcd-key are for endpoints with https://")
	}
	if (c.Cert == "") != (c.Key == "") {
		return out, errors.New("--etcd-cert and --etcd-key must be set together")
	}
	if (c.User == "") != (c.PasswordFile == "") {
		return out, errors.New("--etcd-user and --etcd-password-file must be set together")
	}
	if c.PasswordFile != "" {
		text, err := os.ReadFile(c.PasswordFile)
		if err != nil {
			return out, fmt.Errorf("--etcd-password-file: %w", err)
		}
		out.Password = strings.TrimRight(string(text), "\r\n")
	}
	if scheme == "http" {
		return out, nil
	}
	out.TLS = &tls.Config{MinVersion: tls.VersionTLS12}
	if c.CA != "" {
		pem, err := os.ReadFile(c.CA)
		if err != nil {
			return out, fmt.Errorf("--etcd-ca: %w", err)
		}
		out.TLS.RootCAs = x509.NewCertPool()
		if !out.TLS.RootCAs.AppendCertsFromPEM(pem) {
			return out, fmt.Errorf("--etcd-ca %s: no certificate in PEM format found", c.CA)
		}
	}
	if c.Cert != "" {
		// Load the files now to report errors early. Each handshake loads them again, so that a
		// renewed certificate needs no restart.
		if _, err := tls.LoadX509KeyPair(c.Cert, c.Key); err != nil {
			return out, fmt.Errorf("--etcd-cert %s, --etcd-key %s: %w", c.Cert, c.Key, err)
		}
		out.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(c.Cert, c.Key)
			return &pair, err
		}
	}
	return out, nil
}

// isEndpoint reports whether a URL has the form http://HOST:PORT or https://HOST:PORT.
func isEndpoint(u *url.URL) bool {
	knownScheme := u.Scheme == "http" || u.Scheme == "https"
	return knownScheme && u.Hostname() != "" && u.Port() != "" && strings.Trim(u.Path, "/") == ""
}

// Connect returns a store on an external etcd cluster. It retries until one member works,
// because etcd may start later than the coordinator. Authentication errors end the wait.
func Connect(ctx context.Context, cfg ClientConfig) (*Store, error) {
	cc, err := cfg.client()
	if err != nil {
		return nil, err
	}
	// The client logs calls that a change of the member has canceled. Each error also reaches its
	// caller.
	cc.Logger = zap.NewNop()
	s := newStore(cfg.Codec, cfg.Log)
	s.pool = pool.New(pool.Config{
		Client: cc, Key: root, Lookup: net.DefaultResolver.LookupNetIP, OnVersion: versionWarner(cfg.Log), Log: cfg.Log,
	})
	s.running.Go(func() { s.pool.Run(s.closed) })
	if err := s.awaitMember(ctx, cc); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// awaitMember blocks until a member works, or until one refuses the user.
func (s *Store) awaitMember(ctx context.Context, cc clientv3.Config) error {
	var warned time.Time
	for {
		select {
		case <-s.pool.Ready():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(retryPause):
		}
		failures := s.pool.Failures()
		for _, f := range failures {
			if isAuthError(f.Cause) {
				return fmt.Errorf("etcd at %s: %w", f.Member, f.Cause)
			}
		}
		if len(failures) > 0 && time.Since(warned) > warnInterval {
			warned = time.Now()
			s.log.Warn("etcd does not answer: waiting for it", "endpoints", cc.Endpoints, "err", findCause(ctx, cc, failures[0].Cause))
		}
	}
}

// versionWarner returns a function that logs one warning for each member whose version can return
// stale reads.
func versionWarner(log *slog.Logger) func(member, version string) {
	var warned sync.Map
	return func(member, version string) {
		if freshReads.in(version) {
			return
		}
		if last, _ := warned.Swap(member, version); last != version {
			log.Warn("this version of etcd can answer reads with old records: upgrade it to 3.4.42, 3.5.28, 3.6.9 or later",
				"endpoint", member, "version", version)
		}
	}
}

// findCause returns why an endpoint can't be dialed, or else err. The etcd client reports most
// failures of a login as timeouts.
func findCause(ctx context.Context, cc clientv3.Config, err error) error {
	for _, e := range cc.Endpoints {
		if why := dial(ctx, e, cc.TLS); why != nil {
			return why
		}
	}
	return err
}

// dial checks that an endpoint accepts a TCP or TLS connection.
func dial(ctx context.Context, endpoint string, cfg *tls.Config) error {
	u, err := url.Parse(endpoint)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	connect := (&net.Dialer{}).DialContext
	if cfg != nil {
		connect = (&tls.Dialer{Config: cfg}).DialContext
	}
	c, err := connect(ctx, "tcp", u.Host)
	if err != nil {
		return fmt.Errorf("%s: %w", u.Host, err)
	}
	return c.Close()
}

// isAuthError reports whether err is an authentication or permission error, which a retry cannot
// fix.
func isAuthError(err error) bool {
	if errors.Is(err, rpctypes.ErrAuthFailed) || errors.Is(err, rpctypes.ErrAuthNotEnabled) || errors.Is(err, rpctypes.ErrPermissionDenied) ||
		errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrGRPCAuthFailed) || errors.Is(err, rpctypes.ErrGRPCUserEmpty) ||
		errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return true
	}
	return status.Code(err) == codes.PermissionDenied || status.Code(err) == codes.Unauthenticated
}
