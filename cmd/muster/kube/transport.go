package kube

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
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

const (
	// requestTimeout limits one request. The limit is needed because a server that hangs may still accept connections and never respond.
	requestTimeout = 30 * time.Second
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
	// By default, client-go allows 5 requests per second, which would delay the pages of a long list. -1 turns that limit off.
	cfg.QPS = -1
	// Drop the server's warnings. By default, client-go prints them to stderr, in a format that differs from muster's log.
	cfg.WarningHandlerWithContext = rest.NoWarnings{}
	transport, err := rest.TransportFor(cfg)
	if err != nil {
		return nil, err
	}
	httpClient := &http.Client{Transport: strictTransport{transport}, Timeout: requestTimeout}
	client, err := rest.UnversionedRESTClientForConfigAndClient(cfg, httpClient)
	if err != nil {
		return nil, err
	}
	return withoutRetries{client}, nil
}

// withoutRetries sends each request only once. By default, client-go repeats a GET up to ten times if the connection breaks. The
// callers of this package have their own loops, and want to log a failure at once.
//
// It also removes client-go's own timeout, which would become a parameter of the URL. The timeout of the http.Client still applies.
type withoutRetries struct{ rest.Interface }

func (c withoutRetries) Get() *rest.Request { return c.Interface.Get().MaxRetries(0).Timeout(0) }

func (c withoutRetries) Patch(format types.PatchType) *rest.Request {
	return c.Interface.Patch(format).MaxRetries(0).Timeout(0)
}

// bytesLeftKey is the context key for the number of bytes that the responses of one call may still have. The value is an *int64.
type bytesLeftKey struct{}

// withByteLimit returns a context whose requests may receive maxBytes in all. These requests must not run concurrently.
func withByteLimit(ctx context.Context) context.Context {
	return context.WithValue(ctx, bytesLeftKey{}, new(int64(maxBytes)))
}

// strictTransport passes a response to client-go only if it has the status 2xx and fits into the limit of bytes. client-go itself
// reads a response of any size. The context of each request must come from withByteLimit.
//
// A redirect becomes a StatusError too, so the http.Client never follows it. That is important, because the inner transport adds the
// token to every request, even if it goes to another host.
type strictTransport struct{ inner http.RoundTripper }

func (t strictTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.inner.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	bytesLeft := req.Context().Value(bytesLeftKey{}).(*int64)
	data, err := io.ReadAll(io.LimitReader(resp.Body, *bytesLeft+1))
	*bytesLeft -= int64(len(data))
	switch {
	case resp.StatusCode/100 != 2:
		// The response of a proxy may not be JSON. The message then stays empty.
		var status struct{ Message string }
		_ = json.Unmarshal(data, &status)
		return nil, &StatusError{resp.StatusCode, status.Message}
	case *bytesLeft < 0:
		return nil, fmt.Errorf("the response is larger than %d MiB", maxBytes>>20)
	case err != nil:
		return nil, err
	}
	// Remove the Content-Type header, so that client-go always decodes the body as JSON. Then a proxy
	// that changes the content type does no harm.
	resp.Header.Del("Content-Type")
	resp.Body = io.NopCloser(bytes.NewReader(data))
	return resp, nil
}
