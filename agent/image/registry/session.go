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
	"strings"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// MaxManifestBytes limits the size of a manifest. The OCI distribution specification recommends this value.
const MaxManifestBytes = 4 << 20

const acceptedTypes = string(types.OCIImageIndex + ", " + types.OCIManifestSchema1 + ", " +
	types.DockerManifestList + ", " + types.DockerManifestSchema2 + ", */*")

// Session reads one image repository from one registry server with one credential. It is safe for concurrent use, and remains
// usable after Client.Try has returned.
type Session struct {
	// SecretID is a hash of the credential if it comes from a pod's pull secret. It is empty for anonymous access and for the
	// node's credentials.
	SecretID string

	client    *Client
	ref       Reference
	endpoint  endpoint
	transport http.RoundTripper
	auth      authn.AuthConfig

	mu sync.Mutex
	// scheme is "https" or "http". It is empty until the server has answered a request.
	scheme        string
	authorization string
}

// Equal reports whether two sessions use the same server, repository and credential.
func (s *Session) Equal(other *Session) bool {
	return s.endpoint.url == other.endpoint.url && s.ref.Repository() == other.ref.Repository() && s.auth == other.auth
}

// Resolve returns the digest of a manifest. It tries HEAD first, which Docker Hub does not count as a pull.
func (s *Session) Resolve(ctx context.Context, version string) (string, error) {
	resp, err := s.request(ctx, http.MethodHead, "manifests", version)
	if err == nil {
		resp.Body.Close()
		if digest, err := v1.NewHash(resp.Header.Get("Docker-Content-Digest")); err == nil {
			return digest.String(), nil
		}
	} else if _, answered := errors.AsType[*statusError](err); !answered || isUnauthorized(err) {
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
	return s.open(ctx, "manifests", version)
}

// Blob opens the image layer or image configuration with the given digest.
func (s *Session) Blob(ctx context.Context, digest string) (io.ReadCloser, error) {
	return s.open(ctx, "blobs", digest)
}

func (s *Session) open(ctx context.Context, kind, id string) (io.ReadCloser, error) {
	resp, err := s.request(ctx, http.MethodGet, kind, id)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// request sends a request to the registry, and fails unless the response has status 200. If the server answers 401, request
// authenticates and tries again. An expired token is renewed in the same way.
func (s *Session) request(ctx context.Context, method, kind, id string) (*http.Response, error) {
	u := s.endpoint.url.JoinPath(s.ref.Path, kind, id)
	if canonicalHost(u.Host) != canonicalHost(s.ref.Host) {
		u.RawQuery = url.Values{"ns": {s.ref.Host}}.Encode() // a mirror may serve several registries
	}
	resp, err := s.send(ctx, method, u)
	if err == nil && resp.StatusCode == http.StatusUnauthorized {
		resp.Body.Close()
		resp, err = s.authenticate(ctx, resp)
	}
	if err == nil {
		if err = transport.CheckError(resp, http.StatusOK); err == nil {
			return resp, nil
		}
		resp.Body.Close()
	}
	return nil, s.explain(err)
}

// send sends a request to the URL u. It falls back from HTTPS to HTTP if that is necessary and allowed, and updates u.Scheme.
func (s *Session) send(ctx context.Context, method string, u *url.URL) (*http.Response, error) {
	s.mu.Lock()
	scheme, authorization := s.scheme, s.authorization
	s.mu.Unlock()
	u.Scheme = cmp.Or(scheme, u.Scheme)
	resp, err := s.follow(ctx, method, u, authorization)
	if scheme != "" {
		return resp, err
	}
	if err != nil && s.endpoint.httpFallback && lacksTLS(err) {
		u.Scheme = "http"
		resp, err = s.follow(ctx, method, u, "")
	}
	if err == nil {
		s.mu.Lock()
		s.scheme = u.Scheme
		s.mu.Unlock()
	}
	return resp, err
}

// lacksTLS reports whether the error of an HTTPS request suggests that the server supports only plain HTTP.
func lacksTLS(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	op, _ := errors.AsType[*net.OpError](err)
	alert := op != nil && op.Op == "remote error"
	return !untrusted && !alert && !errors.Is(err, errDowngrade) && !errors.Is(err, errStalled)
}

// follow sends a request and follows its redirects. It sends the Authorization header only to the host and port of the original URL.
func (s *Session) follow(ctx context.Context, method string, u *url.URL, authorization string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, u.String(), nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", acceptedTypes)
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

// authenticate answers the challenge of a 401 response and repeats the request. It sends no credentials if the request was
// redirected to another server.
func (s *Session) authenticate(ctx context.Context, resp *http.Response) (*http.Response, error) {
	u, server := resp.Request.URL, s.endpoint.url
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
	return s.follow(ctx, resp.Request.Method, u, authorization)
}

var challengeParameter = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(\w+)\s*=\s*(?:"([^"]*)"|([^\s,]*))`) })

// bearerChallenge returns the parameters of a Bearer challenge (RFC 6750), or nil if there is none.
func bearerChallenge(header http.Header) map[string]string {
	for _, value := range header.Values("WWW-Authenticate") {
		if scheme, rest, _ := strings.Cut(value, " "); strings.EqualFold(scheme, "bearer") {
			parameters := map[string]string{}
			for _, m := range challengeParameter().FindAllStringSubmatch(rest, 16) {
				key := strings.ToLower(m[1])
				parameters[key] = cmp.Or(parameters[key], m[2], m[3])
			}
			return parameters
		}
	}
	return nil
}

func (s *Session) fetchToken(ctx context.Context, server *url.URL, auth authn.AuthConfig, challenge map[string]string) (string, error) {
	// go-containerregistry refuses a token service at a private address, unless the service has the same host and port as the
	// registry. In private networks, the token service often has a different address. To allow this, give the library the token
	// service's host as if it were the registry's host.
	trusted := server.Host
	if realm, err := url.Parse(challenge["realm"]); err == nil && (isLoopback(server) || isPrivate(server) && isPrivate(realm)) {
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
		return "", errors.New("the registry's token service sent no token") // omit err: it quotes the whole response
	}
	if err != nil {
		return "", fmt.Errorf("get a token: %w", err)
	}
	return cmp.Or(token.AccessToken, token.Token), nil
}

func isPrivate(u *url.URL) bool { return net.ParseIP(u.Hostname()).IsPrivate() }

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// roundTrip sends one HTTP request. All requests go through it, including redirects and token requests. It enforces HTTPS and
// Config.StallTimeout.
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
	timeout := s.client.cfg.StallTimeout
	timer := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("%w for %v", errStalled, timeout)) })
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
	resp.Body = &timedBody{body: resp.Body, timer: timer, timeout: timeout, cancel: cancel}
	return resp, nil
}

// timedBody is a response body whose reads fail if no data arrives within Config.StallTimeout.
type timedBody struct {
	body    io.ReadCloser
	timer   *time.Timer
	timeout time.Duration
	cancel  context.CancelCauseFunc
}

func (b *timedBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.timeout)
	defer b.timer.Stop()
	return b.body.Read(p)
}

func (b *timedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
