package ui

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// cookieAge is how long a browser keeps a token after it has opened the link, or has signed in.
const cookieAge = 90 * day

// Link returns the URL of the page. The URL includes the access token, unless the page is public.
func (s *Server) Link() string {
	u := url.URL{Scheme: "http", Host: s.listener.Addr().String(), Path: "/"}
	if s.cfg.TLS != nil {
		u.Scheme = "https"
	}
	if host, _, _ := net.SplitHostPort(s.cfg.Listen); s.cfg.ExternalURL != nil {
		u = *s.cfg.ExternalURL
	} else if s.address().Addr().IsUnspecified() {
		u.Host = net.JoinHostPort("localhost", s.port())
	} else if host != "" {
		u.Host = net.JoinHostPort(host, s.port())
	}
	if !s.cfg.Public {
		u.RawQuery = "token=" + s.cfg.Token
	}
	return u.String()
}

func (s *Server) address() netip.AddrPort { return s.listener.Addr().(*net.TCPAddr).AddrPort() }
func (s *Server) port() string            { return strconv.Itoa(int(s.address().Port())) }

// isBehindHTTPS reports whether browsers use HTTPS, although a proxy may pass their requests on
// without it.
func (s *Server) isBehindHTTPS() bool {
	return s.cfg.ExternalURL != nil && s.cfg.ExternalURL.Scheme == "https"
}

// acceptsTokens reports whether named tokens reach this server without crossing a network in plain
// text.
func (s *Server) acceptsTokens() bool {
	external := s.cfg.ExternalURL
	// A proxy on this machine can bring plain HTTP from the network to a loopback address.
	behindProxy := external != nil && !isLoopbackHost(external.Hostname())
	staysOnMachine := s.address().Addr().IsLoopback() && !behindProxy
	return s.cfg.TLS != nil || s.isBehindHTTPS() || staysOnMachine
}

func isLoopbackHost(host string) bool {
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// refusal decides whether to refuse a request, regardless of its token. If so, it returns the HTTP
// status and a text for the user.
// Otherwise, the status is 0.
func (s *Server) refusal(w http.ResponseWriter, r *http.Request) (code int, why string) {
	switch {
	case !s.ownHost(r):
		return http.StatusForbidden, `This page is not served under this host name. Start "muster ui" with --external-url to allow it.`
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		return 0, ""
	case s.cfg.Public:
		w.Header().Set("Allow", "GET, HEAD")
		return http.StatusMethodNotAllowed, "This page is read-only."
	case r.Method != http.MethodPost:
		w.Header().Set("Allow", "GET, HEAD, POST")
		return http.StatusMethodNotAllowed, "This page does not use this method."
	case s.origins.Check(r) != nil:
		return http.StatusForbidden, "This form was sent from another site, so nothing was done."
	}
	return 0, ""
}

// newOriginCheck returns the check that refuses a POST from another origin. A proxy may change the
// header Host, so the external URL, which may be nil, counts as the page's own origin.
func newOriginCheck(external *url.URL) *http.CrossOriginProtection {
	check := http.NewCrossOriginProtection()
	if external != nil {
		_ = check.AddTrustedOrigin(external.Scheme + "://" + external.Host) // fails only without a scheme or a host
	}
	return check
}

func (s *Server) isSharedToken(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(s.cfg.Token)) == 1
}

// hasSharedToken reports whether a request has the token of the shared link. If that is in the URL,
// it also stores it in a cookie.
func (s *Server) hasSharedToken(w http.ResponseWriter, r *http.Request) bool {
	// The cookie's name includes the port, because a browser sends its cookies to all ports of a
	// host.
	name := "muster_" + s.port()
	if s.isSharedToken(r.URL.Query().Get("token")) {
		s.setCookie(w, r, name, s.cfg.Token)
		return true
	}
	for _, cookie := range r.CookiesNamed(name) {
		if s.isSharedToken(cookie.Value) {
			return true
		}
	}
	token, isBearer := bearerToken(r)
	return isBearer && s.isSharedToken(token)
}

func bearerToken(r *http.Request) (token string, found bool) {
	return strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// setCookie stores a token in the browser. An empty token removes the cookie.
func (s *Server) setCookie(w http.ResponseWriter, r *http.Request, name, token string) {
	// The cookie has no Path attribute on purpose. The browser then uses the directory of the URL
	// that it has requested. That directory is correct even if a proxy adds a path prefix.
	cookie := &http.Cookie{
		Name: name, Value: token, MaxAge: int(cookieAge.Seconds()), HttpOnly: true, Secure: r.TLS != nil || s.isBehindHTTPS(),
		SameSite: http.SameSiteLaxMode,
	}
	if token == "" {
		cookie.MaxAge = -1
	}
	http.SetCookie(w, cookie)
}

// ownHost reports whether the Host header of a request is a name or address of this server. This
// prevents DNS rebinding, in which a foreign site points its own name at this server and then reads
// the page. A public page that listens on the network accepts every name, unless it has an external
// URL.
func (s *Server) ownHost(r *http.Request) bool {
	host := strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), ".")
	loopback := s.address().Addr().IsLoopback()
	if ip, err := netip.ParseAddr(host); err == nil {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
		if ip.IsLoopback() || ip == local.AddrPort().Addr().Unmap() {
			return true
		}
	}
	listen, _, _ := net.SplitHostPort(s.cfg.Listen)
	machine, _ := os.Hostname()
	is := func(name string) bool { return name != "" && strings.EqualFold(host, name) }
	isExternalName := s.cfg.ExternalURL != nil && is(s.cfg.ExternalURL.Hostname())
	acceptsAnyName := s.cfg.ExternalURL == nil && s.cfg.Public && !loopback
	isMachineName := !loopback && is(machine)
	return isExternalName || acceptsAnyName || isMachineName || is("localhost") || is(listen)
}

var validToken = regexp.MustCompile(`^[A-Za-z0-9._~-]{16,256}$`)

// LoadToken returns the token in a file. If the file does not exist, LoadToken creates the file
// with a random token.
func LoadToken(path string) (string, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		text = []byte(rand.Text() + "\n")
		err = atomicfile.WriteDurable(path, text, 0o600)
	}
	token := strings.TrimSpace(string(text))
	if err == nil && !validToken.MatchString(token) {
		err = fmt.Errorf("%s: want 16 to 256 letters, digits and characters of ._~-", path)
	}
	if identity.IsAPIToken(token) {
		return "", fmt.Errorf("%s has a named token, whose rights everyone with the link would get: delete the file", path)
	}
	return token, err
}
