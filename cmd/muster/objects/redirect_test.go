package objects

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestCommandsWarnOfAPassFromAnotherHostUntilTheAdviceIsFollowed(t *testing.T) {
	t.Parallel()
	s, _, _ := checkShell(t)
	var login string
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			http.Redirect(w, r, login+"?state=opensesame", http.StatusFound)
		} else {
			io.WriteString(w, "Welcome")
		}
	}))
	login = "http://" + server.Listener.Addr().String() + "/login"
	server.Start()
	defer server.Close()
	url := strings.Replace(server.URL, "127.0.0.1", "localhost", 1) + "/"
	note := `\(after a redirect to ` + login + `\)`
	warning := `[Ww]arning: ` + url + ` passes only after a redirect to ` + login + `\. .*--keyword.*followRedirects: false\.\n`

	s.shows("create check shop --try "+url, `^TIME.*\n(.*success.*`+note+`.*\n){3}`+warning+`exit 0`)
	s.shows("create check shop --period 1s "+url, `^check/shop created: Up .*`+note+`\n`+warning+`exit 0`)
	s.shows("why check/shop", `is Up: 3 of 3 nodes pass `+note+`(?s:.*)`+warning)
	s.shows("probe now check/shop", warning)
	s.shows("get targets shop -o json", `"lastUrl": "`+login+`"`)

	for name, flags := range map[string]string{"keyword": "--keyword Welcome", "status": "--status 302"} {
		create := "create check " + name + " --period 1s " + url + " " + flags
		for _, command := range []string{create + " --try", create, "why check/" + name} {
			if a := s.run(strings.Fields(command)...); a.status != 0 || strings.Contains(a.stdout+a.stderr, "passes only") {
				t.Errorf("muster %s: got %+v, want no warning", command, a)
			}
		}
	}
}
