package cluster

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// healthyMachine is the whole output of "muster doctor" without a fault or a warning.
const healthyMachine = "no check has failed\n"

// Each fault is set up in new network and mount namespaces, which the command then sees as its
// machine.
func TestDoctorFindsEachFaultAndNothingOnAGoodMachine(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "needs root")
	}
	t.Parallel()
	const chain = `nft add table inet t; nft "add chain inet t c { type filter hook `
	for _, c := range []struct{ want, script string }{
		{"", "muster doctor"},
		{"", chain + `input priority 0; policy drop; }"; nft add rule inet t c th dport 7700-7708 accept; muster doctor`},
		{"firewall", chain + `input priority 0; policy drop; }"; nft add rule inet t c th dport 7700-7706 accept; muster doctor`},
		{"tunnel port", "ip link add other up type vxlan id 1 dstport 7708; muster doctor"},
		{"", "ip link add muster-own up type vxlan id 1 dstport 7708; ip address add 10.77.0.1 dev muster-own; muster doctor"},
		{"pod-cidr", "ip route add 10.77.200.0/24 dev lo table 52; muster doctor"},
		{"service-cidr", "ip link add lan up type bridge; ip address add 10.100.0.1/12 dev lan; muster doctor"},
		{"", "ip route add 10.0.0.0/8 dev lo; muster doctor"},
		{"kernel", "setarch --uname-2.6 muster doctor"},
		{"cgroups", "umount -R /sys/fs/cgroup; muster doctor"},
		{"", "umount -R /sys/fs/cgroup; muster doctor --no-pods"},
		// The limit belongs to the user namespace, so the machine's stays unchanged.
		{"user namespaces", `unshare -Ur sh -c 'echo 0 >/proc/sys/user/max_user_namespaces; muster doctor'`},
		{"images", "mount -t tmpfs -o noexec none /var/lib; muster doctor"},
		{"ports", "busybox nc -l -p 7702 & until ss -ltn | grep -q 7702; do sleep 0.05; done; trap 'kill $!' EXIT; muster doctor"},
		{"firewall", chain + `input priority 0; policy drop; }"; muster doctor`},
		{"firewall", chain + `forward priority 0; policy drop; }"; muster doctor`},
		{"firewall", "iptables-legacy -A INPUT -p tcp --dport 7704 -j REJECT; muster doctor"},
		{"coordinator", "muster doctor --outpost --join 127.0.0.1:7700"},
		{"clock", `cp "$(command -v muster)" $TMP; touch -d '+2 days' $TMP/muster; $TMP/muster doctor --outpost`},
	} {
		bin := t.TempDir()
		if err := os.Symlink(Binary(t), bin+"/muster"); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--mount", "sh", "-ec", "ip link set lo up; "+c.script)
		cmd.Env = []string{"PATH=" + bin + ":/usr/sbin:/sbin:" + os.Getenv("PATH"), "TMP=" + t.TempDir()}
		out, err := cmd.CombinedOutput()
		exit, failed := errors.AsType[*exec.ExitError](err)
		if c.want == "" && (err != nil || string(out) != healthyMachine) ||
			c.want != "" && (!failed || exit.ExitCode() != 1 || !regexp.MustCompile(`(?m)^FAILED `+c.want+`: .+\n  remedy: .+`).Match(out)) {
			t.Errorf("%s\ngot %v, want a fault in %q:\n%s", c.script, err, c.want, out)
		}
	}
}

func TestDoctorPassesWithoutRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "needs root")
	}
	t.Parallel()
	s := newShell(t, "")
	out := s.run("unshare --net setpriv --reuid=65534 --regid=65534 --clear-groups muster doctor")
	if !strings.HasPrefix(out, "Checks need no") {
		t.Errorf("got %q", out)
	}
}

func TestNodeWithoutPodsRunsChecks(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	c.StartAgent("node-1", "--no-pods", "--check-allow=127.0.0.1")
	c.Eventually(30*time.Second, "the node is Ready", func() bool { return len(c.ReadyNodes()) == 1 })
	c.Apply(daemonSetOf("logs") + podOn("node-1", "web", "command: [sleep, infinity]"))
	c.Muster("create", "check", "api", "tcp://"+c.join, "--period=1s")
	c.Muster("wait", "--for=jsonpath={.status.verdict}=Up", "check/api")
	c.Muster("rollout", "status", "daemonset/logs", "--timeout=30s")
	c.Eventually(30*time.Second, "the pod waits", func() bool {
		return strings.Contains(c.Muster("describe", "pod", "web"), "only for checks (--no-pods)")
	})
}

func TestDoctorChecksTheCoordinatorAndTheToken(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	words := strings.Fields(c.Muster("token", "create", "--role", "outpost", "--print-join-command"))
	if len(words) != 6 || strings.Join(words[:5], " ") != "muster join "+c.join+" --outpost --token" {
		t.Fatalf("the command is %q", words)
	}
	other := httptest.NewUnstartedServer(nil)
	other.TLS, other.EnableHTTP2 = &tls.Config{}, true
	other.StartTLS()
	defer other.Close()
	foreign := regexp.MustCompile(`:[0-9a-f]{64}:`).ReplaceAllString(words[5], ":"+strings.Repeat("0", 64)+":")
	for _, row := range []struct{ address, token, want string }{
		{c.join, words[5], ""},
		{c.join, foreign, "the token is not from the CA"},
		{other.Listener.Addr().(*net.TCPAddr).String(), words[5], "is not muster"},
		{"127.0.0.1", words[5], "add the port"},
	} {
		out, err := c.Try("doctor", "--outpost", "--join", row.address, "--token", row.token)
		if (err == nil) != (row.want == "") || !strings.Contains(out, row.want) {
			t.Errorf("%s: got %v, want %q:\n%s", row.address, err, row.want, out)
		}
	}
}
