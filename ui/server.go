// Package ui serves a page about a cluster, a public status page, and the API as JSON. It is a
// client of the gRPC API.
// "muster ui" calls [Run].
//
// One mirror follows the cluster, however many pages are open (mirror.go). It publishes snapshots,
// which say what is wrong (snapshot.go, problems.go). A request renders a part of the latest
// snapshot (views.go and the templates in assets). The view of one object adds shared details
// (details.go, history.go, probes.go). troubles.go lists the past of workloads and nodes. The
// public page has its own rows (public.go).
// An open page reloads its own HTML twice a second, and merges the changes into the document.
// Without such requests, the mirror rests (rest.go).
//
// A row is converted, sorted and rendered again only if it has changed (rows.go, rowhtml.go).
// Counts, groups and the grid are summaries: they are added up from the finished rows, once for
// each change of their list.
//
// A visitor with a named token can also act (signin.go). Each action is a POST to the URL of its
// view, and calls the API with that token, never with the mirror's certificate (forms.go).
// subjects.go finds the alerts and silences that belong to a problem.
//
// The packages below this one know nothing of the mirror, the snapshots or the templates:
//   - health decides the status of each object, and phrase has shared wording.
//   - chart, places and reportpage prepare the pictures, the grid of places, and the report of a
//     month for the templates.
//   - kept has the tables and results that snapshots share.
//   - session verifies named tokens, action carries out the forms, and gateway serves JSON over
//     HTTP.
//
// This file serves HTTP, and access.go decides who gets a response. docs/reference/page.md
// describes the page for users.
package ui

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"html/template"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/klauspost/compress/gzhttp"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/sys/connlimit"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/ui/gateway"
	"github.com/musterhq/muster/ui/reportpage"
	"github.com/musterhq/muster/ui/session"
)

const (
	// DefaultAddress is where the page listens by default.
	DefaultAddress = "127.0.0.1:7707"
	// maxConns limits the open connections. At the limit, the oldest one of the address with the
	// most is closed.
	maxConns = 1000
	// contentPolicy lets a page load only its own files, and forbids inline scripts and styles.
	contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
	// logoPolicy lets an SVG logo have styles. It runs no script, even if a visitor opens it as a
	// document.
	logoPolicy = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; sandbox"
)

// Config describes a page.
type Config struct {
	// Cluster has the address of the API, and the certificate with which the page reads.
	Cluster clientconfig.Context
	// Listen is HOST:PORT. If it is empty, the page uses DefaultAddress. If DefaultAddress is in
	// use too, the page takes a free port.
	Listen string
	// ExternalURL is the address that browsers use, if it differs from Listen. Its path ends with a
	// slash. It may be nil.
	ExternalURL *url.URL
	// TLS is nil for plain HTTP. Otherwise, it must have GetCertificate.
	TLS *tls.Config
	// Token is the secret of the shared link, which opens the team's page for reading.
	Token string
	// Site is the name at the top. The default is the name of the client's context.
	Site string
	// Public is true for the public status page, which shows only the checks that match Selector.
	// If Namespace is set, the checks must also be in that namespace.
	Public              bool
	Selector, Namespace string
	// Logo is the picture at the top, from [LoadLogo]. It may be nil.
	Logo *Logo
	// Log is required.
	Log *slog.Logger
	// Ready gets the link of the page, once the port is open. Only [Run] needs it.
	Ready func(link string)
}

// Run serves the page until ctx ends. The cluster does not have to be reachable. Run fails if the
// port fails, or if cfg.Cluster is invalid.
//
// A caller that must know the port before the cluster exists uses [Listen], [New] and [Server.Run]
// instead.
func Run(ctx context.Context, cfg Config) error {
	listener, err := Listen(cfg.Listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	names := apicall.KeepNames(&cfg.Cluster, cfg.Log)
	defer names.Close()
	server, err := New(cfg, listener)
	if err != nil {
		return err
	}
	if !cfg.Public && !server.acceptsTokens() {
		cfg.Log.Warn("the token and the page cross the network unencrypted: pass --tls-cert-file, or use a reverse proxy")
	}
	cfg.Ready(server.Link())
	telemetry.NotifySystemdWaiting("for visitors", cfg.Log)
	return server.Run(ctx)
}

// Server serves a page.
type Server struct {
	cfg      Config
	log      *slog.Logger
	listener net.Listener
	mirror   *mirror
	viewers  *viewers
	// visitors is a client without a certificate. Its calls have only the rights of the token that
	// client.WithToken adds.
	// It is nil on the public page, and so is sessions.
	visitors  *client.Client
	sessions  *session.Cache
	origins   *http.CrossOriginProtection
	details   detailCache
	reports   *reportpage.Reader
	templates *template.Template
	assets    map[string]*response
}

// Listen opens the page's port. The address is like Config.Listen.
func Listen(address string) (net.Listener, error) {
	listener, err := net.Listen("tcp", cmp.Or(address, DefaultAddress))
	if address == "" && errors.Is(err, syscall.EADDRINUSE) {
		return net.Listen("tcp", "127.0.0.1:0")
	}
	return listener, err
}

// New returns a Server that serves the page on the given listener, which comes from [Listen]. The
// cluster does not have to be reachable.
func New(cfg Config, listener net.Listener) (*Server, error) {
	cluster := cfg.Cluster
	c, err := client.New(client.Config{
		Server: cluster.Server, Coordinators: cluster.Coordinators, Learned: cluster.Learned, File: cluster.File, Context: cluster.Name,
		CA: []byte(cluster.CA), Certificate: []byte(cluster.Certificate), Key: []byte(cluster.Key),
	})
	if err != nil {
		return nil, fmt.Errorf("context %q: %w", cluster.Name, err)
	}
	cfg.Site = cmp.Or(cfg.Site, cluster.Name)
	if cfg.Public {
		return newServer(cfg, listener, c, nil, cfg.Log), nil
	}
	visitors, err := c.WithoutCertificate()
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("context %q: %w", cluster.Name, err)
	}
	return newServer(cfg, listener, c, visitors, cfg.Log), nil
}

func newServer(cfg Config, listener net.Listener, c, visitors *client.Client, log *slog.Logger) *Server {
	s := &Server{cfg: cfg, log: log, listener: listener, templates: parseTemplates(), assets: assets()}
	if cfg.Logo != nil {
		s.assets["logo"] = cfg.Logo.response
	}
	if !cfg.Public {
		s.visitors = visitors
		s.sessions = session.NewCache(visitors.Credentials)
	}
	s.origins = newOriginCheck(cfg.ExternalURL)
	s.mirror = newMirror(c, &s.cfg, log)
	s.viewers = newViewers()
	s.reports = reportpage.NewReader(c.Checks)
	s.details.client = c
	s.details.now = s.mirror.clock.now
	s.details.views = map[string]*cachedView{}
	return s
}

// Run serves until ctx ends. It returns an error only if the port fails.
func (s *Server) Run(ctx context.Context) error {
	defer s.mirror.client.Close()
	if !s.cfg.Public {
		defer s.visitors.Close()
	}
	var mirroring sync.WaitGroup
	defer mirroring.Wait()
	defer s.details.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.details.work = ctx
	mirroring.Go(func() { s.followForViewers(ctx) })
	// The server speaks only HTTP/1, so the limit of connections also limits the requests.
	server := &http.Server{
		Handler: s.withAPI(gzhttp.GzipHandler(s)), MaxHeaderBytes: 32 << 10, ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		ReadTimeout: 10 * time.Second, WriteTimeout: 30 * time.Second, IdleTimeout: 2 * time.Minute, ConnContext: connlimit.ConnContext,
	}
	context.AfterFunc(ctx, func() { server.Close() })
	listener := (&connlimit.Limit{Total: maxConns, PerConn: 1}).Listener(s.listener)
	if s.cfg.TLS != nil {
		listener = tls.NewListener(listener, s.cfg.TLS)
		mirroring.Go(func() { s.reportCertificates(ctx) })
	}
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// withAPI returns a handler that serves JSON over HTTP, and passes all other requests to the page.
// The public page has no API.
// A request for a foreign host name also goes to the page, which refuses it.
func (s *Server) withAPI(page http.Handler) http.Handler {
	if s.cfg.Public {
		return page
	}
	cfg := gateway.Config{
		AcceptsTokens:  s.acceptsTokens(),
		KeepConnection: func(ctx context.Context) { connlimit.FromContext(ctx).Release() },
	}
	if s.cfg.ExternalURL != nil {
		cfg.Prefix = s.cfg.ExternalURL.Path
	}
	api := gateway.New(cfg, s.visitors)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if api.Serves(r) && s.ownHost(r) {
			api.ServeHTTP(w, r)
			return
		}
		page.ServeHTTP(w, r)
	})
}

// response is a rendered body with its headers. missing is true if the body says that an object
// does not exist.
type response struct {
	contentType, body, etag string
	missing                 bool
}

func newResponse(contentType, body string) *response {
	sum := sha256.Sum256([]byte(body))
	return &response{contentType: contentType + "; charset=utf-8", body: body, etag: fmt.Sprintf(`W/"%x"`, sum[:12])}
}

// ServeHTTP implements http.Handler. All links are relative, and all views are in one directory. So
// the page works under any path prefix.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "private, no-cache")
	// The script counts ages from this time.
	h.Set("Date", s.mirror.clock.now().UTC().Format(http.TimeFormat))
	if code, why := s.refusal(w, r); code != 0 {
		// A refused client could otherwise keep the server busy with many requests whose responses
		// it never reads.
		h.Set("Connection", "close")
		http.Error(w, why, code)
		return
	}
	path := r.URL.Path
	if u := s.cfg.ExternalURL; u != nil && path+"/" == u.Path && !slices.Contains(views, strings.Trim(path, "/")) {
		http.Redirect(w, r, u.Path, http.StatusFound)
		return
	} else if u != nil {
		// Remove the path prefix of the external URL, unless a proxy has removed it already.
		path = strings.TrimPrefix(path, u.Path)
	}
	path = strings.TrimPrefix(path, "/")
	v, answered := s.admit(w, r, path)
	if answered {
		return
	}
	if path == reportPath && !s.cfg.Public {
		s.serveReport(w, r)
		return
	}
	resp, err := s.respond(r.Context(), path, r.URL.Query(), v)
	if resp != nil && resp == s.assets["logo"] {
		h.Set("Content-Security-Policy", logoPolicy)
	}
	if s.cfg.Public && path == jsonPath {
		// Scripts of other sites may read the public status. It is the same for all visitors.
		h.Set("Access-Control-Allow-Origin", "*")
	}
	switch has := r.Header.Get("If-None-Match"); {
	case err != nil:
		s.answerWithBug(w, path, err)
	case resp == nil:
		http.NotFound(w, r)
	case v.Form != nil:
		h.Set("Content-Type", resp.contentType)
		w.WriteHeader(v.Form.Status)
		_, _ = io.WriteString(w, resp.body) // fails only if the client has gone
	case has == resp.etag:
		h.Set("ETag", resp.etag)
		w.WriteHeader(http.StatusNotModified)
	default:
		h.Set("Content-Type", resp.contentType)
		h.Set("ETag", resp.etag)
		// A missing object gives 404 only on the first load. The page's polls send If-None-Match
		// and get 200, because the browser would log each 404 as an error.
		if resp.missing && has == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, resp.body) // fails only if the client has gone
	}
}

// answerWithBug responds to a request whose view can't be rendered.
func (s *Server) answerWithBug(w http.ResponseWriter, path string, err error) {
	s.log.Error("cannot render a view", "path", path, "err", err)
	http.Error(w, "The page has a bug. The log of muster ui has the cause.", http.StatusInternalServerError)
}

// hasView reports whether the page renders a path, without its first slash, from a snapshot.
func (s *Server) hasView(path string) bool {
	if s.cfg.Public {
		return path == "" || path == jsonPath || path == feedPath || strings.HasPrefix(path, badgePrefix)
	}
	return isView(path)
}

// respond returns the response for a path without its first slash, or nil if there is none.
func (s *Server) respond(ctx context.Context, path string, query url.Values, from visit) (*response, error) {
	if asset := s.assets[path]; asset != nil {
		return asset, nil
	}
	// A request for an unknown path is no viewer, and must not wake the mirror.
	if !s.hasView(path) {
		return nil, nil
	}
	all := s.look(ctx)
	v := &view{snapshot: all, All: all, Name: path, Site: s.cfg.Site, Public: s.cfg.Public, HasLogo: s.cfg.Logo != nil, Details: &details{}}
	v.templates = s.templates
	v.visit = from
	v.path = path
	// Remove the token from the query. The links in a view copy the query, and would otherwise
	// contain the token.
	query.Del("token")
	name, isBadge := strings.CutPrefix(path, badgePrefix)
	switch {
	case v.Public && isBadge:
		name, svg := strings.CutSuffix(strings.TrimPrefix(name, "default/"), ".svg")
		if i := slices.IndexFunc(v.Checks, func(c *publicCheck) bool { return c.name == name }); svg && i >= 0 {
			v.Object = v.Checks[i]
		} else if svg && v.Contact.IsZero() {
			// The checks have not been read yet, so this one may exist. Serve a badge with an
			// unknown status.
			v.Object = &publicCheck{row: row{Title: "status"}}
			path = badgePrefix
		} else {
			return nil, nil
		}
		v.Name = "badge"
		query = nil
	case v.Public:
		v.Name = cmp.Or(path, "status")
		if u := s.cfg.ExternalURL; u != nil {
			v.Feed = u.JoinPath(feedPath).String()
		}
		// Reduce the query to a valid page number. The query is part of the cache key, so anonymous
		// visitors could otherwise bypass the cache.
		page, _ := strconv.Atoi(query.Get("page"))
		query = url.Values{"page": {strconv.Itoa(min(max(page, 1), len(v.Checks)/pageRows+1))}}
	default:
		v.Name = cmp.Or(path, "overview")
		v.selectObject(ctx, &s.details, query)
	}
	if v.Form != nil {
		v.selectRows(query)
		return s.renderOutcome(v)
	}
	id := fmt.Sprintln(v.Visitor, path, query.Encode(), v.Details.Time.UnixNano())
	if resp, cached := v.rendered.Get(id); cached {
		return resp, nil
	}
	v.selectRows(query)
	resp, err := s.render(v)
	if err == nil {
		v.rendered.Add(id, resp)
	}
	return resp, err
}

func (s *Server) render(v *view) (*response, error) {
	var body strings.Builder
	var err error
	contentType := "text/html"
	switch v.Name {
	case jsonPath:
		contentType = "application/json"
		err = json.NewEncoder(&body).Encode(publicJSON(v))
	case feedPath:
		contentType = "application/atom+xml"
		err = xml.NewEncoder(&body).Encode(publicFeed(v, s.cfg.ExternalURL))
	case "badge":
		contentType = "image/svg+xml"
		fallthrough
	default:
		err = s.templates.ExecuteTemplate(&body, v.Name, v)
	}
	resp := newResponse(contentType, body.String())
	resp.missing = v.Name == "missing"
	return resp, err
}
