package handler

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxTokenResponse limits the body of a token server's response, in bytes. Few servers accept a
	// header of more than 16 KiB.
	maxTokenResponse = 64 << 10
	// maxTokenRedirects limits the redirects within the token server.
	maxTokenRedirects = 3
	// assumedTokenLife is the life of a token without an expiry.
	assumedTokenLife = time.Hour
	// maxRenewEarly limits how long before its expiry a token is replaced. A token must still be
	// valid when it arrives at the target.
	maxRenewEarly = 10 * time.Second
)

var (
	// tokenErrorCodes are the only error codes that a message shows (RFC 6749, 4.1.2.1 and 5.2, and
	// RFC 8707).
	tokenErrorCodes = []string{
		"access_denied", "invalid_client", "invalid_grant", "invalid_request", "invalid_scope", "invalid_target", "server_error",
		"temporarily_unavailable", "unauthorized_client", "unsupported_grant_type",
	}

	// fractionOfExpiry matches "expires_in" with a fraction, such as 3600.0. Its group is the text
	// before the point.
	fractionOfExpiry = regexp.MustCompile(`("expires_in"\s*:\s*"?\d+)\.\d+`)
)

// tokenRequest has the expanded fields of check.OAuth2. It is comparable, so that a token belongs
// to exactly these values.
type tokenRequest struct {
	url, clientID, clientSecret string
	// params has the scopes and endpointParams, encoded as a form.
	params string
	style  check.AuthStyle
}

func (p *Probe) expandTokenRequest(settings *check.OAuth2, variables map[string]string) (tokenRequest, *problem) {
	server, err := p.spec.TokenServer(settings.TokenURL, variables)
	if err != nil {
		return tokenRequest{}, p.unusableField("oauth2.tokenURL", settings.TokenURL, err)
	}
	fields := loginFields{Probe: p, variables: variables}
	params := url.Values{}
	for _, name := range slices.Sorted(maps.Keys(settings.EndpointParams)) {
		params.Set(name, fields.expand("oauth2.endpointParams", settings.EndpointParams[name], check.Verbatim))
	}
	if len(settings.Scopes) > 0 {
		params.Set("scope", fields.expand("oauth2.scopes", strings.Join(settings.Scopes, " "), check.LoginText))
	}
	request := tokenRequest{
		url:          server.URL.String(),
		clientID:     fields.expand("oauth2.clientID", settings.ClientID, settings.ClientIDEscape()),
		clientSecret: fields.expand("oauth2.clientSecret", settings.ClientSecret, check.LoginText),
		params:       params.Encode(),
		style:        settings.AuthStyle,
	}
	return request, fields.fault
}

// forTokenServer returns a copy of the probe without the settings that describe only the target:
// its name, and the choice of its addresses. A target with a private CA often has a public token
// server, so the copy also trusts the node's roots.
func (p *Probe) forTokenServer() *Probe {
	server := *p
	server.spec = &check.Probe{Timeout: p.spec.Timeout, Nameservers: p.spec.Nameservers}
	server.tls.ServerName = ""
	server.tls.keepsNodeRoots = true
	return &server
}

// send requests a token within the time of the attempt a. server has the settings for the
// connections.
func (r tokenRequest) send(server *Probe, a *attempt) (token string, usableUntil time.Time, fault *problem) {
	target, err := check.ParseTarget(r.url)
	if err != nil {
		return "", usableUntil, errored("oauth2.tokenURL: %v", err)
	}
	start := time.Now()
	// The request has its own result, so that its address, phases and certificate don't count as
	// the target's.
	transport := &tokenTransport{attempt: &attempt{
		Probe: server, target: &target, result: &check.Attempt{Time: a.result.Time}, ctx: a.ctx, parent: a.parent, lapStart: start,
	}}
	params, _ := url.ParseQuery(r.params) // Encode has written the text
	// The style must be set. Otherwise x/oauth2 repeats a failed request in another style, and
	// returns only the second error.
	config := clientcredentials.Config{
		TokenURL: r.url, ClientID: r.clientID, ClientSecret: r.clientSecret, EndpointParams: params, AuthStyle: oauth2.AuthStyleInHeader,
	}
	switch r.style {
	case check.AuthBody:
		config.AuthStyle = oauth2.AuthStyleInParams
	case check.AuthRawHeader:
		transport.rawHeader = basicHeader(r.clientID, r.clientSecret)
	}
	client := &http.Client{Transport: transport, CheckRedirect: transport.checkRedirect}
	granted, err := config.Token(context.WithValue(a.ctx, oauth2.HTTPClient, client))
	if err != nil {
		fault = transport.explainError(err)
		// A test of the proxy may have continued after the deadline. That time must not look like a
		// stall of the agent.
		a.result.Duration = transport.attempt.result.Duration
		return "", usableUntil, fault
	}
	if !check.IsHeaderValue(granted.AccessToken) {
		return "", usableUntil, failure(check.ReasonLogin, "the token server sent a token with control characters")
	}
	// x/oauth2 has counted the token's life from the arrival of the response. The server may have
	// counted it from the request.
	life := time.Until(granted.Expiry)
	if life <= 0 {
		life = assumedTokenLife
	}
	return granted.AccessToken, start.Add(life - min(life/10, maxRenewEarly)), nil
}

// tokenTransport is an http.RoundTripper that sends token requests like the requests to a target.
// So the node's resolver, access rules and proxy apply to them.
type tokenTransport struct {
	// attempt has the token server as its target.
	attempt *attempt
	// rawHeader replaces the header Authorization, unless it is empty. x/oauth2 always escapes the
	// credentials in that header.
	rawHeader string
}

// checkRedirect allows a redirect only if it repeats the request at the same origin.
func (t *tokenTransport) checkRedirect(req *http.Request, earlier []*http.Request) error {
	to, err := check.ParseTarget(req.URL.String())
	isRepetition := err == nil && isSameOrigin(&to, t.attempt.target) && req.Method == http.MethodPost
	if !isRepetition || len(earlier) > maxTokenRedirects {
		return http.ErrUseLastResponse
	}
	return nil
}

// RoundTrip returns a response whose body is already in memory. Its error is a *problem.
func (t *tokenTransport) RoundTrip(original *http.Request) (resp *http.Response, err error) {
	req := original.Clone(original.Context())
	req.Close = true
	req.Header.Set("User-Agent", userAgent)
	req.Header.Set("Accept", "application/json")
	if t.rawHeader != "" {
		req.Header.Set("Authorization", t.rawHeader)
	}
	err = t.attempt.retryHandshake(func(a *attempt) (err error) {
		req.Body, _ = original.GetBody() // never fails for a text
		resp, err = a.exchangeToken(req)
		return err
	})
	if err != nil {
		return nil, t.attempt.conclude(err)
	}
	return resp, nil
}

// exchangeToken sends one request to a token server, and reads the response.
func (a *attempt) exchangeToken(req *http.Request) (resp *http.Response, err error) {
	proxy, _ := a.proxy(req.URL) // New has validated the proxy
	c, send, err := a.dialHTTP(&hop{Target: *a.target}, req, proxy)
	if err != nil {
		return nil, err
	}
	defer c.linger()
	if a.target.TLS {
		const own = true // the check names the token server, so it gets the client certificate (RFC 8705)
		if err := a.handshakeHTTP(c, req, own, "http/1.1"); err != nil {
			return nil, err
		}
	}
	isRelayed := proxy != nil && !a.target.TLS
	resp, err = a.roundTripHTTP1(c, req, send, bufio.NewReader(nil), isRelayed)
	if err != nil {
		return nil, err
	}
	isSuccess := resp.StatusCode/100 == 2
	if !isSuccess {
		// The body can only add an error code to the status.
		a.shortenRead(c, evidenceWait)
	}
	body, err := a.readTokenBody(resp)
	if err != nil && isSuccess {
		return nil, err
	}
	// x/oauth2 0.37 reads JSON with the type text/plain as a form, and refuses a response with
	// "expires_in": 3600.0.
	if json.Valid(body) {
		resp.Header.Set("Content-Type", "application/json")
		body = fractionOfExpiry.ReplaceAll(body, []byte("$1"))
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	resp.ContentLength = int64(len(body))
	return resp, nil
}

func (a *attempt) readTokenBody(resp *http.Response) ([]byte, error) {
	decoded, err := a.decompress(&meter{Reader: resp.Body, left: maxTokenResponse + 1}, resp)
	if err != nil {
		return nil, failure(check.ReasonContent, "body: muster can't decode it")
	}
	body, err := io.ReadAll(&meter{Reader: decoded, left: maxTokenResponse + 1})
	switch {
	case errors.Is(err, errBound):
		return nil, failure(check.ReasonContent, "body: larger than %d KiB", maxTokenResponse>>10)
	case err != nil:
		return nil, a.explain("body", err)
	}
	return body, nil
}

// explainError turns an error of x/oauth2 into the attempt's outcome. It never uses the error's
// text, which can quote the response.
func (t *tokenTransport) explainError(err error) *problem {
	if p, isOwn := errors.AsType[*problem](err); isOwn {
		p.message = "token server: " + strings.ReplaceAll(p.message, "the target", "the server")
		if !p.IsLocal() {
			p.reason = check.ReasonLogin
		}
		return p
	}
	code := ""
	if response, hasStatus := errors.AsType[*oauth2.RetrieveError](err); hasStatus {
		code = response.ErrorCode
	}
	return judgeTokenError(int(t.attempt.result.StatusCode), code)
}

// judgeTokenError returns the outcome for a response without a token. code is the response's field
// "error", or empty.
func judgeTokenError(status int, code string) *problem {
	got := strconv.Itoa(status)
	if slices.Contains(tokenErrorCodes, code) {
		got += " (" + code + ")"
	}
	switch {
	case code == "invalid_client":
		return failure(check.ReasonLogin, "the token server responds with %s: check clientID, clientSecret and authStyle", got)
	case status >= http.StatusBadRequest:
		return failure(check.ReasonLogin, "the token server responds with %s", got)
	case status/100 == 3:
		return failure(check.ReasonLogin, "the token server redirects with %s: tokenURL must be the final URL", got)
	}
	return failure(check.ReasonLogin, "the token server responds with %s, and without a token", got)
}
