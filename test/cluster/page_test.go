package cluster

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// markup is text from strangers. If the page took it for HTML, it would have an element with the ID
// "injected".
const markup = `<b id="injected">bold</b>`

// watchedCluster is three coordinators and four nodes with a web server to check, and a browser
// that has the page open.
type watchedCluster struct {
	*localGroup
	tab *tab
	// link has the token, and base is the same URL without it.
	link, base string
	site       string
	broken     *atomic.Bool
	inbox      *inbox
}

// startPage runs "muster ui" with a viewer's credentials, and returns the link that it prints.
func (c *Cluster) startPage(name string, flags ...string) (link string) {
	c.t.Helper()
	credentials := filepath.Join(c.Dir, "viewer")
	if _, err := os.Stat(credentials); err != nil {
		c.Muster("config", "export", "--role", "viewer", credentials)
	}
	os.Remove(filepath.Join(c.Dir, name+".log"))
	p := c.start(name, append([]string{"ui", "--config", filepath.Join(credentials, "client.yaml"), "--listen", "127.0.0.1:0"}, flags...)...)
	c.Eventually(time.Minute, "muster ui prints its link", func() bool {
		link = regexp.MustCompile(`(?m)^http.*\n`).FindString(tail(p.Log))
		return link != ""
	})
	return strings.TrimSpace(link)
}

// The steps share one cluster and one tab. With MUSTER_SCREENSHOTS=DIR, the test writes pictures of
// all views to DIR.
// It runs alone, because the browser would take the CPU from other tests.
func TestPageSaysWhatIsWrongAndWhy(t *testing.T) {
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	b := startBrowser(t)
	w := &watchedCluster{localGroup: g, broken: &atomic.Bool{}, inbox: &inbox{}}
	var inner atomic.Pointer[url.URL]
	outside := http.NewServeMux() // a receiver, and the page's address in alerts
	outside.Handle("/hook", w.inbox)
	outside.Handle("/muster/", http.StripPrefix("/muster", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(inner.Load()) }, ErrorLog: log.New(io.Discard, "", 0),
	}))
	server := httptest.NewServer(outside)
	defer server.Close()
	g.startFirst("--check-history-step", "2s", "--webhook", server.URL+"/hook", "--external-url", server.URL+"/muster/")
	w.link = g.startPage("page", "--title", "production", "--token-file", filepath.Join(g.Dir, "token"))
	w.base, _, _ = strings.Cut(w.link, "?")
	address, _ := url.Parse(w.base)
	inner.Store(address)
	w.tab = b.newTab(w.link)
	site := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/shop" && w.broken.Load(), r.URL.Path == "/broken":
			out.WriteHeader(http.StatusServiceUnavailable)
		case r.URL.Path == "/slow":
			time.Sleep(300 * time.Millisecond)
		}
	}))
	defer site.Close()
	w.site = site.URL

	for _, step := range []struct {
		name string
		test func(*testing.T, *watchedCluster)
	}{
		{"an empty cluster says how to begin", testEmptyPage},
		{"a healthy cluster has no problems", testHealthyPage},
		{"the keyboard reaches the filter and a pod, and an update keeps the focus", testPageWithKeyboard},
		{"it works behind a proxy below a path", testPageBehindProxy},
		{"the first screen has every problem of thirty checks, and healthy groups are folded", testGroupsOnPage},
		{"an alert's link shows the outage, also after an edit of the URL", testAlertLink},
		{"faults show without a reload", testLivePage},
		{"the plot still shows the outage after the takeover", testPlotAfterTakeover},
		{"ten kinds of trouble are explained", testTroubledPage},
		{"the paths of the nodes join and end in one picture", testPathsOnPage},
		{"markup appears as text", testMarkupOnPage},
		{"the public page reveals only names, verdicts and public notices", testPublicPage},
		{"old data is marked, and the page recovers", testStalePage},
	} {
		completed := false
		t.Run(step.name, func(t *testing.T) {
			sub := *w
			sub.localGroup, sub.tab = &localGroup{g.in(t), g.listen, g.admin}, w.tab.in(t)
			step.test(t, &sub)
			sub.tab.mustHaveCleanConsole()
			completed = true
		})
		if !completed {
			return
		}
	}
}

// inspect opens views, given as pairs of a name and a URL. It checks that each fits the window and
// is accessible.
func (w *watchedCluster) inspect(state string, views ...string) {
	w.t.Helper()
	dir := os.Getenv("MUSTER_SCREENSHOTS")
	for i, view := range slices.Collect(slices.Chunk(views, 2)) {
		w.tab.open(view[1])
		for j, look := range []struct {
			width  int
			scheme string
		}{{1366, "light"}, {360, "dark"}, {1366, "dark"}, {360, "light"}} {
			if dir == "" && !soak(w.t) && (!slices.Contains([]string{"trouble", "groups", "paths"}, state) || j != i%2) {
				continue // axe-core needs much CPU time
			}
			w.tab.resize(look.width, look.scheme)
			name := fmt.Sprintf("%s-%s-%d-%s", state, view[0], look.width, look.scheme)
			if dir != "" {
				w.tab.picture(filepath.Join(dir, name+".png"))
			}
			if width := eval[int](w.tab, "document.documentElement.scrollWidth"); width > look.width {
				w.t.Errorf("%s is %d pixels wide", name, width)
			}
			for _, violation := range w.tab.violations() {
				w.t.Errorf("%s: %s", name, violation)
			}
		}
	}
	w.tab.resize(1366, "light")
}

func (w *watchedCluster) lists() []string {
	return []string{
		"overview", w.base, "checks", w.base + "checks", "nodes", w.base + "nodes", "pods", w.base + "pods", "failovers", w.base + "failovers",
		"places", w.base + "places", "outages", w.base + "outages", "alerts", w.base + "alerts", "report", w.base + "report",
		"troubles", w.base + "troubles",
	}
}

func (w *watchedCluster) targetURL(check, target string) string {
	return w.base + "target?" + url.Values{"name": {check}, "target": {target}}.Encode()
}

func testEmptyPage(t *testing.T, w *watchedCluster) {
	w.tab.await("There are no checks or pods yet", "muster create check", "No node has joined", "!Pods", "!Failovers")
	if address := eval[string](w.tab, "location.href"); address != w.base {
		t.Errorf("the address bar has %s, want no token", address)
	}
	w.inspect("empty", w.lists()...)
}

// shellPod returns a pod that runs a script. The fields of its container and of its spec are in
// flow style, and end with a comma.
func shellPod(name, script, container, spec string) string {
	return fmt.Sprintf("---\napiVersion: v1\nkind: Pod\nmetadata: {name: %s}\n"+
		"spec: {%s terminationGracePeriodSeconds: 1, containers: [{%s name: main, command: [sh, -c, %q]}]}\n",
		name, spec, container, script)
}

// serveTLS starts a web server whose certificate expires after the given time.
func (w *watchedCluster) serveTLS(left time.Duration) string {
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(left)}
	der, err := x509.CreateCertificate(nil, template, template, public, key)
	w.noError(err)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	w.tab.browser.t.Cleanup(server.Close) // later steps need it too
	return server.URL + "/"
}

// These are fields of a check.
const often, anyCertificate = "periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2, ", "tlsConfig: {insecureSkipVerify: true},"

func testHealthyPage(_ *testing.T, w *watchedCluster) {
	for i := range 4 {
		w.StartAgent(nodeName(i))
	}
	w.growToThree()
	w.await("four nodes are Ready", func() bool { return len(w.ReadyNodes()) == 4 })
	secure := w.serveTLS(80 * day)
	w.Apply(checkManifest("shop", often, w.site+"/shop") + checkManifest("api", often+anyCertificate, secure) +
		checkManifest("cdn", often, w.site+"/eu", w.site+"/us") + `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 6
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: main, command: [sleep, infinity]}]}
` + shellPod("db", "echo ready to accept connections; exec sleep infinity",
		`readinessProbe: {exec: {command: ["true"]}, periodSeconds: 2},`,
		"affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: "+
			"{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-4]}]}}]}},"))
	w.Muster("label", "check", "shop", "api", "public=true")
	w.tab.open(w.base)
	w.tab.await("Nothing is wrong", "4 Up", "4 Ready", "Targets by place")
	w.tab.open(w.base + "nodes")
	w.tab.await("coordinator-3", "The quorum is safe", "% of ")
	w.tab.open(w.base + "pods")
	w.tab.await("7 Ready", "deployment/web 6 Ready", "readiness")
	w.tab.open(w.targetURL("api", secure))
	w.tab.await("3 of 3 nodes pass", "certificate has 79 days", "tls ", "public=true", "The status is 2xx", "never down")
	w.tab.awaitTrue(`document.querySelectorAll(".lane svg:has(rect.ok)").length === 3`)
	w.tab.open(w.base + "pod?name=db")
	w.tab.await("readiness of main", "exec true", "ready to accept connections", "Started")
	w.inspect("healthy", append(w.lists(),
		"target", w.targetURL("api", secure), "pod", w.base+"pod?name=db", "node", w.base+"node?name=node-4")...)
}

func testPageWithKeyboard(t *testing.T, w *watchedCluster) {
	tabTo := func(selector string) {
		t.Helper()
		for n := 0; !eval[bool](w.tab, fmt.Sprintf("document.activeElement.matches(%q)", selector)); n++ {
			w.tab.press("Tab")
			if n > 30 {
				t.Fatalf("the key Tab does not reach %s", selector)
			}
		}
	}
	w.tab.open(w.base + "pods")
	tabTo("#filter")
	w.tab.call("Input.insertText", object{"text": "NODE-4"}, nil) // a pod's name is no good filter: any random suffix may contain "db"
	w.Muster("scale", "deployment", "web", "--replicas", "7")
	w.tab.await("8 Ready")
	if typed := eval[string](w.tab, "document.activeElement.value"); typed != "NODE-4" {
		t.Errorf("after an update, the focused field has %q", typed)
	}
	w.tab.press("Enter")
	w.tab.await("Restarts", "!node-1")
	tabTo("td a[href*='name=db']")
	w.tab.press("Enter")
	w.tab.await("Pod db", "End of the log")
}

func testPageBehindProxy(_ *testing.T, w *watchedCluster) {
	inner, _ := url.Parse(w.base)
	proxy := httptest.NewServer(http.StripPrefix("/ops/muster", httputil.NewSingleHostReverseProxy(inner)))
	defer proxy.Close()
	w.tab.open("about:blank")
	w.tab.call("Network.clearBrowserCookies", nil, nil)
	w.tab.open(strings.Replace(w.link, w.base, proxy.URL+"/ops/muster/", 1))
	w.tab.open(eval[string](w.tab, `document.querySelector(".cells a").href`))
	w.tab.awaitTrue(`document.querySelector("#plot canvas") !== null`)
	w.tab.open(w.link)
}

func testGroupsOnPage(t *testing.T, w *watchedCluster) {
	w.Muster("label", "check", "shop", "api", "cdn", "group=Shop")
	groups := []string{"Databases", "Network", "Office", "Tools", "Databases", "Databases", "Shop"} // their sizes differ
	manifests := ""
	for i := range 27 {
		meta := fmt.Sprintf("many-%d, labels: {many: x, group: %s}, annotations: {muster.dev/display-name: Service %[1]d}", i, groups[i%7])
		manifests += checkManifest(meta, often+"alert: false,", w.site+[]string{"/broken", "/"}[min(i/3, 1)])
	}
	w.Apply(manifests)
	w.tab.open(w.base)
	w.tab.await("3 of 31 targets are down", "Service 2 3 of 3 nodes fail: got 503", "Databases 1 Down 11 Up", "Shop 7 Up",
		"!Unknown", "!Warning")
	visible := eval[int](w.tab, `[...document.querySelectorAll(".problems tbody tr")]
		.filter(e => e.getBoundingClientRect().bottom <= innerHeight).length`)
	folded := eval[int](w.tab, `document.querySelectorAll(".groups > :not([open])").length`)
	if reasons := strings.Count(w.tab.text(), "got 503"); visible != 3 || folded != 2 || reasons != 3 {
		t.Errorf("the first screen has %d problems, and the page has %d folded groups and %d reasons", visible, folded, reasons)
	}
	w.inspect("groups", "overview", w.base, "checks", w.base+"checks")

	w.tab.open(w.base)
	eval[any](w.tab, `document.querySelector("#group-Tools summary").click()`)
	w.Muster("delete", "check", "many-3")
	w.tab.await("3 of 30 targets are down")
	const staysOpen = `document.getElementById("group-Tools").open`
	w.tab.awaitTrue(staysOpen)
	w.tab.open(w.base)
	w.tab.awaitTrue(staysOpen)
	w.Muster("delete", "checks", "-l", "many")
}

func testAlertLink(_ *testing.T, w *watchedCluster) {
	w.Apply(checkManifest("mail", often+"alertAfterSeconds: 0,", w.site+"/broken"))
	w.await("an alert has a link", func() bool { return w.alertLink() != "" })
	w.tab.open(w.alertLink())
	w.tab.await("Down · mail", "got 503", "so far")
	w.tab.awaitTrue(`document.querySelector("link[rel=icon]").href.endsWith("failing.svg")`)
	w.tab.awaitTrue(`JSON.parse(plot.dataset.plot).Points?.length > 1`) // one interval is finished, and has only failures
	w.Apply(checkManifest("mail", often, w.site+"/health"))
	w.tab.await("Up · mail", "/health", "the URL was changed", "highest mean")
	w.tab.awaitTrue(`JSON.parse(plot.dataset.plot).Points.filter(([, , mean]) => mean).length > 2`) // so the failures are stored
}

// alertLink returns the link of the first alert about the check "mail", or "".
func (w *watchedCluster) alertLink() string {
	for _, body := range w.inbox.bodies("") {
		var message struct {
			Alerts []struct{ GeneratorURL string }
		}
		w.noError(json.Unmarshal([]byte(body), &message))
		for _, a := range message.Alerts {
			if strings.Contains(a.GeneratorURL, "name=mail") {
				return a.GeneratorURL
			}
		}
	}
	return ""
}

func testPlotAfterTakeover(_ *testing.T, w *watchedCluster) {
	w.tab.open(w.alertLink())
	w.tab.await("Up · mail", "/health", "down for", "got 503")
	w.tab.awaitTrue(`(({Points, Outages, Edits}) => Outages?.length === 1 && Edits?.length === 1 &&
		Points?.some(([start, , mean, , failed]) => start < Edits[0] && !mean && failed === 1))(JSON.parse(plot.dataset.plot))`)
	// Only an outage is red at half the height.
	w.tab.awaitTrue(`(canvas => canvas?.getContext("2d").getImageData(0, canvas.height / 2 | 0, canvas.width, 1).data
		.some((red, i, pixels) => i % 4 === 0 && red > pixels[i + 2] + 20))(document.querySelector("#plot canvas"))`)
	eval[any](w.tab, `plot.scrollIntoView({block: "center"})`)
	middle := eval[[2]float64](w.tab, `(r => [r.x + r.width / 2, r.y + r.height / 2])(plot.getBoundingClientRect())`)
	w.tab.call("Input.dispatchMouseEvent", object{"type": "mouseMoved", "x": middle[0], "y": middle[1]}, nil)
	w.tab.awaitTrue(`/mean|failed|no data/.test(document.querySelector(".tip").textContent)`)
	w.inspect("edited", "target", w.alertLink())
	w.tab.open(w.base + "outages?range=7d")
	w.tab.await("mail " + w.site + "/broken got 503")
	w.Muster("delete", "check", "mail")
}

func testLivePage(t *testing.T, w *watchedCluster) {
	w.tab.open(w.base)
	eval[any](w.tab, "window.sameDocument = true")
	shows := func(fault string, inAPI func() bool, texts ...string) {
		t.Helper()
		for start := time.Now(); !inAPI(); time.Sleep(20 * time.Millisecond) {
			if time.Since(start) > time.Minute {
				t.Fatalf("%s: the API does not show it", fault)
			}
		}
		took := w.tab.await(texts...)
		t.Logf("%s: on the page %v after the API", fault, took.Round(time.Millisecond))
		if took > pick(t, 20*time.Second, 2*time.Second) {
			t.Error("that is too late")
		}
	}
	w.broken.Store(true)
	shows("a target fails", func() bool {
		return pollCall(w.api.Checks.GetCheck, &musterv1.GetCheckRequest{Name: "shop"}).GetCheck().GetStatus().GetDown() == 1
	}, "1 of 5 targets is down", "got 503")

	w.KillMachine("node-4")
	shows("a node dies", func() bool {
		node := pollCall(w.api.Nodes.GetNode, &musterv1.GetNodeRequest{Name: "node-4"}).GetNode()
		return node.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_LOST
	}, "1 of 4 nodes is lost", "node node-4")
	w.tab.await("from node-4 (Lost) to node-", "Pods: 8 Ready", "!not ready yet")

	leader, _, _ := w.roles()
	w.kill(leader)
	next := ""
	shows("the leader is killed", func() bool {
		for _, c := range w.coordinators().GetCoordinators() {
			if c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER {
				next = c.GetName()
			}
		}
		return next != "" && next != coordinatorName(leader)
	}, "1 of 3 coordinators is unreachable", "coordinator "+coordinatorName(leader), "AT RISK", "!The data below is old")
	if !eval[bool](w.tab, "window.sameDocument === true") {
		t.Error("the page was loaded again")
	}
	w.tab.open(w.base + "nodes")
	w.tab.await("Leader " + next)
}

func testTroubledPage(_ *testing.T, w *watchedCluster) {
	w.Apply(checkManifest("search", often+"warnAfter: 100ms,", w.site+"/slow") +
		checkManifest("login", often+anyCertificate, w.serveTLS(5*day)) +
		checkManifest("replicas", often, "tcp://127.0.0.1:1", "tcp://127.0.0.2:1", "tcp://127.0.0.3:1") +
		checkManifest("office", often+"from: {nodeSelector: {site: office}},", w.site+"/printer") +
		shellPod("worker", "echo '"+markup+" cannot open the queue'; exit 3", "", "") +
		shellPod("cache", "exec sleep infinity", fmt.Sprintf("readinessProbe: {exec: {command: [sh, -c, %q]}, periodSeconds: 2},",
			"echo '"+markup+" still warming up'; exit 1"), "") +
		shellPod("training", "true", "", "nodeSelector: {gpu: 'true'},") +
		shellPod("migration", "echo column exists already; exit 1", "", "restartPolicy: Never,"))
	w.tab.open(w.base)
	w.tab.await("coordinators is unreachable", "nodes is lost", "4 of 10 targets are down", "got 503", "and 2 more of check replicas",
		"connection refused", "search took", "certificate expires", "office", "CrashLoopBackOff", "code 3", "still warming up",
		"Unschedulable", "nodeSelector", "pod migration")
	w.tab.awaitTrue(`["shop", "office", "api", "search"].map(name => document.querySelector(".cells [href*='name=" + name + "&'] .marks")
		.lastChild.className).join() === "failing,unknown,ok,warning"`)
	w.tab.open(w.base + "nodes")
	w.tab.await("failing vote")
	w.tab.open(w.base + "places")
	w.tab.await("node-4 Lost", "fails: 503")
	w.tab.open(w.base + "troubles?q=node%3Dnode-4")
	w.tab.await("node/node-4", "deployment/web")
	w.tab.open(w.base + "failovers")
	w.tab.await("db from node-4", "class fenced fence detect ")
	w.inspect("trouble", append(w.lists(), "target", w.targetURL("shop", w.site+"/shop"), "pod", w.base+"pod?name=cache",
		"crashing-pod", w.base+"pod?name=worker", "node", w.base+"node?name=node-4")...)
}

func testMarkupOnPage(t *testing.T, w *watchedCluster) {
	for _, view := range []string{"", "pod?name=worker", "pod?name=cache", "pods?q=" + url.QueryEscape(markup)} {
		w.tab.open(w.base + view)
		w.tab.await(markup)
		time.Sleep(time.Second) // an update parses the text again
		if eval[bool](w.tab, `document.getElementById("injected") !== null`) {
			t.Errorf("%q has an element from a stranger", view)
		}
	}
}

func testPublicPage(t *testing.T, w *watchedCluster) {
	notice := func(name, selector, fields string) string {
		return fmt.Sprintf("---\napiVersion: muster.dev/v1\nkind: Notice\nmetadata: {name: %s}\n"+
			"spec: {type: Incident, selector: {matchLabels: {%s}}, %s}\n", name, selector, fields)
	}
	w.Muster("label", "check", "cdn", "team=cdn")
	w.Apply(notice("internal-a", "public: 'true'", "public: true, message: '"+markup+"'") +
		notice("internal-b", "public: 'true'", "message: internal text") + notice("internal-c", "team: cdn", "public: true, message: internal"))
	w.tab.open(w.base)
	w.tab.await(markup, "internal text", "notice/internal-c")
	logo := filepath.Join(w.Dir, "logo.svg")
	w.noError(os.WriteFile(logo, []byte(`<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"><circle r="9"/></svg>`), 0o600))
	link := w.startPage("public", "--public", "-l", "public=true", "--title", "Example Shop", "--logo", logo)
	w.Muster("pause", "check/api", "--for", "1h", "--reason", "internal")
	w.tab.open(link)
	w.tab.await("1 of 2 services is down", "shop", "api Maintenance until", "Incident since", markup, "so far")
	w.tab.awaitTrue(`document.querySelectorAll(".notice").length === 1 && !document.getElementById("injected") &&
		document.querySelector(".site img").naturalWidth === 9`)
	for _, path := range []string{"", "status.json", "feed.atom"} {
		body := eval[string](w.tab, fmt.Sprintf("fetch(%q).then(r => r.text())", link+path))
		for _, secret := range []string{"127.0.0.1", "node-", "got 503", "coordinator", "public=true", "cdn", "internal", markup} {
			if strings.Contains(body, secret) || !strings.Contains(body, "injected") {
				t.Errorf("%q has %q, or lacks the incident:\n%s", path, secret, body)
			}
		}
	}
	w.inspect("trouble", "public", link, "public-again", link) // the second view is checked on a phone
	w.Muster("label", "check", "shop", "public-")
	w.Muster("resume", "check/api")
	w.Muster("delete", "notice", "internal-a", "internal-b", "internal-c")
	w.tab.await("All services are up", "!shop", "!Incident")
	w.inspect("healthy", "public", link)
	w.tab.mustHaveCleanConsole()
	w.tab.open(link + "badge/api.svg")
	text := eval[string](w.tab, `[...document.querySelectorAll("text")].map(e => e.textContent).join()`)
	if !strings.HasPrefix(text, "api,Up 100% of ") {
		t.Errorf("the badge has %q", text)
	}
	w.tab.open(w.base)
	w.terminate("public")
	w.tab.consoleErrors() // a browser asks for the icon of a picture, and Chromium's viewer of pictures uses inline styles
}

func testStalePage(_ *testing.T, w *watchedCluster) {
	var running []int
	for i := range 3 {
		if p := w.Process(coordinatorName(i)); !p.exited() {
			running = append(running, p.Pid())
		}
	}
	w.signal(syscall.SIGSTOP, running...)
	w.tab.await("The coordinator can't be reached", "The data below is old", "got 503")
	w.inspect("stale", "overview", w.base)
	w.signal(syscall.SIGCONT, running...)
	w.tab.await("targets are down", "!The data below is old")
	w.tab.mustHaveCleanConsole()

	w.terminate("page")
	w.tab.await("The server of this page can't be reached", "The data below is old")
	address, _ := url.Parse(w.base)
	w.startPage("page", "--listen", address.Host, "--token-file", filepath.Join(w.Dir, "token"))
	w.tab.await("targets are down", "!The data below is old")
	w.tab.consoleErrors() // the browser logs each refused connection
}
