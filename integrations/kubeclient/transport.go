package kubeclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

const (
	// defaultTimeout limits one request. The limit is needed because a server that hangs may still
	// accept connections and never respond.
	defaultTimeout = 30 * time.Second
	// maxBytes limits the size of one response. For a list, it limits the total size of all pages.
	maxBytes = 64 << 20
)

// StatusError is a response with a status other than 2xx.
type StatusError struct {
	// Code is the HTTP status.
	Code int
	// Message is the server's explanation. It may be empty.
	Message string
}

// Error returns a text such as "404 Not Found: secrets "a" not found".
func (e *StatusError) Error() string {
	return strings.TrimSuffix(fmt.Sprintf("%d %s: %.500s", e.Code, http.StatusText(e.Code), e.Message), ": ")
}

// Code returns the HTTP status of a StatusError in err, or 0.
func Code(err error) int {
	if status, ok := errors.AsType[*StatusError](err); ok {
		return status.Code
	}
	return 0
}

// newRESTClient returns the client through which the dynamic client sends its requests.
func newRESTClient(cfg *rest.Config) (rest.Interface, error) {
	cfg = dynamic.ConfigFor(cfg)
	cfg.UserAgent = "muster"
	// By default, client-go allows 5 requests per second, which would delay the pages of a long
	// list. -1 turns that limit off.
	cfg.QPS = -1
	// Drop the server's warnings. By default, client-go prints them to stderr, in a format that
	// differs from muster's log.
	cfg.WarningHandlerWithContext = rest.NoWarnings{}
	// With HTTP/2, all requests share one connection. If its server dies, they all fail until that
	// connection times out, after 45 s.
	cfg.NextProtos = []string{"http/1.1"}
	transport, err := rest.TransportFor(cfg)
	if err != nil {
		return nil, err
	}
	httpClient := &http.Client{Transport: strictTransport{transport}}
	client, err := rest.UnversionedRESTClientForConfigAndClient(cfg, httpClient)
	if err != nil {
		return nil, err
	}
	return withoutRetries{client}, nil
}

// withoutRetries sends each request only once. By default, client-go repeats a GET up to ten times
// if the connection breaks. The callers of this package have their own loops, and want to log a
// failure at once.
//
// It also removes client-go's own timeout, which would become a parameter of the URL.
// strictTransport has the timeout.
type withoutRetries struct{ rest.Interface }

func (c withoutRetries) Get() *rest.Request { return c.Interface.Get().MaxRetries(0).Timeout(0) }

func (c withoutRetries) Post() *rest.Request { return c.Interface.Post().MaxRetries(0).Timeout(0) }

func (c withoutRetries) Delete() *rest.Request { return c.Interface.Delete().MaxRetries(0).Timeout(0) }

func (c withoutRetries) Patch(format types.PatchType) *rest.Request {
	return c.Interface.Patch(format).MaxRetries(0).Timeout(0)
}

// call is the state of one call of a Client's method. Its requests must not run concurrently.
type call struct {
	// timeout limits each request.
	timeout time.Duration
	// bytesLeft is the number of bytes that the responses may still have.
	bytesLeft int64
	// serverTime is the header Date of the last response, or zero.
	serverTime time.Time
}

// callKey is the context key for a *call.
type callKey struct{}

// newCall returns the context for the requests of one call.
func (c *Client) newCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, callKey{}, &call{timeout: c.timeout, bytesLeft: maxBytes})
}

func callOf(ctx context.Context) *call { return ctx.Value(callKey{}).(*call) }

// strictTransport passes a response to client-go only if it has the status 2xx and fits into the
// limit of bytes. client-go itself reads a response of any size. The context of each request must
// come from newCall.
//
// A redirect becomes a StatusError too, so the http.Client never follows it. That is important,
// because the inner transport adds the token to every request, even if it goes to another host.
type strictTransport struct{ inner http.RoundTripper }

func (t strictTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	current := callOf(req.Context())
	ctx, cancel := context.WithTimeoutCause(req.Context(), current.timeout, fmt.Errorf("no response within %v", current.timeout))
	defer cancel()
	resp, err := t.inner.RoundTrip(req.WithContext(ctx))
	if err != nil {
		// The server may be dead, and the idle connections may lead to it too. A new connection can
		// reach another server.
		utilnet.CloseIdleConnectionsFor(t.inner)
		return nil, err
	}
	defer resp.Body.Close()
	current.serverTime, _ = http.ParseTime(resp.Header.Get("Date"))
	data, err := io.ReadAll(io.LimitReader(resp.Body, current.bytesLeft+1))
	current.bytesLeft -= int64(len(data))
	switch {
	case resp.StatusCode/100 != 2:
		// The response of a proxy may not be JSON. The message then stays empty.
		var status struct{ Message string }
		_ = json.Unmarshal(data, &status)
		return nil, &StatusError{resp.StatusCode, status.Message}
	case current.bytesLeft < 0:
		return nil, fmt.Errorf("the response is larger than %d MiB", maxBytes>>20)
	case err != nil:
		return nil, err
	}
	// Remove the Content-Type header, so that client-go always decodes the body as JSON. Then a
	// proxy that changes the content type does no harm.
	resp.Header.Del("Content-Type")
	resp.Body = io.NopCloser(bytes.NewReader(data))
	return resp, nil
}
