package cluster

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/agent/checks/database/databasetest"
)

// recipeShop returns the site that docs/guides/recipes.md checks. Each page needs exactly the
// credentials of its recipe.
func recipeShop() http.Handler {
	const password = "pa$$&word"
	csrf, session, token := rand.Text()+"+/=", rand.Text(), rand.Text()
	site := http.NewServeMux()
	guard := func(pattern string, allows func(*http.Request) bool, respond func(http.ResponseWriter)) {
		site.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if allows(r) {
				respond(w)
			} else {
				w.WriteHeader(http.StatusUnauthorized)
			}
		})
	}
	anyone := func(*http.Request) bool { return true }
	text := func(body string) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) { fmt.Fprint(w, body) }
	}
	guard("/{$}", anyone, text("Shop"))
	guard("/cart", anyone, text("Cart"))
	guard("/api/health", func(r *http.Request) bool { return slices.Contains([]string{"k3y", "n3w"}, r.Header.Get("X-Api-Key")) }, text("ok"))
	guard("/admin", func(r *http.Request) bool {
		user, given, _ := r.BasicAuth()
		return user == "monitor" && given == password
	}, text("ok"))
	guard("POST /token", func(r *http.Request) bool {
		id, secret, _ := r.BasicAuth()
		return id == "muster" && secret == url.QueryEscape("a+/=") && r.FormValue("scope") == "invoices.read"
	}, text(`{"access_token": "`+token+`", "token_type": "Bearer"}`))
	guard("/api/invoices", func(r *http.Request) bool { return r.Header.Get("Authorization") == "Bearer "+token }, text("[]"))
	guard("POST /api/login", func(r *http.Request) bool {
		var login struct{ Password string }
		return json.NewDecoder(r.Body).Decode(&login) == nil && login.Password == password
	}, text(`{"token": "`+session+`"}`))
	guard("/api/me", func(r *http.Request) bool { return r.Header.Get("Authorization") == "Bearer "+session }, text("{}"))
	guard("GET /login", anyone, text(`<input name="csrf" value="`+csrf+`">`))
	guard("POST /login", func(r *http.Request) bool {
		return r.FormValue("password") == password && r.FormValue("csrf") == csrf
	}, func(w http.ResponseWriter) { w.Header().Set("Set-Cookie", "session="+session) })
	guard("/orders", func(r *http.Request) bool { return r.Header.Get("Cookie") == "session="+session }, text("Your orders"))
	return site
}

func TestEachRecipeGivesACheckThatIsUp(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "18473")
	if !s.installed("test -x /usr/lib/nagios/plugins/check_disk") {
		t.Skip("the monitoring plugins are not installed")
	}
	site := recipeShop()
	var backendIsDown atomic.Bool
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isLogin := strings.HasSuffix(r.URL.Path, "/login") || r.URL.Path == "/token"
		if backendIsDown.Load() && !isLogin {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		site.ServeHTTP(w, r)
	}))
	defer shop.Close()
	s.run("install /dev/stdin systemctl <<'EOF'\n" + fakeSystemctl + "EOF")
	processName, process := startNamedProcess(t, s.dir)
	container := httptest.NewServer(nil)
	defer container.Close()
	local := strings.NewReplacer(
		"sudo ", "",
		recipePlugins, s.dir+"/plugins",
		"systemctl", s.dir+"/systemctl",
		"haproxy", processName,
		"3000", strings.TrimPrefix(container.URL, "http://127.0.0.1:"),
		"Command}", "Command}\n  failureThreshold: 1\n  periodSeconds: 5",
		"https://shop.example.test", shop.URL,
		"127.0.0.1:9100", shop.Listener.Addr().String(),
		"db.example.test:5432", databasetest.Postgres(t, nil).Address,
		"cache.example.test:6379", databasetest.Redis(t, nil).Address,
		"s3cret", databasetest.Password,
		// The disk of this machine may be nearly full.
		"-w, 20%, -c, 10%", "-w, 0.2%, -c, 0.1%",
		"-W, 20%, -K, 10%", "-W, 0.2%, -K, 0.1%",
	)
	var disk string
	for _, e := range readExamples(t, "docs/guides/recipes.md", s.port) {
		switch line := local.Replace(e.command); {
		case strings.HasPrefix(line, "muster dev"):
			s.startDev(line)
		case strings.HasPrefix(line, "muster loadtest"):
			s.check(example{command: line + " --duration 1s --warmup 1s --targets 50", output: e.output})
		case strings.HasPrefix(line, "muster get"):
			s.eventually("this output:\n"+e.output, func() bool { return shows(s.run(line), local.Replace(e.output)) })
		default:
			if strings.Contains(line, "check_disk") {
				disk = line
			}
			s.check(example{command: line, output: local.Replace(e.output)})
		}
	}
	verdicts := func() string { return s.run(`muster get checks | awk 'NR > 1 { printf "%s=%s ", $1, $2 }'`) }
	const want = "admin=Up api=Up disk=Up exporter=Up home=Up invoices=Up orders=Up port=Up postgres=Up process=Up profile=Up " +
		"redis=Up reports=Up unit=Up"
	s.eventually(want, func() bool { return verdicts() == want })

	wantFailures := func(cause string, checks ...string) {
		for _, name := range checks {
			s.eventually(name+" fails with "+cause, func() bool {
				attempts := s.run("muster probe now check/" + name + " 2>&1 || true")
				return strings.Contains(attempts, " failure ") && strings.Contains(attempts, cause)
			})
		}
	}
	t.Log("only the shop's logins still work, and then the shop stops")
	backendIsDown.Store(true)
	wantFailures("502", "admin", "api", "home", "invoices", "orders", "profile", "reports")
	shop.Close()
	wantFailures("refused", "exporter", "invoices", "orders")

	t.Log("the unit, the process and the container stop, and every disk counts as full")
	s.run("touch systemctl.stopped")
	if err := process.Kill(); err != nil {
		t.Fatal(err)
	}
	container.Close()
	s.run(strings.NewReplacer("-w, 0.2%, -c, 0.1%", "-w, 100%, -c, 100%", "spec:", "spec:\n  failureThreshold: 1").Replace(disk))
	for name, state := range map[string]string{"disk": "DISK CRITICAL", "unit": "inactive", "process": "stopped", "port": "closed"} {
		s.eventually(name+" is Down on three nodes", func() bool {
			targets := s.run("muster get targets " + name)
			return strings.Count(targets, " Down ") == 3 && strings.Count(targets, state) == 3
		})
	}
}
