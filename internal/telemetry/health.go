package telemetry

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// checkTimeout is how long Health.Ready waits for all checks to finish.
const checkTimeout = 2 * time.Second

// Health is the set of a server's readiness checks. It is safe for concurrent use. The zero value
// has no checks and is ready.
type Health struct {
	mu     sync.Mutex
	checks []check
}

type check struct {
	name string
	run  func(context.Context) error
}

// Check adds or replaces a named check. All checks run concurrently on every readiness request. The
// given function must return nil if the component is healthy. It should return promptly when its
// context is canceled.
func (h *Health) Check(name string, run func(context.Context) error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := check{name, run}
	i := slices.IndexFunc(h.checks, func(c check) bool { return c.name == name })
	if i >= 0 {
		h.checks[i] = c
		return
	}
	h.checks = append(h.checks, c)
}

// Ready runs all checks and returns one line for each, in the order they were added: "[+]store ok"
// or "[-]store: READ-ONLY". A check that takes longer than checkTimeout fails.
func (h *Health) Ready(ctx context.Context) (ok bool, lines []string) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	h.mu.Lock()
	checks := slices.Clone(h.checks)
	h.mu.Unlock()
	results := make([]chan error, len(checks))
	for i, c := range checks {
		results[i] = make(chan error, 1)
		go func() { results[i] <- c.run(ctx) }() // in a goroutine, so that a hung check cannot block Ready
	}
	ok = true
	for i, c := range checks {
		var err error
		select {
		case err = <-results[i]:
		case <-ctx.Done():
			err = fmt.Errorf("no answer within %v", checkTimeout)
			// If an earlier check has used up the time limit, both cases of the select can be
			// ready, and Go picks one at random.
			// So use the result of this check if it has already arrived.
			if len(results[i]) > 0 {
				err = <-results[i]
			}
		}
		if err != nil {
			ok = false
			lines = append(lines, fmt.Sprintf("[-]%s: %s", c.name, strings.ReplaceAll(err.Error(), "\n", " ")))
			continue
		}
		lines = append(lines, fmt.Sprintf("[+]%s ok", c.name))
	}
	return ok, lines
}

// live serves /healthz, which succeeds as long as the process responds.
func live(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ok")
}

// ready serves /readyz. The response lists the result of each check. Its status is 200 if all
// checks pass, and 503 otherwise.
func (h *Health) ready(w http.ResponseWriter, r *http.Request) {
	ok, lines := h.Ready(r.Context())
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	for _, line := range lines {
		fmt.Fprintln(w, line)
	}
	if ok {
		fmt.Fprintln(w, "ready")
	} else {
		fmt.Fprintln(w, "not ready")
	}
}
