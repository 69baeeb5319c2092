// Package handler makes one attempt at the target of a check. Each protocol has its own files and
// one line in the table "handlers".
// docs/design/extending.md shows how to add one.
//
// Every attempt resolves the name, opens a new connection and makes a full TLS handshake, so it
// sees what a new client sees. It ends within the check's timeout plus judgeTime and closeWait, and
// reads a bounded number of bytes. A fault of the node gives the outcome errored, and never a
// failure.
//
// lookup.go gets the addresses of a name from package resolve, and addresses.go tries one or all of
// them. dial.go and tls.go open connections for all handlers, and access.go decides which addresses
// they may reach. match.go limits the CPU time of patterns.
// route.go decides whether package route may search for the routers on the way to an address. The
// files http_proxy*.go send requests through the node's proxy, and separate its faults from the
// target's. The files http_login*.go have basic auth and OAuth.
package handler

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"
	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/net/http/httpproxy"
	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/agent/checks/route"
	fast "github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/version"
)

// handlers has the function that compiles the settings of each handler.
var handlers = map[spec.CheckHandler]func(*Probe) (runFunc, error){
	check.HandlerHTTP: compileHTTP,
	check.HandlerTCP:  compileTCP,
	check.HandlerDNS:  compileDNS,
	check.HandlerICMP: compileICMP,
	check.HandlerGRPC: compileGRPC,
	check.HandlerExec: compileExec,

	check.HandlerWebSocket: compileWebSocket,
	check.HandlerDatabase:  compileDatabase,
}

// runFunc makes one attempt. It returns nil if the target passes, and a *problem otherwise. It is
// called concurrently.
type runFunc func(*attempt) error

// stallAfter detects a stall of the agent. If an attempt fails more than stallAfter after its
// timeout, the agent itself must have been stalled. The outcome is then "errored" instead of a
// failure of the target.
const stallAfter = time.Second

var userAgent = "muster-check/" + version.Version

// Config is the node's policy for checks. Errors about it name the flags of "muster agent".
type Config struct {
	// Allow and Deny list networks or addresses. The longest matching prefix wins; see access.go
	// for the defaults.
	Allow, Deny []string
	// DenyPrivate is true if the private networks and the networks of the node's interfaces are
	// also denied by default.
	DenyPrivate bool
	// CAFile is an optional PEM file with root certificates, which are trusted in addition to the
	// system's.
	CAFile string
	// Proxy is an optional http:// URL for HTTP checks. NoProxy lists the exceptions, in the format
	// of NO_PROXY.
	Proxy   string
	NoProxy []string
	// PluginDir is the directory with the programs that exec:// checks may run. If it is "", the
	// node does not support exec:// checks.
	PluginDir string
	// Trace is true if Handlers.FindRoute may trace routes. It is the value of the flag
	// --check-trace.
	Trace bool
}

// Handlers is the state that all attempts of a node share. It is safe for concurrent use.
type Handlers struct {
	cfg      Config
	access   *access
	roots    func() *x509.CertPool
	chains   *lru.Cache[digest, verifiedChain]
	proxy    func(*url.URL) (*url.URL, error)
	resolver *resolve.Resolver
	routes   *route.Finder
	// silentLookups has the hosts behind the proxy for which the node's name servers gave no
	// response.
	silentLookups *lru.Cache[silentLookup, struct{}]
	// dialer opens sockets that are cheaper than those of package net. If dialer is nil, all
	// connections come from package net. Tests set it to nil to compare both kinds of socket.
	dialer *fast.Dialer
	// plugins limits the plugins that run at the same time.
	plugins *semaphore.Weighted
	// largeBodies limits the attempts that keep more than smallBody bytes of a body.
	largeBodies *semaphore.Weighted
	// documents limits the large bodies that are parsed as JSON at the same time.
	documents *semaphore.Weighted
	// judges limits how many slow regular expressions run at the same time.
	judges *semaphore.Weighted
}

// New validates the configuration and reads its files.
func New(cfg Config) (h *Handlers, err error) {
	halfOfCores := int64(max(1, runtime.GOMAXPROCS(0)/2))
	h = &Handlers{
		cfg: cfg, plugins: semaphore.NewWeighted(maxPlugins), largeBodies: semaphore.NewWeighted(maxLargeBodies),
		documents: semaphore.NewWeighted(halfOfCores), judges: semaphore.NewWeighted(halfOfCores),
	}
	// lru.New fails only for a size below 1.
	h.chains, _ = lru.New[digest, verifiedChain](maxChains)
	h.silentLookups, _ = lru.New[silentLookup, struct{}](maxSilentLookups)
	h.dialer = fast.NewDialer()
	h.routes = route.NewFinder()
	h.resolver = resolve.New(os.DirFS("/etc"))
	if h.access, err = newAccess(cfg); err != nil {
		return nil, err
	}
	var private []byte
	if cfg.CAFile != "" {
		if private, err = os.ReadFile(cfg.CAFile); err != nil {
			return nil, fmt.Errorf("--check-ca: %w", err)
		}
		if !x509.NewCertPool().AppendCertsFromPEM(private) {
			return nil, fmt.Errorf("--check-ca %s: the file has no certificate in PEM format", cfg.CAFile)
		}
	}
	// The system's roots take several MiB, so they are loaded at their first use.
	h.roots = sync.OnceValue(func() *x509.CertPool {
		system, _ := x509.SystemCertPool()
		pool := cmp.Or(system, x509.NewCertPool())
		pool.AppendCertsFromPEM(private)
		return pool
	})
	proxy, err := url.Parse(cfg.Proxy)
	isValidProxy := err == nil && proxy.Scheme == "http" && proxy.Hostname() != ""
	if cfg.Proxy != "" && !isValidProxy {
		return nil, errors.New("--check-proxy: want http://[USER:PASSWORD@]HOST[:PORT]")
	}
	h.proxy = (&httpproxy.Config{HTTPProxy: cfg.Proxy, HTTPSProxy: cfg.Proxy, NoProxy: strings.Join(cfg.NoProxy, ",")}).ProxyFunc()
	plugins, err := os.Stat(cfg.PluginDir)
	isDir := err == nil && plugins.IsDir()
	if cfg.PluginDir != "" && !isDir {
		return nil, fmt.Errorf("--check-plugins %s: not a directory", cfg.PluginDir)
	}
	return h, nil
}

// Supported returns the sorted handlers that work on this node.
func (h *Handlers) Supported() []spec.CheckHandler {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(handlers)), func(name spec.CheckHandler) bool {
		switch name {
		case check.HandlerExec:
			return h.cfg.PluginDir == ""
		case check.HandlerICMP:
			return !canPing()
		}
		return false
	})
}

// Probe is the compiled form of a check's settings. It is safe for concurrent use.
type Probe struct {
	*Handlers
	spec    *check.Probe
	secrets map[string][]byte
	// env has the values of the variables in spec.Env, by name.
	env map[string]string
	// confidential is the result of spec.IsConfidential.
	confidential bool
	// usesTokens is true if a request has a login with OAuth.
	usesTokens bool
	tls        tlsSettings
	run        runFunc
}

// Compile prepares the attempts of a check. secrets has the values of Secrets by "NAME/KEY". If the
// settings can't be used, for example because a Secret is missing, every attempt is errored and
// names the cause.
func (h *Handlers) Compile(name spec.CheckHandler, settings *check.Probe, secrets map[string][]byte) *Probe {
	p := &Probe{Handlers: h, spec: settings, secrets: secrets, confidential: settings.IsConfidential()}
	var err error
	p.run, err = p.compile(name)
	if err != nil {
		p.run = func(*attempt) error { return errored("%v", err) }
	}
	return p
}

func (p *Probe) compile(name spec.CheckHandler) (runFunc, error) {
	compile := handlers[name]
	if compile == nil {
		return nil, fmt.Errorf("this agent does not have the handler %q", name)
	}
	env, err := p.spec.EnvValues(p.secrets)
	if err != nil {
		return nil, err
	}
	p.env = env
	if err := p.compileTLS(); err != nil {
		return nil, err
	}
	return compile(p)
}

// attempt is the state of one attempt. A handler fills in the result as it goes.
type attempt struct {
	*Probe
	target *check.Target
	result *check.Attempt
	// ctx ends at the attempt's deadline. parent is the caller's context, which ends only if the
	// caller cancels the attempt.
	ctx, parent context.Context
	// pinned is set if the check probes all addresses of its target. It is the only address that
	// this attempt uses for the target's host.
	pinned netip.Addr
	// reached is true if the pinned address has responded.
	reached bool
	// responded is true if the target has begun to answer in its protocol. A handshake of TCP or
	// TLS does not count, and neither does a response of the proxy.
	responded bool
	// resolverWait is the time that was lost on faulty name servers. It does not count toward the
	// warning for a slow target.
	resolverWait time.Duration
	// loginWait is the time that was spent on getting a token. It is not a part of the duration of
	// an attempt that passes.
	loginWait time.Duration
	// grants has the tokens to which a server has responded.
	grants []*grant
	// relay describes the latest request through the proxy. It is nil before the first one.
	relay *relay
	// lapStart is when the current phase began.
	lapStart time.Time
	// passed is the message to report if the attempt succeeds, such as "status 200".
	passed string
	// cookies has the values of all cookies that were sent or received. The method evidence hides
	// them in messages.
	cookies []string
	// redirectedTo is the URL of the last redirect, without its tokens. It is appended to the
	// message. To leave room for it, the method evidence shortens its quote by the length of
	// redirectedTo.
	redirectedTo string
	// redirectEnds has the last redirectedTo of each step and of the target's request.
	redirectEnds string
	// overrun is true if the check's assertions ran out of time and were stopped. Their result is
	// then meaningless.
	overrun bool
	// flow is nil unless the check has HTTP steps.
	flow *flow
	handshakes
}

// Attempt probes a target once. The result is meaningless if ctx has ended.
func (p *Probe) Attempt(ctx context.Context, target *check.Target) *check.Attempt {
	// A plugin may have to wait for other plugins. It waits before the attempt's time starts, so
	// that the wait causes no timeout.
	if target.Handler == check.HandlerExec {
		if err := p.plugins.Acquire(ctx, 1); err == nil {
			defer p.plugins.Release(1)
		}
	}
	r := &check.Attempt{Time: time.Now()}
	a := &attempt{Probe: p, target: target, result: r, parent: ctx, lapStart: r.Time}
	var cancel context.CancelFunc
	a.ctx, cancel = context.WithDeadline(ctx, r.Time.Add(p.spec.Timeout))
	defer cancel()
	// A proxy chooses the target's address itself, so an attempt through a proxy can't probe all
	// addresses. If a check asks for that, a.probe runs, and dialProxy returns an error.
	if p.spec.Addresses == check.AllAddresses && !p.usesProxy(target) {
		a.probeAll()
	} else {
		a.probe()
	}
	return r
}

// probe runs the handler, and completes the result.
func (a *attempt) probe() {
	if a.usesTokens {
		a.probeWithTokens()
	} else {
		a.probeOnce()
	}
}

func (a *attempt) probeOnce() {
	r := a.result
	defer func() {
		// Several parsers read what the target sends. A bug in one of them must not end the agent.
		if cause := recover(); cause != nil {
			r.Outcome = spec.OutcomeErrored
			r.Message = a.flow.prefix() + "the handler has a bug" + a.evidence(fmt.Sprint(cause))
		}
	}()
	err := a.retryHandshake(a.run)
	a.record(a.withRedirect(a.withStep(a.conclude(err))))
}

// record sets the attempt's outcome.
func (a *attempt) record(verdict *problem) {
	r := a.result
	r.Outcome = verdict.outcome
	r.Reason = verdict.reason
	r.Responded = a.responded && r.Outcome == spec.OutcomeFailure
	if r.Outcome != spec.OutcomeFailure || r.Address == "" {
		r.FailedPhase = ""
	}
	r.Message = excerpt.OneLine(excerpt.Head(verdict.message, check.MaxMessage))
}

// conclude turns the result of a runFunc into the attempt's outcome.
func (a *attempt) conclude(err error) *problem {
	a.stopClock()
	r := a.result
	if errors.Is(err, errCertificateOnly) {
		a.passed = errCertificateOnly.Error()
		err = nil
	}
	if err == nil {
		r.Duration -= a.loginWait
	}
	certificate, expiry := a.firstExpiry()
	var warningDays int32
	if a.spec.CertificateWarningDays != nil {
		warningDays = *a.spec.CertificateWarningDays
	}
	daysLeft := expiry.Sub(r.Time).Hours() / 24
	expires := warningDays > 0 && !expiry.IsZero() && daysLeft < float64(warningDays)
	switch {
	case a.overrun:
		return errored("the assertions took too long on this node: use fewer or simpler ones, or raise timeoutSeconds")
	case err != nil && r.Duration > a.spec.Timeout+stallAfter:
		return errored("the agent was stalled for %v during the attempt", (r.Duration - a.spec.Timeout).Round(time.Second))
	case err != nil && a.lostTimeToResolver(a.explain("response", err)):
		return errored("resolve: the name servers took %v of the timeout of %v", r.Phases.Resolve.Round(time.Millisecond), a.spec.Timeout)
	case err != nil && a.lostTimeToLogin(a.explain("response", err)):
		return a.loginFailed(failure(check.ReasonLogin, "the login took %v of the timeout of %v",
			a.loginWait.Round(time.Millisecond), a.spec.Timeout))
	case err != nil:
		return a.withClientHint(a.explain("response", err))
	case expires && daysLeft < 0:
		// An expired certificate gets this far only if it was not verified.
		return warning(check.ReasonCertificateExpires, "%s expired on %s", certificate, date(expiry))
	case expires:
		return warning(check.ReasonCertificateExpires, "%s expires in %s, on %s",
			certificate, english.Plural(int(daysLeft), "day", ""), date(expiry))
	case a.spec.WarnAfter > 0 && r.Duration-a.resolverWait > a.spec.WarnAfter:
		return warning(check.ReasonSlow, "took %v, more than %v", r.Duration.Round(time.Millisecond), a.spec.WarnAfter)
	case a.legacy != "" && a.tls.AllowLegacy == nil:
		return warning(check.ReasonTLS, "%s", a.legacy)
	}
	return &problem{outcome: spec.OutcomeSuccess, message: a.passed}
}

func date(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// lap adds the time since the last lap to a phase.
func (a *attempt) lap(phase *time.Duration) {
	now := time.Now()
	*phase += now.Sub(a.lapStart)
	a.lapStart = now
}

// stopClock sets the attempt's duration, unless the duration is already set. Later work, such as
// closing the connection, is not included.
func (a *attempt) stopClock() {
	if a.result.Duration == 0 {
		a.result.Duration = time.Since(a.result.Time)
	}
}

// evidence formats a text from the target for the end of a message. It returns ": " and the
// beginning of the text. If the check is confidential, evidence returns "", because the target may
// repeat a secret value in its response.
func (a *attempt) evidence(text string) string {
	if a.confidential || text == "" {
		return ""
	}
	return ": " + excerpt.OneLine(a.hideCookies(excerpt.Head(text, 256-len(a.redirectedTo))))
}

// problem is the outcome of an attempt, with its explanation.
type problem struct {
	outcome spec.Outcome
	reason  check.Reason
	message string
	// refusesProtocol means that the target has rejected a TLS handshake because it supports none
	// of the offered protocols (ALPN).
	refusesProtocol bool
}

func (p *problem) Error() string { return p.message }

// IsLocal implements race.Fault.
func (p *problem) IsLocal() bool { return p.outcome == spec.OutcomeErrored }

func failure(reason check.Reason, format string, args ...any) *problem {
	return &problem{outcome: spec.OutcomeFailure, reason: reason, message: fmt.Sprintf(format, args...)}
}

func warning(reason check.Reason, format string, args ...any) *problem {
	return &problem{outcome: spec.OutcomeWarning, reason: reason, message: fmt.Sprintf(format, args...)}
}

// errored describes a fault of the node or of the check's settings. It proves nothing about the
// target.
func errored(format string, args ...any) *problem {
	return &problem{outcome: spec.OutcomeErrored, message: fmt.Sprintf(format, args...)}
}
