package handler

import (
	"cmp"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxCookies limits the cookies that one response may set.
	maxCookies = 50
	// cookiePart is a length in bytes. hideCookies hides a word in a message if the first or
	// last cookiePart bytes of the word occur in a cookie.
	cookiePart = 6
)

var (
	cookieValue = regexp.MustCompile(`=[^;]*`)
	cookieLine  = regexp.MustCompile(`(?i)(cookies?"? ?: ?).+`)
	// longWord matches the words that hideCookies compares with the cookies. A word of up to three
	// characters would often occur in a cookie by chance. So longWord matches such a short word
	// only if it follows "=".
	longWord = regexp.MustCompile(`[\pL\d]{4,}|=\w{1,3}\b`)
)

// cookieURL returns the URL that selects a request's cookies. As in curl, a Host header replaces
// the host.
func cookieURL(req *http.Request) *url.URL {
	u := *req.URL
	u.Host = cmp.Or(req.Host, u.Host)
	return &u
}

// storeCookies keeps the cookies that a redirect or a step sets. Browsers send a cookie back
// unchanged, but net/http drops or changes some names and values, such as JSON. So storeCookies
// extracts the name and the value itself, and lets net/http parse only the attributes.
func (at *hop) storeCookies(req *http.Request, lines []string) {
	for _, line := range lines[:min(len(lines), maxCookies)] {
		pair, attributes, _ := strings.Cut(line, ";")
		name, value, hasName := strings.Cut(pair, "=")
		cookie, err := http.ParseSetCookie("name=;" + attributes)
		if err != nil || !hasName || !check.IsHeaderValue(pair) {
			continue
		}
		cookie.Name = strings.TrimSpace(name)
		cookie.Value = strings.TrimSpace(value)
		if at.jar == nil {
			at.jar, _ = cookiejar.New(nil) // never fails
		}
		at.jar.SetCookies(cookieURL(req), []*http.Cookie{cookie})
	}
}

// addCookies adds the stored cookies to those of the check's headers.
func (at *hop) addCookies(req *http.Request) {
	req.Header = req.Header.Clone()
	pairs := req.Header["Cookie"]
	for _, cookie := range at.jar.Cookies(cookieURL(req)) {
		pairs = append(pairs, cookie.Name+"="+cookie.Value)
	}
	if pairs != nil {
		req.Header.Set("Cookie", strings.Join(pairs, "; "))
	}
}

// hideCookies replaces cookie values in a short text with "*". It compares single words instead of
// whole values, because a target may repeat only a part of a value, or may escape some characters.
func (a *attempt) hideCookies(text string) string {
	values := strings.Join(a.cookies, ";")
	return longWord.ReplaceAllStringFunc(cookieLine.ReplaceAllString(text, "$1*"), func(word string) string {
		size := min(len(word), cookiePart)
		inCookie := strings.Contains(values, word[:size]) || strings.Contains(values, word[len(word)-size:])
		// A cookie often contains the target's URL. The host stays visible, because messages must
		// be able to name it.
		if inCookie && !strings.Contains("https "+a.target.Host, word) {
			return "*"
		}
		return word
	})
}
