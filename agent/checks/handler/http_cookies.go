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
	// maxCookies limits the cookies that one redirect may set.
	maxCookies = 50
	// cookiePart is the number of bytes at the start or end of a word that are compared with the cookies. If they occur in a cookie, the
	// whole word is hidden.
	cookiePart = 6
)

var (
	cookieValue = regexp.MustCompile(`=[^;]*`)
	cookieLine  = regexp.MustCompile(`(?i)(cookies?"? ?: ?).+`)
	// longWord matches the words that hideCookies examines. A word of up to three characters would often occur in a cookie by chance, so
	// it matches only after "=".
	longWord = regexp.MustCompile(`[\pL\d]{4,}|=\w{1,3}\b`)
)

// cookieURL returns the URL that selects a request's cookies. As in curl, a Host header replaces the host.
func cookieURL(req *http.Request) *url.URL {
	u := *req.URL
	u.Host = cmp.Or(req.Host, u.Host)
	return &u
}

// storeCookies keeps the cookies of a redirect. net/http drops or changes some names and values, such as JSON, which browsers return
// unchanged. So storeCookies takes the name and the value itself, and lets net/http parse only the attributes.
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

// hideCookies removes cookies from a short text. It compares words, because a target may repeat a value in part or with escapes.
func (a *attempt) hideCookies(text string) string {
	values := strings.Join(a.cookies, ";")
	return longWord.ReplaceAllStringFunc(cookieLine.ReplaceAllString(text, "$1*"), func(word string) string {
		size := min(len(word), cookiePart)
		inCookie := strings.Contains(values, word[:size]) || strings.Contains(values, word[len(word)-size:])
		// A cookie often contains the target's URL. The host stays visible, because messages must be able to name it.
		if inCookie && !strings.Contains("https "+a.target.Host, word) {
			return "*"
		}
		return word
	})
}
