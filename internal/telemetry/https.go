package telemetry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/connlimit"
)

const (
	// stopTimeout is how long in-flight requests may continue during shutdown.
	stopTimeout = 2 * time.Second
	// maxHeader limits the size of a request's header, in bytes.
	maxHeader = 8 << 10
	// readTimeout and writeTimeout keep slow clients from occupying connections.
	readTimeout, writeTimeout = 10 * time.Second, time.Minute
	// maxConns limits the number of open connections that are not authenticated. Each can use up to
	// 300 KiB of memory, mostly for the client's certificate chain. The authenticated connections
	// have a separate limit of the same size.
	maxConns = 200
)

// ErrBearer is the response to each refused bearer token. Only the server's log has the reason.
var ErrBearer = errors.New(`the bearer token is not accepted: metrics need one from "muster token create --api --role viewer --name NAME"`)

// HTTPSConfig configures the monitoring server's listener and authentication.
type HTTPSConfig struct {
	// Listener is a bound TCP listener. Run closes it.
	Listener net.Listener
	// TLS is the server's configuration, usually from identity.ServerTLS.
	TLS *tls.Config
	// Open, if true, disables authentication for all endpoints (--metrics-auth=none).
	Open bool
	// OpenHealth, if true, disables authentication for /healthz and /readyz
	// (--metrics-auth=except-health).
	OpenHealth bool
	// Verify checks the client certificate of each request, for example for a revocation. It may be
	// nil.
	Verify func(tls.ConnectionState) error
	// Bearer checks a bearer token. It returns nil if the token is valid.
	Bearer func(ctx context.Context, token string) error
}

// HTTPSDeps provides the data that the monitoring server serves.
type HTTPSDeps struct {
	Metrics *Metrics
	Health  *Health
	// Probes serves /metrics/probes. It is nil on a coordinator.
	Probes http.Handler
	// Checks serves /metrics/checks. Only coordinators set it.
	Checks http.Handler
	// Agents serves the list of agents at /discovery/agents, for Prometheus' HTTP service
	// discovery. Only coordinators set it.
	Agents http.Handler
	Log    *slog.Logger
}

// HTTPS is the monitoring server. It serves /metrics, /healthz, /readyz and the optional endpoints
// in HTTPSDeps.
type HTTPS struct {
	cfg    HTTPSConfig
	deps   HTTPSDeps
	server *http.Server
	// authenticated limits the connections whose client has presented valid credentials.
	authenticated connlimit.Limit
	// refused limits the rate of log lines about invalid bearer tokens.
	refused LineLimiter
	// scraperExpiry is when the client certificate of the latest /metrics request expires, in Unix
	// seconds. It is 0 if that request had no certificate.
	scraperExpiry atomic.Int64
}

// NewHTTPS returns a server. Call Run to start it.
func NewHTTPS(cfg HTTPSConfig, deps HTTPSDeps) (*HTTPS, error) {
	h := &HTTPS{cfg: cfg, deps: deps, authenticated: connlimit.Limit{Total: maxConns, PerConn: 1}}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", limitScrapes(h.trackScraper(deps.Metrics.Handler())))
	mux.HandleFunc("GET /healthz", live)
	mux.HandleFunc("GET /readyz", deps.Health.ready)
	optional := map[string]http.Handler{"/metrics/probes": deps.Probes, "/metrics/checks": deps.Checks, "/discovery/agents": deps.Agents}
	for path, handler := range optional {
		if handler != nil {
			mux.Handle("GET "+path, limitScrapes(handler))
		}
	}
	// Disable HTTP/2. It allows hundreds of concurrent requests per connection, so a limit on
	// connections would no longer limit memory use.
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	h.server = &http.Server{
		Handler: h.requireAuth(mux), TLSConfig: cfg.TLS.Clone(), Protocols: &protocols, ConnContext: connlimit.ConnContext,
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: 2 * time.Minute,
		MaxHeaderBytes: maxHeader, ErrorLog: log.New(&errorLog{deps.Log}, "", 0),
	}
	const name = "muster_scraper_certificate_not_after_timestamp_seconds"
	return h, deps.Metrics.Observe(Help{name: "Unix time at which the client certificate of the latest scrape expires."}, func(report Report) {
		if expiry := h.scraperExpiry.Load(); expiry != 0 {
			report(name, float64(expiry))
		}
	})
}

// trackScraper records when the scraper's client certificate expires. The time is exported as a
// metric, so that an alert can fire before the expiry.
func (h *HTTPS) trackScraper(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		expiry := int64(0)
		if chain := r.TLS.PeerCertificates; len(chain) > 0 {
			expiry = chain[0].NotAfter.Unix()
		}
		h.scraperExpiry.Store(expiry)
		next.ServeHTTP(w, r)
	}
}

// Run serves until ctx is canceled, then waits up to stopTimeout for in-flight requests. It returns
// an error only if serving fails.
func (h *HTTPS) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		limited := (&connlimit.Limit{Total: maxConns, PerConn: 1}).Listener(h.cfg.Listener)
		// ServeTLS needs no file names, because the TLS config provides the certificate.
		if err := h.server.ServeTLS(limited, "", ""); !errors.Is(err, http.ErrServerClosed) {
			return fmt.Errorf("https on %s: %w", h.cfg.Listener.Addr(), err)
		}
		return nil
	})
	g.Go(func() error {
		<-ctx.Done()
		limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if h.server.Shutdown(limit) != nil {
			_ = h.server.Close() // abort the remaining requests
		}
		return nil
	})
	return g.Wait()
}

// requireAuth rejects requests that have neither a client certificate of the cluster nor a valid
// bearer token, unless their path is open.
//
// Only an authenticated client may send a further request on its connection. Any other client could
// otherwise keep the server busy with many requests whose responses it never reads.
func (h *HTTPS) requireAuth(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h.isOpen(r.URL.Path) {
			w.Header().Set("Connection", "close")
			next.ServeHTTP(w, r)
			return
		}
		if err := h.authenticate(r); err != nil {
			w.Header().Set("Connection", "close")
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}
		connlimit.FromContext(r.Context()).MoveTo(&h.authenticated)
		next.ServeHTTP(w, r)
	})
}

// isOpen reports whether a path needs no authentication.
func (h *HTTPS) isOpen(path string) bool {
	isHealth := path == "/healthz" || path == "/readyz"
	isOpenHealth := isHealth && h.cfg.OpenHealth
	return h.cfg.Open || isOpenHealth
}

func (h *HTTPS) authenticate(r *http.Request) error {
	header := r.Header.Get("Authorization")
	if header == "" {
		if p, err := identity.FromTLS(r.TLS); err != nil || p.Role == identity.RoleOutpost {
			return errors.New("a client certificate or a bearer token is required")
		}
		if h.cfg.Verify != nil {
			return h.cfg.Verify(*r.TLS)
		}
		return nil
	}
	token, ok := strings.CutPrefix(header, "Bearer ")
	if !ok {
		return errors.New("authorization: want a bearer token")
	}
	if err := h.cfg.Bearer(r.Context(), token); err != nil {
		h.refused.Write(func(leftOut int) {
			h.deps.Log.Info("bearer token refused", "remote", r.RemoteAddr, "left_out", leftOut, "err", err)
		})
		return ErrBearer
	}
	return nil
}

// errorLog logs the errors of net/http at debug level. Most are failed handshakes of
// unauthenticated peers.
type errorLog struct{ log *slog.Logger }

func (w *errorLog) Write(line []byte) (int, error) {
	w.log.Debug("https error", "err", strings.TrimSpace(string(line)))
	return len(line), nil
}
