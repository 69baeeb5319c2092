package discovery

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

// This file finds the requests that reach the backends of Ingresses and HTTPRoutes.

// rule is a rule of an Ingress, which has Host and HTTP, or of an HTTPRoute, which has Matches and
// BackendRefs.
type rule struct {
	Host string
	HTTP struct {
		Paths []struct{ Path, PathType string }
	}

	Matches     []routeMatch
	BackendRefs []struct{}
}

// routeMatch has the conditions that a request must meet to reach the backends of a route's rule.
type routeMatch struct {
	Path                 struct{ Type, Value string }
	Method               string
	Headers, QueryParams []struct{ Type, Name, Value string }
}

// page is the part of a target's URL after the host and the port.
type page struct {
	// uri is the path and the query. It starts with a slash.
	uri string
	// fromRule is true if a rule names the path. The backend may then have no content there.
	fromRule bool
	// problem is set instead of the other fields if no request can be made from the rule.
	problem string
}

// patternSigns are the characters that make a path a regular expression or a glob. The dot is left
// out, because plain paths often have one.
const patternSigns = `\*+?()[]{}|^$`

// maxPatternBytes limits the cost of compiling a pattern. It is the Gateway API's limit for a path.
const maxPatternBytes = 1024

// ingressPages returns a page for each path of an Ingress's rule.
func ingressPages(r rule, hasDefaultBackend bool) (pages []page) {
	for _, p := range r.HTTP.Paths {
		// The path's type does not show a pattern. With its annotation use-regex or rewrite-target,
		// ingress-nginx also reads a Prefix as one.
		if p.PathType != "Exact" && strings.ContainsAny(p.Path, patternSigns) {
			pages = append(pages, patternPage(p.Path))
		} else {
			pages = append(pages, literalPage(cmp.Or(p.Path, "/")))
		}
	}
	if len(pages) == 0 || hasDefaultBackend {
		pages = append(pages, page{uri: "/"})
	}
	return pages
}

// routePages returns a page for each match of a route's rules. The check's requests have the given
// method.
//
// A rule without backends redirects or blocks its requests. Such rules count only if the route has
// no others.
func routePages(rules []rule, method string) []page {
	var served, unserved []page
	for _, r := range rules {
		matches := r.Matches
		if len(matches) == 0 {
			matches = []routeMatch{{}}
		}
		for _, match := range matches {
			if len(r.BackendRefs) > 0 {
				served = append(served, match.page(method))
			} else {
				unserved = append(unserved, match.page(method))
			}
		}
	}
	switch {
	case served != nil:
		return served
	case unserved != nil:
		return unserved
	}
	return []page{{uri: "/"}}
}

func (m routeMatch) page(method string) page {
	path := cmp.Or(m.Path.Value, "/")
	if len(m.Headers) > 0 {
		return skippedPage(path, "its rule needs a header")
	}
	if m.Method != "" && m.Method != method {
		return skippedPage(path, "its rule needs the method "+m.Method)
	}
	query := url.Values{}
	for _, param := range m.QueryParams {
		if cmp.Or(param.Type, "Exact") != "Exact" {
			return skippedPage(path, "its rule has a pattern for the query")
		}
		// If a name is repeated, the Gateway API uses only its first entry.
		if !query.Has(param.Name) {
			query.Set(param.Name, param.Value)
		}
	}
	p := literalPage(path)
	if m.Path.Type == "RegularExpression" {
		p = patternPage(path)
	}
	if p.problem == "" && len(query) > 0 {
		p.uri += "?" + query.Encode()
	}
	return p
}

func skippedPage(path, why string) page {
	return page{problem: fmt.Sprintf("skipped the path %.200q: %s", path, why)}
}

// literalPage returns the page for a rule's path. It escapes what a URL may not contain, and keeps
// the escapes that the path has.
func literalPage(path string) page {
	// The path is appended to the host. Without a leading slash, a path such as ".evil.test/" would
	// change the host.
	if !strings.HasPrefix(path, "/") {
		return skippedPage(path, "it does not start with /")
	}
	u := url.URL{Path: path}
	if unescaped, err := url.PathUnescape(path); err == nil {
		u = url.URL{Path: unescaped, RawPath: path}
	}
	return page{uri: u.EscapedPath(), fromRule: true}
}

// patternPage returns a page that a pattern matches, such as /api for "/api(/|$)(.*)", or /api/ for
// "/api/*". It tries only the plain text at the pattern's start, also with a slash at its end. The
// whole pattern must match, because some proxies require that.
func patternPage(pattern string) page {
	const remedy = "; the annotation muster.dev/path can name a path"
	if len(pattern) > maxPatternBytes {
		return skippedPage(pattern, "the pattern is too long"+remedy)
	}
	whole, err := regexp.Compile("^(?:" + pattern + ")$")
	if err != nil {
		return skippedPage(pattern, "it is no regular expression in Go's syntax"+remedy)
	}
	start := strings.TrimPrefix(pattern, "^")
	if i := strings.IndexAny(start, patternSigns); i >= 0 {
		start = strings.TrimSuffix(start[:i], ".")
	}
	for _, path := range []string{start, strings.TrimSuffix(start, "/") + "/"} {
		if strings.HasPrefix(path, "/") && whole.MatchString(path) {
			return literalPage(path)
		}
	}
	return skippedPage(pattern, "the pattern does not match its own plain start"+remedy)
}

// passBelow500 makes each final status below 500 pass, unless the probe has its own codes. A
// healthy API often responds with 404 or 401 at the path of its rule. A proxy whose backend is down
// responds with 502, 503 or 504.
//
// With a login, 401 does not pass. Otherwise a wrong password would go unnoticed, and a refused
// token would not be replaced.
func passBelow500(probe *check.Probe) {
	if probe.HTTP != nil && len(probe.HTTP.ValidStatusCodes) > 0 {
		return
	}
	settings := *cmp.Or(probe.HTTP, &check.HTTP{})
	logsIn := settings.BasicAuth != nil || settings.OAuth2 != nil
	for code := int32(200); code < 500; code++ {
		refusesLogin := logsIn && code == http.StatusUnauthorized
		if !refusesLogin {
			settings.ValidStatusCodes = append(settings.ValidStatusCodes, code)
		}
	}
	probe.HTTP = &settings
}
