// Package release tests the files of "make release" as their users get them. "make soak
// SUITE=packages" runs it.
//
// MUSTER_DIST-old and MUSTER_DIST-new are the directories of two releases. MUSTER_NSPAWN has the
// result of internal/tools/guest/nspawn.sh. Each machine is a copy of that under systemd-nspawn.
package release

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// inNamespace is set in the environment of the test process that has its own namespaces.
const inNamespace = "MUSTER_RELEASE_NAMESPACE"

// TestMain runs the tests again in new network and mount namespaces.
func TestMain(m *testing.M) {
	if os.Getenv("MUSTER_NSPAWN") == "" || os.Getenv(inNamespace) != "" {
		os.Exit(m.Run())
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(os.Environ(), inNamespace+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests need root, and have ended with:", err)
		os.Exit(1)
	}
}

// dist returns the only file of the release "old" or "new" that matches a pattern.
func dist(t *testing.T, release, pattern string) string {
	t.Helper()
	if os.Getenv("MUSTER_NSPAWN") == "" {
		t.Skip("needs a release: make soak SUITE=packages runs it")
	}
	files, err := filepath.Glob(os.Getenv("MUSTER_DIST") + "-" + release + "/" + pattern)
	if err != nil || len(files) != 1 {
		t.Fatalf("%s matches %v, %v", pattern, files, err)
	}
	return files[0]
}

func run(cmd *exec.Cmd) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s: %w\n%s%s", cmd.Args[len(cmd.Args)-1], err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}

// sh runs a script on this machine.
func sh(t *testing.T, script string) string {
	t.Helper()
	out, err := run(exec.Command("sh", "-ec", script))
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func TestFilesPassTheirCheckers(t *testing.T) {
	sh(t, "cd "+filepath.Dir(dist(t, "old", "SHA256SUMS"))+"; sha256sum --check SHA256SUMS")
	t.Log(sh(t, "lintian --allow-root --fail-on error "+dist(t, "old", "*.deb")))
	for _, list := range []string{"dpkg-deb -c " + dist(t, "old", "*.deb"), "rpm -qlp " + dist(t, "old", "*.rpm")} {
		files := sh(t, list)
		for name := range strings.FieldsSeq("/usr/bin/muster /etc/muster/agent.yaml system/muster-agent.service man1/muster-join.1.gz " +
			"bash-completion/completions/muster /_muster muster.fish licenses.txt system/muster-discover@.service") {
			if !strings.Contains(files, name) {
				t.Errorf("%s lacks %s", list, name)
			}
		}
	}
}

// machine is a Debian system under systemd-nspawn.
type machine struct {
	*testing.T
	name, root string
	nspawn     *exec.Cmd
	init       string // the PID of its systemd
}

// cgroups returns the machine's cgroup in each hierarchy. Without its own, its agent would share
// /muster with the other machines.
func (m *machine) cgroups() (dirs []string) {
	mounts := sh(m.T, "findmnt -n -l -t cgroup,cgroup2 -o TARGET | grep -v cpuset")
	for mount := range strings.FieldsSeq(mounts) {
		dirs = append(dirs, fmt.Sprintf("%s/muster-test-%d-%s", mount, os.Getpid(), m.name))
	}
	return dirs
}

// remountCgroups is a unit for machines with cgroup v1, whose controllers systemd-nspawn mounts
// read-only.
const remountCgroups = `[Unit]
Before=muster-agent.service
[Service]
Type=oneshot
ExecStart=sh -c 'findmnt -n -l -t cgroup -o TARGET | xargs -r -n 1 mount -o remount,bind,rw'
`

func newMachine(t *testing.T, n int) *machine {
	m := &machine{T: t, name: fmt.Sprint("m", n), root: filepath.Join(t.TempDir(), "root")}
	sh(t, fmt.Sprintf("cp -a %s/root %s; cp %s %s %[2]s/srv/", os.Getenv("MUSTER_NSPAWN"), m.root,
		dist(t, "old", "*.deb"), dist(t, "old", "*.oci.tar")))
	units := m.root + "/etc/systemd/system/"
	err := errors.Join(
		os.WriteFile(m.root+"/etc/systemd/network/10-lan.network",
			fmt.Appendf(nil, "[Match]\nName=host0\n[Network]\nAddress=10.9.0.%d/24\nLinkLocalAddressing=no\n", n), 0o644),
		os.WriteFile(units+"remount-cgroups.service", []byte(remountCgroups), 0o644),
		os.Symlink("../remount-cgroups.service", units+"multi-user.target.wants/remount-cgroups.service"))
	if err != nil {
		t.Fatal(err)
	}
	sh(t, "systemctl --quiet --root "+m.root+" enable systemd-networkd")
	t.Cleanup(func() {
		if t.Failed() {
			journal, _ := m.try("journalctl -b -u 'muster*' -o cat | grep -v msg=audit | tail -n 40")
			t.Logf("journal of %s:\n%s", m.name, journal)
		}
		if m.nspawn != nil {
			m.halt("poweroff")
		}
	})
	return m
}

func (m *machine) boot() {
	script := ""
	for _, dir := range m.cgroups() {
		script += fmt.Sprintf("mkdir %s; echo $$ >%[1]s/cgroup.procs; ", dir)
	}
	m.nspawn = exec.Command("sh", "-ec", script+"exec systemd-nspawn --quiet --boot --keep-unit --register=no --console=read-only "+
		"--link-journal=no --resolv-conf=off --timezone=off --capability=all --network-bridge=lan --machine "+m.name+" --directory "+m.root)
	var log bytes.Buffer
	m.nspawn.Stdout, m.nspawn.Stderr, m.nspawn.Env = &log, &log, append(os.Environ(), "SYSTEMD_SECCOMP=0")
	if err := m.nspawn.Start(); err != nil {
		m.Fatal(err)
	}
	m.await("systemd runs", func() error {
		children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", m.nspawn.Process.Pid))
		m.init = strings.TrimSpace(string(children))
		if name, _ := os.ReadFile("/proc/" + m.init + "/comm"); string(name) != "systemd\n" {
			return fmt.Errorf("systemd-nspawn has printed: %s", &log)
		}
		_, err := m.try("systemctl is-active --quiet basic.target")
		return err
	})
}

// halt runs "systemctl poweroff" or "systemctl reboot", and waits until the machine is off.
func (m *machine) halt(how string) {
	if _, err := m.try("systemctl --no-block " + how); err != nil {
		m.nspawn.Process.Signal(syscall.SIGTERM)
	}
	defer time.AfterFunc(2*time.Minute, func() { run(exec.Command("kill", "-KILL", m.init)) }).Stop()
	m.awaitOff()
}

// losePower ends all processes of the machine at once. The other machines get no packet about it.
func (m *machine) losePower() {
	sh(m.T, "ip link delete vb-"+m.name+"; kill -KILL "+m.init)
	m.awaitOff()
}

func (m *machine) awaitOff() {
	m.nspawn.Wait()
	m.nspawn = nil
	m.await("its cgroups are gone", func() error {
		_, err := run(exec.Command("sh", "-c", `for dir in `+strings.Join(m.cgroups(), " ")+
			`; do [ ! -d $dir ] || find $dir -depth -type d -exec rmdir {} + || exit; done`))
		return err
	})
}

// try runs a script as the machine's root, in the directory that has the package.
func (m *machine) try(script string) (string, error) {
	cmd := exec.Command("timeout", "5m", "nsenter", "--all", "--target", m.init, "sh", "-ec", "cd /srv; "+script)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin", "HOME=/srv", "DEBIAN_FRONTEND=noninteractive"}
	return run(cmd)
}

func (m *machine) sh(script string) string {
	m.Helper()
	out, err := m.try(script)
	if err != nil {
		m.Fatalf("on %s: %v", m.name, err)
	}
	return out
}

func (m *machine) await(what string, check func() error) {
	m.Helper()
	// These machines have no hardware IDs. After a reboot, one may have to wait for a lease that a
	// stopping leader has extended to 2 min.
	for end := time.Now().Add(4 * time.Minute); ; time.Sleep(500 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(end) {
			m.Fatalf("on %s, timed out until %s: %v", m.name, what, err)
		}
	}
}

// awaitLines waits until a command prints n lines that match a pattern.
func (m *machine) awaitLines(command string, n int, pattern string) {
	m.Helper()
	m.await(fmt.Sprintf("%q prints %d lines with %q", command, n, pattern), func() error {
		out, err := m.try(command)
		if err == nil && len(regexp.MustCompile("(?m)"+pattern).FindAllString(out, -1)) != n {
			return errors.New(out)
		}
		return err
	})
}

// commands returns the blocks of shell commands in the section of a page in docs whose heading
// begins with title. It fails unless there are n, so the test can't miss a new one.
func commands(t *testing.T, path, title string, n int) (blocks []string) {
	t.Helper()
	page, err := os.ReadFile("../../" + path)
	_, section, _ := strings.Cut(string(page), "## "+title)
	section, _, _ = strings.Cut(section, "\n##")
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) != n {
		t.Fatalf("%s has %d blocks of commands under %q, want %d: %v", path, len(blocks), title, n, err)
	}
	return blocks
}

// step returns the shell commands of a numbered step of docs/tutorials/set-up-a-cluster.md.
func step(t *testing.T, n int) string {
	return commands(t, "docs/tutorials/set-up-a-cluster.md", fmt.Sprint(n, ". "), 1)[0]
}

// newNetwork creates the network of the machines, and serves the guide's target, receiver and
// heartbeat.
func newNetwork(t *testing.T) {
	dist(t, "old", "*.deb") // skips the test unless it has its own namespaces
	sh(t, "mount -t tmpfs none /run; ip link set lo up; ip link add lan up type bridge; ip address add 10.9.0.9/24 dev lan")
	shop := &http.Server{Addr: "10.9.0.9:80", Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go shop.ListenAndServe()
	t.Cleanup(func() {
		shop.Close()
		sh(t, "ip link delete lan")
	})
}

// awaitHealthy waits until the cluster is as after step 4.
func (m *machine) awaitHealthy() {
	m.Helper()
	m.awaitLines("muster get coordinators", 3, `(Leader|Follower) +yes +\d+ +yes`)
	m.awaitLines("muster get nodes", 3, `^m\d +Ready `)
	m.awaitLines("muster get pods", 3, `^web-\S+ +1/1 +Running`)
	m.awaitLines("muster get checks", 1, `^shop +Up .* 3/3 `)
	m.awaitPage(m.pageLink(), "shop")
}

// awaitBoot ignores failed units, because some of Debian's can't work in a container.
const awaitBoot = "systemctl is-system-running --wait || true"

// kernelState lists what a purge must remove. A machine shares the cpuset hierarchy with its host,
// so it also sees the simulated hosts of other tests.
const kernelState = `ps -e -o comm= | grep -Ev '^(systemd|dbus|agetty|\(|ps$|grep$|sh$|sort$|nsenter$)' || true
ip -br link | cut -d @ -f 1 | cut -d ' ' -f 1; ip route; ip rule; nft list ruleset
findmnt -n -l -o TARGET | grep -v ^/run/credentials | sort
find /sys/fs/cgroup -name 'muster-host-*' -prune -o -name '*muster*' -print; find /etc /usr /run -name '*muster*'`

func TestPackageFormsAClusterThatSurvivesRebootAndUpgradeAndLeavesOnlyData(t *testing.T) {
	newer := dist(t, "new", "*.deb")
	newNetwork(t)
	all := []*machine{newMachine(t, 1), newMachine(t, 2), newMachine(t, 3)}
	m1, m3 := all[0], all[2]
	var clean string
	for _, m := range all {
		m.boot()
		m.sh(awaitBoot)
		clean = m.sh(kernelState)
		m.sh(step(t, 1))
	}

	t.Log(m1.sh(step(t, 2)))
	join := m1.sh(step(t, 3))
	if out, err := all[1].try(strings.Replace(join, "--coordinator", "", 1)); err == nil || !strings.Contains(err.Error(), "another role") {
		t.Errorf("a join with the wrong token gives %v: %s", err, out)
	}
	for _, m := range all[1:] {
		t.Log(m.sh(join))
	}
	m3.sh(step(t, 4))
	m3.awaitHealthy()
	m1.sh(step(t, 5))
	m3.awaitHealthy()
	for _, m := range all {
		if out := m.sh("muster doctor; grep -r muster:v1: /etc || true"); out != "" {
			t.Errorf("%s has a problem, or still has its token: %s", m.name, out)
		}
	}

	t.Log("a second run changes nothing without --reconfigure")
	m1.awaitLines(step(t, 2), 1, "^nothing was changed")
	m3.awaitLines(join, 1, "^nothing was changed")
	const set = " --set coordinator.snapshot-dir=/var/lib/snapshots"
	if out, err := m3.try(join + set); err == nil || !strings.Contains(err.Error(), "other values of coordinator.snapshot-dir") {
		t.Errorf("a join with other settings gives %v: %s", err, out)
	}
	m3.sh(join + set + " --reconfigure")
	m3.awaitLines("stat -c '%U %a' /etc/muster/coordinator.yaml.d/setup.yaml /var/lib/snapshots", 2, "^muster [67]00$")
	m3.sh("nsenter --mount --target $(systemctl show --value --property MainPID muster-coordinator) test -w /var/lib/snapshots")
	m3.awaitHealthy()

	t.Log("a deleted node comes back only with a valid token")
	m1.sh("muster drain m2")
	all[1].sh("systemctl stop muster-agent")
	m1.await("m2 is deleted", func() error {
		_, err := m1.try("muster delete node m2")
		return err
	})
	if out, err := all[1].try(strings.Replace(join, "--coordinator", "--timeout=15s", 1)); err == nil {
		t.Errorf("a join with a used token succeeds: %s", out)
	}
	all[1].sh(m1.sh("muster token create --print-join-command"))
	m3.awaitHealthy()

	t.Log("the CA is rotated")
	m3.sh(`muster config export --role viewer --user ada ada; muster rotate start
muster rotate finish 2>&1 | grep 'no new certificate yet: ada'
muster user revoke ada; muster rotate finish`)
	m3.awaitHealthy()

	t.Log("the image runs as an outpost")
	image := regexp.MustCompile(`muster:[\d.]+`).FindString(m1.sh("muster image import *.oci.tar"))
	m1.sh(fmt.Sprintf(`muster apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: outpost}
spec:
  nodeName: m3
  volumes: [{name: data, emptyDir: {}}]
  containers:
  - name: main
    image: %s
    args: [agent, --outpost, --data-dir=/data/agent, --node=pod, --join=10.9.0.1:7700, "--token=$(muster token create --role outpost)"]
    volumeMounts: [{name: data, mountPath: /data}]
END`, image))
	m1.awaitLines("muster get nodes", 1, `^pod +Ready`)

	t.Log("all machines reboot")
	for _, m := range all {
		m.halt("reboot")
	}
	for _, m := range all {
		m.boot()
	}
	m3.awaitHealthy()
	m1.awaitLines("muster get nodes", 1, `^pod +Ready`)

	t.Log("all machines upgrade")
	const containers = "muster get pods -o jsonpath='{.items[*].status.containerStatuses[*].containerID}'"
	m1.awaitLines("muster get pods", 4, ` 1/1 +Running`)
	before := m1.sh(containers)
	for _, m := range all {
		sh(t, "rm "+m.root+"/srv/*.deb; cp "+newer+" "+m.root+"/srv/")
		m.sh(step(t, 1))
		m3.awaitHealthy()
	}
	m1.awaitLines("muster get coordinators; muster get nodes -o wide", 6, `\.99\+`)
	if after := m1.sh(containers); after != before {
		t.Errorf("the containers were %s, and are %s", before, after)
	}

	t.Log("m3 purges")
	m3.sh("install -d /var/lib/muster/coordinator/snapshots; muster snapshot save /var/lib/muster/coordinator/snapshots/manual.snapshot")
	const data = "find /var/lib/muster -name manual.snapshot -o -path '*/pods/*' -name identity.pem"
	kept := m3.sh(data)
	m3.sh("echo 'tpyo: 1' >>/etc/muster/agent.yaml; apt-get purge -y muster")
	if after := m3.sh(data); after != kept || strings.Count(kept, "\n") != 1 {
		t.Errorf("the snapshot and the file in a volume were\n%s\nand are\n%s", kept, after)
	}
	if after := m3.sh(kernelState); after != clean {
		t.Errorf("before the installation:\n%s\nafter the purge:\n%s", clean, after)
	}
}
