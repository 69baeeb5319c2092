// Package gateway serves the gRPC API as JSON over HTTP, at /api/v1/ of "muster ui". Package
// httpapi has the routes, and docs/reference/api.md describes them for users.
//
// The gateway adds no rights. Its connection has no certificate, and a call carries only the named
// token of its request (call.go).
//
// The handlers come from grpc-gateway, which ignores much of the input that it does not understand.
// So this package first finds the route (route.go), and checks the query (query.go) and the body
// (body.go). The handlers get a new, clean request.
package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"

	handlers "github.com/musterhq/muster/gen/gateway"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/proto/httpapi"
)

const (
	openAPIPath = httpapi.Root + "openapi.json"
	// authTimeout limits the wait for the coordinator's decision about a token.
	authTimeout = 10 * time.Second
	// callTimeout limits a call that is not a watch. The slowest is RunCheck with traces, which can
	// take about two minutes.
	callTimeout = 3 * time.Minute
)

// Config describes a Gateway.
type Config struct {
	// Prefix is a path such as "/muster/", below which a reverse proxy offers the server. It may be
	// empty. The gateway serves its routes with and without it, because a proxy may remove it.
	Prefix string
	// AcceptsTokens must be false if requests cross a network in plain text. The gateway then
	// refuses all of them.
	AcceptsTokens bool
	// KeepConnection is called with the context of a watch that has a valid token. The server must
	// then exempt the request's connection from its limits for strangers. The gateway closes that
	// connection when the watch ends. It may be nil.
	KeepConnection func(context.Context)
}

// Gateway is the http.Handler of the API. It is safe for concurrent use.
type Gateway struct {
	cfg Config
	// prefix is cfg.Prefix as it appears in a request, without the last slash.
	prefix         string
	routes         []route
	handlers       *runtime.ServeMux
	credentials    musterv1.CredentialServiceClient
	calls, watches quota
}

// New returns a Gateway that calls the cluster through conn. The connection must not have a client
// certificate.
func New(cfg Config, conn grpc.ClientConnInterface) *Gateway {
	conn = tokenConn{conn}
	mux := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, marshaler),
		runtime.WithUnescapingMode(runtime.UnescapingModeAllExceptReserved),
		runtime.WithOutgoingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithDisableChunkedEncoding(), // net/http decides that
		runtime.WithErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, _ *http.Request,
			err error) {
			writeError(w, err)
		}),
	)
	// These functions don't use the context, and never fail.
	unused := context.Background()
	_ = handlers.RegisterAlertServiceHandlerClient(unused, mux, musterv1.NewAlertServiceClient(conn))
	_ = handlers.RegisterCheckServiceHandlerClient(unused, mux, musterv1.NewCheckServiceClient(conn))
	_ = handlers.RegisterClusterServiceHandlerClient(unused, mux, musterv1.NewClusterServiceClient(conn))
	_ = handlers.RegisterEventServiceHandlerClient(unused, mux, musterv1.NewEventServiceClient(conn))
	_ = handlers.RegisterNodeServiceHandlerClient(unused, mux, musterv1.NewNodeServiceClient(conn))
	_ = handlers.RegisterNoticeServiceHandlerClient(unused, mux, musterv1.NewNoticeServiceClient(conn))
	_ = handlers.RegisterPodServiceHandlerClient(unused, mux, musterv1.NewPodServiceClient(conn))
	_ = handlers.RegisterProbeServiceHandlerClient(unused, mux, musterv1.NewProbeServiceClient(conn))
	_ = handlers.RegisterSilenceServiceHandlerClient(unused, mux, musterv1.NewSilenceServiceClient(conn))
	prefix := (&url.URL{Path: strings.TrimSuffix(cfg.Prefix, "/")}).EscapedPath()
	return &Gateway{
		cfg: cfg, prefix: prefix, routes: newRoutes(), handlers: mux, credentials: musterv1.NewCredentialServiceClient(conn),
		calls: quota{what: "calls"}, watches: quota{what: "watches"},
	}
}

// Serves reports whether the request's path belongs to the API.
func (g *Gateway) Serves(r *http.Request) bool { return strings.HasPrefix(g.path(r), httpapi.Root) }

// path returns the escaped path of a request, without the prefix.
func (g *Gateway) path(r *http.Request) string {
	path := r.URL.EscapedPath()
	if strings.HasPrefix(path, g.prefix+httpapi.Root) {
		return path[len(g.prefix):]
	}
	return path
}

// ServeHTTP implements http.Handler. It sets its own write deadlines, so the server's WriteTimeout
// does not end a watch.
// The writer must not buffer or compress.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	out := newResponse(w)
	defer out.finish()
	if err := g.serve(out, r); err != nil {
		writeError(out, err)
	}
}

// serve responds to a request. If it returns an error, it has written nothing.
func (g *Gateway) serve(w *response, r *http.Request) error {
	ctx, user, err := g.authenticate(w, r)
	if err != nil {
		// A refused client could otherwise keep the server busy with many requests whose responses
		// it never reads.
		w.Header().Set("Connection", "close")
		return err
	}
	path := g.path(r)
	if path == openAPIPath {
		return g.serveOpenAPI(w, r)
	}
	route, err := findRoute(g.routes, r.Method, path)
	if err != nil {
		return err
	}
	isWatch := route.RPC.IsStreamingServer()
	limit := &g.calls
	if isWatch {
		limit = &g.watches
	}
	if err := limit.acquire(user); err != nil {
		return err
	}
	defer limit.release(user)
	clean, err := cleanRequest(route, path, r)
	if err != nil {
		return err
	}
	if isWatch {
		g.keepConnection(w, r)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	g.handlers.ServeHTTP(w, clean.WithContext(ctx))
	return nil
}

// authenticate asks the coordinator who has the request's token. It returns the context for the
// request's calls, and the user's name.
//
// The coordinator checks the token again in the real call. This first call keeps strangers away
// from the gateway's memory and quotas. It also lets a quiet watch send its status line, although
// the coordinator has not responded yet.
func (g *Gateway) authenticate(w *response, r *http.Request) (context.Context, string, error) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	hasToken := strings.EqualFold(scheme, "Bearer") && identity.IsAPIToken(token)
	switch {
	case !hasToken && !g.cfg.AcceptsTokens:
		return nil, "", unauthenticated("the API needs a named token, and " + needsEncryption)
	case !hasToken:
		return nil, "", unauthenticated(`the API needs the header "Authorization: Bearer TOKEN", with a token from ` +
			`"muster token create --api". The token in the page's link does not work here`)
	case !g.cfg.AcceptsTokens:
		return nil, "", denied(needsEncryption)
	}
	ctx := withVisitor(r.Context(), visitor{token: token, response: w})
	limited, cancel := context.WithTimeout(ctx, authTimeout)
	defer cancel()
	caller, err := g.credentials.GetCaller(limited, &musterv1.GetCallerRequest{})
	return ctx, caller.GetName(), err
}

const needsEncryption = `this server accepts no tokens, because they would cross the network unencrypted: ` +
	`start "muster ui" with --tls-cert-file, with an https --external-url, or on loopback without a proxy`

// keepConnection exempts the connection of a watch from the server's limits. The quota of watches
// limits it instead, so the connection must not outlive the watch.
func (g *Gateway) keepConnection(w *response, r *http.Request) {
	w.Header().Set("Connection", "close")
	if g.cfg.KeepConnection != nil {
		g.cfg.KeepConnection(r.Context())
	}
}

// cleanRequest checks a request, and returns the request for the generated handlers. That one has
// no headers, because grpc-gateway obeys several of them, such as Grpc-Timeout and
// X-HTTP-Method-Override.
func cleanRequest(route *route, path string, r *http.Request) (*http.Request, error) {
	values, err := route.pathValues(path)
	if err != nil {
		return nil, err
	}
	query, err := route.fullQuery(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxBodyBytes))
	if _, exceeds := errors.AsType[*http.MaxBytesError](err); exceeds {
		return nil, tooLarge(fmt.Sprintf("the body has more than %d MiB", maxBodyBytes>>20))
	}
	if err != nil {
		return nil, invalid("body", "it was incomplete, or too slow")
	}
	if err := route.checkBody(body, values); err != nil {
		return nil, err
	}
	// grpc-gateway unescapes RawPath. If that is empty, it unescapes Path, which net/http has
	// unescaped already.
	u := &url.URL{Path: path, RawPath: path, RawQuery: query.Encode()}
	return &http.Request{Method: r.Method, URL: u, Header: http.Header{}, Body: io.NopCloser(bytes.NewReader(body))}, nil
}

// serveOpenAPI serves the OpenAPI file, with the prefix as the URL of its server. Clients take the
// host and the scheme from the file's URL.
func (g *Gateway) serveOpenAPI(w http.ResponseWriter, r *http.Request) error {
	if r.Method != http.MethodGet {
		return &methodError{method: r.Method, allowed: []string{http.MethodGet}}
	}
	file := httpapi.OpenAPI
	if g.prefix != "" {
		// An escaped path has only characters that Go and JSON quote in the same way.
		file = fmt.Sprintf("{\n  \"servers\": [{\"url\": %q}],%s", g.prefix, strings.TrimPrefix(file, "{"))
	}
	_, _ = io.WriteString(w, file) // fails only if the client has gone
	return nil
}
