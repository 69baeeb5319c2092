package command

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/musterhq/muster/internal/apicall/object"
)

// downloadTimeout limits the download of one manifest, which has at most 16 MiB.
const downloadTimeout = time.Minute

// httpsOnly is a transport that rejects plain HTTP, even after a redirect. With plain HTTP, an
// attacker could modify the downloaded manifest, and so run any command in the cluster.
type httpsOnly struct{ next http.RoundTripper }

func (t httpsOnly) RoundTrip(req *http.Request) (*http.Response, error) {
	switch {
	case req.URL.Scheme == "https":
		return t.next.RoundTrip(req)
	case req.Response != nil:
		return nil, fmt.Errorf("the server redirects to %s://, but only https:// is supported", req.URL.Scheme)
	}
	return nil, errors.New("only https:// is supported")
}

// download reads a manifest from a URL. It names the manifest after the URL, but omits the user and
// query parts, which may contain credentials.
func download(ctx context.Context, transport http.RoundTripper, address string) (_ source, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return source{}, fmt.Errorf("-f: %w", err)
	}
	name := req.URL.Scheme + "://" + req.URL.Host + req.URL.EscapedPath()
	defer func() {
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			err = fmt.Errorf("-f %s: the download timed out: save the file first, and pass its path", name)
		}
	}()
	resp, err := (&http.Client{Transport: httpsOnly{transport}, Timeout: downloadTimeout}).Do(req)
	if err != nil {
		// Unwrap the *url.Error, because its text includes the whole URL, which may contain
		// credentials.
		return source{}, fmt.Errorf("-f %s: %w", name, errors.Unwrap(err))
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return source{}, fmt.Errorf("-f %s: HTTP status %d %s", name, resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	text, err := object.ReadAll(name, resp.Body)
	return source{name, text}, err
}
