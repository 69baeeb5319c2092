package registry

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// MaxManifestBytes limits the size of a manifest. The OCI distribution specification recommends
// this value.
const MaxManifestBytes = 4 << 20

const acceptedTypes = string(types.OCIImageIndex + ", " + types.OCIManifestSchema1 + ", " +
	types.DockerManifestList + ", " + types.DockerManifestSchema2 + ", */*")

// Session reads one image repository from one registry server with one credential. It is safe for
// concurrent use, and remains usable after Client.Try has returned.
type Session struct {
	// SecretID is a hash of the credential if it comes from a pod's pull secret. It is empty for
	// anonymous access and for the node's credentials.
	SecretID string

	client    *Client
	ref       Reference
	endpoint  endpoint
	transport http.RoundTripper
	auth      authn.AuthConfig
	// maxWait is the longest pause from a Retry-After header that a request waits for.
	maxWait time.Duration

	mu sync.Mutex
	// scheme is "https" or "http". It is empty until the server has answered a request.
	scheme        string
	authorization string
}

type sessionKey struct {
	server     url.URL
	repository string
	auth       authn.AuthConfig
}

func (s *Session) key() sessionKey { return sessionKey{s.endpoint.url, s.ref.Repository(), s.auth} }

// Equal reports whether two sessions use the same server, repository and credential.
func (s *Session) Equal(other *Session) bool { return s.key() == other.key() }

// Resolve returns the digest of a manifest. It tries HEAD first, which Docker Hub does not count as
// a pull.
func (s *Session) Resolve(ctx context.Context, version string) (string, error) {
	resp, err := s.request(ctx, http.MethodHead, "manifests", version, "")
	if err == nil {
		resp.Body.Close()
		if digest, err := v1.NewHash(resp.Header.Get("Docker-Content-Digest")); err == nil {
			return digest.String(), nil
		}
	} else if status, answered := errors.AsType[*statusError](err); !answered || isUnauthorized(err) || !status.retryAt.IsZero() {
		return "", err
	}
	body, err := s.Manifest(ctx, version)
	if err != nil {
		return "", err
	}
	defer body.Close()
	digest, _, err := v1.SHA256(io.LimitReader(body, MaxManifestBytes))
	return digest.String(), err
}

// Manifest opens the image manifest or multi-platform index with the given tag or digest.
func (s *Session) Manifest(ctx context.Context, version string) (io.ReadCloser, error) {
	resp, err := s.request(ctx, http.MethodGet, "manifests", version, "")
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// requestOnce sends a request to the registry, and fails unless the response has status 200 or 206.
// byteRange is the value of the Range header, or empty. If the server answers 401, requestOnce
// authenticates and tries again. An expired token is renewed in the same way.
func (s *Session) requestOnce(ctx context.Context, method, kind, id, byteRange string) (*http.Response, error) {
	u := s.endpoint.url.JoinPath(s.ref.Path, kind, id)
	if canonicalHost(u.Host) != canonicalHost(s.ref.Host) {
		// The server is a mirror. Add the registry's name to the request, because a mirror may
		// serve several registries.
		u.RawQuery = url.Values{"ns": {s.ref.Host}}.Encode()
	}
	resp, err := s.send(ctx, method, u, byteRange)
	if err == nil && resp.StatusCode == http.StatusUnauthorized {
		resp.Body.Close()
		resp, err = s.authenticate(ctx, resp)
	}
	if err == nil {
		if err = transport.CheckError(resp, http.StatusOK, http.StatusPartialContent); err == nil {
			return resp, nil
		}
		resp.Body.Close()
	}
	return nil, s.explain(err)
}

// send sends a request to the URL u. It falls back from HTTPS to HTTP if that is necessary and
// allowed, and updates u.Scheme.
func (s *Session) send(ctx context.Context, method string, u *url.URL, byteRange string) (*http.Response, error) {
	s.mu.Lock()
	scheme, authorization := s.scheme, s.authorization
	s.mu.Unlock()
	u.Scheme = cmp.Or(scheme, u.Scheme)
	resp, err := s.follow(ctx, method, u, authorization, byteRange)
	if scheme != "" {
		return resp, err
	}
	if err != nil && s.endpoint.httpFallback && lacksTLS(err) {
		u.Scheme = "http"
		resp, err = s.follow(ctx, method, u, "", byteRange)
	}
	if err == nil {
		s.mu.Lock()
		s.scheme = u.Scheme
		s.mu.Unlock()
	}
	return resp, err
}

// lacksTLS reports whether the error of an HTTPS request suggests that the server supports only
// plain HTTP.
func lacksTLS(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	op, _ := errors.AsType[*net.OpError](err)
	// crypto/tls has no exported error type for a TLS alert from the server. It returns a
	// net.OpError whose Op is "remote error".
	alert := op != nil && op.Op == "remote error"
	return !untrusted && !alert && !errors.Is(err, errDowngrade) && !errors.Is(err, errStalled)
}

// follow sends a request and follows its redirects. It sends the Authorization header only to the
// host and port of the original URL.
func (s *Session) follow(ctx context.Context, method string, u *url.URL, authorization, byteRange string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, u.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", acceptedTypes)
	if byteRange != "" {
		req.Header.Set("Range", byteRange)
	}
	client := http.Client{Transport: roundTripper(func(req *http.Request) (*http.Response, error) {
		if authorization != "" && sameOrigin(req.URL, u) {
			req = req.Clone(ctx)
			req.Header.Set("Authorization", authorization)
		}
		return s.roundTrip(req)
	})}
	return client.Do(req)
}

func sameOrigin(a, b *url.URL) bool {
	return a.Scheme == b.Scheme && strings.EqualFold(strings.TrimSuffix(a.Host, ":443"), strings.TrimSuffix(b.Host, ":443"))
}

// authenticate answers the challenge of a 401 response and repeats the request. It sends no
// credentials if the request was redirected to another server.
func (s *Session) authenticate(ctx context.Context, resp *http.Response) (*http.Response, error) {
	u := resp.Request.URL
	server := s.endpoint.url
	server.Scheme = u.Scheme
	own := sameOrigin(u, &server)
	var auth authn.AuthConfig
	if own {
		auth = s.auth
	}
	var authorization string
	switch challenge := bearerChallenge(resp.Header); {
	case auth.RegistryToken != "":
		authorization = "Bearer " + auth.RegistryToken
	case challenge != nil:
		token, err := s.fetchToken(ctx, u, auth, challenge)
		if err != nil {
			return nil, err
		}
		authorization = "Bearer " + token
	case auth.Username != "" || auth.Password != "":
		authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(auth.Username+":"+auth.Password))
	default:
		return nil, &transport.Error{StatusCode: resp.StatusCode}
	}
	if own {
		s.mu.Lock()
		s.scheme, s.authorization = u.Scheme, authorization
		s.mu.Unlock()
	}
	return s.follow(ctx, resp.Request.Method, u, authorization, resp.Request.Header.Get("Range"))
}

var challengeParameter = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(\w+)\s*=\s*(?:"([^"]*)"|([^\s,]*))`) })

// bearerChallenge returns the parameters of a Bearer challenge (RFC 6750), or nil if there is none.
func bearerChallenge(header http.Header) map[string]string {
	for _, value := range header.Values("WWW-Authenticate") {
		if scheme, rest, _ := strings.Cut(value, " "); strings.EqualFold(scheme, "bearer") {
			parameters := map[string]string{}
			for _, m := range challengeParameter().FindAllStringSubmatch(rest, 16) {
				key := strings.ToLower(m[1])
				if parameters[key] == "" {
					parameters[key] = m[2] + m[3] // the value is either quoted or bare, so one of the two is empty
				}
			}
			return parameters
		}
	}
	return nil
}

func (s *Session) fetchToken(ctx context.Context, server *url.URL, auth authn.AuthConfig, challenge map[string]string) (string, error) {
	// go-containerregistry refuses a token service at a private address, unless the service has the
	// same host and port as the registry. In private networks, the token service often has a
	// different address. To allow this, give the library the token service's host as if it were the
	// registry's host.
	trusted := server.Host
	if realm, err := url.Parse(challenge["realm"]); err == nil && realm.Host != server.Host && isInternal(realm) {
		if !isLoopback(server) && !s.client.isInsecure(realm) && !s.client.inSameNetwork(ctx, server, realm) {
			return "", fmt.Errorf("the registry is not known to be in a private network, but its token service %.100q is; "+
				"to allow that, start the agent with --insecure-registry %.100[1]s", realm.Host)
		}
		trusted = realm.Host
	}
	host, err := name.NewRegistry(trusted)
	if err != nil {
		return "", err
	}
	scopes := strings.Fields(cmp.Or(challenge["scope"], "repository:"+s.ref.Path+":pull"))
	token, err := transport.Exchange(ctx, host, authn.FromConfig(auth), roundTripper(s.roundTrip), scopes,
		&transport.Challenge{Scheme: "bearer", Parameters: challenge, Insecure: server.Scheme == "http"})
	if err != nil && token != nil {
		// Do not include err, because it quotes the whole response, which may contain secrets.
		return "", errors.New("the registry's token service sent no token")
	}
	if err != nil {
		return "", fmt.Errorf("get a token: %w", err)
	}
	return cmp.Or(token.AccessToken, token.Token), nil
}

// isInternal reports whether a URL's host is an IP address that can't be on the internet.
func isInternal(u *url.URL) bool {
	ip := net.ParseIP(u.Hostname())
	return ip != nil && (ip.IsPrivate() || !ip.IsGlobalUnicast())
}

// inSameNetwork reports whether a registry server may use the token service at the URL realm, which
// has an internal address. A server with a private address may use a token service with a private
// address. A server on loopback may use a token service with a private or a loopback address.
//
// The method resolves the server's host name first. Users often refer to a registry by name, while
// the registry refers to its token service by IP address.
func (c *Client) inSameNetwork(ctx context.Context, server, realm *url.URL) bool {
	addresses, _ := c.cfg.lookupIP(ctx, "ip", server.Hostname())
	realmIsPrivate := net.ParseIP(realm.Hostname()).IsPrivate()
	return slices.ContainsFunc(addresses, func(ip net.IP) bool {
		if ip.IsLoopback() {
			return realmIsPrivate || isLoopback(realm)
		}
		return ip.IsPrivate() && realmIsPrivate
	})
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// roundTrip sends one HTTP request. All requests go through it, including redirects and token
// requests. It enforces HTTPS and Config.StallTimeout, and records Retry-After.
func (s *Session) roundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Scheme != "https" {
		if req.Response != nil && req.Response.Request.URL.Scheme == "https" && !s.client.isInsecure(req.URL) {
			return nil, fmt.Errorf("%w: %w", errDowngrade, plainHTTPError(req.URL.Host))
		}
		if !s.client.allowsHTTP(req.URL) {
			return nil, plainHTTPError(req.URL.Host)
		}
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	cfg := &s.client.cfg
	timer := time.AfterFunc(cfg.StallTimeout, func() { cancel(cfg.timeoutError(0)) })
	defer timer.Stop()
	req = req.Clone(ctx)
	req.Header.Set("User-Agent", "muster")
	if req.URL.Host == s.endpoint.url.Host {
		maps.Copy(req.Header, s.endpoint.header)
	}
	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		cancel(nil)
		return nil, err
	}
	s.recordPause(resp)
	resp.Body = &timedBody{body: resp.Body, cfg: cfg, cancel: cancel}
	return resp, nil
}

// timedBody is a response body whose reads fail if too little data arrives within
// Config.StallTimeout. It measures only the time spent inside Read. A caller that writes to a slow
// disk between two reads therefore causes no timeout.
type timedBody struct {
	body   io.ReadCloser
	cfg    *Config
	cancel context.CancelCauseFunc
	// received is the number of bytes that were read. Whenever it reaches Config.minBytes, it is
	// reset to zero.
	received int64
	// waited is the time spent in Read since the last reset of timedBody.received.
	waited time.Duration
}

func (b *timedBody) Read(p []byte) (int, error) {
	begun := time.Now()
	received := b.received
	timer := time.AfterFunc(b.cfg.StallTimeout-b.waited, func() { b.cancel(b.cfg.timeoutError(received)) })
	n, err := b.body.Read(p)
	timer.Stop()
	b.received = b.received + int64(n)
	b.waited = b.waited + time.Since(begun)
	if b.received >= b.cfg.minBytes() {
		b.received, b.waited = 0, 0
	}
	return n, err
}

func (b *timedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
