package cluster

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// Postfix refuses one of the three addresses. That must neither silence the others nor repeat their
// mails.
func TestRealReceiversGetOneMessageForAnOutageAndOneForItsEnd(t *testing.T) {
	r := startRealReceivers(t, "ann@example.test,gone@example.test,ops@example.test")
	r.watchShop()
	r.broken.Store(true)
	r.awaitMessages(1)
	r.await("the status names the refused address", func() bool {
		status, _ := r.Try("status")
		return strings.Contains(status, "gone@example.test") && strings.Contains(status, "550")
	})
	r.recoverAndCompare()
}

func TestRealReceiversMissNothingWhileTheyAreAwayAndTheLeaderIsKilled(t *testing.T) {
	onlyInSoak(t)
	r := startRealReceivers(t, "ann@example.test,ops@example.test")
	leader := r.growToThree()
	r.useOnly((leader + 1) % 3)
	r.watchShop()
	r.stopServers()
	back := time.After(time.Minute)
	r.broken.Store(true)
	r.await("a delivery has failed", func() bool { return len(r.logged(coordinatorName(leader), "cannot connect: ", r.ip)) > 0 })
	r.kill(leader)
	<-back
	r.startServers()
	r.awaitMessages(1)
	r.recoverAndCompare()
}

// realReceivers is a cluster that notifies ntfy, Postfix and Alertmanager.
type realReceivers struct {
	*localGroup
	// The servers have a loopback address of their own, so their ports stay free while they are
	// away. All users can read files.
	ip, files string
	servers   []*exec.Cmd
	// inbox gets what Alertmanager passes on.
	inbox  inbox
	broken atomic.Bool
}

// receiverCommands has the command for each port.
var receiverCommands = map[string]string{
	"2586": "ntfy serve --config FILES/ntfy.yml",
	"2525": "/usr/lib/postfix/sbin/master -d -c FILES",
	"9093": "prometheus-alertmanager --config.file=FILES/alertmanager.yml --storage.path=FILES/alertmanager " +
		"--web.listen-address=HOST:9093 --cluster.listen-address=",
}

var receiverConfigs = map[string]string{
	"ntfy.yml": `{listen-http: "HOST:2586", cache-file: FILES/ntfy.db, visitor-request-limit-burst: 100000}`,
	"alertmanager.yml": `route: {receiver: inbox, group_by: ["..."], group_wait: 1s, group_interval: 1s}
receivers: [{name: inbox, webhook_configs: [{url: "INBOX/alertmanager"}]}]`,
	"main.cf": `compatibility_level = 3.6
myhostname = mx.example.test
queue_directory = FILES/queue
data_directory = FILES/queue/data
inet_protocols = ipv4
alias_maps =
local_recipient_maps =
local_header_rewrite_clients =
smtpd_peername_lookup = no
smtpd_client_event_limit_exceptions = static:all
virtual_mailbox_domains = example.test
virtual_mailbox_base = FILES/mail
virtual_mailbox_maps = inline:{ann@example.test=ann/, ops@example.test=ops/}
virtual_uid_maps = static:65534
virtual_gid_maps = static:65534
maillog_file = /dev/stdout
`,
	"master.cf": `HOST:2525 inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
rewrite unix - - n - - trivial-rewrite
virtual unix - n n - - virtual
proxymap unix - - n - - proxymap
postlog unix-dgram n - n - 1 postlogd
`,
}

// startRealReceivers makes the test parallel, and starts the servers and one coordinator.
func startRealReceivers(t *testing.T, mailTo string) *realReceivers {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "Postfix needs root")
	}
	r := &realReceivers{localGroup: newLocalGroup(t), ip: fmt.Sprintf("127.25.%d.%d", rand.N(250), 1+rand.N(250))}
	for _, command := range receiverCommands {
		needProgram(t, strings.Fields(command)[0])
	}
	t.Parallel()
	webhook := httptest.NewServer(&r.inbox)
	t.Cleanup(webhook.Close)
	files, err := os.MkdirTemp("", "receivers")
	r.noError(err)
	r.files = files
	t.Cleanup(func() {
		r.stopServers()
		if t.Failed() {
			t.Log(tail(files + "/log"))
		}
		os.RemoveAll(files)
	})
	for name, text := range receiverConfigs {
		r.noError(os.WriteFile(filepath.Join(files, name), []byte(strings.ReplaceAll(r.expand(text), "INBOX", webhook.URL)), 0o644))
	}
	r.noError(exec.Command("sh", "-ec", `cd "$0"; chmod 755 .
		touch -d '1 minute ago' *.cf # Postfix waits while its configuration is new
		install -d -o 65534 mail; install -d queue/pid; cd queue
		install -d -o postfix data private public incoming active deferred defer bounce trace`, files).Run())
	r.startServers()
	r.startFirst(strings.Fields(r.expand("--external-url https://muster.example.test --alertmanager http://HOST:9093 " +
		"--notify ntfy://HOST:2586/alerts?scheme=http --notify smtp://HOST:2525/?from=muster@mx.example.test&to=" + mailTo))...)
	return r
}

func (r *realReceivers) expand(text string) string {
	return strings.NewReplacer("HOST", r.ip, "FILES", r.files).Replace(text)
}

func (r *realReceivers) startServers() {
	log, err := os.OpenFile(r.files+"/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	r.noError(err)
	defer log.Close()
	for port, command := range receiverCommands {
		argv := strings.Fields(r.expand(command))
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Stdout, cmd.Stderr = log, log
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		r.noError(cmd.Start())
		r.servers = append(r.servers, cmd)
		r.await(argv[0]+" listens", func() bool {
			conn, err := net.Dial("tcp", r.ip+":"+port)
			return err == nil && conn.Close() == nil
		})
	}
}

func (r *realReceivers) stopServers() {
	for _, cmd := range r.servers {
		syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		cmd.Wait()
	}
	r.servers = nil
}

// watchShop starts a node and a check, and waits until the target is Up.
func (r *realReceivers) watchShop() {
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if r.broken.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	r.t.Cleanup(shop.Close)
	r.StartAgent("node-1", "--check-allow", "127.0.0.1")
	r.Apply(checkManifest("shop", quickly, shop.URL+"/"))
	r.await("the target is Up", func() bool { return strings.Contains(r.Muster("get", "check", "shop"), " Up ") })
}

// messages returns what each receiver has got about the check, oldest first.
func (r *realReceivers) messages() map[string][]string {
	resp, err := http.Get(r.expand("http://HOST:2586/alerts/json?poll=1"))
	r.noError(err)
	defer resp.Body.Close()
	topic, err := io.ReadAll(resp.Body)
	r.noError(err)
	all := map[string][]string{"ntfy": strings.Split(string(topic), "\n"), "Alertmanager": r.inbox.bodies(""), "ann": nil, "ops": nil}
	for name, texts := range all {
		mails, _ := filepath.Glob(filepath.Join(r.files, "mail", name, "new", "*")) // a file's name begins with the time
		for _, file := range mails {
			text, err := os.ReadFile(file)
			r.noError(err)
			texts = append(texts, string(text))
		}
		all[name] = slices.DeleteFunc(texts, func(text string) bool { return !strings.Contains(text, "check/shop") })
	}
	return all
}

func (r *realReceivers) awaitMessages(count int) {
	r.t.Helper()
	for name := range r.messages() {
		r.Eventually(3*time.Minute, fmt.Sprint(name, " has message ", count), func() bool {
			time.Sleep(200 * time.Millisecond) // the test should be idle
			return len(r.messages()[name]) >= count
		})
	}
}

// recoverAndCompare ends the outage. Each receiver must then have exactly two messages.
func (r *realReceivers) recoverAndCompare() {
	r.broken.Store(false)
	r.awaitMessages(2)
	time.Sleep(pick(r.t, 2*time.Second, 2*time.Minute))          // for repeats
	mail := []string{"Subject: Down: shop", "Subject: Up: shop"} // the alert about a killed leader may share a message
	want := map[string][]string{
		"ntfy": {`"priority":5`, `"title":"Up: shop`}, "Alertmanager": {`"status":"firing"`, `"status":"resolved"`}, "ann": mail, "ops": mail,
	}
	for name, got := range r.messages() {
		if !slices.EqualFunc(got, want[name], strings.Contains) {
			r.t.Errorf("%s has got %q, want %q", name, got, want[name])
		}
		for _, part := range []string{"Down: shop", "got 503", "1 of 1 nodes", "https://muster.example.test/"} {
			if !strings.Contains(got[0], part) {
				r.t.Errorf("%s: %q is missing in %s", name, part, got[0])
			}
		}
	}
}
