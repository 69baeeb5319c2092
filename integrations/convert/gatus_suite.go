package convert

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

// The defaults of a suite in Gatus.
const (
	suiteInterval = 10 * time.Minute
	suiteTimeout  = 5 * time.Minute
)

// suite has a suite of Gatus during its translation. Its last endpoint becomes the target of a
// check, and the others become the steps.
type suite struct {
	draft
	// context has the suite's constants.
	context map[string]any
	// stored has the values that the endpoints so far add to the context, by key.
	stored map[string]storedValue
}

// step is the draft of one request of a suite.
type step struct {
	draft
	path, name, url string
	extract         []check.Extraction
}

func (d *draft) suite(n node) {
	head, title := d.newEndpoint(&n)
	if head == nil {
		return
	}
	s := &suite{draft: head.draft, stored: map[string]storedValue{}}
	s.secretValues = map[string]string{}
	var endpoints []node
	s.read(n, fields{"enabled": new(bool), "interval": &s.Period, "timeout": &s.Timeout, "context": &s.context,
		"endpoints": func(n node) { endpoints = append(endpoints, n) }}.ignoring("name group"))
	if len(endpoints) == 0 {
		s.reportIf(true, n.path, "left out: there are no endpoints")
		return
	}
	for _, endpoint := range endpoints {
		s.addEndpoint(endpoint)
	}
	last := s.steps[len(s.steps)-1]
	s.refuseIf(anyMark.MatchString(last.url), last.path+".url", "a target can't have a variable: end the suite with a fixed URL")
	if s.refused {
		s.emit(n.path, title)
		return
	}
	s.setTimes(n.path)
	s.steps = s.steps[:len(s.steps)-1]
	s.setTarget(last)
	for _, step := range s.steps {
		s.examineStep(step, last)
	}
	if len(s.steps) > 0 {
		s.hints.add(n.path + ": unlike in Gatus, the requests share their cookies and their time limits, and several nodes may send them at once")
	}
	s.emit(n.path, title, last.url)
}

// addEndpoint reads the next endpoint of the suite, and appends it to the steps.
func (s *suite) addEndpoint(n node) {
	name := n.scalars()["name"]
	n.path += "(" + name + ")"
	e := &endpoint{draft: draft{shared: s.shared}}
	var store map[string]string
	var alwaysRuns bool
	table := e.requestFields()
	table["store"] = &store
	table["always-run"] = &alwaysRuns
	// Gatus 5.36 also runs a disabled endpoint of a suite, which its user does not expect.
	table["enabled"] = only{true}
	table["maintenance-windows"] = func(n node) { e.reportIf(true, n.path, untranslated) }
	e.read(n, table.ignoring("interval extra-labels"))
	e.refuseUnset(n.path, &name)
	s.resolveContext(n.path, e)
	target := e.translate(n.path)
	e.refuseIf(!e.isHTTP(), n.path+".url", "in a suite, another protocol than HTTP "+untranslated)
	e.examineVariables(n.path)
	// A check stops at its first failure. Without its cleanup, a suite leaves data behind that can
	// make the next attempts fail.
	onlyReads := slices.Contains([]string{"", http.MethodGet, http.MethodHead}, e.http.Method)
	e.refuseIf(alwaysRuns && !onlyReads && len(s.steps) > 0, n.path+".always-run", "a check sends no request after a failure")
	// A cookie of an earlier step could log such a request in.
	valid := e.http.ValidStatusCodes
	expectsRefusal := slices.Contains(valid, http.StatusUnauthorized) || slices.Contains(valid, http.StatusForbidden)
	needsRefusal := expectsRefusal && !slices.Contains(valid, http.StatusOK)
	e.refuseIf(needsRefusal && len(s.steps) > 0, n.path, "it expects a refusal, but a check would send the cookies of the earlier requests")
	s.noteStore(n.path+".store", store)
	s.steps = append(s.steps, step{draft: e.draft, path: n.path, name: name, url: target})
	s.refused = s.refused || e.refused
}

// setTimes gives the check one timeout for all requests, which is the sum of their timeouts. An
// attempt gets a warning if it is slower than the shortest limit, because it may have failed in
// Gatus. s.steps must still include the last endpoint.
func (s *suite) setTimes(path string) {
	s.Period = cmp.Or(s.Period, suiteInterval)
	whole := cmp.Or(s.Timeout, suiteTimeout)
	s.WarnAfter = whole
	var timeouts, longLimits time.Duration
	for _, step := range s.steps {
		limit := shorter(step.WarnAfter, step.Timeout)
		s.WarnAfter = min(s.WarnAfter, limit)
		timeouts += step.Timeout
		// Seven default timeouts exceed muster's limit too. But only a longer timeout shows that an
		// endpoint needs so much time.
		if limit > gatusTimeout {
			longLimits += limit
		}
	}
	// Gatus compares the time with the suite's timeout only before each endpoint.
	latestEnd := whole + s.steps[len(s.steps)-1].Timeout
	s.Timeout = min(timeouts, latestEnd)
	s.refuseIf(min(longLimits, latestEnd) > time.Minute, path, "the timeouts add up to more than 60s")
}

// setTarget makes the last endpoint the check's own request. Its settings for TLS and DNS then
// apply to the whole check.
func (s *suite) setTarget(last step) {
	own := last.draft
	own.labels = s.labels
	own.displayName = s.displayName
	own.identity = "suite " + s.identity
	own.Period = s.Period
	own.Timeout = s.Timeout
	own.WarnAfter = s.WarnAfter
	own.steps = s.steps
	own.secretValues = s.secretValues
	own.refused = s.refused
	s.draft = own
}

// examineStep refuses a step that a check would send in another way than Gatus does, because of the
// settings of the last endpoint.
func (s *suite) examineStep(step, last step) {
	isAtTarget := origin(step.url) == origin(last.url)
	sameClient := step.tls.InsecureSkipVerify == s.tls.InsecureSkipVerify && step.cert == s.cert && step.key == s.key &&
		slices.Equal(step.Nameservers, s.Nameservers)
	s.refuseIf(!sameClient, step.path+".client", "insecure, tls and dns-resolver must be the same for all endpoints")
	s.refuseIf(step.cert != "" && !isAtTarget, step.path+".client.tls", "only the last endpoint's server would get the certificate")
	// A step at the target's origin gets the target's Host header, and another step can't have its
	// own name for TLS.
	usesHost := step.header("Host") != "" || s.header("Host") != ""
	sharesHost := isAtTarget && step.header("Host") == s.header("Host")
	s.refuseIf(usesHost && !sharesHost, step.path+".headers", "with a header Host, all endpoints must have that header and one server")
	getsToken := isAtTarget && s.usesOAuth() && !step.usesOAuth()
	s.refuseIf(getsToken, step.path+".client.oauth2", "required, because a check would send the last endpoint's token here too")
	s.CertificateWarningDays = new(max(*step.CertificateWarningDays, *s.CertificateWarningDays))
}

// origin returns the scheme, the host and the port of a URL, without a default port. It returns ""
// for an invalid URL.
func origin(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	defaultPort := map[string]string{"http": ":80", "https": ":443"}[u.Scheme]
	return u.Scheme + "://" + strings.TrimSuffix(strings.ToLower(u.Host), defaultPort)
}

// buildSteps completes the steps of a suite, and moves their credentials into the vault.
func (d *draft) buildSteps(v *vault) {
	for _, s := range d.steps {
		for _, extraction := range s.extract {
			v.extracted = append(v.extracted, extraction.Name)
		}
	}
	// The texts have the marks of these variables already, so they must get their names first.
	for name, value := range d.secretValues {
		v.hide(name, value)
	}
	for _, s := range d.steps {
		address := s.buildRequest(s.path, s.url, v)
		if path, query, hasQuery := strings.Cut(address, "?"); hasQuery {
			address = path + "?" + v.hideFields(query, check.FormBody)
		}
		d.refused = d.refused || s.refused
		name := excerpt.Truncate(s.name, check.MaxStepName)
		d.HTTPSteps = append(d.HTTPSteps, check.Step{Name: name, URL: address, HTTP: s.http, Extract: s.extract})
	}
}
