package cluster

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// installed is a set of simulated hosts on which "muster init" and "muster join" work. Each has its
// own /etc and /var/lib, and testdata/systemctl in place of systemd. The installation does not
// survive a reboot. The client commands of Cluster run on the first host, which needs a coordinator
// for that.
type installed struct{ *Cluster }

// installScript does the work of the package. Its arguments are muster, the test binary and the
// repository.
const installScript = `mkdir -p /run/bin /run/units /run/etc/upper /run/etc/work "$HOME/lib"
cp "$3/test/cluster/testdata/systemctl" "$3/test/cluster/testdata/journalctl" /run/bin
ln -s "$HOME" /run/logs
touch /run/bin/muster /run/bin/test-binary
mount --bind "$1" /run/bin/muster
mount --bind "$2" /run/bin/test-binary
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
rm -rf /etc/muster /etc/resolv.conf
install -D -m 644 -t /etc/muster "$3/deploy/agent.yaml" "$3/deploy/coordinator.yaml" "$3/deploy/ui.yaml"
echo nameserver 127.0.0.53 >/etc/resolv.conf
echo muster:x:0:0::/:/bin/false >>/etc/passwd
echo muster-ui:x:0:0::/:/bin/false >>/etc/passwd
mount --bind "$HOME/lib" /var/lib
mkdir -p /var/lib/muster/page
ln -s /var/lib/muster/coordinator/client.yaml "$HOME"`

// installMachines boots the named hosts with a default route, and installs muster on them. It
// starts no server.
func installMachines(t *testing.T, fabric simhost.Fabric, names ...string) installed {
	t.Helper()
	Binary(t)
	fabric.DefaultRoute = true
	hosts := simhosttest.NewOn(t, fabric, names...)
	m := installed{create(t, "")}
	m.net = hosts
	m.clientAt = names[0]
	m.repeatCommands = true
	t.Cleanup(func() {
		if t.Failed() {
			m.logState()
		}
		for _, name := range names {
			hosts.Kill(name)
		}
	})
	testBinary, err := os.Executable()
	m.noError(err)
	repository, err := filepath.Abs("../..")
	m.noError(err)
	for _, name := range names {
		m.sh(name, installScript, m.bin, testBinary, repository)
	}
	return m
}

func (m installed) logState() {
	status, _ := m.runOnce("", "status") // the exit status reports the problem
	m.t.Logf("muster status:\n%s", status)
	logs, _ := filepath.Glob(filepath.Join(m.Dir, "*", "*.log")) // the pattern is valid
	for _, log := range logs {
		m.t.Logf("%s:\n%s", log, tail(log))
	}
}

// trySh runs a script as root on a host, and returns its stdout and stderr. It times out after five
// minutes.
func (m installed) trySh(host, script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-ec", script, "sh"}, args...)...)
	cmd.Env = []string{"PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + m.dataDir(host)}
	cmd.WaitDelay = time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := m.net.Start(host, cmd); err != nil {
		return "", err
	}
	err := cmd.Wait()
	return out.String(), err
}

// sh is like trySh for a script that must succeed.
func (m installed) sh(host, script string, args ...string) string {
	m.t.Helper()
	out, err := m.trySh(host, script, args...)
	if err != nil {
		m.t.Fatalf("%s on %s: %v\n%s", script, host, err, out)
	}
	return out
}

// unitArg is the argument with which testdata/systemctl makes the test binary call runUnit.
const unitArg = "muster-test-unit"

func init() {
	if len(os.Args) == 3 && os.Args[1] == unitArg {
		fmt.Fprintln(os.Stderr, "the unit has ended:", runUnit(os.Args[2]))
		os.Exit(0)
	}
}

// runUnit runs a server as its unit in deploy/systemd does, until it gets SIGTERM.
func runUnit(server string) error {
	const restartPreventExitStatus = 78
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	state := "/run/units/" + server
	defer os.RemoveAll(state)
	os.Remove(state + ".status")
	notifications, err := net.ListenPacket("unixgram", state+"/notify")
	if err != nil {
		return err
	}
	defer notifications.Close()
	go recordNotifications(notifications, state)
	for {
		cmd := exec.CommandContext(ctx, "muster", server, "--config-file", "/etc/muster/"+server+".yaml")
		cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+state+"/notify", "MUSTER_COORDINATOR_PAGE_CONFIG=/var/lib/muster/page/client.yaml")
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		cmd.WaitDelay = 20 * time.Second
		err := cmd.Run()
		_ = replace(state+"/exited", nil) // without the file, "systemctl start" only waits longer
		if cmd.ProcessState.ExitCode() == restartPreventExitStatus || !wake.Sleep(ctx, time.Second) {
			return err
		}
	}
}

// recordNotifications writes a server's readiness and status text to the files that
// testdata/systemctl reads.
func recordNotifications(notifications net.PacketConn, state string) {
	message := make([]byte, 4096)
	for {
		size, _, err := notifications.ReadFrom(message)
		if err != nil {
			return
		}
		for line := range strings.Lines(string(message[:size])) {
			switch name, value, _ := strings.Cut(line, "="); name {
			case "READY":
				err = replace(state+"/ready", nil)
			case "STATUS":
				err = replace(state+".status", []byte(value))
			}
			if err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}
	}
}
