// Package kube sends requests to the API server of Kubernetes. It takes only the credentials from client-go, whose typed clients are
// too large for the binary. Callers declare the few fields that they read.
package kube

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	// requestTimeout limits one request, because a frozen server still accepts connections.
	requestTimeout = 30 * time.Second
	// maxBytes limits one response, and all pages of a list together.
	maxBytes = 64 << 20
)

// Client is safe for concurrent use. It reads a service account's token again when the kubelet renews it.
type Client struct {
	// Namespace is that of the kubeconfig's context, or of the pod.
	Namespace string

	server *url.URL
	http   *http.Client
}

// New makes a client from the file kubeconfig. If that is "", it tries $KUBECONFIG, ~/.kube/config and the pod's service account,
// as kubectl does. It sends no request.
func New(kubeconfig string) (*Client, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	rules.MigrationRules = nil // They write to the home directory.
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, nil)
	cfg, err := loader.ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("found no kubeconfig with a current context, and no service account of a pod")
	}
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	cfg.UserAgent = "muster"
	namespace, _, namespaceErr := loader.Namespace()
	server, _, serverErr := rest.DefaultServerUrlFor(cfg)
	transport, err := rest.TransportFor(cfg)
	if err := cmp.Or(namespaceErr, serverErr, err); err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	// The transport would send the token to the target of a redirect.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{namespace, server, &http.Client{Transport: transport, CheckRedirect: stay, Timeout: requestTimeout}}, nil
}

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

// Do sends one request to a path such as "/api/v1/nodes", and decodes the response's JSON into result. body and result may be
// nil. The body is sent as JSON, and with PATCH as a merge patch. The request has 30 s and 64 MiB, and is not retried.
// A status other than 2xx gives a StatusError.
func (c *Client) Do(ctx context.Context, method, path string, body, result any) error {
	if err := c.do(ctx, method, path, nil, body, result, new(int64(maxBytes))); err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	return nil
}

// do subtracts the bytes of the response from budget.
func (c *Client) do(ctx context.Context, method, path string, query url.Values, body, result any, budget *int64) (err error) {
	var data []byte
	if body != nil {
		if data, err = json.Marshal(body); err != nil {
			return err
		}
	}
	target := c.server.JoinPath(path)
	target.RawQuery = query.Encode()
	req, err := http.NewRequestWithContext(ctx, method, target.String(), bytes.NewReader(data))
	if err != nil {
		return err
	}
	req.Header.Set("Accept", "application/json")
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return errors.Unwrap(err) // Without the URL, which repeats the path.
	}
	defer resp.Body.Close()
	data, err = io.ReadAll(io.LimitReader(resp.Body, *budget+1))
	*budget -= int64(len(data))
	switch {
	case resp.StatusCode/100 != 2:
		var status struct{ Message string }
		_ = json.Unmarshal(data, &status) // A proxy's error is no JSON.
		return &StatusError{resp.StatusCode, status.Message}
	case *budget < 0:
		return fmt.Errorf("the response is larger than %d MiB", maxBytes>>20)
	case err != nil || result == nil:
		return err
	}
	return json.Unmarshal(data, result)
}

// List returns all objects at path that match the label selector, which may be "". It reads pages of 500, and at most 64 MiB in all.
// If one page fails, it returns no objects. A namespace that does not exist gives an empty list, and no error.
func List[T any](ctx context.Context, c *Client, path, selector string) ([]T, error) {
	var items []T
	budget := int64(maxBytes)
	query := url.Values{"limit": {"500"}, "labelSelector": {selector}}
	for {
		var page struct {
			Kind     string
			Metadata struct{ Continue string }
			Items    []T
		}
		if err := c.do(ctx, http.MethodGet, path, query, nil, &page, &budget); err != nil {
			return nil, fmt.Errorf("list %s: %w", path, err)
		}
		if !strings.HasSuffix(page.Kind, "List") {
			return nil, fmt.Errorf("list %s: the response is not a list", path)
		}
		items = append(items, page.Items...)
		if page.Metadata.Continue == "" {
			return items, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}
