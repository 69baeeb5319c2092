package discovery

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"
)

// listServer serves one target, and sends the credentials of each such request to a channel. It
// redirects to the parameter "to".
func listServer(t *testing.T) (address string, credentials chan string) {
	credentials = make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if to := r.FormValue("to"); to != "" {
			http.Redirect(w, r, to, http.StatusFound)
			return
		}
		credentials <- r.Header.Get("Authorization") + "|" + r.Referer()
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `[{"targets": ["a:1"]}]`)
	}))
	t.Cleanup(server.Close)
	return server.URL, credentials
}

func TestEachRoundReadsTheAuthorizationFile(t *testing.T) {
	address, credentials := listServer(t)
	name := file(t, "token", "")
	s := newStory(t)
	s.source = func(ctx context.Context, r *round) error {
		_, err := download(ctx, r, address, name)
		return err
	}
	for _, value := range []string{"Token first", "Bearer second"} {
		os.WriteFile(name, []byte(value+"\r\n"), 0o600)
		if s.round() == "failed" || <-credentials != value+"|" {
			t.Errorf("the server did not get %q", value)
		}
	}
}

func TestABadAuthorizationFileSendsNoRequestAndIsNotLogged(t *testing.T) {
	address, credentials := listServer(t)
	withUser := strings.Replace(address, "//", "//me:hunter2@", 1)
	for name, address := range map[string]string{
		file(t, "a", " \n"): address, file(t, "a", "Token\nhunter2"): address, file(t, "a", "Authorization: Token hunter2"): address,
		file(t, "a", strings.Repeat("hunter2", 3000)): address, t.TempDir(): address, "missing": address, file(t, "a", "hunter2"): withUser,
	} {
		p := dryRun(t, "http", address, "--authorization-file", name)
		p.want(t, 1, nil, "--authorization-file")
		if strings.Contains(p.log, "hunter2") || len(credentials) > 0 {
			t.Errorf("%d requests, and the log:\n%s", len(credentials), p.log)
		}
	}
}

// Go 1.26's client keeps the header Authorization at a redirect to another port of the host; see
// shouldCopyHeaderOnRedirect in net/http.
func TestCredentialsFollowOnlyARedirectToTheSameServer(t *testing.T) {
	address, own := listServer(t)
	otherPort, other := listServer(t)
	flag := "--authorization-file=" + file(t, "token", "Token hunter2")
	dryRun(t, "http", address+"/?to=/list", flag).want(t, 0, []string{"tcp://a:1"})
	dryRun(t, "http", address+"/?key=hunter2&to="+otherPort, flag).want(t, 0, []string{"tcp://a:1"})
	if toOwn, toOther := <-own, <-other; !strings.HasPrefix(toOwn, "Token hunter2|") || toOther != "|" {
		t.Errorf("the server got %q, and the other one %q", toOwn, toOther)
	}
	for redirect, want := range map[string]bool{
		"https://a https://A:443": true, "http://a https://a": true, "http://a:81 http://a:81": true,
		"https://a http://a": false, "https://a http://a:443": false, "https://a https://x.a": false, "http://a https://a:8443": false,
		"http://a:81 https://a": false,
	} {
		from, to, _ := strings.Cut(redirect, " ")
		first, _ := url.Parse(from)
		next, _ := url.Parse(to)
		if isSameServer(first, next) != want {
			t.Errorf("%s: want %v", redirect, want)
		}
	}
}
