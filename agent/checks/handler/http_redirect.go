package handler

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

// This file decides which headers follow a redirect, and what a result shows of the last request.

// bodyHeaders describe a request's body, so they are dropped with it (Fetch standard,
// "request-body-header name").
var bodyHeaders = []string{"Content-Encoding", "Content-Language", "Content-Location", "Content-Type"}

var (
	// pathParameter matches a parameter in a path, such as ";jsessionid=…".
	pathParameter = regexp.MustCompile(`;[^/]*`)
	// privateParts matches what a message must not show of a URL that may be invalid: the user with
	// the password, and everything from the first parameter on. Its group is the "//" before the
	// user.
	privateParts = regexp.MustCompile(`(//)[^/?#]*@|[;?#].*`)
	// longPathWord matches the parts of a path that are long enough to be a token.
	longPathWord = regexp.MustCompile(`[\w%+=~-]{16,}`)
)

// maxPlainWord is the length in bytes above which a part of a path counts as a token, even if it
// has no digit.
const maxPlainWord = 31

// staysBehind reports whether a header is only for the server in the request's URL, and not for
// another one that a redirect names.
func (p *Probe) staysBehind(header check.Header) bool {
	return p.isCredential(header) || strings.EqualFold(header.Name, "Host")
}

func (p *Probe) isCredential(header check.Header) bool {
	return header.Secret != nil || len(p.spec.Variables(header.Value)) > 0 || check.CredentialName.MatchString(header.Name)
}

// isSameOriginOrUpgrade reports whether a request may get the credentials that are meant for
// origin. An upgrade goes from HTTP to HTTPS on the same host.
func isSameOriginOrUpgrade(to, origin *check.Target) bool {
	isUpgrade := to.TLS && !origin.TLS && strings.EqualFold(to.Host, origin.Host)
	return isSameOrigin(to, origin) || isUpgrade
}

// withoutBodyHeaders returns a copy of the headers for a request that has lost its body at a
// redirect.
func withoutBodyHeaders(header http.Header) http.Header {
	header = header.Clone()
	for _, name := range bodyHeaders {
		header.Del(name)
	}
	return header
}

// withoutTokens formats the URL of a redirect for a result. The URL of a login page often has a
// token, which also changes with each attempt. So the text has neither the query nor the parameters
// of the path, and "*" replaces each long word that may be random.
func withoutTokens(u *url.URL) string {
	path := pathParameter.ReplaceAllString(u.EscapedPath(), "")
	path = longPathWord.ReplaceAllStringFunc(path, func(word string) string {
		if len(word) > maxPlainWord || strings.ContainsAny(word, "0123456789") {
			return "*"
		}
		return word
	})
	return excerpt.Truncate(u.Scheme+"://"+u.Host+path, check.MaxLastURL)
}

// unfollowedRedirect returns the location if resp is the first response of the target or of a step,
// and is a redirect with a valid URL.
// Otherwise it returns nil.
func (a *attempt) unfollowedRedirect(resp *http.Response) *url.URL {
	location := resp.Header.Get("Location")
	if a.result.Redirected || resp.StatusCode/100 != 3 || location == "" {
		return nil
	}
	to, _ := a.origin().URL.Parse(location) // nil after an error
	return to
}

// noteLastHop records who has received the last request of an attempt with redirects. passed is
// true if the response has passed.
func (h *httpProbe) noteLastHop(a *attempt, last *hop, passed bool) {
	isNamed := h.namesHost(a, last.Host)
	// A login page also passes an assertion that only forbids a text.
	requiresContent := len(h.FailIfBodyNotMatchesRegexp)+len(h.JSON)+len(h.FailIfHeaderNotMatches) > 0
	mayBeLoginPage := !isNamed || a.isPageOfStep(last.URL)
	a.result.PassedElsewhere = passed && mayBeLoginPage && !requiresContent
	switch {
	case !a.confidential:
		a.result.LastURL = a.hideCookies(a.redirectedTo)
	case isNamed || strings.EqualFold(last.Host, a.certifiedName):
		// The target may have copied a Secret into any part of the URL. Only a host that the user
		// or a CA has named is safe to show.
		a.result.LastURL = last.URL.Scheme + "://" + last.URL.Host + a.pathOfStep(last.URL)
	}
	a.result.LastURL = excerpt.Truncate(excerpt.OneLine(a.result.LastURL), check.MaxLastURL)
}

// isPageOfStep reports whether a URL is one of flow.pages, and is not the target's own page.
func (a *attempt) isPageOfStep(u *url.URL) bool {
	isSame := func(other *url.URL) bool {
		return strings.EqualFold(u.Hostname(), other.Hostname()) && pagePath(u) == pagePath(other)
	}
	return a.flow != nil && !isSame(a.target.URL) && slices.ContainsFunc(a.flow.pages, isSame)
}

// pagePath returns a URL's path without its parameters and its final slash.
func pagePath(u *url.URL) string {
	return strings.TrimSuffix(pathParameter.ReplaceAllString(u.Path, ""), "/")
}

// pathOfStep returns the path of a URL if a step has that path without a variable, and otherwise
// "". Viewers know such a path already.
// It shows that a site has sent the request back to its login page.
func (a *attempt) pathOfStep(u *url.URL) string {
	for _, step := range a.spec.HTTPSteps {
		named, err := a.target.URL.Parse(step.URL)
		if err == nil && len(a.spec.Variables(step.URL)) == 0 && named.Path == u.Path {
			return named.EscapedPath()
		}
	}
	return ""
}

// namesHost reports whether the check names a host, apart from a leading "www.". A check of an IP
// address often has the name in its Host header or in tlsConfig.serverName, so these count too.
func (h *httpProbe) namesHost(a *attempt, host string) bool {
	site := func(name string) string { return strings.TrimPrefix(dns.CanonicalName(name), "www.") }
	inHeader := (&url.URL{Host: h.header.Get("Host")}).Hostname()
	return slices.Contains([]string{site(a.target.Host), site(a.origin().Host), site(inHeader), site(a.tls.ServerName)}, site(host))
}

// withRedirect appends the last URL to the message of an attempt that has followed a redirect.
func (a *attempt) withRedirect(p *problem) *problem {
	if a.result.Redirected {
		note := check.RedirectNote(a.result.LastURL)
		p.message = excerpt.Head(p.message, check.MaxMessage-len(note)) + note
	}
	return p
}
