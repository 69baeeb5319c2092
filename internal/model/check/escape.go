package check

import (
	"encoding/json"
	"errors"
	"net/url"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file expands the variables in the parts of an HTTP request, and in dialogues. A value is
// data: it never changes the structure of the text around it. No error repeats a value.

// A text can use a long value many times, so these constants limit the result, in bytes.
const (
	// maxExpandedLine limits a header and a URL. Common servers refuse longer ones.
	maxExpandedLine = 32 << 10
	maxExpandedText = 256 << 10
)

var (
	// PlainValue matches the values that have no special character of XML, multipart or another
	// common format. It allows base64.
	PlainValue = regexp.MustCompile(`^[\pL\pN._~+/=@:-]*$`)
	// oddInPath matches the characters that a path must not have without an escape (RFC 3986,
	// section 3.3).
	oddInPath = regexp.MustCompile(`[^\w.~!$&'()*+,;=:@/%\[\]-]`)
)

// ExpandHeader returns the value of a request header with the values of its variables.
func (p *Probe) ExpandHeader(header Header, values map[string]string) (string, error) {
	if strings.EqualFold(header.Name, "Host") && len(p.Variables(header.Value)) > 0 {
		return "", errors.New("a variable must not change the host")
	}
	inCookie := false
	return p.expandByPlace(header.Value, values, maxExpandedLine, func(literal string) Escape {
		inCookie = inCookie || strings.Contains(literal, "=")
		if inCookie && strings.EqualFold(header.Name, "Cookie") {
			return escapeCookie
		}
		return escapeHeader
	})
}

// escapeHeader removes the final newline that a Secret from a file often has. A header has no
// escapes for other control characters.
func escapeHeader(value string) (string, error) {
	value = strings.TrimRight(value, "\r\n")
	if !IsHeaderValue(value) {
		return "", errors.New("has a newline or another control character, which a header can't have")
	}
	return value, nil
}

func escapeCookie(value string) (string, error) {
	if strings.Contains(value, ";") {
		return "", errors.New("has a semicolon, which a cookie can't have")
	}
	return escapeHeader(value)
}

// ExpandBody returns a request's body with the values of its variables. contentType is the value of
// the header Content-Type, or "". It selects the escapes. For a type other than JSON and forms,
// ExpandBody refuses a value that may need an escape.
func (p *Probe) ExpandBody(body, contentType string, values map[string]string) (string, error) {
	switch BodyFormatOf(contentType) {
	case JSONBody:
		return p.expandJSON(body, values)
	case FormBody:
		return p.Expand(body, values, escapeInURL)
	default:
		return p.Expand(body, values, RequirePlain)
	}
}

// BodyFormat is the syntax of a request's body. It decides how a check escapes the variables in
// that body.
type BodyFormat int

// The formats of a body.
const (
	OtherBody BodyFormat = iota
	JSONBody
	FormBody
)

// BodyFormatOf returns the format that a value of the header Content-Type names. An empty or
// unknown type gives OtherBody.
func BodyFormatOf(contentType string) BodyFormat {
	mediaType, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	mediaType = strings.TrimSpace(mediaType)
	switch {
	case strings.HasSuffix(mediaType, "/json"), strings.HasSuffix(mediaType, "+json"):
		return JSONBody
	case mediaType == "application/x-www-form-urlencoded":
		return FormBody
	}
	return OtherBody
}

// RequirePlain is the Escape for an OtherBody. It returns the value unchanged, or an error if
// PlainValue does not match it.
func RequirePlain(value string) (string, error) {
	if !PlainValue.MatchString(value) {
		return "", errors.New("has special characters, which muster escapes only with a Content-Type for JSON or " +
			"application/x-www-form-urlencoded")
	}
	return value, nil
}

func (p *Probe) expandJSON(body string, values map[string]string) (string, error) {
	expanded, err := p.expandByPlace(body, values, maxExpandedText, byQuotes(escapeInJSONString, requireJSON))
	// The escapes are right only in valid JSON. A lenient server would also read a text in single
	// quotes, for example.
	if err == nil && len(p.Variables(body)) > 0 && !json.Valid([]byte(expanded)) {
		return "", errors.New("must be valid JSON, because it has a variable and the Content-Type of JSON")
	}
	return expanded, err
}

var errNotUTF8 = errors.New("is not valid UTF-8")

func escapeInJSONString(value string) (string, error) {
	if !utf8.ValidString(value) {
		return "", errNotUTF8
	}
	var quoted strings.Builder
	encoder := json.NewEncoder(&quoted)
	// The server of a dialogue would not read "\u0026" as "&".
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return "", err
	}
	return strings.TrimSuffix(quoted.String()[1:], "\"\n"), nil
}

// requireJSON is the Escape for a reference outside of a JSON string. The value must be one JSON
// value, such as a number.
func requireJSON(value string) (string, error) {
	if !json.Valid([]byte(value)) {
		return "", errors.New("is not a JSON value: put the reference in double quotes to send a string")
	}
	return value, nil
}

// escapeInURL escapes every reserved character, so the result fits a segment of a path, a query and
// a form.
func escapeInURL(value string) (string, error) {
	return strings.ReplaceAll(url.QueryEscape(value), "+", "%20"), nil
}

// ExpandURL returns a URL with the values of its variables. The URL may be relative. A value stays
// within one segment of the path, or one part of the query. The scheme, the host and the port are
// the same for all values.
func (p *Probe) ExpandURL(text string, values map[string]string) (*url.URL, error) {
	if first := p.Segments(text); len(first) > 1 && first[0].Literal == "" {
		return nil, errors.New(`must not begin with a variable, which can't choose the host or a whole path: begin with "/" or a scheme`)
	}
	sample, err := p.parseExpanded(text, sampleValues(p.Variables(text), "1"))
	if err != nil {
		return nil, err
	}
	other, err := p.parseExpanded(text, sampleValues(p.Variables(text), "2"))
	if err != nil || other.Scheme != sample.Scheme || other.Host != sample.Host {
		return nil, errors.New("a variable must not change the scheme, the host or the port")
	}
	u, err := p.parseExpanded(text, values)
	if err != nil {
		return nil, err
	}
	if u.Scheme != sample.Scheme || u.Host != sample.Host || changesDirectory(sample, u) {
		return nil, errors.New(`a variable makes a segment of the path empty, "." or ".."`)
	}
	return u, nil
}

// parseExpanded expands and parses a URL.
func (p *Probe) parseExpanded(text string, values map[string]string) (*url.URL, error) {
	if strings.ContainsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }) {
		return nil, errors.New("must not contain spaces or invisible characters: write a space as %20")
	}
	expanded, err := p.expandByPlace(text, values, maxExpandedLine, func(string) Escape { return escapeInURL })
	if err != nil {
		return nil, err
	}
	u, err := url.Parse(expanded)
	if err != nil {
		return nil, errors.New("must be a valid URL, with variables only in its path and its query")
	}
	// If a path has one character that needs an escape, net/url decodes and encodes the whole path.
	// A value's %2F would become a slash.
	u.RawPath = oddInPath.ReplaceAllStringFunc(u.RawPath, url.PathEscape)
	return u, nil
}

// changesDirectory reports whether the values in the URL u have made a segment of its path empty,
// "." or "..". Servers remove such a segment, and ".." also removes the segment before it. sample
// is the same URL with harmless values.
func changesDirectory(sample, u *url.URL) bool {
	harmless := strings.Split(sample.EscapedPath(), "/")
	segments := strings.Split(u.EscapedPath(), "/")
	if len(segments) != len(harmless) {
		return true
	}
	for i, segment := range segments {
		// Java's servers remove the parameters of a segment, so they read "..;a" as "..".
		name, _, _ := strings.Cut(segment, ";")
		harmlessName, _, _ := strings.Cut(harmless[i], ";")
		decoded, _ := url.PathUnescape(name) // EscapedPath returns only valid escapes
		isSpecial := decoded == "" || decoded == "." || decoded == ".."
		if isSpecial && name != harmlessName {
			return true
		}
	}
	return false
}

// sampleValues gives each of the variables the same value.
func sampleValues(names []string, value string) map[string]string {
	values := map[string]string{}
	for _, name := range names {
		values[name] = value
	}
	return values
}

// ExpandSend returns the text that a step of a TCP or WebSocket dialogue sends.
//
// A dialogue has no Content-Type, so the text around a variable decides how its value is escaped.
// Between double quotes, the value gets the backslashes of JSON, which Redis and IMAP also read.
// Elsewhere it stays as it is.
func (p *Probe) ExpandSend(text string, values map[string]string) (string, error) {
	return p.expandByPlace(text, values, maxExpandedText, byQuotes(escapeInJSONString, requireOneLine))
}

// requireOneLine refuses a value that would end the line. The server would read the rest of the
// value as another command.
func requireOneLine(value string) (string, error) {
	if !utf8.ValidString(value) {
		return "", errNotUTF8
	}
	if strings.ContainsAny(value, "\r\n\x00") {
		return "", errors.New("has a line break or a zero byte: remove it from the value, which may end with the newline of a file")
	}
	return value, nil
}

// byQuotes returns a function for expandByPlace. It selects inside for the references between
// double quotes, and outside for the others.
func byQuotes(inside, outside Escape) func(literal string) Escape {
	inQuotes := false
	return func(literal string) Escape {
		for i := 0; i < len(literal); i++ {
			switch literal[i] {
			case '\\':
				i++
			case '"':
				inQuotes = !inQuotes
			}
		}
		if inQuotes {
			return inside
		}
		return outside
	}
}
