package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
)

const (
	secondNameServer = "192.0.2.54"
	// atOnce makes one attempt decide a vote.
	atOnce = quickly + "failureThreshold: 1, "
)

// The cases have their own cluster, because they break the nodes' name servers.
func TestOnHostsChecksOfNamesAndAddresses(t *testing.T) {
	w := startWorld(t, worldConfig{nodes: 3, names: "192.0.2.7 pool.example.test split.example.test\n192.0.2.8 pool.example.test\n"})
	w.runOn(internet, "ip", "address", "add", secondNameServer, "dev", "lo")
	w.daemon(internet, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/", "--bind-interfaces",
		"--listen-address="+secondNameServer, "--host-record=split.example.test,pool.example.test,192.0.2.9")
	w.awaitPort(internet, secondNameServer+":53")
	w.runOn(internet, "sh", "-c", "echo nameserver "+secondNameServer+" >>"+w.files+"/resolv.conf")
	hosts := w.write("node-hosts", "192.0.2.10 split.example.test\n")
	for i := range 3 {
		w.runOn(nodeName(i), "mount", "--bind", hosts, "/etc/hosts")
	}
	w.run(t, "two servers share a name", testTwoServersOfOneName)
	w.run(t, "a check chooses its name server", testChosenNameServer)
	w.run(t, "name servers go silent", testSilentNameServers)
}

// startPoolServer starts an nginx with HTTP/2 and its own certificate for pool.example.test.
func (w *world) startPoolServer(ip string, left time.Duration) (stop func()) {
	w.certify("pool.example.test", left)
	_, stop = w.daemon(internet, "nginx", "-e", "stderr", "-c", w.write(ip+".conf", fmt.Sprintf(`
daemon off; master_process off; pid /run/%[1]s.pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path /run/nginx; proxy_temp_path /run/nginx; fastcgi_temp_path /run/nginx;
	uwsgi_temp_path /run/nginx; scgi_temp_path /run/nginx;
	server { listen %[1]s:8080; listen %[1]s:8443 ssl http2; ssl_certificate %[2]s; ssl_certificate_key %[2]s; return 200; }
}`, ip, w.files+"/pool.example.test.pem")))
	w.awaitPort(internet, ip+":8443")
	return stop
}

// awaitWarnings waits until the given number of a check's nodes warn.
func (w *world) awaitWarnings(check string, want int) {
	w.t.Helper()
	w.await(w.patience(), fmt.Sprintf("%d nodes of %s warn", want, check), func() bool {
		return display.CountVotes(w.target(check), musterv1.Vote_VOTE_WARN) == want
	})
}

func testTwoServersOfOneName(t *testing.T, w *world) {
	stopFirst, stopSecond := w.startPoolServer("192.0.2.7", 90*day), w.startPoolServer("192.0.2.8", 5*day+time.Hour)
	const plain, secure = "http://pool.example.test:8080/", "https://pool.example.test:8443/"
	const http2 = atOnce + `certificateWarningDays: 0, http: {version: "2"},`
	w.Apply(checkManifest("any", atOnce, plain) + checkManifest("all", atOnce+"addresses: All,", plain) +
		checkManifest("dates", atOnce+"addresses: All,", secure) +
		checkManifest("h2", http2, secure) + checkManifest("no-h2", http2, "https://pool.example.test/"))
	w.awaitState("Up 3/3", "any", "all", "h2")
	w.awaitState("Down TLS", "no-h2")
	if got := lines(checkMetrics(w), `probe_http_version{check="h2"`); len(got) != 1 || !strings.HasSuffix(strings.TrimSpace(got[0]), " 2") {
		t.Errorf("the metrics have %q, want version 2", got)
	}
	w.awaitWarnings("dates", 3)
	w.mustPrint("get check dates", "CertificateExpires: 192.0.2.8: the certificate expires in 5 days")

	t.Log("one node can't reach one address")
	w.drop("ip saddr " + w.host("node-1") + " ip daddr 192.0.2.8")
	w.awaitWarnings("all", 1)
	w.mustHaveHad("all", "Up")
	w.heal()

	t.Log("one server stops, and then the other")
	stopFirst()
	w.awaitWarnings("all", 3)
	w.awaitState("Warning Address", "all")
	w.mustPrint("why check/all", "1 of 2 addresses fails: 192.0.2.7: connect: connection refused")
	w.mustHaveHad("any", "Up")
	stopSecond()
	w.awaitState("Down Refused", "any", "all")
	w.Muster("delete", "check", "any", "all", "dates", "h2", "no-h2")
}

func testChosenNameServer(t *testing.T, w *world) {
	const try = "create check split http://split.example.test/ --try"
	w.mustPrint(try, "at 192.0.2.10")
	w.mustPrint(try+" --nameserver "+nameServer, "at 192.0.2.7")
	w.mustPrint(try+" --nameserver "+secondNameServer+":53", "at 192.0.2.9")
	w.mustPrint("create check pool icmp://pool.example.test --try --addresses All", "probed 2 of 2 addresses")
	if _, err := w.Try(strings.Fields(try + " --addresses every")...); err == nil {
		t.Error("a wrong value of --addresses was accepted")
	}
	w.Apply(checkManifest("denied", atOnce+"dnsConfig: {nameservers: [127.0.0.53]},", "http://split.example.test/"))
	w.awaitState("Unknown Errored", "denied")
	w.mustPrint("why check/denied", "--check-allow 127.0.0.53")
	w.Muster("delete", "check", "denied")
}

func testSilentNameServers(t *testing.T, w *world) {
	w.drop("ip daddr " + nameServer)
	w.Apply(checkManifest("old", atOnce, "http://pool.example.test/"))
	w.awaitState("Up 3/3", "old")

	w.drop("ip daddr " + secondNameServer)
	w.Apply(checkManifest("new", atOnce, "tcp://pool.example.test:80", "tcp://pool.example.test:443"))
	const cause = "no name server works (" + nameServer + ", " + secondNameServer + ")"
	w.awaitState("Unknown Errored", "new")
	w.await(w.patience(), "the old check names the servers", func() bool { return strings.Contains(w.Muster("why", "check/old"), cause) })
	w.mustHaveHad("old", "Up")
	if soak(t) { // the alert takes more than a minute
		w.Muster("delete", "check", "old")
		w.mustBeNotified("webhook", "new", "firing ChecksUnknown ")
		if !slices.ContainsFunc(w.inbox.bodies("webhook"), func(body string) bool { return strings.Contains(body, cause) }) {
			t.Error("no alert names the name servers")
		}
	}
}
