package handler

import (
	"encoding/base64"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// This file adds a login to the requests of an attempt. http_login_oauth.go shares tokens between
// attempts, http_login_token.go requests them, and http_login_retry.go replaces old ones.

// login is the compiled form of check.BasicAuth or check.OAuth2. It is safe for concurrent use.
type login interface {
	// authorize returns the credential for a request. variables has the values for the login's
	// fields.
	authorize(a *attempt, variables map[string]string) (credential, *problem)
}

// credential is what a login adds to a request.
type credential struct {
	// header is the value of the header Authorization.
	header string
	// grant is the source of a token. It is nil for basic auth.
	grant *grant
}

// compileLogin returns the login of a request, or nil if it has none. Call it after compileTLS.
func (p *Probe) compileLogin(h *check.HTTP) (login, error) {
	switch {
	case h.BasicAuth != nil:
		return basicLogin{h.BasicAuth}, nil
	case h.OAuth2 != nil:
		p.usesTokens = true
		return p.compileOAuth(h.OAuth2)
	}
	return nil, nil
}

// exchangeWithLogin is like exchange, and adds the login if the request goes to the origin of the
// target or of its step.
func (h *httpProbe) exchangeWithLogin(a *attempt, at *hop, variables map[string]string) (*hop, error) {
	at.authorization = ""
	if h.login == nil || !isSameOrigin(&at.Target, a.origin()) {
		return h.exchange(a, at)
	}
	sent, fault := h.login.authorize(a, variables)
	if fault != nil {
		return nil, a.loginFailed(fault)
	}
	at.authorization = sent.header
	next, err := h.exchange(a, at)
	if sent.grant != nil && a.result.StatusCode != 0 && !slices.Contains(a.grants, sent.grant) {
		a.grants = append(a.grants, sent.grant)
	}
	return next, err
}

// hasCredentials reports whether the request may identify a user. A step with a body counts,
// because it is usually a login.
func (h *httpProbe) hasCredentials(p *Probe) bool {
	if h.login != nil || h.bodyHasVariable || slices.ContainsFunc(h.Headers, p.isCredential) {
		return true
	}
	if h.step == nil {
		return false
	}
	return h.body != "" || len(p.spec.Variables(h.step.URL)) > 0
}

// hasSession reports whether an earlier step of the attempt has sent credentials.
func (a *attempt) hasSession() bool {
	return a.flow != nil && slices.ContainsFunc(a.flow.passed, func(step *httpProbe) bool { return step.hasCredentials(a.Probe) })
}

func isRefusalStatus(status int32) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}

// explainRefusal returns the result of a response that was judged with err. An unexpected 401 or
// 403 gets the reason Login if the server had the check's credentials. If a redirect has left them
// behind, the message names that cause.
func (h *httpProbe) explainRefusal(a *attempt, at *hop, err error) error {
	if err == nil || !isRefusalStatus(a.result.StatusCode) {
		return err
	}
	p := a.explain("response", err)
	switch {
	case p.reason != check.ReasonStatus:
	case h.login != nil && at.authorization == "":
		p.message += "; the login goes only to the scheme, host and port of its own URL"
	case !at.atOrigin && slices.ContainsFunc(h.Headers, a.isCredential):
		p.message += "; the check's credentials go only to its own host"
	case h.hasCredentials(a.Probe), a.hasSession(), a.sentCertificate():
		p.reason = check.ReasonLogin
	}
	return p
}

func isSameOrigin(x, y *check.Target) bool {
	return x.TLS == y.TLS && x.Port == y.Port && strings.EqualFold(x.Host, y.Host)
}

// countAsLogin keeps the time since start out of the phases of the attempt.
func (a *attempt) countAsLogin(start time.Time) {
	a.lapStart = time.Now()
	a.loginWait += a.lapStart.Sub(start)
}

// lostTimeToLogin reports whether an attempt has timed out after the login had used more than half
// of the timeout.
func (a *attempt) lostTimeToLogin(p *problem) bool {
	return p.reason == check.ReasonTimeout && a.loginWait > a.spec.Timeout/2
}

// loginFailed removes the address and the status of an earlier request from the result, because
// that request is not the cause. It returns a copy of fault, which other attempts may share.
func (a *attempt) loginFailed(fault *problem) *problem {
	a.result.Address = ""
	a.result.StatusCode = 0
	a.result.HTTPVersion = 0
	return new(*fault)
}

// loginFields expands the fields of a login, and keeps the first error.
type loginFields struct {
	*Probe
	variables map[string]string
	fault     *problem
}

func (f *loginFields) expand(field, text string, escape check.Escape) string {
	expanded, err := f.spec.Expand(text, f.variables, escape)
	if err != nil && f.fault == nil {
		f.fault = f.unusableField(field, text, err)
	}
	return expanded
}

// unusableField returns the outcome for a field of a login whose text can't be expanded. If a
// server has supplied a value, the attempt fails.
func (p *Probe) unusableField(field, text string, err error) *problem {
	if slices.ContainsFunc(p.spec.Variables(text), p.isExtracted) {
		return failure(check.ReasonContent, "%s: %v", field, err)
	}
	return errored("%s: %v", field, err)
}

// basicLogin is the login with a name and a password.
type basicLogin struct{ *check.BasicAuth }

func (l basicLogin) authorize(a *attempt, variables map[string]string) (credential, *problem) {
	fields := loginFields{Probe: a.Probe, variables: variables}
	name := fields.expand("basicAuth.username", l.Username, check.LoginName)
	password := fields.expand("basicAuth.password", l.Password, check.LoginText)
	return credential{header: basicHeader(name, password)}, fields.fault
}

func basicHeader(name, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))
}
