package cluster

import (
	"fmt"
	"io"
	"log"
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
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// phoneWidth is the width of a small phone, in CSS pixels.
const phoneWidth = 360

// onCall is a cluster with a chat, a web server to check, and a phone that reaches the page through
// a proxy below a path.
type onCall struct {
	*localGroup
	phone *tab
	chat  *inbox
	// page is the external URL of the page, site is that of the web server, and token belongs to
	// the responder ann.
	page, site, token string
	broken            atomic.Bool
}

// The steps share one cluster and one tab. With MUSTER_SCREENSHOTS=DIR, the test writes pictures of
// its views to DIR.
// A soak test adds a takeover after the acknowledgement. The test runs alone, because the browser
// would take the CPU from other tests.
func TestOnCallWithOnlyAPhone(t *testing.T) {
	o := &onCall{localGroup: newLocalGroup(t), chat: &inbox{}}
	o.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	b := startBrowser(t)
	var inner atomic.Pointer[url.URL]
	outside := http.NewServeMux()
	outside.Handle("/chat", o.chat)
	outside.HandleFunc("/site/{name}", func(w http.ResponseWriter, _ *http.Request) {
		if o.broken.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	outside.Handle("/muster/", http.StripPrefix("/muster", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(inner.Load()) }, ErrorLog: log.New(io.Discard, "", 0),
	}))
	server := httptest.NewServer(outside)
	t.Cleanup(server.Close)
	o.page = server.URL + "/muster/"
	o.site = server.URL + "/site/"
	o.startFirst("--notify", "generic+"+server.URL+"/chat", "--repeat-interval", "10s", "--external-url", o.page)
	o.StartAgent(nodeName(0))
	o.StartAgent(nodeName(1))
	address, err := url.Parse(o.startPage("page", "--title", "production"))
	o.noError(err)
	address.RawQuery = ""
	inner.Store(address)
	o.token = strings.TrimSpace(o.Muster("token", "create", "--api", "--role", "responder", "--name", "ann"))
	o.phone = b.newTab("about:blank")
	o.phone.resize(phoneWidth, "light")
	o.await("two nodes are Ready", func() bool { return len(o.ReadyNodes()) == 2 })

	t.Log("an empty cluster gets its first check")
	o.addFirstCheck()
	t.Log("an alert is acknowledged")
	o.acknowledgeAlert()
	t.Log("the other actions work, and the session ends with its token")
	o.useOtherActions()
}

func (o *onCall) addFirstCheck() {
	o.phone.open(o.page)
	o.signIn()
	o.phone.await("Add check")
	o.phone.fill("[name=url]", "ftp://shop")
	o.phone.tap("Try")
	o.phone.await("Enter a valid URL")
	o.phone.awaitTrue(`document.querySelector("[name=url][aria-invalid]").value === "ftp://shop"`)
	o.look("wrong-url")
	o.phone.fill("[name=url]", o.site+"shop")
	o.phone.tap("Try")
	o.phone.await("Passed node-1", "Passed node-2")
	o.phone.fill("[name=name]", "shop")
	o.phone.tap("Copy as YAML")
	o.phone.await("name: shop", "targets: - "+o.site+"shop")
	o.look("tried")
	o.Apply(eval[string](o.phone, `document.getElementById("yaml").textContent`))
	o.Muster("delete", "check", "shop")
	o.phone.tap("Save")
	o.phone.await("Up · shop")
	o.phone.tap("ann")
	o.look("account")
	o.phone.tap("Sign out")
	o.phone.await("Sign in to production")
}

func (o *onCall) acknowledgeAlert() {
	o.Apply(checkManifest("shop, labels: {public: x}", often+"alertAfterSeconds: 0,", o.site+"shop"))
	public := o.startPage("public", "--public", "-l", "public")
	o.broken.Store(true)
	link := ""
	o.await("the chat has an alert with a link", func() bool {
		link = regexp.MustCompile(regexp.QuoteMeta(o.page) + `\S*`).FindString(strings.Join(o.chat.bodies(""), "\n"))
		return link != ""
	})
	alerted := time.Now()
	o.phone.open(link)
	o.look("sign-in")
	o.signIn()
	o.phone.await("Down · shop", "got 503", "Acknowledge")
	o.phone.awaitTrue(`document.querySelector(".reason").getBoundingClientRect().bottom < 600`)
	o.phone.fill(".reason", "we are on it")
	// Another check goes down while the visitor types. Its reminders later show that those of shop
	// would have been due.
	o.Apply(checkManifest("other", often+"alertAfterSeconds: 0,", o.site+"other"))
	o.phone.await("2 of 2 targets are down")
	o.phone.awaitTrue(`document.activeElement.value === "we are on it"`)
	o.look("alert")
	o.phone.tap("Acknowledge")
	o.phone.await("Acknowledged by ann", "we are on it")
	o.look("acknowledged")
	heard := -1
	o.await("the chat hears who has taken it", func() bool {
		heard = slices.IndexFunc(o.chat.bodies(""), regexp.MustCompile(`(?s)ann has taken.*we are on it`).MatchString)
		return heard >= 0
	})

	awaitReminder := func(from int) {
		o.await("a reminder of the other check", func() bool { return strings.Contains(strings.Join(o.chat.bodies("")[from:], ""), "Reminder") })
		if later := strings.Join(o.chat.bodies("")[heard+1:], "\n"); strings.Contains(later, "shop") {
			o.t.Fatalf("after the acknowledgement, the chat got:\n%s", later)
		}
	}
	awaitReminder(heard)
	if soak(o.t) {
		leader := o.growToThree()
		// The test's own clients learn the new addresses with their next calls.
		o.Muster("get", "coordinators")
		o.await("the client knows three coordinators", func() bool { return len(o.coordinators().GetCoordinators()) == 3 })
		o.phone.open(o.page + "nodes")
		o.phone.await("The quorum is safe")
		o.phone.open(link)
		o.kill(leader)
		awaitReminder(len(o.chat.bodies("")))
		o.phone.await("Acknowledged by ann", "1 of 3 coordinators is unreachable", "!The data below is old")
	}
	o.phone.open(public)
	o.phone.await("1 service is down", "shop Down", "!Maintenance", "!Acknowledged")

	o.phone.open(link)
	o.phone.tap("Probe now")
	o.phone.await("Failed node-1", "Failed node-2")
	o.look("probed")
	o.phone.open(o.page + "alerts")
	o.look("alerts")
	o.phone.open(o.page)
	eval[any](o.phone, `document.querySelector("form:has([value='check=shop']) summary").click()`)
	o.look("overview")
	repaired := time.Now()
	o.broken.Store(false)
	var outages []*musterv1.Outage
	o.await("the outage ends", func() bool {
		outages = pollCall(o.api.Checks.ListOutages, &musterv1.ListOutagesRequest{Filter: &musterv1.CheckTargetFilter{Name: "shop"}}).GetOutages()
		return len(outages) > 0 && outages[0].GetEndTime() != nil
	})
	if len(outages) != 1 || outages[0].GetStartTime().AsTime().After(alerted) || outages[0].GetEndTime().AsTime().Before(repaired) {
		o.t.Errorf("want one outage that covers %v to %v, got %v", alerted, repaired, outages)
	}
	// The problem is over, but its form is open.
	o.phone.await("you are using one of its forms", "4 hours")
}

func (o *onCall) useOtherActions() {
	o.phone.call("Emulation.setTimezoneOverride", object{"timezoneId": "Asia/Kolkata"}, nil)
	o.phone.open(o.page + "node?name=node-1")
	o.phone.tap("Silence")
	o.phone.tap("Until 08:00")
	o.phone.await("Silenced by ann until", "08:00")
	o.phone.open(o.page + "alerts")
	o.phone.await("node=node-1")
	o.phone.tap("End silence")
	o.phone.await("Silences", "!node=node-1")

	o.phone.open(o.page + "incidents")
	o.phone.fill("#new-incident textarea", "Card payments fail.")
	o.phone.tap("All checks")
	o.phone.tap("Post incident")
	o.phone.await("Post update")
	o.phone.fill("textarea", "We have found the cause.")
	o.phone.tap("Post update")
	o.phone.await("Card payments fail.", "We have found the cause.")
	o.look("incidents")
	o.phone.tap("Resolve")
	o.phone.await("Past incidents", "!Post update")

	o.Muster("user", "revoke", "ann")
	if took := o.phone.await("Sign in to production", "revoked"); took > pick(o.t, 20*time.Second, 5*time.Second) {
		o.t.Errorf("the open page has ended %v after the revocation", took)
	}
	// The browser logs each response with an error status. Nothing else may be there, such as a
	// breach of the content policy.
	for _, text := range o.phone.consoleErrors() {
		if !strings.Contains(text, "the server responded with a status of 40") {
			o.t.Errorf("console: %s", text)
		}
	}
}

func (o *onCall) signIn() {
	o.t.Helper()
	o.phone.await("Sign in to production")
	o.phone.fill("#token", o.token)
	o.phone.tap("Sign in")
}

// look checks that the open view fits the window and is accessible, in both themes. A soak test
// also tries a desktop's size.
func (o *onCall) look(view string) {
	o.t.Helper()
	dir := os.Getenv("MUSTER_SCREENSHOTS")
	widths := []int{phoneWidth}
	if dir != "" || soak(o.t) {
		widths = []int{1366, phoneWidth}
	}
	for _, width := range widths {
		for _, scheme := range []string{"dark", "light"} {
			o.phone.resize(width, scheme)
			name := fmt.Sprintf("on-call-%s-%d-%s", view, width, scheme)
			if dir != "" {
				o.phone.picture(filepath.Join(dir, name+".png"))
			}
			if got := eval[int](o.phone, "document.documentElement.scrollWidth"); got > width {
				o.t.Errorf("%s is %d pixels wide", name, got)
			}
			for _, violation := range o.phone.violations() {
				o.t.Errorf("%s: %s", name, violation)
			}
		}
	}
}

// fill replaces the text of a field, as a user types it.
func (p *tab) fill(selector, text string) {
	p.t.Helper()
	p.awaitTrue(fmt.Sprintf(`document.readyState === "complete" && document.querySelector(%q) !== null`, selector))
	eval[any](p, fmt.Sprintf(`(field => { field.focus(); field.select(); })(document.querySelector(%q))`, selector))
	p.call("Input.insertText", object{"text": text}, nil)
}

// tap presses the middle of the first visible control with the given text. A control in a form must
// be high enough for a thumb.
func (p *tab) tap(text string) {
	p.t.Helper()
	find := fmt.Sprintf(`[...document.querySelectorAll("button, summary, label")].find(e => e.checkVisibility() && e.innerText.trim() === %q)`,
		text)
	p.awaitTrue(`document.readyState === "complete" && ` + find + " !== undefined")
	box := eval[struct {
		X, Y    float64
		IsSmall bool
	}](p, `(e => {
		e.scrollIntoView({block: "nearest"});
		const r = e.getBoundingClientRect();
		return {x: r.x + r.width / 2, y: r.y + r.height / 2, isSmall: e.closest("form") !== null && r.height < 44};
	})(`+find+`)`)
	if box.IsSmall {
		p.t.Errorf("%q is too small for a thumb", text)
	}
	for _, event := range []string{"mousePressed", "mouseReleased"} {
		p.call("Input.dispatchMouseEvent", object{"type": event, "x": box.X, "y": box.Y, "button": "left", "clickCount": 1}, nil)
	}
}
