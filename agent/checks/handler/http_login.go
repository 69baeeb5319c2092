package handler

import (
	"encoding/base64"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// This file adds a login to the requests of an attempt. http_login_oauth.go shares tokens between
// attempts, and http_login_token.go requests them.

// login is the compiled form of check.BasicAuth or check.OAuth2. It is safe for concurrent use.
type login interface {
	// authorize returns the credential for a request. variables has the values for the login's
	// fields.
	authorize(a *attempt, variables map[string]string) (credential, *problem)
	// refused is called if a server has responded to a credential with 401. It returns the
	// attempt's result, or nil if authorize can give a better credential. status is the failure
	// that the response would cause without a login.
	refused(a *attempt, sent credential, status *problem) *problem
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
		return p.compileOAuth(h.OAuth2)
	}
	return nil, nil
}

// exchangeWithLogin is like exchange, and adds the login if the request goes to the origin of the
// target or of its step. If the server refuses an old token, the request is sent once more with a
// new one.
func (h *httpProbe) exchangeWithLogin(a *attempt, at *hop, variables map[string]string) (*hop, error) {
	if h.login == nil {
		return h.exchange(a, at)
	}
	if !isSameOrigin(&at.Target, a.origin()) {
		at.authorization = ""
		next, err := h.exchange(a, at)
		if status := a.unauthorized(err); status != nil {
			return nil, failure(status.reason, "%v; the login goes only to the scheme, host and port of its own URL", status)
		}
		return next, err
	}
	for isRetry := false; ; isRetry = true {
		sent, fault := h.login.authorize(a, variables)
		if fault != nil {
			return nil, a.loginFailed(fault)
		}
		at.authorization = sent.header
		start := time.Now()
		phases := a.result.Phases
		resolverWait := a.resolverWait
		next, err := h.exchange(a, at)
		status := a.unauthorized(err)
		if status == nil {
			return next, err
		}
		if verdict := h.login.refused(a, sent, status); verdict != nil {
			return nil, verdict
		}
		if isRetry {
			return nil, status
		}
		// The refused request was only a part of the login, so it does not count as the target's
		// time.
		a.result.Duration = 0
		a.result.Phases = phases
		a.resolverWait = resolverWait
		a.countAsLogin(start)
	}
}

// unauthorized returns the failure of an exchange if its cause is the status 401, and otherwise
// nil. A check may also expect that status.
func (a *attempt) unauthorized(err error) *problem {
	if err == nil || a.result.StatusCode != http.StatusUnauthorized {
		return nil
	}
	if p := a.explain("response", err); p.reason == check.ReasonStatus {
		return p
	}
	return nil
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
	spec      *check.Probe
	variables map[string]string
	fault     *problem
}

func (f *loginFields) expand(field, text string, escape check.Escape) string {
	expanded, err := f.spec.Expand(text, f.variables, escape)
	if err != nil && f.fault == nil {
		f.fault = errored("%s: %v", field, err)
	}
	return expanded
}

// basicLogin is the login with a name and a password.
type basicLogin struct{ *check.BasicAuth }

func (l basicLogin) authorize(a *attempt, variables map[string]string) (credential, *problem) {
	fields := loginFields{spec: a.spec, variables: variables}
	name := fields.expand("basicAuth.username", l.Username, check.LoginName)
	password := fields.expand("basicAuth.password", l.Password, check.LoginText)
	return credential{header: basicHeader(name, password)}, fields.fault
}

// refused gives the outcome errored, because a wrong password proves nothing about the target.
func (basicLogin) refused(*attempt, credential, *problem) *problem {
	return errored("got 401, so the server refuses the username or the password of basicAuth")
}

func basicHeader(name, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))
}
