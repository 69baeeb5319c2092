package handler

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// These tests show the harm and the remedies that spec.Lockout names.

// lockoutHost is the address of servers and clients. MariaDB never blocks a loopback address.
const lockoutHost = "192.0.2.1"

// inLockoutNamespace is like inNamespace. It also returns the directory of
// internal/tools/lockout.sh.
func inLockoutNamespace(t *testing.T) (string, bool) {
	root := os.Getenv("MUSTER_LOCKOUT")
	if root == "" {
		t.Skip("run make soak SUITE=lockout")
	}
	if !inNamespace(t) {
		return "", false
	}
	// All addresses are local, so the reverse queries of the servers get a response.
	must(0, exec.Command("ip", "route", "add", "local", "default", "dev", "lo").Run())
	go (&dns.Server{PacketConn: must(net.ListenPacket("udp4", ":53")), Handler: dns.HandlerFunc(answerFromNames)}).ActivateAndServe()
	return root, true
}

// awaitServer returns a bare check of a port, after it has passed once.
func awaitServer(t *testing.T, port string) testCheck {
	c := testCheck{target: "tcp://" + lockoutHost + ":" + port, node: newNode(Config{Allow: []string{lockoutHost}})}
	waitFor(t, "the server", func() bool { return fits(c.run(), "ok: connected") })
	return c
}

func TestRemediesPreventLockoutByMariaDB(t *testing.T) {
	root, ok := inLockoutNamespace(t)
	if !ok {
		return
	}
	t.Setenv("LD_LIBRARY_PATH", strings.Join(must(filepath.Glob(root+"/usr/lib/*-linux-gnu")), ":"))
	for i, tc := range []struct {
		flag, client string
		blocked      bool
	}{
		{blocked: true},
		{flag: "--max_connect_errors=4294967295"},
		{client: "/usr/bin/mariadb-admin ping -h"},
		{client: "/usr/lib/nagios/plugins/check_mysql -H"},
	} {
		port := fmt.Sprint(3306 + i)
		flags := "--no-defaults --user=root --skip-grant-tables --skip-innodb --default-storage-engine=Aria --socket=socket " + tc.flag
		start(t, exec.Command(root+"/usr/sbin/mariadbd",
			append(strings.Fields(flags), "--log-warnings=0", "--basedir="+root+"/usr", "--datadir="+t.TempDir(), "--port="+port)...))
		bare := awaitServer(t, port)
		login := func(client string) ([]byte, error) {
			words := strings.Fields(client)
			return exec.Command(root+words[0], append(words[1:], lockoutHost, "-P", port)...).CombinedOutput()
		}
		for range 250 {
			if tc.client == "" {
				bare.want(t, "ok: connected")
			} else if out, err := login(tc.client); err != nil {
				t.Fatalf("%+v: %v: %s", tc, err, out)
			}
		}
		want := map[bool]string{true: "is blocked", false: "Uptime"}[tc.blocked]
		if out, _ := login("/usr/bin/mariadb-admin status -h"); !strings.Contains(string(out), want) {
			t.Errorf("%+v: a client got %q, want %q", tc, out, want)
		}
	}
}

// Each connection without a login adds a penalty of one second, so a period of 1 s leaves no
// reserve. Here, three nodes share an address.
func TestRemediesPreventLockoutByOpenSSH(t *testing.T) {
	root, ok := inLockoutNamespace(t)
	if !ok {
		return
	}
	key := t.TempDir() + "/key"
	must(0, exec.Command(root+"/openssh/bin/ssh-keygen", "-t", "ed25519", "-N", "", "-f", key).Run())
	for i, tc := range []struct {
		config string
		period time.Duration
		want   string
	}{
		{"", time.Second, "Content: …Not allowed at this time"},
		{"", 5 * time.Second, "ok: …"},
		{"PerSourcePenaltyExemptList " + lockoutHost, time.Second, "ok: …"},
	} {
		port := fmt.Sprint(2200 + i)
		server := exec.Command(root+"/openssh/bin/sshd", "-Deq", "-h", key, "-p", port,
			"-f", writeFile(t.TempDir(), "config", "PidFile none\n"+tc.config))
		// As root, sshd would need its own user and directory. In this user namespace, it is
		// nobody.
		server.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags: syscall.CLONE_NEWUSER, UidMappings: []syscall.SysProcIDMap{{ContainerID: nobody, Size: 1}},
		}
		start(t, server)
		bare := awaitServer(t, port)
		for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(tc.period / 3) {
			bare.want(t, "ok: connected")
		}
		withDialogue(bare.target, step{Expect: "^SSH-"}).from(bare.node).want(t, tc.want)
	}
}
