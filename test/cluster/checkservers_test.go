package cluster

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const secretValue = "correct-horse-battery"

// The cases share one cluster. Each has its own checks and hosts.
func TestOnHostsChecksOfRealServers(t *testing.T) {
	w := startWorld(t, worldConfig{
		nodes: 3,
		names: `192.0.2.25 mx.example.test
192.0.2.54 db.example.test
192.0.2.53 ns.example.test
192.0.2.80 www.example.test api.example.test plugin.example.test paused.example.test
192.0.2.100 shop.example.test
2001:db8::80 six.example.test
169.254.169.254 metadata.example.test
192.0.2.81 ` + secretValue + ".login.example.test\n",
		locations: `
			location /private { if ($http_x_token != "` + secretValue + `") { return 401; } return 200; }
			location /repeats { return 403 "bad token $http_x_token"; }
			location /repeats-json { return 200 '{"status": "$http_x_token"}'; }
			location /repeats-in-redirect { return 302 http://$http_x_token.example.test/?token=$http_x_token; }
			location /repeats-in-host { return 302 https://$http_x_token.login.example.test/; }
			location /to-loopback { return 302 http://127.0.0.1/; }`,
	})
	w.run(t, "a certificate is renewed", testRenewedCertificate)
	w.run(t, "Postfix passes a dialogue with STARTTLS", testMailDialogue)
	w.run(t, "PostgreSQL shows its certificate", testPostgreSQLDialogue)
	w.run(t, "dnsmasq is a target", testNameServer)
	w.run(t, "monitoring plugins give their verdicts", testPlugins)
	w.run(t, "IPv6 targets work", testIPv6Targets)
	w.run(t, "a denial names the setting", testDeniedAddresses)
	w.run(t, "a Secret appears nowhere", testSecretStaysHidden)
	w.run(t, "a paused check sends no alert", testPauseAndResume)
	w.run(t, "the endpoints of a Service follow a check", testServiceFollowsCheck)
}

func testMailDialogue(t *testing.T, w *world) {
	const master = "/usr/lib/postfix/sbin/master"
	needProgram(t, master)
	expiry := w.certify("mx.example.test", 60*day)
	w.write("postfix/main.cf", strings.ReplaceAll(`compatibility_level = 3.6
myhostname = mx.example.test
queue_directory = /run/postfix
data_directory = /run/postfix/data
inet_protocols = ipv4
alias_maps =
local_recipient_maps =
smtpd_peername_lookup = no
smtpd_client_event_limit_exceptions = static:all
smtpd_tls_security_level = may
smtpd_tls_chain_files = FILES/mx.example.test.pem
maillog_file_prefixes = FILES
maillog_file = FILES/postfix/log
`, "FILES", w.files))
	w.write("postfix/master.cf", `25 inet n - n - - smtpd
tlsmgr unix - - n - 1 tlsmgr
proxymap unix - - n - - proxymap
postlog unix-dgram n - n - 1 postlogd
`)
	w.runOn(internet, "sh", "-ec", `touch -d '1 minute ago' "$0"/*.cf # Postfix waits while its configuration is new
		mkdir /run/postfix; cd /run/postfix; mkdir pid; install -d -o postfix data private public`, w.files+"/postfix")
	w.daemon(internet, master, "-d", "-c", w.files+"/postfix")
	log := func() string {
		text, _ := os.ReadFile(w.files + "/postfix/log") // it does not exist at first
		return string(text)
	}
	defer func() {
		if t.Failed() {
			t.Log(log())
		}
	}()
	w.await(time.Minute, "Postfix runs", func() bool { return strings.Contains(log(), "daemon started") })

	const fields = `periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 1, tcp: {queryResponse: [{expect: "^220 "}, ` +
		`{send: "EHLO muster\r"}, {expect: "^250 "}, {send: "STARTTLS\r"}, {expect: "^220"}, {starttls: true}]},`
	w.Apply(checkManifest("mail", fields, "tcp://mx.example.test:25"))
	w.awaitState("Up 3/3", "mail")
	if got := w.target("mail").GetLast().GetCertificateExpiry().AsTime(); !got.Equal(expiry) {
		t.Errorf("the certificate expires at %v, want %v", got, expiry)
	}
	w.await(time.Minute, "Postfix logs three orderly sessions", func() bool { return len(lines(log(), "ehlo=1 starttls=1 quit=1")) >= 3 })
	if lost := lines(log(), "lost connection"); len(lost) > 0 {
		t.Errorf("Postfix logs %q", lost)
	}
	w.Apply(checkManifest("mail", fields+"tlsConfig: {serverName: mx2.example.test},", "tcp://mx.example.test:25"))
	w.awaitState("Down Certificate", "mail")
	w.mustPrint("why check/mail", "valid for mx.example.test, not mx2.example.test")
	w.Muster("delete", "check", "mail")
}

// The check is the example of docs/reference/checks.md.
func testPostgreSQLDialogue(t *testing.T, w *world) {
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(programs) == 0 {
		skipUnlessCI(t, "PostgreSQL is not installed")
	}
	expiry := w.certify("db.example.test", 60*day)
	dir := w.files + "/postgres"
	w.runOn(internet, "install", "-d", "-o", "nobody", dir)
	_, stop := w.daemon(internet, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "sh", "-ec", `cd "$0"
		"$1"/initdb -N -A trust --no-locale data
		install -m 600 ../db.example.test.pem data/server.key
		exec "$1"/postgres -D data -h 192.0.2.54 -k "$0" -c ssl=on -c ssl_cert_file=server.key -c log_connections=on \
			-c shared_buffers=8MB -c dynamic_shared_memory_type=mmap 2>log`, dir, filepath.Dir(programs[0]))
	defer stop()
	logAfterStart := func() (string, bool) {
		text, _ := os.ReadFile(dir + "/log") // it does not exist at first
		_, after, started := strings.Cut(string(text), "ready to accept connections\n")
		return after, started
	}
	w.await(2*time.Minute, "PostgreSQL runs", func() bool {
		_, started := logAfterStart()
		return started
	})

	docs := repoFile(t, "docs/reference/checks.md")
	example := regexp.MustCompile("apiVersion.*\nkind: Check\nmetadata: {name: postgres}[^`]*").FindString(docs)
	w.Apply(example + "  periodSeconds: 5\n")
	w.awaitState("Up 3/3", "postgres")
	if got := w.target("postgres").GetLast().GetCertificateExpiry().AsTime(); !got.Equal(expiry) {
		t.Errorf("the certificate expires at %v, want %v", got, expiry)
	}
	log, _ := logAfterStart()
	if n := strings.Count(log, "connection received"); n < 3 || n != strings.Count(log, "\n") {
		t.Errorf("want only a line for each connection, but PostgreSQL logs:\n%s", log)
	}
	w.Muster("delete", "check", "postgres")
}

func testNameServer(_ *testing.T, w *world) {
	query := func(check, fields string) string {
		return checkManifest(check, quickly+"failureThreshold: 1, dns: {"+fields+"},", "dns://ns.example.test")
	}
	w.Apply(query("zone", `queryName: www.example.test, failIfNoneMatchesRegexp: ['192\.0\.2\.80$']`) +
		query("zone-aaaa", `queryName: six.example.test, queryType: AAAA, failIfNoneMatchesRegexp: ['2001:db8::80$']`) +
		query("zone-retired", `queryName: old.example.test, validRcodes: [NXDOMAIN]`) +
		query("zone-moved", `queryName: www.example.test, failIfNoneMatchesRegexp: ['192\.0\.2\.81$']`) +
		query("zone-lost", `queryName: old.example.test`))
	w.awaitState("Up 3/3", "zone", "zone-aaaa", "zone-retired")
	w.awaitState("Down Content", "zone-moved")
	w.awaitState("Down Status", "zone-lost")
	w.mustPrint("why check/zone-lost", "NXDOMAIN")
}

func testPlugins(_ *testing.T, w *world) {
	plugin := func(check, command string) string {
		return checkManifest(check, "periodSeconds: 5, failureThreshold: 1, exec: {command: ["+command+"]},", "exec://plugin.example.test")
	}
	w.Apply(plugin("plugin-passes", "check_http, -H, $(TARGET)") + plugin("plugin-warns", "check_http, -H, $(TARGET), -u, /private") +
		plugin("plugin-fails", `check_tcp, -H, $(TARGET), -p, "81"`) + plugin("plugin-misused", "check_http, --no-such-flag"))
	w.awaitState("Up 3/3", "plugin-passes")
	w.awaitState("Warning Exit 3/3", "plugin-warns")
	w.awaitState("Down Exit 0/3", "plugin-fails")
	w.await(w.patience(), "a wrong flag gives no verdict", func() bool {
		g := w.target("plugin-misused")
		return stateOf(g) == "Unknown Errored 0/3" && strings.Contains(g.GetMessage(), "exit status 3")
	})
	w.mustPrint("why check/plugin-warns", "HTTP WARNING: HTTP/1.1 401 Unauthorized")
	w.Muster("delete", "check", "plugin-passes", "plugin-warns", "plugin-fails", "plugin-misused")
}

func testIPv6Targets(_ *testing.T, w *world) {
	for host, last := range map[string]string{internet: "80", "node-1": "1", "node-2": "2", "node-3": "3"} {
		w.runOn(host, "ip", "address", "add", "2001:db8::"+last+"/64", "dev", "eth0", "nodad")
	}
	w.certify("six.example.test", 90*day)
	w.Apply(checkManifest("six-http", quickly, "https://six.example.test/", "http://[2001:db8::80]/") +
		checkManifest("six-tcp", quickly, "tcp://[2001:db8::80]:80", "tls://six.example.test:443") +
		checkManifest("six-ping", quickly, "icmp://[2001:db8::80]", "icmp://six.example.test") +
		checkManifest("six-only", quickly+"failureThreshold: 1, ipFamily: IPv6,", "http://www.example.test/"))
	w.awaitState("Up 3/3", "six-http", "six-tcp", "six-ping")
	w.mustPrint("why check/six-http", "at 2001:db8::80")
	w.awaitState("Down DNS", "six-only")
	w.Muster("delete", "check", "six-http", "six-tcp", "six-ping", "six-only")
}

func testDeniedAddresses(_ *testing.T, w *world) {
	own := w.host("node-1")
	w.Apply(checkManifest("denied-name", quickly, "http://metadata.example.test/") +
		checkManifest("denied-redirect", quickly, "http://www.example.test/to-loopback") + checkManifest("denied-own", quickly, "icmp://"+own))
	for check, address := range map[string]string{"denied-name": "169.254.169.254", "denied-redirect": "127.0.0.1"} {
		w.await(w.patience(), check+" names the setting", func() bool {
			g := w.target(check)
			return stateOf(g) == "Unknown Errored 0/3" && strings.Contains(g.GetMessage(), "--check-allow "+address)
		})
		w.mustPrint("get check "+check, address+" is denied")
	}
	w.awaitState("Up 2/3", "denied-own") // only node-1 refuses its own address
	w.await(w.patience(), "node-1 names the setting", func() bool {
		return strings.Contains(w.Muster("why", "check/denied-own"), "the node's own address: start the agent with --check-allow "+own)
	})
	w.Muster("delete", "check", "denied-name", "denied-redirect", "denied-own")
}

// The targets of one check repeat the Secret in their responses.
func testSecretStaysHidden(t *testing.T, w *world) {
	const header = "httpHeaders: [{name: X-Token, valueFrom: {secretKeyRef: {name: api, key: token}}}]"
	const site = "https://api.example.test/"
	w.certify("api.example.test", 90*day)
	leaky := []string{site + "repeats", site + "repeats-json", site + "repeats-in-redirect", site + "repeats-in-host"}
	w.noError(os.Symlink("api.example.test.pem", w.files+"/"+secretValue+".login.example.test.pem")) // a certificate for another name
	w.Apply("apiVersion: v1\nkind: Secret\nmetadata: {name: api}\nstringData: {token: " + secretValue + "}\n" +
		checkManifest("private", quickly+"http: {"+header+"},", site+"private") +
		checkManifest("leaky", quickly+"failureThreshold: 1, http: {json: [{path: .status, equals: UP}], "+header+"},", leaky...))
	w.awaitState("Up 3/3", "private") // so the nodes do send the Secret
	w.await(w.patience(), "each target has an alert", func() bool { return len(w.inbox.alerts("webhook", "leaky")) == len(leaky) })

	texts := map[string]string{"the notifications": strings.Join(w.inbox.bodies(""), "\n"), "/metrics/checks": checkMetrics(w)}
	for _, command := range []string{
		"get checks -o yaml", "get targets -o yaml", "describe check leaky", "why check/leaky", "why check/leaky -o json",
		"probe history check/leaky -o json", "probe history check/leaky --changes -o json",
	} {
		texts["muster "+command] = w.Muster(strings.Fields(command)...)
	}
	for name, text := range texts {
		if !strings.Contains(text, leaky[0]) {
			t.Errorf("%s: the target is missing:\n%s", name, text)
		}
	}
	texts["the events"] = w.Muster("get", "events", "-o", "yaml")
	for name, p := range w.procs {
		log, err := os.ReadFile(p.Log)
		w.noError(err)
		texts["the log of "+name] = string(log)
	}
	for name, text := range texts {
		if found := slices.Concat(lines(text, secretValue), lines(text, base64.StdEncoding.EncodeToString([]byte(secretValue)))); len(found) > 0 {
			t.Errorf("%s: the Secret appears in %q", name, found)
		}
	}

	w.Apply("apiVersion: v1\nkind: Secret\nmetadata: {name: api}\nstringData: {token: revoked}\n")
	w.awaitState("Down Login", "private")
	w.Muster("delete", "check", "private", "leaky")
}

// checkMetrics returns the coordinator's /metrics/checks.
func checkMetrics(w *world) string {
	dir := w.t.TempDir() + "/viewer"
	w.Muster("config", "export", "--role", "viewer", dir)
	out, err := tryOn(w.Cluster, "coordinator", "curl", "-sSf", "--noproxy", "*", "--cacert", dir+"/ca.pem", "--cert", dir+"/cert.pem",
		"--key", dir+"/key.pem", "https://"+w.Address("coordinator", "http")+"/metrics/checks")
	if err != nil {
		w.t.Fatalf("curl: %v\n%s", err, out)
	}
	return out
}

func testPauseAndResume(t *testing.T, w *world) {
	const url = "http://paused.example.test/"
	w.mustPrint("create check paused "+url+" --period 2s --alert-after 1s", "check/paused created: ")
	w.awaitState("Up 3/3", "paused")
	w.mustPrint("pause check/paused --for 2h", "check/paused paused until ")
	w.await(w.patience(), "the target is paused", func() bool { return w.target("paused").GetPaused() })
	w.Apply(checkManifest("unpaused", quickly+"failureThreshold: 4,", url))
	w.breakSite("paused.example.test")
	w.awaitState("Down Status", "paused")
	w.mustBeNotified("webhook", "unpaused", "firing CheckDown "+url) // this check needs one attempt more
	w.mustBeNotified("webhook", "paused")
	if g := w.target("paused"); g.GetUptime() != 1 {
		t.Errorf("the uptime is %v during the pause, want 1", g.GetUptime())
	}
	success := func(check string) []string {
		return lines(checkMetrics(w), fmt.Sprintf("probe_success{check=%q", check))
	}
	if paused, unpaused := success("paused"), success("unpaused"); len(paused) != 0 || len(unpaused) != 1 {
		t.Errorf("the metrics have %q and %q, want only the second", paused, unpaused)
	}
	w.mustPrint("resume check/paused", "check/paused resumed")
	w.mustBeNotified("webhook", "paused", "firing CheckDown "+url)
	w.Muster("delete", "check", "paused", "unpaused")
	w.mustBeNotified("webhook", "paused", "firing CheckDown "+url, "resolved CheckDown "+url)
}

// As with a replicated database, only the primary passes the check.
func testServiceFollowsCheck(_ *testing.T, w *world) {
	const first, second = "192.0.2.11", "192.0.2.12"
	promote := w.breakSite(second)
	w.Apply(checkManifest("primary", quickly+"failureThreshold: 1, alert: false,", "http://"+first+"/", "http://"+second+"/") + `---
apiVersion: v1
kind: Service
metadata: {name: primary, annotations: {muster.dev/check: primary}}
spec: {ports: [{port: 8080, targetPort: 80}]}
`)
	c := serviceCluster{w.Cluster}
	service := c.serviceField("primary", "clusterIP") + ":8080"
	awaitOnly := func(address string) {
		w.await(w.patience(), "all requests to the Service reach "+address, func() bool {
			for i := range 12 {
				if got, _ := c.fetchFrom(nodeName(i%3), service); got != address {
					return false
				}
			}
			return true
		})
		w.mustPrint("get endpoints primary", address+":80")
	}
	awaitOnly(first)
	w.breakSite(first)
	promote()
	awaitOnly(second)
	w.mustBeNotified("webhook", "primary")
}
