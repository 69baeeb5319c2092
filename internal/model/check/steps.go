package check

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// MaxSteps limits Probe.HTTPSteps.
	MaxSteps = 8
	// MaxStepName limits Step.Name, in bytes.
	MaxStepName = 63
	// maxGroups limits the groups of Extraction.Regexp, because the memory of a search grows with
	// their number.
	maxGroups = 8
)

// SampleValue stands for the value of a variable that is not known yet. It is valid in every place
// of a request.
const SampleValue = "1"

// cookieName matches the names that browsers accept, which are more than RFC 6265 allows.
var cookieName = regexp.MustCompile(`^[^=;[:cntrl:]]{1,256}$`)

// Step is a request that an attempt sends before the target's own.
type Step struct {
	// Name names the step in messages.
	Name string
	// URL may be relative to the target. Its path and its query may use variables.
	URL     string
	HTTP    HTTP
	Extract []Extraction
}

// Extraction sets a variable from the responses of a Step. It has one of JSON, Cookie, Header and
// Regexp, or both Header and Regexp.
type Extraction struct {
	Name string
	// JSON is a path in a JSON body, like JSONAssertion.Path.
	JSON   string
	Header string
	// Regexp is a pattern for the body, or for each line of Header. The value is its first group,
	// or the whole match if it has no group.
	Regexp string
	// Cookie is the name of a cookie.
	Cookie string
}

// ReadsBody reports whether the value comes from the response's body.
func (e Extraction) ReadsBody() bool { return e.Header == "" && e.Cookie == "" }

// requests returns the settings of the probe's HTTP requests: those of the steps, and then the
// target's own, if it has settings.
func (p *Probe) requests() (requests []*HTTP) {
	for i := range p.HTTPSteps {
		requests = append(requests, &p.HTTPSteps[i].HTTP)
	}
	if p.HTTP != nil {
		requests = append(requests, p.HTTP)
	}
	return requests
}

// LoginVariables returns the names of the variables in the login of the target's own request.
func (p *Probe) LoginVariables() (names []string) {
	var texts []string
	h := p.HTTP.WithDefaults()
	if login := h.BasicAuth; login != nil {
		texts = []string{login.Username, login.Password}
	}
	if login := h.OAuth2; login != nil {
		texts = append([]string{login.TokenURL, login.ClientID, login.ClientSecret}, login.Scopes...)
		texts = slices.AppendSeq(texts, maps.Values(login.EndpointParams))
	}
	for _, text := range texts {
		names = append(names, p.Variables(text)...)
	}
	return names
}

// IsStepName reports whether a text is valid as Step.Name.
func IsStepName(name string) bool {
	isInvisible := func(r rune) bool { return !unicode.IsPrint(r) }
	return name != "" && len(name) <= MaxStepName && !strings.ContainsFunc(name, isInvisible)
}

// Resolve returns where a request goes whose URL may be relative to the target t. The URL may be
// much longer than ParseTarget allows.
func (t *Target) Resolve(reference *url.URL) (Target, error) {
	u := t.URL.ResolveReference(reference)
	to, err := ParseTarget((&url.URL{Scheme: u.Scheme, User: u.User, Host: u.Host}).String())
	if err != nil {
		return Target{}, err
	}
	// ParseTarget has converted the host to Punycode.
	u.Host = to.URL.Host
	to.URL = u
	return to, nil
}

// validateHTTP validates the steps and the target's own request. A request can use the variables of
// spec.env and of the steps before it.
func validateHTTP(at string, p *Probe) validation.List {
	var errs validation.List
	errs.AtMost(at+".steps", len(p.HTTPSteps), MaxSteps)
	if len(p.HTTPSteps) > MaxSteps {
		return errs
	}
	known := p.envNames()
	for i, step := range p.HTTPSteps {
		stepAt := fmt.Sprintf("%s.steps[%d]", at, i)
		errs = append(errs, validateStepName(stepAt+".name", step.Name, p.HTTPSteps[:i])...)
		errs = append(errs, p.validateStepURL(stepAt+".url", step.URL, known)...)
		errs = append(errs, validateRequest(stepAt, p, &step.HTTP, known)...)
		if step.HTTP.Body != "" && step.HTTP.Method == "" {
			errs.Warn(stepAt+".method", "the default is GET, but the step has a body: set POST, or set GET if that is meant")
		}
		errs = append(errs, p.validateExtractions(stepAt, &step)...)
		for _, e := range step.Extract[:min(len(step.Extract), maxCheckItems)] {
			known = append(known, e.Name)
		}
	}
	errs = append(errs, validateRequest(at, p, cmp.Or(p.HTTP, &HTTP{}), known)...)
	if !errs.HasErrors() && p.hasUnverifiedForm() {
		errs.Warn(at+".failIfBodyNotMatchesRegexp", "the flow sends a form, and no assertion follows. After a wrong password, "+
			"it may end on the login page and stay Up: require a text that only a user sees")
	}
	return errs
}

// hasUnverifiedForm reports whether a flow sends a form, and then accepts any page with the status
// 200.
func (p *Probe) hasUnverifiedForm() bool {
	if len(p.HTTPSteps) == 0 {
		return false
	}
	isFormType := func(header Header) bool {
		return strings.EqualFold(header.Name, "Content-Type") && BodyFormatOf(header.Value) == FormBody
	}
	readsJSON := func(e Extraction) bool { return e.JSON != "" }
	sentForm := false
	for i, h := range p.requests() {
		sentForm = sentForm || slices.ContainsFunc(h.Headers, isFormType)
		hasAssertion := h.NeedsBody() || len(h.FailIfHeaderMatches)+len(h.FailIfHeaderNotMatches) > 0
		needsOtherStatus := len(h.ValidStatusCodes) > 0 && !slices.Contains(h.ValidStatusCodes, 200)
		needsJSON := i < len(p.HTTPSteps) && slices.ContainsFunc(p.HTTPSteps[i].Extract, readsJSON)
		verifies := hasAssertion || needsOtherStatus || needsJSON || h.NoRedirects
		if sentForm && verifies {
			return false
		}
	}
	return sentForm
}

func validateStepName(at, name string, earlier []Step) validation.List {
	var errs validation.List
	switch {
	case name == "":
		errs.Add(at, validation.Required, nil, "messages name the step that has failed")
	case !IsStepName(name):
		errs.Add(at, validation.Invalid, nil, fmt.Sprintf("must have at most %d bytes, and no invisible characters", MaxStepName))
	case slices.ContainsFunc(earlier, func(step Step) bool { return step.Name == name }):
		errs.Add(at, validation.Duplicate, name, "")
	}
	return errs
}

// validateStepURL validates the URL of a step. Its errors do not repeat the URL, which may contain
// a password.
func (p *Probe) validateStepURL(at, text string, known []string) validation.List {
	errs := validateLength(at, text, maxTargetBytes)
	if text == "" {
		errs.Add(at, validation.Required, nil, "a URL, or a path such as /login")
	}
	if len(errs) > 0 {
		return errs
	}
	errs = p.validateVariables(at, text, known)
	if _, err := p.sampleURL(text); err != nil {
		errs.Add(at, validation.Invalid, nil, err.Error())
	}
	return errs
}

func (p *Probe) sampleURL(text string) (*url.URL, error) {
	return p.ExpandURL(text, sampleValues(p.Variables(text), SampleValue))
}

// validateHeaderVariables validates the variables in a list of request headers.
func (p *Probe) validateHeaderVariables(at string, headers []Header, known []string) validation.List {
	var errs validation.List
	for i, header := range headers[:min(len(headers), maxCheckItems)] {
		if len(header.Value) > maxCheckText {
			continue
		}
		valueAt := fmt.Sprintf("%s[%d].value", at, i)
		errs = append(errs, p.validateVariables(valueAt, header.Value, known)...)
		if _, err := p.ExpandHeader(header, sampleValues(p.Variables(header.Value), SampleValue)); err != nil {
			errs.Add(valueAt, validation.Invalid, nil, err.Error())
		}
	}
	return errs
}

// validateBody validates the size and the variables of a request's body.
func (p *Probe) validateBody(at string, h *HTTP, known []string) validation.List {
	if errs := validateLength(at, h.Body, maxCheckBody); len(errs) > 0 {
		return errs
	}
	errs := p.validateVariables(at, h.Body, known)
	var types []string
	for _, header := range h.Headers {
		if strings.EqualFold(header.Name, "Content-Type") {
			types = append(types, header.Value)
		}
	}
	variables := p.Variables(h.Body)
	if len(variables) > 0 && len(types) > 1 {
		errs.Add(at, validation.Invalid, nil, "a body with a variable must have only one Content-Type, which selects the escapes")
	} else if _, err := p.ExpandBody(h.Body, cmp.Or(types...), sampleValues(variables, SampleValue)); err != nil {
		errs.Add(at, validation.Invalid, nil, err.Error())
	}
	return errs
}

// ExtractsFromBody reports whether an extraction of the step reads the response's body.
func (s *Step) ExtractsFromBody() bool {
	return slices.ContainsFunc(s.Extract, Extraction.ReadsBody)
}

// validateExtractions validates the field extract of a step. A later step may set a variable again,
// as a form with a new token needs.
func (p *Probe) validateExtractions(stepAt string, step *Step) validation.List {
	taken := p.envNames()
	errs := validateItems(stepAt+".extract", step.Extract, func(at string, e Extraction) validation.List {
		errs := validateSource(at, e)
		errs.RequiredSyntax(at+".name", e.Name, checkVariableName)
		if slices.Contains(taken, e.Name) {
			errs.Add(at+".name", validation.Duplicate, e.Name, "spec.env or this step already sets the variable")
		}
		taken = append(taken, e.Name)
		return errs
	})
	codes := step.HTTP.ValidStatusCodes
	lacksBody := len(codes) > 0 && !slices.ContainsFunc(codes, StatusHasBody)
	lacksBody = lacksBody || step.HTTP.Method == "HEAD"
	if lacksBody && step.ExtractsFromBody() {
		errs.Add(stepAt+".extract", validation.Invalid, nil, "with this method and these validStatusCodes, the response has no body")
	}
	return errs
}

// validateSource validates where an extraction finds its value. Package jsonassert validates the
// meaning of a path.
func validateSource(at string, e Extraction) validation.List {
	var errs validation.List
	sources := slices.DeleteFunc([]string{e.JSON, e.Cookie, cmp.Or(e.Header, e.Regexp)}, func(source string) bool { return source == "" })
	switch {
	case len(sources) != 1:
		errs.Add(at, validation.Invalid, nil, "must have one of json, cookie, header and regexp, or both header and regexp")
	case e.JSON != "":
		return validateJSONPath(at+".json", e.JSON)
	case e.Cookie != "" && !cookieName.MatchString(e.Cookie):
		errs.Add(at+".cookie", validation.Invalid, nil, "must be the name of a cookie")
	case e.Header != "" && !responseHeaderName.MatchString(e.Header):
		errs.Add(at+".header", validation.Invalid, e.Header, "must be the name of a header")
	case e.Regexp != "":
		return validateExtractingPattern(at+".regexp", e.Regexp)
	}
	return errs
}

func validateExtractingPattern(at, pattern string) validation.List {
	errs := validatePattern(at, pattern)
	if len(errs) > 0 {
		return errs
	}
	if compiled, err := regexp.Compile(pattern); err == nil && compiled.NumSubexp() > maxGroups {
		errs.Add(at, validation.Invalid, pattern, fmt.Sprintf("must have at most %d groups: only the first counts, so write (?:…)", maxGroups))
	}
	return errs
}

// validateStepOrigins validates the schemes, hosts and ports of the steps. A relative URL takes
// them from the targets.
func validateStepOrigins(s *Spec) validation.List {
	var errs validation.List
	base := Target{URL: &url.URL{Scheme: "https", Host: "target"}}
	if slices.ContainsFunc(s.Targets, isPlainHTTP) {
		base.URL.Scheme = "http"
	}
	for i, step := range s.Probe.HTTPSteps[:min(len(s.Probe.HTTPSteps), MaxSteps)] {
		at := fmt.Sprintf("spec.http.steps[%d]", i)
		// The function validateStepURL reports a URL that is too long or invalid.
		if len(step.URL) > maxTargetBytes {
			continue
		}
		reference, err := s.Probe.sampleURL(step.URL)
		if err != nil {
			continue
		}
		switch to, err := base.Resolve(reference); {
		case reference.Scheme != "" && HandlerOf(reference.Scheme) != HandlerHTTP:
			errs.Add(at+".url", validation.Invalid, nil, "must begin with http:// or https://, or be relative to the target")
		case err != nil:
			errs.Add(at+".url", validation.Invalid, nil, err.Error())
		case !to.TLS:
			errs = append(errs, validatePlainHTTP(at, &step.HTTP)...)
		}
	}
	return errs
}
