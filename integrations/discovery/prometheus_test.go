package discovery

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/integrations/discovery/targetlist"
)

func TestTargetsShareACheckByLabelsAndHandler(t *testing.T) {
	first := file(t, "a.json", `[{"targets": ["b:1", "a:1", "a:1", "icmp://a", "https://a", "http://a/?u=tcp://b"], "labels": {"a": "1"}}]`)
	second := file(t, "b.yml", `[{targets: ["c:1"], labels: {a: 1, __meta_x: y, empty: ""}}, {targets: ["[::1]:1"], labels: {a: "x y"}}]`)
	dryRun(t, "file", first, second).
		want(t, 0, []string{"http://a/?u=tcp://b https://a", "icmp://a", "tcp://[::1]:1", "tcp://a:1 tcp://b:1 tcp://c:1"})
	dryRun(t, "file", file(t, "a.yml", `- targets: ["::1"]`), "--scheme=icmp").want(t, 0, []string{"icmp://[::1]"})
}

// A new name would delete the history of all users' checks.
func TestTheNameOfASetNeverChanges(t *testing.T) {
	if got := dryRun(t, "file", file(t, "a.yml", `- {targets: ["a:1"], labels: {a: b}}`)).only(t).Name; got != "s.11046ddc3a36df39" {
		t.Errorf("got %s", got)
	}
}

func TestAnInvalidTargetIsLoggedWithoutCredentialsAndTheOthersStay(t *testing.T) {
	p := dryRun(t, "file", file(t, "a.yml", `- targets: ["a:1", no-port, "", "https://me:hunter2@b/", "c/?key=hunter2"]`))
	p.want(t, 1, []string{"tcp://a:1"}, "a.yml", "no-port", "user or password")
	if strings.Contains(p.log, "hunter2") {
		t.Error(p.log)
	}
}

// The rows are what Prometheus 3.16.0 does.
func TestHTTPNeedsStatus200AndJSON(t *testing.T) {
	const list = `[{"targets": ["a:1"]}]`
	for _, tc := range []struct {
		code                    int
		contentType, body, want string
	}{
		{200, "application/json", list, ""},
		{200, "application/json; charset=UTF-8", list, ""},
		{200, "application/json; charset=UTF-8; a=b", list, "Content-Type"},
		{200, "text/plain", list, "Content-Type"},
		{200, "application/json", "", "unexpected end"},
		{200, "application/json", "- targets: [a]", "invalid character"},
		{204, "application/json", "", "204"},
		{404, "application/json", "[]", "404"},
		{500, "application/json", "[]", "500"},
		{0, "", "", "EOF"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, password, _ := r.BasicAuth()
			if got := password + r.Header.Get("Accept") + r.Header.Get("X-Prometheus-Refresh-Interval-Seconds"); got != "hunter2application/json30" {
				t.Errorf("got the headers %v", r.Header)
			}
			if tc.code == 0 {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Content-Type", tc.contentType)
			w.WriteHeader(tc.code)
			fmt.Fprint(w, tc.body)
		}))
		p := dryRun(t, "http", "http://me:hunter2@"+server.Listener.Addr().String()+"/hunter2?key=hunter2")
		server.Close()
		if tc.want == "" {
			p.want(t, 0, []string{"tcp://a:1"})
		} else {
			p.want(t, 1, nil, tc.want)
		}
		if strings.Contains(p.log, "hunter2") {
			t.Error(p.log)
		}
	}
}

func TestLabelsThatChooseWhatIsProbedAreNamedOrSelected(t *testing.T) {
	const a, b = "- {targets: [a:1], labels: {__param_module: a}}\n", "- {targets: [b:1], labels: {__param_module: b}}\n"
	const plain = "- {targets: [c:1], labels: {__meta_x: y, __tmp_x: y}}\n"
	run := func(text string, args ...string) preview {
		return dryRun(t, append([]string{"file", file(t, "a.yml", text)}, args...)...)
	}
	run(a+b).want(t, 1, []string{"tcp://a:1 tcp://b:1"}, `modules [\"a\" \"b\"] of __param_module`)
	run(a+plain).want(t, 1, []string{"tcp://a:1 tcp://c:1"}, "http_2xx")
	run(a).want(t, 0, []string{"tcp://a:1"}, "__param_module has no effect")
	for module, want := range map[string]string{"a": "tcp://a:1", "b": "tcp://b:1", "http_2xx": "tcp://c:1"} {
		p := run(a+b+plain, "--module", module)
		p.want(t, 0, []string{want})
		if p.log != "" {
			t.Error(p.log)
		}
	}
	for _, label := range []string{"__param_target", "__param_hostname", "__scheme__", "__metrics_path__", "__scrape_interval__"} {
		p := run("- {targets: [a:1], labels: {" + label + ": hunter2}}\n")
		p.want(t, 0, []string{"tcp://a:1"}, label)
		if strings.Contains(p.log, "hunter2") {
			t.Error(p.log)
		}
	}
}

func TestAModuleWithoutTargetsRemovesNothing(t *testing.T) {
	lists := []targetlist.List{{Groups: []*targetlist.Group{{Targets: []string{"a:1"}}}}}
	for module, want := range map[string]bool{"": true, "http_2xx": true, "misspelled": false} {
		r := newStory(t).newRound()
		r.groupTargets(lists, "tcp", module)
		if r.mayPrune() != want {
			t.Errorf("--module %q: want %v", module, want)
		}
	}
}

func TestTheLogHidesEachPartOfATargetThatMayBeACredential(t *testing.T) {
	for _, target := range []string{"http://me:TOKEN@a/?TOKEN", "http://a/?mail=a@b&token=TOKEN", "http://me:TOKEN?TOKEN@a/"} {
		if shown := credentials.ReplaceAllString(target, "…"); strings.Contains(shown, "TOKEN") {
			t.Errorf("%s is shown as %s", target, shown)
		}
	}
}
