// Package ping receives the pings of push checks in the protocol of Healthchecks, and passes them
// on to the leader. Every coordinator may run it. Most clients never repeat a ping. So if the
// leader can't be reached, the ping waits in a queue in memory (queue.go). The job gets 200 during
// a takeover, and 503 if the leader stays away. report.go reads the result of a run from the URL.
package ping

import (
	"cmp"
	"context"
	"errors"
	"io"
	stdlog "log"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	requestTimeout = 10 * time.Second
	// maxHeaderBytes limits the headers of a request. The effective limit is 8 KiB, because
	// net/http adds 4 KiB to this value.
	maxHeaderBytes = 4 << 10
	maxBodyBytes   = 100_000
	// maxMethodBytes limits the method of a queued ping. It is longer than each method that a check
	// can allow.
	maxMethodBytes = 16
	// MaxConnections is the number of connections that the listener of a Server should allow.
	MaxConnections = 1000
	// maxRate limits the pings per second for one check that are passed on at once. All pings with
	// unknown tokens share one more limit of this size, because each of them causes a call to the
	// leader.
	maxRate = 10
	// maxLeaderless is how long a coordinator without a leader still responds with 200. It is a
	// little longer than a takeover. After that time, the coordinator may be cut off while the
	// others work, and the job should try them.
	maxLeaderless = 5 * time.Second
	// stopTimeout limits each of the two steps of a shutdown: finishing the open requests, and
	// passing on the queue.
	stopTimeout = 500 * time.Millisecond
)

// Deps are the components that a Server uses.
type Deps struct {
	// Cache is used to look up the tokens of push checks. The Server also works before the cache
	// has read the store.
	Cache *store.Cache
	// Send calls PingCheck on the leader. Its errors are those of gRPC.
	Send func(context.Context, *musterv1.PingCheckRequest) error
	// Contact returns when this coordinator last led or heard from a leader. It returns the zero
	// time before the first contact.
	Contact func() time.Time
	// Stopped is when this coordinator's previous run ended. Unless it is zero, the Server tells
	// the leader that pings may have been lost since then.
	Stopped time.Time
	Log     *slog.Logger
}

// Server is an http.Handler for the paths below /ping/. It is safe for concurrent use.
type Server struct {
	deps     Deps
	queue    *queue
	unknowns *rate.Limiter
	started  time.Time

	mu sync.Mutex
	// jobs has an entry for the hash of each known token. The fields checks and secrets are the
	// views of the store from which jobs was built.
	jobs            map[string]*job
	checks, secrets *store.View
}

// job is what a Server knows about a token.
type job struct {
	// settings is nil if several checks have the token. Only the leader knows which of them gets
	// the pings.
	settings *check.Push
	// limit is for the pings that count, and refusals for the reports about those that don't. So a
	// chat's previews of the link can't use up the job's rate.
	limit, refusals *rate.Limiter
}

// New returns a Server. Queued pings are sent to the leader only while Run is running.
func New(deps Deps) *Server {
	s := &Server{
		deps: deps, queue: newQueue(deps.Send), unknowns: rate.NewLimiter(maxRate, maxRate), checks: &store.View{}, secrets: &store.View{},
		started: time.Now(),
	}
	if !deps.Stopped.IsZero() {
		s.queue.add(&ping{signal: musterv1.PingSignal_PING_SIGNAL_GAP, arrived: deps.Stopped})
	}
	return s
}

// Run serves requests and passes on the queued pings until ctx ends. It then tries once more to
// empty the queue.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler: s, ReadTimeout: requestTimeout, WriteTimeout: 2 * requestTimeout, MaxHeaderBytes: maxHeaderBytes,
		// Discard the server's log, because any client could flood it.
		ErrorLog: stdlog.New(io.Discard, "", 0),
	}
	ctx, fail := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() {
		defer fail()
		served <- server.Serve(l)
	}()
	s.queue.run(ctx)
	for _, stop := range []func(context.Context) error{server.Shutdown, s.queue.drain} {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		// The error is ignored. If pings are left in the queue, the warning below reports them.
		_ = stop(stopping)
		cancel()
	}
	server.Close()
	if lost := s.queue.len(); lost > 0 {
		s.deps.Log.Warn("pings are lost, because the coordinator stops without a leader", "pings", lost)
	}
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// pingPath allows repeated slashes, because borgmatic appends "/start" even to a URL that ends with
// a slash. A redirect to the clean path would lose the body.
var pingPath = regexp.MustCompile(`^/+ping/+([^/]+)/*(.*?)/*$`)

// ServeHTTP accepts any method that the check allows. Success is always 200, because runitor takes
// 202 and 204 for errors.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	code, reason := s.receive(r, w.Header())
	w.Header().Set("Ping-Body-Limit", strconv.Itoa(maxBodyBytes))
	w.Header().Set("Cache-Control", "no-store")
	// A client without a valid token gets one response for each connection. It could otherwise keep
	// the server busy with many requests whose responses it never reads.
	if code != http.StatusOK {
		w.Header().Set("Connection", "close")
	}
	w.WriteHeader(code)
	_, _ = io.WriteString(w, cmp.Or(reason, http.StatusText(code)))
}

// receive returns the status of the response, and adds the headers that belong to that status. It
// also returns a reason if the job must change its request.
func (s *Server) receive(r *http.Request, header http.Header) (code int, reason string) {
	match := pingPath.FindStringSubmatch(r.URL.Path)
	if match == nil || check.HashToken(match[1]) == "" {
		return http.StatusNotFound, ""
	}
	// Copy the texts, so that a queued ping does not keep a long URL in memory.
	p := &ping{token: strings.Clone(match[1]), arrived: time.Now()}
	p.method = strings.Clone(r.Method[:min(len(r.Method), maxMethodBytes)])
	known, ready := s.jobOf(p.token)
	hasSettings := known != nil && known.settings != nil
	content, err := readReport(match[2], r.URL)
	switch {
	case errors.Is(err, errUnknownAction):
		code, reason = http.StatusNotFound, err.Error()
	case err != nil:
		code, reason = http.StatusBadRequest, err.Error()
	case hasSettings && !known.settings.Allows(r.Method):
		header.Set("Allow", strings.Join(known.settings.Methods, ", "))
		code, reason = http.StatusMethodNotAllowed, checks.WhyNotAllowed(p.method)
	default:
		p.signal, p.exitCode = content.signal, content.exitCode
		p.runID = strings.Clone(checks.RunID(content.runID, p.token))
		return s.accept(r, p, content.message, known, ready), ""
	}
	if known != nil && known.refusals.Allow() {
		s.reportRefusal(r.Context(), p.token, reason)
	}
	return code, reason
}

// reportRefusal tells the leader why a ping did not count. It tries only once, because the report
// changes no verdict.
func (s *Server) reportRefusal(ctx context.Context, token, reason string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sendTimeout)
	defer cancel()
	_ = s.deps.Send(ctx, &musterv1.PingCheckRequest{Token: token, Signal: musterv1.PingSignal_PING_SIGNAL_REFUSED, Body: []byte(reason)})
}

// accept passes on a valid ping, and returns the status of the response. message is the text from
// the URL. known and ready are the results of jobOf.
func (s *Server) accept(r *http.Request, p *ping, message string, known *job, ready bool) int {
	unknown := ready && known == nil
	overRate := false
	switch {
	case unknown && !s.unknowns.Allow():
		return http.StatusNotFound
	case known == nil:
	case p.signal == musterv1.PingSignal_PING_SIGNAL_LOG:
		// This ping has no effect, so it needs neither the leader nor a part of the rate.
		readBody(r)
		return http.StatusOK
	default:
		overRate = !known.limit.Allow()
	}
	// The end of a run is never refused. Above the rate, it waits in the queue, which limits the
	// calls to the leader.
	if overRate && p.signal == musterv1.PingSignal_PING_SIGNAL_START {
		return http.StatusTooManyRequests
	}
	p.evidence = cmp.Or(checks.Evidence(readBody(r), p.token), checks.Evidence([]byte(message), p.token))
	if !overRate && !s.queue.has(p.token) {
		switch status.Code(s.queue.send(context.WithoutCancel(r.Context()), p)) {
		case codes.OK:
			return http.StatusOK
		case codes.NotFound:
			return http.StatusNotFound
		case codes.InvalidArgument:
			// All other fields are valid. This coordinator's copy of the check is missing or old.
			return http.StatusMethodNotAllowed
		}
	}
	// A token that this coordinator does not know may belong to a check that was just created. So
	// the ping was still sent to the leader. But it is not queued for a retry.
	if unknown {
		return http.StatusNotFound
	}
	return s.keep(p)
}

// readBody returns the beginning of a request's body. It ignores errors, because a ping counts even
// if its body breaks off.
func readBody(r *http.Request) []byte {
	body, _ := io.ReadAll(io.LimitReader(r.Body, maxBodyBytes))
	return body
}

// keep queues a ping that the leader has not confirmed, and returns the status of the response. The
// ping is kept even if the status is 503, because the job may know no other coordinator, or never
// try again.
func (s *Server) keep(p *ping) int {
	if p.signal == musterv1.PingSignal_PING_SIGNAL_LOG {
		return http.StatusOK
	}
	leaderless := max(time.Since(spec.Later(s.deps.Contact(), s.started)), s.queue.stuckFor())
	cutOff := leaderless > maxLeaderless
	p.maybeRepeated = p.maybeRepeated || cutOff
	if added := s.queue.add(p); !added || cutOff {
		return http.StatusServiceUnavailable
	}
	return http.StatusOK
}

// jobOf returns the entry of a token, or nil if the token is unknown. ready is false until the
// cache has read the store.
func (s *Server) jobOf(token string) (known *job, ready bool) {
	select {
	case <-s.deps.Cache.Ready():
	default:
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	view := s.deps.Cache.View()
	if changed(view, s.checks, store.Checks) || changed(view, s.secrets, store.Secrets) {
		jobs := map[string]*job{}
		for c := range store.AllOf[*check.Check](view, store.Checks) {
			hash := checks.TokenOf(view, c)
			switch {
			case hash == "":
			case jobs[hash] != nil:
				jobs[hash].settings = nil
			case s.jobs[hash] != nil:
				jobs[hash] = &job{c.Spec.Probe.Push, s.jobs[hash].limit, s.jobs[hash].refusals}
			default:
				jobs[hash] = &job{c.Spec.Probe.Push, rate.NewLimiter(maxRate, maxRate), rate.NewLimiter(1, maxRate)}
			}
		}
		s.jobs = jobs
		s.checks, s.secrets = view.Only(store.Checks), view.Only(store.Secrets)
	}
	return s.jobs[check.HashToken(token)], true
}

func changed(view, earlier *store.View, family store.Family) bool {
	for range view.Since(earlier, family) {
		return true
	}
	return false
}
