package registry

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func newClient(t *testing.T, cfg Config) *Client {
	cfg.RetryDelay = time.Millisecond
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func readBlob(t *testing.T, c *Client, host, repository string, size int) (data []byte, err error) {
	err = c.Try(t.Context(), Reference{Host: host, Path: repository, Tag: "1"}, nil, func(s *Session, _ string) error {
		body := s.BlobFrom(t.Context(), "sha256:0", 0, int64(size))
		defer body.Close()
		data, err = io.ReadAll(body)
		return err
	})
	return data, err
}

func rangeStart(r *http.Request) (start int) {
	fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &start)
	return start
}

// sendPart announces the blob from start to its end, and closes the connection after at most limit
// bytes.
func sendPart(w http.ResponseWriter, blob []byte, start, limit int) {
	w.Header().Set("Content-Length", strconv.Itoa(len(blob)-start))
	if start > 0 {
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", start, len(blob)-1, len(blob)))
		w.WriteHeader(http.StatusPartialContent)
	}
	w.Write(blob[start:min(len(blob), start+limit)])
}

func TestBrokenDownloadContinues(t *testing.T) {
	t.Parallel()
	blob := make([]byte, 1000)
	rand.NewChaCha8([32]byte{}).Read(blob)
	cutting := func(w http.ResponseWriter, r *http.Request, _ int) { sendPart(w, blob, rangeStart(r), 100) }
	// onRange cuts the first response, and lets a function answer the range requests.
	onRange := func(answer func(w http.ResponseWriter, start int)) func(http.ResponseWriter, *http.Request, int) {
		return func(w http.ResponseWriter, r *http.Request, n int) {
			if start := rangeStart(r); start > 0 {
				answer(w, start)
			} else {
				sendPart(w, blob, 0, 100+(n-1)*len(blob))
			}
		}
	}
	store, _ := serve(t, nil, func(w http.ResponseWriter, r *http.Request) { cutting(w, r, 0) })
	for name, c := range map[string]struct {
		handler  func(w http.ResponseWriter, r *http.Request, n int)
		requests int
		err      string
	}{
		"every response is cut": {handler: cutting, requests: 10},
		"redirect": {requests: 10, handler: func(w http.ResponseWriter, r *http.Request, _ int) {
			http.Redirect(w, r, "http://"+store, http.StatusTemporaryRedirect)
		}},
		"responses end without an error": {requests: 10, handler: func(w http.ResponseWriter, r *http.Request, _ int) {
			sendPart(w, blob[:rangeStart(r)+100], rangeStart(r), 100)
		}},
		"errors between the parts": {requests: 30, handler: func(w http.ResponseWriter, r *http.Request, n int) {
			if code := []int{0, http.StatusBadGateway, http.StatusTooManyRequests}[n%3]; code != 0 {
				w.WriteHeader(code)
			} else {
				cutting(w, r, n)
			}
		}},
		"range ignored":   {requests: 2, handler: onRange(func(w http.ResponseWriter, _ int) { w.Write(blob) })},
		"earlier range":   {requests: 2, handler: onRange(func(w http.ResponseWriter, at int) { sendPart(w, blob, at-7, 1000) })},
		"later range":     {requests: 3, handler: onRange(func(w http.ResponseWriter, at int) { sendPart(w, blob, at+7, 1000) })},
		"range refused":   {requests: 3, handler: onRange(func(w http.ResponseWriter, _ int) { w.WriteHeader(416) })},
		"range not named": {requests: 3, handler: onRange(func(w http.ResponseWriter, _ int) { w.WriteHeader(206) })},
		"no progress": {requests: 1 + maxAttempts, err: "unexpected EOF", handler: func(w http.ResponseWriter, _ *http.Request, _ int) {
			sendPart(w, blob, 0, 100)
		}},
		"not found": {requests: 1, err: "not found", handler: func(w http.ResponseWriter, r *http.Request, _ int) { http.NotFound(w, r) }},
	} {
		var requests atomic.Int32
		host, _ := serve(t, nil, func(w http.ResponseWriter, r *http.Request) { c.handler(w, r, int(requests.Add(1))) })
		data, err := readBlob(t, newClient(t, Config{}), host, "app", len(blob))
		if c.err == "" && (err != nil || !bytes.Equal(data, blob)) || c.err != "" && !strings.Contains(fmt.Sprint(err), c.err) {
			t.Errorf("%s: got %d bytes and the error %v, want the error %q", name, len(data), err, c.err)
		}
		if got := int(requests.Load()); got != c.requests {
			t.Errorf("%s: %d requests, want %d", name, got, c.requests)
		}
	}
}

func TestSlowServerTimesOut(t *testing.T) {
	t.Parallel()
	blob := make([]byte, 1<<20)
	trickle := func(w http.ResponseWriter, r *http.Request) {
		for tick := time.Tick(20 * time.Millisecond); r.Context().Err() == nil; <-tick {
			w.Write([]byte{0})
			http.NewResponseController(w).Flush()
		}
	}
	cfg := Config{StallTimeout: 200 * time.Millisecond}
	for name, handler := range map[string]http.HandlerFunc{
		"one response":           trickle,
		"one byte in a response": func(w http.ResponseWriter, r *http.Request) { sendPart(w, blob, rangeStart(r), 1) },
	} {
		host, _ := serve(t, nil, handler)
		if _, err := readBlob(t, newClient(t, cfg), host, "app", len(blob)); !strings.Contains(fmt.Sprint(err), "timeout: the registry") {
			t.Errorf("%s: got %v, want a timeout", name, err)
		}
	}
	host, _ := serve(t, nil, trickle)
	expect(t, cfg, host, "timeout: the registry")
}
