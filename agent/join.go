package agent

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// identityFile is the file in the data directory that contains the node's key and certificate.
	identityFile = "identity.pem"
	// joinKeyFile has the node's key while it joins.
	joinKeyFile = "join.key"
	// renewTimeout limits one attempt to renew the certificate.
	renewTimeout = 10 * time.Second
	// joinRetry is the pause between attempts to join.
	joinRetry = time.Second
	// renewSpread is the longest random delay before the agent renews its certificate after a
	// rotation of the cluster's CA. All agents must renew at that time, and the delay keeps them
	// from sending their requests at once.
	renewSpread = 2 * time.Second
)

// certificate manages the node's certificate on disk and in memory. The certificate is renewed
// after two thirds of its lifetime.
// An expired or revoked certificate is replaced.
type certificate struct {
	cfg    *Config
	path   string
	token  string // the join token, or ""
	holder identity.Holder
	creds  atomic.Pointer[identity.Credentials]
	// otherCAs is notified when a TLS handshake shows that the coordinator has a different set of
	// CAs than creds. The node must then renew its certificate.
	otherCAs chan struct{}
	// lockedOut is true if the last handshake showed that the cluster no longer trusts the node's
	// CA. The node must then join again.
	lockedOut    atomic.Bool
	revokedUsers atomic.Pointer[identity.Revocations]
	// locator finds a coordinator. Its connections authenticate with this certificate.
	locator *locator.Locator

	mu sync.Mutex // held while the certificate is replaced
	// key is the private key for all attempts to join. Requests with the same key count as one use
	// of the join token, so it is safe to retry after a lost response.
	key *ecdsa.PrivateKey
	// requests is the number of join requests sent so far. It is used to try the coordinators in
	// turn.
	requests int
}

// openCertificate loads the node's certificate. If the node has no certificate yet, it requests one
// with the join token. It retries while no coordinator is reachable. It also retries while the node
// name or all uses of an ephemeral token are taken, because a node's deletion frees them. It
// returns nil, nil if ctx ends.
func openCertificate(ctx context.Context, cfg *Config, dir string, names *dnscache.Cache) (*certificate, error) {
	c := &certificate{cfg: cfg, path: filepath.Join(dir, identityFile), otherCAs: make(chan struct{}, 1)}
	c.locator = newLocator(cfg, dir, names, c.dial)
	if err := c.loadToken(); err != nil {
		return nil, err
	}
	creds, err := identity.Load(c.path)
	switch {
	case err == nil:
		if p := creds.Principal(); p.Kind != identity.KindNode || p.Name != cfg.Node {
			return nil, fmt.Errorf("%s is for %s, not for node %s", c.path, p, cfg.Node)
		}
		if role := creds.Principal().Role; (role == identity.RoleOutpost) != cfg.Outpost {
			return nil, fmt.Errorf("--outpost=%t, but %s has joined with the role %s: to change that, delete the node, and %s",
				cfg.Outpost, cfg.Node, role, datadir.MoveAway(dir))
		}
		// A full disk must not prevent the start.
		if err := c.keepToken(creds); err != nil {
			cfg.Log.Warn("cannot save the join token", "err", err)
		}
		c.use(creds)
		return c, nil
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	case c.token == "":
		return nil, fmt.Errorf("node %s has no certificate yet: pass --token with the output of \"muster token create\"", cfg.Node)
	}
	var repeats telemetry.Repeats
	for {
		err := c.join(ctx, nil)
		switch {
		case err == nil:
			return c, nil
		case ctx.Err() != nil:
			return nil, nil //nolint:nilnil // the caller checks ctx
		}
		telemetry.NotifySystemdNotJoined(status.Convert(err).Message(), cfg.Log)
		if !locator.Retryable(err) && reason.Of(err) != reason.NodeExists {
			return nil, fmt.Errorf("join: %s", status.Convert(err).Message())
		}
		if text := status.Convert(err).Message(); repeats.Due(text) {
			cfg.Log.Warn("not joined yet", "err", text)
		}
		if !wake.Sleep(ctx, joinRetry) {
			return nil, nil //nolint:nilnil // the caller checks ctx
		}
	}
}

// join makes one attempt to get a certificate with the join token. refusal is the error with which
// the cluster has refused the previous certificate, or nil.
func (c *certificate) join(ctx context.Context, refusal error) error {
	token, err := identity.ParseToken(c.token)
	if err != nil {
		return err
	}
	if c.key == nil {
		if c.key, err = loadJoinKey(c.joinKeyPath()); err != nil {
			return err
		}
	}
	return c.request(ctx, identity.JoinTLS(token), c.key,
		&agentv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Outpost: c.cfg.Outpost, Revoked: reason.Of(refusal) == reason.Revoked})
}

func (c *certificate) joinKeyPath() string { return filepath.Join(filepath.Dir(c.path), joinKeyFile) }

// loadJoinKey returns the key of an unfinished join, or else saves a new one. An earlier process
// may have used up the token without getting the response. The cluster then accepts only the same
// key.
func loadJoinKey(path string) (*ecdsa.PrivateKey, error) {
	saved, _ := os.ReadFile(path) // the file usually does not exist
	if key, err := x509.ParseECPrivateKey(saved); err == nil {
		return key, nil
	}
	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}
	return key, identity.WriteKeyFile(path, der)
}

// request sends a join request to the next coordinator and installs the certificate in the
// response. The connection uses no TLS client certificate.
func (c *certificate) request(ctx context.Context, cfg *tls.Config, key *ecdsa.PrivateKey, req *agentv1.JoinRequest) (err error) {
	req.Node = c.cfg.Node
	req.Capability = int32(spec.OwnCapability)
	if req.Csr, err = identity.Request(key, c.cfg.Node); err != nil {
		return err
	}
	all := c.locator.Addresses()
	resp := &agentv1.JoinResponse{}
	c.requests++
	if err := locator.Join(ctx, all[(c.requests-1)%len(all)], cfg, agentv1.AgentService_Join_FullMethodName, req, resp); err != nil {
		return err
	}
	if err := c.install(key, resp.GetCertificate(), resp.GetCa()); err != nil {
		return err
	}
	c.cfg.Log.Info("joined", "node", c.cfg.Node)
	return nil
}

// install saves a new certificate and uses it for future connections.
func (c *certificate) install(key *ecdsa.PrivateKey, cert, ca []byte) error {
	creds, err := identity.NewCredentials(key, cert, ca)
	if err != nil {
		return err
	}
	if err := c.keepToken(creds); err != nil {
		return err
	}
	if err := creds.Save(c.path); err != nil {
		return err
	}
	c.use(creds)
	return nil
}

func (c *certificate) use(creds *identity.Credentials) {
	c.key = nil
	_ = os.Remove(c.joinKeyPath()) // the file exists only after a join
	c.creds.Store(creds)
	c.holder.Set(creds.TLS())
	c.locator.DropSpares()
}

// noticeRotation adds a check to cfg that detects a rotation of the cluster's CA. In each
// handshake, it compares the coordinator's CAs with those that the node has. It returns cfg.
func (c *certificate) noticeRotation(cfg *tls.Config) *tls.Config {
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		err := verify(s)
		c.lockedOut.Store(errors.Is(err, identity.ErrRotated))
		if errors.Is(err, identity.ErrRotated) {
			return fmt.Errorf(`%w: to join again, run the output of "muster token create --print-join-command" on this machine`, err)
		}
		if err == nil && !c.creds.Load().SameCAs(s.PeerCertificates) {
			wake.Notify(c.otherCAs)
		}
		return err
	}
	return cfg
}

// serverTLS returns the TLS configuration of the node's HTTPS server. Each handshake uses the
// current certificate and CAs, so the server keeps working after a rotation of the CA.
func (c *certificate) serverTLS() *tls.Config {
	current := func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return identity.ServerTLS(&c.holder, c.creds.Load().Roots()...), nil
	}
	return &tls.Config{GetConfigForClient: current}
}

// verifyClient fails if the CA or the user of an open connection has been revoked since its
// handshake.
func (c *certificate) verifyClient(s tls.ConnectionState) error {
	trusted := func(chain []*x509.Certificate) bool {
		return slices.ContainsFunc(c.creds.Load().Roots(), chain[len(chain)-1].Equal)
	}
	if !slices.ContainsFunc(s.VerifiedChains, trusted) {
		return identity.ErrRotated
	}
	p, err := identity.FromTLS(&s)
	if revoked := c.revokedUsers.Load(); err == nil && revoked != nil {
		return revoked.Check(p)
	}
	return err
}

// replace gets a new certificate if the current one has expired, was revoked or has missed a
// rotation of the CA.
// After expiry, the node authenticates with its existing key. In the other two cases, it needs the
// join token. The parameter last is the error that ended the previous session, or nil.
func (c *certificate) replace(ctx context.Context, last error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	creds := c.creds.Load()
	// Ignore a parse error here. c.join parses the token again and reports the error.
	token, _ := identity.ParseToken(c.token)
	rejoins := func(err error) bool {
		if c.token == "" {
			return false
		}
		if reason.Of(err) == reason.Revoked {
			return true
		}
		// If the node has missed a rotation of the CA, it needs a token from the new CA. The token
		// with which it first joined is from the old CA, and would be refused.
		return c.lockedOut.Swap(false) && token.CAHash != identity.CAHash(creds.CA)
	}
	rejoin := rejoins(last)
	if !rejoin && reason.Of(last) != reason.Revoked && time.Now().After(creds.Certificate.NotAfter) {
		req := &agentv1.JoinRequest{Certificate: creds.Certificate.Raw}
		err := c.request(ctx, c.noticeRotation(identity.ClientTLS(nil, creds.Roots()...)), creds.Key, req)
		if reason.Of(err) == reason.Revoked && c.ephemeral() {
			return err // the agent stops its pods, and then calls replace with this error
		}
		rejoin = rejoins(err)
		if err != nil && !rejoin {
			return status.Errorf(status.Code(err), "replace the certificate, which expired at %s: %s",
				creds.Certificate.NotAfter.UTC().Format(time.RFC3339), status.Convert(err).Message())
		}
	}
	if rejoin {
		if err := c.join(ctx, last); err != nil {
			return status.Errorf(status.Code(err), "join again: %s", status.Convert(err).Message())
		}
		if !c.creds.Load().CA.Equal(creds.CA) {
			// The node has joined under a new CA. Trigger a renewal of the certificate. The renewal
			// connects with the new certificate, and so proves to the coordinator that the node
			// uses this certificate.
			wake.Notify(c.otherCAs)
		}
	}
	return nil
}

// rotate renews the certificate after two thirds of its lifetime, and retries every minute if that
// fails. It runs until ctx ends.
//
// When the cluster's CAs have changed, rotate renews the certificate twice within seconds. The
// first renewal still connects with the old credentials, so its handshake notifies c.otherCAs
// again. The second renewal connects with the new certificate. This proves to the coordinator that
// the node has saved the new certificate.
func (c *certificate) rotate(ctx context.Context, dial func(context.Context) (locator.Conn, error)) error {
	due := func() bool { return !time.Now().Before(identity.RenewAt(c.holder.Get())) }
	var repeats telemetry.Repeats
	// During a rotation of the CA, the node must renew its certificate twice. The previous agent
	// process may have ended between the two renewals. So if a rotation is in progress, renew
	// immediately.
	urgent := c.creds.Load().Previous != nil
	for {
		if !urgent {
			select {
			case <-ctx.Done():
			case <-time.After(time.Minute): // poll, because a long sleep would not notice a clock change or a suspended machine
			case <-c.otherCAs:
				urgent = true
			}
		}
		if urgent {
			wake.Sleep(ctx, rand.N(renewSpread))
		}
		if ctx.Err() != nil {
			return nil
		}
		if !urgent && !due() {
			continue
		}
		err := c.replace(ctx, nil)
		if err == nil && (urgent || due()) {
			err = c.renew(ctx, dial)
		}
		if err == nil {
			urgent = false
			c.cfg.Log.Info("certificate renewed")
		} else if !urgent || repeats.Due(err.Error()) {
			c.cfg.Log.Warn("certificate not renewed", "err", err)
		}
	}
}

func (c *certificate) renew(ctx context.Context, dial func(context.Context) (locator.Conn, error)) error {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	key, err := identity.NewKey()
	if err != nil {
		return err
	}
	csr, err := identity.Request(key, c.cfg.Node)
	if err != nil {
		return err
	}
	conn, err := dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	resp, err := agentv1.NewAgentServiceClient(conn).RotateCertificate(ctx, &agentv1.RotateCertificateRequest{Csr: csr})
	if err != nil {
		return err
	}
	return c.install(key, resp.GetCertificate(), resp.GetCa())
}
