// Package registry reads manifests and blobs from image registries. It chooses the server, the
// credential and the TLS settings.
// The caller verifies the content.
package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/http/httpproxy"

	"github.com/musterhq/muster/agent/container"
)

// maxSecrets limits how many of a pod's image pull credentials are tried on each registry server.
const maxSecrets = 32

// minBytesPerSecond is the minimum speed of a response. A slower response fails with a timeout. The
// value is so low that even a modem reaches it with three parallel downloads.
const minBytesPerSecond = 1024

// Config has a node's registry settings. All are optional.
type Config struct {
	// HostsDir is a directory like containerd's certs.d. It is read again for each pull.
	HostsDir string
	// AuthFile is the path of a Docker config.json. It is read again for each pull.
	AuthFile string
	// Insecure lists the servers that may use plain HTTP or an untrusted certificate. An entry is
	// HOST:PORT, or just HOST to allow all ports.
	Insecure []string
	// StallTimeout ends a request that receives no data, or less than 1 KiB per second, for this
	// long. The default is one minute.
	StallTimeout time.Duration
	// RetryDelay is the pause after a request that brought no data. The pause grows with each
	// further such request.
	// The default is 500 ms.
	RetryDelay time.Duration

	// lookupIP resolves a host name. The default is net.DefaultResolver.LookupIP.
	lookupIP func(ctx context.Context, network, host string) ([]net.IP, error)
}

// minBytes returns the number of bytes that must arrive within each StallTimeout.
func (c *Config) minBytes() int64 { return int64(c.StallTimeout.Seconds() * minBytesPerSecond) }

// timeoutError returns the error for a server that has sent only the given number of bytes within
// StallTimeout.
func (c *Config) timeoutError(received int64) error {
	if received == 0 {
		return fmt.Errorf("%w: the registry sent no data for %v", errStalled, c.StallTimeout)
	}
	return fmt.Errorf("%w: the registry is too slow: it sent less than %d bytes per second for %v",
		errStalled, minBytesPerSecond, c.StallTimeout)
}

// Client connects to image registries and their mirrors. It is safe for concurrent use.
type Client struct {
	cfg   Config
	proxy func(*url.URL) (*url.URL, error)

	mu     sync.Mutex
	pauses map[sessionKey]pause
}

// New validates the settings and their files. It reads HTTPS_PROXY, HTTP_PROXY and NO_PROXY from
// the environment.
func New(cfg Config) (*Client, error) {
	cfg.StallTimeout = cmp.Or(cfg.StallTimeout, time.Minute)
	cfg.RetryDelay = cmp.Or(cfg.RetryDelay, 500*time.Millisecond)
	if cfg.lookupIP == nil {
		cfg.lookupIP = net.DefaultResolver.LookupIP
	}
	c := &Client{cfg: cfg, proxy: httpproxy.FromEnvironment().ProxyFunc(), pauses: map[sessionKey]pause{}}
	for _, host := range cfg.Insecure {
		if m := referencePattern().FindStringSubmatch(host + "/name:tag"); m == nil || m[1] != host {
			return nil, fmt.Errorf("--insecure-registry %q: want HOST or HOST:PORT", host)
		}
	}
	if _, err := c.nodeKeyring(); err != nil {
		return nil, err
	}
	if err := c.validateHostsDir(); err != nil {
		return nil, fmt.Errorf("--registry-config: %w", err)
	}
	return c, nil
}

func (c *Client) validateHostsDir() error {
	if c.cfg.HostsDir == "" {
		return nil
	}
	entries, err := os.ReadDir(c.cfg.HostsDir)
	for _, entry := range entries {
		name := filepath.Join(c.cfg.HostsDir, entry.Name())
		if entry.Name() == "hosts.toml" {
			return fmt.Errorf("%s must be in a subdirectory with the registry's name", name)
		}
		if isDir(name) {
			if _, err := c.readHostDir(name, dockerHub); err != nil {
				return err
			}
		}
	}
	return err
}

func (c *Client) nodeKeyring() (keyring, error) {
	if c.cfg.AuthFile == "" {
		return nil, nil
	}
	ring, err := readAuthFile(c.cfg.AuthFile)
	if err != nil {
		return nil, fmt.Errorf("--registry-auth %s: %w", c.cfg.AuthFile, err)
	}
	return ring, nil
}

func (c *Client) isInsecure(u *url.URL) bool {
	return slices.ContainsFunc(c.cfg.Insecure, func(host string) bool {
		return strings.EqualFold(host, u.Host) || strings.EqualFold(strings.Trim(host, "[]"), u.Hostname())
	})
}

func (c *Client) allowsHTTP(u *url.URL) bool { return isLoopback(u) || c.isInsecure(u) }

func isLoopback(u *url.URL) bool {
	return u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
}

func plainHTTPError(host string) error {
	return fmt.Errorf("plain HTTP is not allowed; use HTTPS, or start the agent with --insecure-registry %s", host)
}

// Try calls the pull function with different servers and credentials, until a call succeeds. The
// version argument is the image's tag or digest. Mirrors are tried before the registry.
//
// On each server, Try first uses the pod's pull secrets, then the node's credentials, and then
// anonymous access. It tries the next credential only if the server has answered with an error
// status below 500 and without a Retry-After header. After any other error, it continues with the
// next server.
//
// Try stops at once if the disk is full (syscall.ENOSPC). If all servers fail, the error lists each
// failure.
func (c *Client) Try(
	ctx context.Context, ref Reference, secrets []container.DockerConfig, pull func(s *Session, version string) error,
) error {
	endpoints, err := c.endpoints(ref.Host)
	if err != nil {
		return err
	}
	a := attempts{client: c, ref: ref}
	if a.node, err = c.nodeKeyring(); err != nil {
		return err
	}
	a.pod, a.invalidSecret = parseSecrets(secrets)
	pullers := slices.DeleteFunc(slices.Clone(endpoints), func(e endpoint) bool { return !e.canPull })
	version := cmp.Or(ref.Digest, ref.Tag)
	// hosts.toml may trust only some servers to translate a tag into a digest (capability
	// "resolve"). Get the digest from such a server first.
	if ref.Digest == "" && slices.ContainsFunc(endpoints, func(e endpoint) bool { return e.canPull != e.canResolve }) {
		resolvers := slices.DeleteFunc(endpoints, func(e endpoint) bool { return !e.canResolve })
		err := a.tryEndpoints(ctx, resolvers, func(s *Session) (err error) {
			version, err = s.Resolve(ctx, ref.Tag)
			return err
		})
		if err != nil {
			return err
		}
	}
	return a.tryEndpoints(ctx, pullers, func(s *Session) error { return pull(s, version) })
}

// attempts contains the image reference and the credentials for one call of Client.Try.
type attempts struct {
	client        *Client
	ref           Reference
	pod, node     keyring
	invalidSecret error
}

func (a attempts) tryEndpoints(ctx context.Context, endpoints []endpoint, try func(*Session) error) error {
	failures := errors.New(`hosts.toml needs servers with the capabilities "pull" and "resolve"`)
	for i, e := range endpoints {
		wait := maxMirrorWait
		if i == len(endpoints)-1 {
			wait = maxWait
		}
		err := a.tryCredentials(e, wait, try)
		if err == nil || errors.Is(err, syscall.ENOSPC) {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if canonicalHost(e.url.Host) != canonicalHost(a.ref.Host) {
			err = fmt.Errorf("mirror %s: %w", e.url.Host, err)
		}
		if i > 0 {
			err = fmt.Errorf("%w; %w", err, failures)
		}
		failures = err
	}
	return failures
}

func (a attempts) tryCredentials(e endpoint, wait time.Duration, try func(*Session) error) error {
	transport := &http.Transport{
		Proxy:                  func(r *http.Request) (*url.URL, error) { return a.client.proxy(r.URL) },
		DialContext:            (&net.Dialer{Timeout: e.dialTimeout}).DialContext,
		TLSClientConfig:        e.tls,
		TLSHandshakeTimeout:    10 * time.Second,
		IdleConnTimeout:        30 * time.Second,
		MaxIdleConnsPerHost:    4,
		MaxResponseHeaderBytes: 1 << 20,
		DisableCompression:     true,
	}
	defer transport.CloseIdleConnections()
	secrets := a.pod.lookup(e.url.Host, a.ref.Path)
	secrets = secrets[:min(len(secrets), maxSecrets)]
	var refusal error
	for i, cred := range slices.Concat(secrets, a.node.lookup(e.url.Host, a.ref.Path), keyring{{}}) {
		s := &Session{client: a.client, ref: a.ref, endpoint: e, transport: transport, auth: cred.auth, maxWait: wait}
		if i < len(secrets) {
			s.SecretID = cred.id(a.ref.Host)
		}
		err := try(s)
		status, ok := errors.AsType[*statusError](err)
		if !ok || status.code >= http.StatusInternalServerError || !status.retryAt.IsZero() {
			return err
		}
		// Prefer any other error to "unauthorized". For example, if one credential is rejected and
		// another gets "not found", the second error is more helpful.
		moreHelpful := isUnauthorized(refusal) && !isUnauthorized(err)
		if refusal == nil || moreHelpful {
			refusal = err
		}
	}
	if a.invalidSecret != nil {
		return fmt.Errorf("%w; %w", refusal, a.invalidSecret)
	}
	return refusal
}
