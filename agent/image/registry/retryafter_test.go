package registry

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestRetryAfterIsReadAsSecondsOrADate(t *testing.T) {
	const invalid = -time.Hour
	for value, want := range map[string]time.Duration{
		"120": 2 * time.Minute, "0": 0, "86400": maxRetryAfter, strings.Repeat("9", 30): maxRetryAfter,
		"Mon, 01 Jan 2001 00:01:00 GMT": time.Minute, "Tue, 01 Jan 2002 00:00:00 GMT": maxRetryAfter,
		"": invalid, "-1": invalid, "soon": invalid,
	} {
		for code, applies := range map[int]bool{429: true, 503: true, 404: false} {
			header := http.Header{"Retry-After": {value}, "Date": {"Mon, 01 Jan 2001 00:00:00 GMT"}}
			got, ok := retryAfter(&http.Response{StatusCode: code, Header: header})
			if ok != (applies && want != invalid) || ok && got != want {
				t.Errorf("status %d with %q: got %v, %t", code, value, got, ok)
			}
		}
	}
}

// throttle starts a registry with a token service. It refuses the first request whose path contains
// the given text.
func throttle(t *testing.T, path string, code int, retryAfter string) (host string, requests *atomic.Int32) {
	var refused atomic.Bool
	requests = new(atomic.Int32)
	host, _ = serve(t, nil, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch {
		case strings.Contains(r.URL.Path, path) && !refused.Swap(true):
			w.Header().Set("Retry-After", retryAfter)
			w.WriteHeader(code)
		case r.URL.Path == "/token":
			io.WriteString(w, `{"token": "t"}`)
		case r.Header.Get("Authorization") == "":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	return host, requests
}

func pullAll(t *testing.T, c *Client, host, repository string) error {
	return c.Try(t.Context(), Reference{Host: host, Path: repository, Tag: "1"}, nil, func(s *Session, version string) error {
		if _, err := s.Resolve(t.Context(), version); err != nil {
			return err
		}
		_, err := io.ReadAll(s.BlobFrom(t.Context(), "sha256:0", 0, 0))
		return err
	})
}

func TestRetryAfterIsHonoured(t *testing.T) {
	t.Parallel()
	for path, code := range map[string]int{"manifests": 429, "token": 503, "blobs": 429} {
		t.Run(path, func(t *testing.T) {
			t.Parallel()
			c, begun := newClient(t, Config{}), time.Now()
			host, _ := throttle(t, path, code, "1")
			if err := pullAll(t, c, host, "app"); err != nil || time.Since(begun) < time.Second {
				t.Errorf("a short pause: got %v after %v, want success after 1s", err, time.Since(begun))
			}

			host, requests := throttle(t, path, code, "600")
			for pull := range 2 {
				if err := pullAll(t, c, host, "app"); !strings.Contains(fmt.Sprint(err), "Retry-After") {
					t.Errorf("a long pause: got %v, want an error that names it", err)
				}
				if n := requests.Swap(0); pull > 0 && n > 0 {
					t.Errorf("the next pull sent %d requests during the pause", n)
				}
			}
			if err := pullAll(t, c, host, "other"); err != nil {
				t.Errorf("another repository: %v", err)
			}
		})
	}
}

func TestEndlessRetryAfterEndsThePull(t *testing.T) {
	var requests atomic.Int32
	host, _ := serve(t, nil, func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Retry-After", "0")
		w.WriteHeader(http.StatusTooManyRequests)
	})
	if _, err := readBlob(t, newClient(t, Config{}), host, "app", 1); err == nil || requests.Load() != maxAttempts {
		t.Errorf("got %v after %d requests, want an error after %d", err, requests.Load(), maxAttempts)
	}
}

func TestPullDoesNotWaitForABusyMirror(t *testing.T) {
	host, _ := serve(t, nil, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "origin") })
	mirror, _ := throttle(t, "manifests", http.StatusTooManyRequests, "10")
	expect(t, Config{HostsDir: writeFiles(t, host+"/hosts.toml", "[host.'http://"+mirror+"']")}, host, "origin")
}
