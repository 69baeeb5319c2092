package handler

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/html"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

// maxExtracted limits the size of all values that the steps of one attempt extract, in bytes. A
// SAML response fits.
const maxExtracted = 128 << 10

// extraction is the compiled form of check.Extraction.
type extraction struct {
	check.Extraction
	selector *jsonassert.Selector
	pattern  *regexp.Regexp
}

func compileExtractions(settings []check.Extraction) (compiled []extraction, err error) {
	for _, setting := range settings {
		e := extraction{Extraction: setting}
		switch {
		case e.JSON != "":
			e.selector, err = jsonassert.CompileSelector(e.JSON)
		case e.Regexp != "":
			e.pattern, err = regexp.Compile(e.Regexp)
		}
		if err != nil {
			return nil, fmt.Errorf("extract %s: %w", e.Name, err)
		}
		compiled = append(compiled, e)
	}
	return compiled, nil
}

// stepResponse is one response to a step, which may be a redirect.
type stepResponse struct {
	// cookieURL has selected the cookies of the request.
	cookieURL *url.URL
	header    http.Header
}

// extractFromHeaders sets the variables that come from cookies and headers.
func (s *httpStep) extractFromHeaders(a *attempt) (err error) {
	for _, e := range s.extractions {
		switch {
		case e.Cookie != "":
			err = a.flow.set(e.Name, a.findCookie(e.Cookie), "the cookie "+e.Cookie)
		case e.Header != "" && e.pattern != nil:
			err = a.flow.set(e.Name, a.findInHeaders(e), fmt.Sprintf("%#.100q in the header %s", e.Regexp, e.Header))
		case e.Header != "":
			err = a.flow.set(e.Name, a.findInHeaders(e), "the header "+e.Header)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// findCookie returns the value of a cookie for the step's URLs or for the target, or "". It decodes
// percent escapes, as the scripts do that copy a cookie into a header.
func (a *attempt) findCookie(name string) string {
	urls := []*url.URL{cookieURL(&http.Request{URL: a.target.URL, Host: a.flow.host})}
	for _, response := range a.flow.responses {
		urls = append(urls, response.cookieURL)
	}
	for _, u := range slices.Backward(urls) {
		for _, cookie := range a.flow.jar.Cookies(u) {
			if cookie.Name == name {
				return unescapeIfValid(cookie.Value, url.PathUnescape)
			}
		}
	}
	return ""
}

func unescapeIfValid(value string, unescape func(string) (string, error)) string {
	if decoded, err := unescape(value); err == nil {
		return decoded
	}
	return value
}

// findInHeaders returns the value from the step's latest response that has one, or "".
func (a *attempt) findInHeaders(e extraction) string {
	// If a response sets a cookie twice, a browser keeps the last value.
	lastLineCounts := e.pattern != nil && strings.EqualFold(e.Header, "Set-Cookie")
	for _, response := range slices.Backward(a.flow.responses) {
		lines := slices.Clone(response.header.Values(e.Header))
		if lastLineCounts {
			slices.Reverse(lines)
		}
		for _, line := range lines {
			if value := a.findInLine(e, line); value != "" {
				return value
			}
		}
	}
	return ""
}

func (a *attempt) findInLine(e extraction, line string) string {
	if e.pattern == nil {
		return line
	}
	at, _ := a.search(e.pattern, line, (*regexp.Regexp).FindReaderSubmatchIndex)
	start, end := valueSpan(at)
	value := line[start:end]
	// A later request escapes the value for its place. A parameter of a URL would then be escaped
	// twice.
	isParameter := strings.EqualFold(e.Header, "Location") && strings.ContainsAny(line[:start], "?#") && !strings.Contains(value, "&")
	if isParameter {
		return unescapeIfValid(value, url.QueryUnescape)
	}
	return value
}

// valueSpan returns the position of a match's first group, or of the whole match if the pattern has
// no group. The span is empty if there is no value.
func valueSpan(at []int) (start, end int) {
	if len(at) > 2 {
		at = at[2:]
	}
	if at == nil || at[0] < 0 {
		return 0, 0
	}
	return at[0], at[1]
}

// decodeHTML returns page[start:end] as a browser reads it. Entities count in a tag and in a text,
// but not in a script. A part with markup of its own stays unchanged.
func decodeHTML(page string, start, end int) string {
	value := page[start:end]
	if !strings.Contains(value, "&") {
		return value
	}
	tokens := html.NewTokenizer(strings.NewReader(page))
	inScript := false
	for tokenEnd := 0; ; {
		kind := tokens.Next()
		tokenEnd += len(tokens.Raw())
		switch {
		case kind == html.ErrorToken:
			return value
		case tokenEnd <= start:
			name, _ := tokens.TagName()
			inScript = kind == html.StartTagToken && string(name) == "script"
		case tokenEnd < end, inScript, kind == html.CommentToken:
			return value
		case kind == html.TextToken:
			return html.UnescapeString(value)
		default:
			return unescapeAttribute(value)
		}
	}
}

// unescapeAttribute decodes the value of an attribute. html.UnescapeString has only the rules for a
// text, so it would turn "?a=1&copy=2" into "?a=1©=2".
func unescapeAttribute(value string) string {
	tag := html.NewTokenizer(strings.NewReader(`<a b="` + strings.ReplaceAll(value, `"`, "&quot;") + `">`))
	tag.Next()
	_, decoded, _ := tag.TagAttr()
	return string(decoded)
}

// judgeStepBody applies a step's assertions to a body, and then sets the variables that come from
// the body.
func (h *httpProbe) judgeStepBody(a *attempt, body bodyText) error {
	began := time.Now()
	defer func() { a.flow.judging += time.Since(began) }()
	if err := h.judgeBody(a, body); err != nil {
		return err
	}
	var fromJSON []extraction
	for _, e := range h.step.extractions {
		switch {
		case e.selector != nil:
			fromJSON = append(fromJSON, e)
		case e.ReadsBody():
			if err := a.extractMatch(e, body); err != nil {
				return err
			}
		}
	}
	if len(fromJSON) == 0 {
		return nil
	}
	return a.extractFromJSON(fromJSON, body)
}

func (a *attempt) extractMatch(e extraction, body bodyText) error {
	at, _ := a.search(e.pattern, body.text, (*regexp.Regexp).FindReaderSubmatchIndex)
	// If a match reaches the end of a body that is cut, the value may be only the first part of the
	// real one.
	reachesEnd := at == nil || at[1] == len(body.text)
	mayBeIncomplete := body.cut && reachesEnd
	mayBeHidden := at == nil && body.mayHide(e.Regexp)
	if mayBeIncomplete || mayBeHidden {
		return body.undecided("extract " + e.Name)
	}
	start, end := valueSpan(at)
	value := body.text[start:end]
	if body.isHTML {
		value = decodeHTML(body.text, start, end)
	}
	return a.flow.set(e.Name, value, fmt.Sprintf("%#.100q in the body", e.Regexp))
}

// extractFromJSON parses the body once for all of the extractions. There must be at least one.
func (a *attempt) extractFromJSON(extractions []extraction, body bodyText) error {
	first := "extract " + extractions[0].Name
	if body.cut || body.opaque {
		return body.undecided(first)
	}
	isJSON := false
	err := a.withDocument(body.text, func(document any) (err error) {
		isJSON = true
		for i := 0; i < len(extractions) && err == nil && a.mayJudge(); i++ {
			e := extractions[i]
			err = a.flow.set(e.Name, e.selector.First(document), e.JSON+" in the JSON body")
		}
		return err
	})
	if err != nil && !isJSON {
		return failure(check.ReasonContent, "%s: %v", first, err)
	}
	return err
}

// set gives a variable its value. An empty value counts as missing. source says where the step has
// looked for it.
func (f *flow) set(name, value, source string) error {
	f.extracted += len(value)
	switch {
	case value == "":
		return failure(check.ReasonContent, "extract %s: found no value for %s", name, source)
	case f.extracted > maxExtracted:
		return errored("extract %s: the values of all steps are larger than muster's limit of %d KiB", name, maxExtracted>>10)
	}
	// The copy lets the garbage collector free the body.
	f.values[name] = strings.Clone(value)
	return nil
}
