package handler

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// This file runs the steps of an HTTP check, and then the target's own request. Each is an
// httpProbe with its own redirects and assertions.
// http_extract.go takes values from the responses.

// targetRequest names the target's own request in the messages of a check with steps.
const targetRequest = "the target's request"

// stepsProbe is the compiled form of a check with steps.
type stepsProbe struct {
	steps  []*httpProbe
	target *httpProbe
}

// httpStep has the parts of a step that the target's own request lacks.
type httpStep struct {
	*check.Step
	extractions []extraction
	// mayShareLogin is true if the step gets the check's login, provided that its URL has the
	// target's origin.
	mayShareLogin bool
}

// flow is the state that the requests of one attempt share.
type flow struct {
	jar http.CookieJar
	// values has the variables of spec.env, and those that the steps have set so far.
	values map[string]string
	// extracted is the size of all values that the steps have set, in bytes.
	extracted int
	// judging is the time that the steps have spent on their bodies' assertions and extractions.
	judging time.Duration
	// host is the value of the target's Host header, or "".
	host string
	// login is the check's login, or nil.
	login login
	// passed has the steps that have passed.
	passed []*httpProbe
	// pages has the URLs that may be the flow's login page: those of the steps, and those to which
	// the site has redirected a step before the login.
	pages []*url.URL
	// request names the current request for messages, as in `step "login"`. It is empty after all
	// requests have passed.
	request string
	// origin is where the current request goes before its redirects.
	origin *check.Target
	// responses has the responses to the current step, in order.
	responses []stepResponse
}

func stepName(step *check.Step) string { return fmt.Sprintf("step %q", step.Name) }

// compileSteps compiles all requests. It uses a sample for each value that a step will extract. So
// a fault of the settings or of a Secret shows before the first request, and a later fault can only
// come from a server's value.
func compileSteps(p *Probe) (runFunc, error) {
	s := &stepsProbe{}
	values := p.copyEnv()
	for i := range p.spec.HTTPSteps {
		step := &p.spec.HTTPSteps[i]
		h, err := p.compileStep(step, values)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", stepName(step), err)
		}
		s.steps = append(s.steps, h)
		for _, e := range step.Extract {
			values[e.Name] = check.SampleValue
		}
	}
	var err error
	if s.target, err = p.compileRequest(p.spec.HTTP, values); err != nil {
		return nil, fmt.Errorf("%s: %w", targetRequest, err)
	}
	s.target.usesExtracted = p.usesExtracted(s.target.HTTP)
	return s.run, nil
}

// copyEnv returns a new map with the variables of spec.env. It never returns nil.
func (p *Probe) copyEnv() map[string]string { return maps.Collect(maps.All(p.env)) }

func (p *Probe) compileStep(step *check.Step, values map[string]string) (*httpProbe, error) {
	if _, err := p.spec.ExpandURL(step.URL, values); err != nil {
		return nil, fmt.Errorf("the URL: %w", err)
	}
	h, err := p.compileRequest(&step.HTTP, values)
	if err != nil {
		return nil, err
	}
	h.usesExtracted = p.usesExtracted(h.HTTP)
	h.needsBody = h.needsBody || step.ExtractsFromBody()
	h.step = &httpStep{Step: step, mayShareLogin: p.mayShareLogin(h, values)}
	h.step.extractions, err = compileExtractions(step.Extract)
	return h, err
}

// mayShareLogin reports whether a step can use the check's login. The step must have no credentials
// of its own, and values must have all variables of the login. A step that fetches the login's
// password therefore runs without it.
func (p *Probe) mayShareLogin(step *httpProbe, values map[string]string) bool {
	isMissing := func(name string) bool {
		_, isSet := values[name]
		return !isSet
	}
	hasOwn := step.login != nil || step.header["Authorization"] != nil
	return !hasOwn && !slices.ContainsFunc(p.spec.LoginVariables(), isMissing)
}

// usesExtracted reports whether the headers or the body of a request use a variable that a step
// sets.
func (p *Probe) usesExtracted(h *check.HTTP) bool {
	names := p.spec.Variables(h.Body)
	for _, header := range h.Headers {
		names = append(names, p.spec.Variables(header.Value)...)
	}
	return slices.ContainsFunc(names, p.isExtracted)
}

func (p *Probe) isExtracted(variable string) bool {
	_, inEnv := p.env[variable]
	return !inEnv
}

func (s *stepsProbe) run(a *attempt) error {
	jar, _ := cookiejar.New(nil) // never fails
	a.flow = &flow{jar: jar, values: a.copyEnv(), host: s.target.header.Get("Host"), login: s.target.login}
	err := s.runRequests(a)
	// The steps' assertions have used up the time of the later requests, so the timeout is not the
	// fault of a server.
	if err != nil && a.flow.judging > a.spec.Timeout/2 && a.explain("response", err).reason == check.ReasonTimeout {
		a.overrun = true
	}
	if err == nil && !a.overrun {
		a.flow.request = ""
	}
	return err
}

func (s *stepsProbe) runRequests(a *attempt) error {
	results := make([]check.StepResult, 0, len(s.steps))
	a.result.Steps = &results
	for i, h := range s.steps {
		a.beginRequest(stepName(h.step.Step))
		began := a.lapStart.Sub(a.result.Time)
		loginWait := a.loginWait
		err := h.runStep(a)
		a.stopClock()
		took := a.result.Duration - began
		// As for a whole attempt, the wait for a token counts only after a failure.
		if err == nil {
			took -= a.loginWait - loginWait
		}
		results = append(results, check.StepResult{Name: h.step.Name, Duration: max(0, took), StatusCode: a.result.StatusCode})
		if err != nil || a.overrun {
			return err
		}
		a.flow.passed = s.steps[:i+1]
	}
	a.beginRequest(targetRequest)
	return s.target.runInFlow(a)
}

// beginRequest removes the facts about the previous request from the attempt. The phases and the
// certificates' dates stay, because they describe all requests.
func (a *attempt) beginRequest(name string) {
	r := a.result
	*r = check.Attempt{Time: r.Time, Phases: r.Phases, CertificateExpiry: r.CertificateExpiry, Steps: r.Steps}
	a.flow.request = name
	a.flow.origin = a.target
	a.flow.responses = nil
	a.redirectedTo = ""
	a.clientRequested = false
	a.lapStart = time.Now()
}

func (h *httpProbe) runStep(a *attempt) error {
	reference, err := a.spec.ExpandURL(h.step.URL, a.flow.values)
	if err != nil {
		return failure(check.ReasonContent, "the URL: %v", err)
	}
	origin, err := a.target.Resolve(reference)
	if err != nil {
		return errored("the URL: %v", err)
	}
	a.flow.origin = &origin
	legacy := a.legacy
	err = h.runInFlow(a)
	// Only the target's own request can pass by mistake at a login page. A step may well be meant
	// to end there.
	a.result.PassedElsewhere = false
	if err != nil {
		return err
	}
	if a.legacy != legacy {
		a.legacy = a.flow.prefix() + a.legacy
	}
	// A body that never ends passes at the deadline. The next request would then get the blame for
	// the timeout.
	if a.isOver() {
		a.result.Duration = 0
		return failure(check.ReasonTimeout, "body: timed out after %v", a.spec.Timeout)
	}
	return nil
}

// runInFlow is like run, with the values that the earlier steps have extracted. A step may also get
// the check's login.
func (h *httpProbe) runInFlow(a *attempt) (err error) {
	expanded := *h
	if h.usesExtracted {
		if expanded.content, err = a.compileContent(h.HTTP, a.flow.values); err != nil {
			return failure(check.ReasonContent, "%v", err)
		}
	}
	if h.step != nil && h.step.mayShareLogin && isSameOrigin(a.flow.origin, a.target) {
		expanded.login = a.flow.login
	}
	return expanded.run(a)
}

// variables returns the values that the current request can use.
func (a *attempt) variables() map[string]string {
	if a.flow == nil {
		return a.env
	}
	return a.flow.values
}

// origin returns where the current request goes before its redirects.
func (a *attempt) origin() *check.Target {
	if a.flow == nil {
		return a.target
	}
	return a.flow.origin
}

// prefix returns the beginning of a message about the current request. It returns "" if f is nil,
// or if all requests have passed.
func (f *flow) prefix() string {
	if f == nil || f.request == "" {
		return ""
	}
	return f.request + ": "
}

// withStep names the request that has ended an attempt with steps.
//
// A trace goes to the result's address, with the target's port. So the address of a step at another
// host or port moves into the message.
func (a *attempt) withStep(p *problem) *problem {
	if a.flow == nil {
		return p
	}
	origin := a.flow.origin
	isElsewhere := origin.Port != a.target.Port || !isSameOriginOrUpgrade(origin, a.target)
	if isElsewhere && a.result.Address != "" {
		a.flow.request += " at " + a.result.Address
		a.result.Address = ""
	}
	named := *p
	named.message = a.flow.prefix() + p.message
	return &named
}
