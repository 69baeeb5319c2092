package cluster

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

const (
	// internet is the simulated host of all targets. It has every address in internetNetworks.
	internet         = "internet"
	internetNetworks = "192.0.2.0/24 198.18.0.0/15"
	nameServer       = "192.0.2.53"
	// inboxAddress is on the coordinator's host, so a fault of the internet does not lose
	// notifications.
	inboxAddress = "127.0.0.1:8000"
	pluginDir    = "/usr/lib/nagios/plugins"
	day          = 24 * time.Hour
)

// soak reports whether the tests of checks use their full sizes and the default periods, as in
// "make soak".
func soak(t testing.TB) bool { return rounds(t) >= 20 }

// pick returns the second value in "make soak", and otherwise the first.
func pick[T any](t testing.TB, quick, full T) T {
	if soak(t) {
		return full
	}
	return quick
}

// quickly makes a check's verdicts and alerts follow a fault within seconds.
const quickly = "periodSeconds: 2, timeoutSeconds: 2, alertAfterSeconds: 1, "

// checkManifest returns a check with the given fields of its spec. They are in YAML's flow style,
// and end with a comma.
func checkManifest(name, fields string, targets ...string) string {
	list, _ := json.Marshal(targets) // never fails
	return fmt.Sprintf("---\napiVersion: muster.dev/v1\nkind: Check\nmetadata: {name: %s}\nspec: {%s targets: %s}\n", name, fields, list)
}

// world is a cluster on simulated hosts, with an internet to probe and an inbox for notifications.
// nginx serves all addresses of the internet, and dnsmasq is the nodes' name server.
type world struct {
	*Cluster
	api   *client.Client
	inbox *inbox
	// files is the directory of the other servers. Unlike the cluster's directory, all users can
	// read it.
	files string
	ca    *x509.Certificate
	key   *ecdsa.PrivateKey
}

// worldConfig describes a world. The coordinator always notifies the inbox's path /webhook.
type worldConfig struct {
	nodes int
	// spareHosts are hosts without a server.
	spareHosts []string
	// names has the lines of a hosts file for dnsmasq. locations has more of nginx's configuration.
	names, locations string
	coordinatorFlags []string
	// timed means that the test has tight time bounds in "make soak". It then runs alone.
	timed bool
}

// startWorld makes the test parallel, and returns when all nodes are Ready.
func startWorld(t *testing.T, cfg worldConfig) *world {
	t.Helper()
	Binary(t)
	if !cfg.timed || !soak(t) {
		t.Parallel()
	}
	probers := slices.Clone(cfg.spareHosts)
	for i := range cfg.nodes {
		probers = append(probers, nodeName(i))
	}
	// One host has all addresses of the internet, so the switch must not filter them.
	hosts := simhosttest.NewOn(t, simhost.Fabric{Shape: simhost.Flat}, append([]string{"coordinator", internet}, probers...)...)
	for _, program := range []string{"ip", "nft", "nginx", "dnsmasq", pluginDir + "/check_http"} {
		needProgram(t, program)
	}
	files, err := os.MkdirTemp("", "muster-internet-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(files) })
	w := &world{files: files, inbox: &inbox{}, Cluster: create(t, "", func(c *Cluster) {
		c.net, c.coordinatorFlags = hosts, append(cfg.coordinatorFlags, "--webhook", "http://"+inboxAddress+"/webhook")
		c.agentFlags = []string{"--check-ca", files + "/ca.crt", "--check-plugins", pluginDir}
	})}
	w.noError(os.Chmod(files, 0o755))
	w.createCA()
	w.startInternet(cfg)
	for _, host := range probers {
		w.connect(host)
	}
	server := &http.Server{Handler: w.inbox, ReadHeaderTimeout: time.Minute}
	listener := w.listen("coordinator", inboxAddress)
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	w.StartCoordinator()
	for i := range cfg.nodes {
		w.StartAgent(nodeName(i))
	}
	w.api, err = client.FromConfig(filepath.Join(w.dataDir("coordinator"), "client.yaml"), "muster", w.fromHost("coordinator"))
	w.noError(err)
	t.Cleanup(func() { w.api.Close() })
	w.await(time.Minute, "all nodes are Ready", func() bool { return len(w.ReadyNodes()) == cfg.nodes })
	return w
}

func needProgram(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		skipUnlessCI(t, "%v", err)
	}
}

// run runs a subtest with a copy of the world that reports to that subtest.
func (w *world) run(t *testing.T, name string, test func(*testing.T, *world)) {
	t.Run(name, func(t *testing.T) {
		cluster, sub := *w.Cluster, *w
		cluster.t, sub.Cluster = t, &cluster
		test(t, &sub)
	})
}

// startInternet starts dnsmasq and nginx. nginx reads the certificate of a name at each handshake,
// so a new one needs no reload.
func (w *world) startInternet(cfg worldConfig) {
	for network := range strings.FieldsSeq(internetNetworks) {
		w.runOn(internet, "ip", "route", "add", "local", network, "dev", "lo")
	}
	w.runOn(internet, "ip", "address", "add", nameServer, "dev", "lo")
	w.runOn(internet, "nft", "add table inet faults; add chain inet faults input { type filter hook input priority 0; }")
	w.write("resolv.conf", "nameserver "+nameServer+"\n")
	w.daemon(internet, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/",
		"--bind-interfaces", "--listen-address="+nameServer, "--addn-hosts="+w.write("hosts", cfg.names))
	w.daemon(internet, "nginx", "-e", "stderr", "-c", w.write("nginx.conf", strings.ReplaceAll(`
daemon off; master_process off; pid /run/nginx.pid; error_log stderr;
events { worker_connections 8192; }
http {
	access_log off;
	client_body_temp_path /run/nginx; proxy_temp_path /run/nginx; fastcgi_temp_path /run/nginx;
	uwsgi_temp_path /run/nginx; scgi_temp_path /run/nginx;
	server {
		listen 80 backlog=4096; listen [::]:80; listen 443 ssl; listen [::]:443 ssl;
		ssl_protocols TLSv1.2 TLSv1.3;
		ssl_certificate FILES/$ssl_server_name.pem; ssl_certificate_key FILES/$ssl_server_name.pem;
		root FILES;
		if (-f FILES/$host.broken) { return 500; }
		location / { return 200 $server_addr; }
		`+cfg.locations+`
	}
}`, "FILES", w.files)))
	w.awaitPort(internet, nameServer+":53")
	w.awaitPort(internet, "192.0.2.1:443")
}

// connect gives a host its routes to the internet, and its name server. A host loses both when it
// is powered off.
func (w *world) connect(host string) {
	w.runOn(host, "sh", "-ec", `mount --bind "$0" /etc/resolv.conf; for to in $1; do ip route add $to via $2; done`,
		w.files+"/resolv.conf", internetNetworks, w.host(internet))
}

// drop makes the internet drop the packets that match an expression of nft, until heal is called.
func (w *world) drop(match string) {
	w.runOn(internet, "nft", "add rule inet faults input "+match+" drop")
}

func (w *world) heal() { w.runOn(internet, "nft", "flush chain inet faults input") }

// breakSite makes nginx answer the requests for a name or address with status 500.
func (w *world) breakSite(host string) (repair func()) {
	path := w.write(host+".broken", "")
	return func() { w.noError(os.Remove(path)) }
}

// write replaces a file of the servers atomically, and returns its path.
func (w *world) write(name, content string) string {
	w.t.Helper()
	path := filepath.Join(w.files, name)
	w.noError(os.MkdirAll(filepath.Dir(path), 0o755))
	w.noError(os.WriteFile(path+".new", []byte(content), 0o644))
	w.noError(os.Rename(path+".new", path))
	return path
}

// daemon runs a server on a host until the test ends or stop is called. A failed test prints the
// server's output.
func (w *world) daemon(host string, argv ...string) (pid int, stop func()) {
	w.t.Helper()
	log, err := os.CreateTemp(w.files, "*.log")
	w.noError(err)
	defer log.Close()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	w.noError(w.launch(host, cmd))
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	w.t.Cleanup(func() {
		stop()
		if w.t.Failed() {
			w.t.Logf("%s on %s:\n%s", argv[0], host, tail(log.Name()))
		}
	})
	return cmd.Process.Pid, stop
}

func (w *world) listen(host, address string) (l net.Listener) {
	w.t.Helper()
	w.noError(w.net.Do(host, func() (err error) {
		l, err = net.Listen("tcp", address)
		return err
	}))
	w.t.Cleanup(func() { l.Close() })
	return l
}

// fromHost makes a gRPC client connect from a host.
func (w *world) fromHost(host string) grpc.DialOption {
	hosts := w.net
	return grpc.WithContextDialer(func(ctx context.Context, address string) (conn net.Conn, err error) {
		err = hosts.Do(host, func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
			return err
		})
		return conn, err
	})
}

func (w *world) awaitPort(host, address string) {
	w.t.Helper()
	w.await(time.Minute, "a server listens on "+address, func() bool {
		conn, err := proxyCluster{w.Cluster}.dialFrom(host, address)
		return err == nil && conn.Close() == nil
	})
}

func (w *world) createCA() {
	var err error
	w.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	w.noError(err)
	w.ca = &x509.Certificate{
		Subject: pkix.Name{CommonName: "Example CA"}, NotAfter: time.Now().Add(3650 * day), NotBefore: time.Now().Add(-day),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	w.write("ca.crt", w.sign(w.ca, w.key))
}

func (w *world) sign(cert *x509.Certificate, key *ecdsa.PrivateKey) string {
	der, err := x509.CreateCertificate(rand.Reader, cert, w.ca, key.Public(), w.key)
	w.noError(err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

// certify writes a new key and certificate to the file NAME.pem, and returns the certificate's
// expiry.
func (w *world) certify(name string, left time.Duration) time.Time {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	w.noError(err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	w.noError(err)
	cert := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: time.Now().Add(-day), NotAfter: time.Now().Add(left).Truncate(time.Second),
	}
	w.write(name+".pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))+w.sign(cert, key))
	return cert.NotAfter
}

// await is like Eventually, but polls less often, and prints the checks on timeout.
func (w *world) await(timeout time.Duration, what string, cond func() bool) time.Duration {
	w.t.Helper()
	start := time.Now()
	if !poll(timeout, 200*time.Millisecond, cond) {
		w.fail("timed out after %v waiting until: %s", timeout, what)
	}
	return time.Since(start)
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	targets, _ := w.Try("get", "targets")
	w.t.Fatalf("%s\n%.8000s\nnotifications: %.4000s", fmt.Sprintf(format, args...), targets, strings.Join(w.inbox.alerts("webhook", ""), "\n"))
}

// patience limits the wait for a verdict or a notification.
func (w *world) patience() time.Duration { return pick(w.t, time.Minute, 3*time.Minute) }

// targets returns the targets of the checks that match a filter.
func (w *world) targets(filter *musterv1.CheckTargetFilter) (all []*musterv1.CheckTarget) {
	w.t.Helper()
	for req := (&musterv1.ListCheckTargetsRequest{Filter: filter, PageSize: 5000}); ; {
		page, err := w.api.Checks.ListCheckTargets(w.t.Context(), req, grpc.WaitForReady(true))
		w.noError(err)
		all = append(all, page.GetTargets()...)
		req.PageToken = page.GetNextPageToken()
		if req.PageToken == "" {
			return all
		}
	}
}

// target returns the first target of a check.
func (w *world) target(check string) *musterv1.CheckTarget {
	w.t.Helper()
	targets := w.targets(&musterv1.CheckTargetFilter{Name: check})
	if len(targets) == 0 {
		w.fail("check/%s has no target", check)
	}
	return targets[0]
}

// stateOf returns a text such as "Up 3/3" or "Warning Partial 2/3". The numbers are the passing
// votes and all votes.
func stateOf(g *musterv1.CheckTarget) string {
	text := display.CheckVerdict(g.GetVerdict())
	if g.GetReason() != musterv1.CheckReason_CHECK_REASON_UNSPECIFIED {
		text += " " + wire.Text(g.GetReason())
	}
	return fmt.Sprintf("%s %d/%d", text, display.CountVotes(g, musterv1.Vote_VOTE_PASS, musterv1.Vote_VOTE_WARN), len(g.GetVotes()))
}

// awaitState waits until stateOf begins with the given text for all targets of the named checks.
// Without a name, all checks count.
func (w *world) awaitState(want string, checks ...string) {
	w.t.Helper()
	w.await(w.patience(), fmt.Sprintf("the targets of %.200s are %s", fmt.Sprint(checks), want), func() bool {
		seen := map[string]bool{}
		for _, g := range w.targets(nil) {
			if len(checks) == 0 || slices.Contains(checks, g.GetCheck()) {
				seen[g.GetCheck()] = true
				if !strings.HasPrefix(stateOf(g), want) {
					return false
				}
			}
		}
		return len(seen) >= max(1, len(checks))
	})
}

func (w *world) history(g *musterv1.CheckTarget) *musterv1.TargetRecord {
	w.t.Helper()
	r, err := w.api.Checks.GetCheckHistory(w.t.Context(), &musterv1.GetCheckHistoryRequest{Name: g.GetCheck(), Target: g.GetTarget()})
	w.noError(err)
	return r.GetHistory()
}

// mustHaveHad checks the verdicts that the target of a check has had, such as "Up Down Up". Unless
// one is Down, uptime must be 100%.
func (w *world) mustHaveHad(check, want string) {
	w.t.Helper()
	g := w.target(check)
	var verdicts []string
	for _, transition := range w.history(g).GetTransitions() {
		verdicts = append(verdicts, display.CheckVerdict(transition.GetVerdict()))
	}
	if got := strings.Join(verdicts, " "); got != want || (g.GetUptime() == 1) == strings.Contains(want, "Down") {
		w.fail("check/%s has been %s, with an uptime of %v; want %s\n%s", check, got, g.GetUptime(), want,
			w.Muster("probe", "history", "check/"+check, "--changes"))
	}
}

// mustBeNotified waits for as many alerts as are wanted, and compares them. See inbox.alerts for
// the other arguments.
func (w *world) mustBeNotified(receiver, check string, want ...string) {
	w.t.Helper()
	w.await(w.patience(), fmt.Sprintf("%s has %q", receiver, want), func() bool { return len(w.inbox.alerts(receiver, check)) >= len(want) })
	if got := w.inbox.alerts(receiver, check); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		w.fail("%s has\n%s\nwant\n%s", receiver, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// staysQuiet fails the test if a notification arrives within the duration.
func (w *world) staysQuiet(d time.Duration) {
	w.t.Helper()
	before := len(w.inbox.bodies(""))
	w.Throughout(d, "no new notification arrives", func() bool {
		if all := w.inbox.bodies(""); len(all) > before {
			w.fail("a new notification has arrived: %.2000s", all[before])
		}
		return true
	})
}

// mustPrint runs a client command and checks that it prints all the given texts.
func (w *world) mustPrint(command string, texts ...string) {
	w.t.Helper()
	out := w.Muster(strings.Fields(command)...)
	for _, text := range texts {
		if !strings.Contains(out, text) {
			w.t.Errorf("muster %s does not print %q:\n%s", command, text, out)
		}
	}
}

// alertmanagerURL is on the coordinator's host.
const alertmanagerURL = "http://127.0.0.1:9093"

// startAlertmanager starts an Alertmanager that passes each alert on to the inbox's path
// /alertmanager.
func (w *world) startAlertmanager(t *testing.T) {
	needProgram(t, "prometheus-alertmanager")
	w.daemon("coordinator", "prometheus-alertmanager", "--cluster.listen-address=", "--storage.path="+w.files+"/alertmanager",
		"--config.file="+w.write("alertmanager.yml", `
route: {receiver: inbox, group_by: ["..."], group_wait: 0s, group_interval: 1s}
receivers: [{name: inbox, webhook_configs: [{url: "http://`+inboxAddress+`/alertmanager"}]}]`))
	w.awaitPort("coordinator", strings.TrimPrefix(alertmanagerURL, "http://"))
}

// inbox is an HTTP handler that keeps all requests. A request's path names the receiver.
type inbox struct {
	mu       sync.Mutex
	requests []struct{ receiver, body string }
}

func (in *inbox) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the sender was killed
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.requests = append(in.requests, struct{ receiver, body string }{strings.Trim(r.URL.Path, "/"), string(body)})
}

// bodies returns the requests for a receiver, or for all receivers if it is empty.
func (in *inbox) bodies(receiver string) (bodies []string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, r := range in.requests {
		if receiver == "" || r.receiver == receiver {
			bodies = append(bodies, r.body)
		}
	}
	return bodies
}

// alerts returns a text such as "firing CheckDown https://shop.example.test/" for each alert that a
// receiver has got. If check is not empty, only the alerts of that check count.
func (in *inbox) alerts(receiver, check string) (texts []string) {
	for _, body := range in.bodies(receiver) {
		var message struct {
			Alerts []struct {
				Status string
				Labels struct{ Alertname, Check, Instance, Node string }
			}
		}
		if err := json.Unmarshal([]byte(body), &message); err != nil {
			texts = append(texts, err.Error())
		}
		for _, a := range message.Alerts {
			if check == "" || check == a.Labels.Check {
				texts = append(texts, a.Status+" "+a.Labels.Alertname+" "+cmp.Or(a.Labels.Instance, a.Labels.Node))
			}
		}
	}
	return texts
}
