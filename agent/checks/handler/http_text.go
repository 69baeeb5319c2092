package handler

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"unicode/utf8"

	"golang.org/x/net/html/charset"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

var (
	// headerCharset finds the charset in a Content-Type. mime.ParseMediaType would drop the charset
	// if another parameter is malformed.
	headerCharset = regexp.MustCompile(`charset\s*=\s*["']?([\w.:-]+)`)
	xmlCharset    = regexp.MustCompile(`^\s*<\?xml[^>]+encoding\s*=\s*["']([\w.:-]+)`)
	textType      = regexp.MustCompile(`^text/|json|xml|charset`)
	// nonASCII matches the source text of a regular expression that refers to a non-ASCII
	// character, directly or with an escape.
	nonASCII = regexp.MustCompile(`[^[:ascii:]]|\\p|\\x[^0-7]`)
)

// bodyText is a body in UTF-8.
type bodyText struct {
	text string
	// cut means that the body continues after text.
	cut bool
	// garbled is true if the non-ASCII characters may be decoded wrongly. opaque is true if even
	// the ASCII characters may be decoded wrongly.
	garbled, opaque bool
	isHTML          bool
}

// decodeText converts a body to UTF-8. A byte order mark wins over a declared charset.
func decodeText(raw string, header http.Header, cut bool) bodyText {
	contentType := strings.ToLower(strings.Join(header["Content-Type"], ","))
	encoding, name := charset.Lookup(declaredCharset(raw, contentType))
	// charset.Lookup returns the name "replacement" for the charsets that browsers no longer
	// support.
	isUnknown := encoding == nil || name == "replacement"
	if isUnknown {
		encoding = unicode.UTF8
	}
	text := strings.TrimPrefix(raw, "\ufeff")
	if name != "utf-8" || !utf8.ValidString(raw) {
		text, _, _ = transform.String(unicode.BOMOverride(encoding.NewDecoder()), raw) // invalid bytes become U+FFFD
	}
	if cut {
		text = strings.TrimSuffix(text, "\ufffd") // the cut may have split a character
	}
	hasInvalid := strings.ContainsRune(text, utf8.RuneError) && !utf8.ValidString(raw)
	// A zero byte at the start of a text indicates UTF-32, or UTF-16 that is not declared.
	isWide := strings.Contains(excerpt.Head(text, 4), "\x00") && textType.MatchString(contentType)
	isUnreadable := isUnknown && hasInvalid
	return bodyText{text: text, cut: cut, garbled: isUnknown || hasInvalid, opaque: isUnreadable || isWide, isHTML: isHTML(raw, contentType)}
}

// isHTML reports whether a browser reads a body as HTML. contentType is in lower case, and may be
// empty.
func isHTML(raw, contentType string) bool {
	if contentType == "" {
		contentType = http.DetectContentType([]byte(excerpt.Head(raw, 512)))
	}
	return strings.Contains(contentType, "html")
}

// declaredCharset returns the label of a body's charset. The default is UTF-8.
func declaredCharset(raw, contentType string) string {
	start := strings.ToLower(excerpt.Head(raw, 1024))
	inHeader := headerCharset.FindStringSubmatch(contentType)
	inXML := xmlCharset.FindStringSubmatch(start)
	switch {
	case strings.Contains(contentType, "json") && utf8.ValidString(raw) && !strings.Contains(start, "\x00"):
		// Ignore the declared charset, and use UTF-8. Clients read JSON as UTF-8, and some
		// servers add their default charset to every Content-Type.
	case inHeader != nil:
		return inHeader[1]
	case inXML != nil && inXML[1] != "utf-16":
		// Use the charset of the XML declaration, unless it is UTF-16. A declaration of UTF-16 must
		// be wrong here, because xmlCharset can't match a body that is really in UTF-16.
		return inXML[1]
	case isHTML(raw, contentType):
		// Without a <meta> tag, DetermineEncoding would guess windows-1252 for ASCII text. The
		// added "é" makes it guess UTF-8.
		_, name, _ := charset.DetermineEncoding([]byte("é "+start), "")
		return name
	}
	return "utf-8"
}

// mayHide reports whether an assertion may miss its text in the body, because the body may have
// been decoded wrongly.
func (b bodyText) mayHide(assertion string) bool {
	if b.opaque {
		return true
	}
	return b.garbled && nonASCII.MatchString(assertion)
}

// undecided returns the error for an assertion that can't be decided, because the body is cut or
// can't be decoded.
func (b bodyText) undecided(assertion string) error {
	if b.cut {
		return errored("%s is undecided: muster reads a body only up to 1 MiB, and until the timeout", assertion)
	}
	return errored("%s is undecided: muster can't decode the body's charset", assertion)
}

// judgeBody applies the assertions to a body. If one assertion fails and another is undecided, it
// returns the failure.
func (h *httpProbe) judgeBody(a *attempt, body bodyText) error {
	var open error
	for i, pattern := range h.bodyPatterns {
		isForbidden := i < len(h.FailIfBodyMatchesRegexp)
		at, isFinal := a.find(pattern, body.text)
		if at != nil && body.cut {
			isFinal = at[1] < len(body.text) || !check.LooksAhead.MatchString(pattern.String())
		}
		switch {
		case body.cut && !isFinal, at == nil && body.mayHide(pattern.String()):
			open = body.undecided(fmt.Sprintf("%#.100q", pattern))
		case isForbidden && at != nil:
			return failure(check.ReasonContent, "the body matches %#.100q%s", pattern, a.textEvidence(body.text[at[0]:]))
		case !isForbidden && at == nil:
			return failure(check.ReasonContent, "the body does not match %#.100q%s", pattern, a.textEvidence(body.text))
		}
	}
	if len(h.JSON) == 0 {
		return open
	}
	if body.cut || body.mayHide(h.jsonText) {
		return body.undecided("the JSON")
	}
	if err := a.withDocument(body.text, func(document any) error { return a.failureOf(a.judgeJSON(h.json, document)) }); err != nil {
		return err
	}
	return open
}

// textEvidence quotes a text for a message, like the method evidence. It returns "" if the text is
// binary data.
func (a *attempt) textEvidence(text string) string {
	text = strings.TrimSpace(text)
	// DetectContentType recognizes file formats by their first bytes. The added space prevents
	// that, so that it looks only for binary bytes.
	if !strings.HasPrefix(http.DetectContentType([]byte(" "+excerpt.Head(text, 256))), "text/") {
		return ""
	}
	return a.evidence(text)
}
