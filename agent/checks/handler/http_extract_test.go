package handler

import (
	"io"
	"net/http"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

func TestExtractedValueHasTheFormThatABrowserSendsBack(t *testing.T) {
	t.Parallel()
	var got requestLog
	site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/start":
			w.Header()["Set-Cookie"] = []string{"early=1", "csrf=first", "gone=1", "api=2; Path=/api"}
			http.Redirect(w, r, "/form?code=a%2Fb&state=1", http.StatusFound)
		case "/form":
			w.Header()["Set-Cookie"] = []string{"csrf=second", "csrf=last; Path=/", "XSRF=a+b%3D", "odd=5%", "gone=deleted; Max-Age=0"}
			w.Header()["Link"] = []string{"</a>; rel=prev", "</b>; rel=next"}
			io.WriteString(w, `<html><script>s = "a&amp;b"</script><input value="a&#x2B;&quot;&amp;lt;"><a href="?a&copy=1&amp;b">x&lt;y</a>`)
		case "/plain":
			io.WriteString(w, "a&amp;b")
		default:
			got.record(page(""), "X-Value")(w, r)
		}
	})
	extracting := func(url string, e check.Extraction) testCheck {
		e.Name = "V"
		return withSteps(site+"/api", sending("X-Value", "$(V)"), check.Step{Name: "x", URL: url, Extract: []check.Extraction{e}})
	}
	for e, want := range map[check.Extraction]string{
		{Cookie: "early"}: "1",
		{Cookie: "api"}:   "2",
		{Cookie: "csrf"}:  "last",
		{Cookie: "XSRF"}:  "a+b=",
		{Cookie: "odd"}:   "5%",
		{Header: "set-cookie", Regexp: "^early=([^;]+)"}: "1",
		{Header: "set-cookie", Regexp: "^csrf=([^;]+)"}:  "last",
		{Header: "set-cookie", Regexp: "^XSRF=([^;]+)"}:  "a+b%3D",
		{Header: "Link", Regexp: "<(.*)>; rel=next"}:     "/b",
		{Header: "Location", Regexp: "code=([^&]+)"}:     "a/b",
		{Header: "Location"}:                             "/form?code=a%2Fb&state=1",
		{Regexp: `value="(.*?)"`}:                        `a+"&lt;`,
		{Regexp: `href="(.*?)"`}:                         "?a&copy=1&b",
		{Regexp: `>(x.*y)<`}:                             "x<y",
		{Regexp: `x&lt.*`}:                               "x&lt;y</a>",
		{Regexp: `s = "(.*?)"`}:                          "a&amp;b",
	} {
		extracting("/start", e).want(t, "ok: status 200")
		got.want(t, "/api "+want)
	}
	extracting("/plain", check.Extraction{Regexp: ".+"}).want(t, "ok: status 200")
	got.want(t, "/api a&amp;b")
	extracting("/start", check.Extraction{Cookie: "gone"}).want(t, "Content: …found no value for the cookie gone…")
}
