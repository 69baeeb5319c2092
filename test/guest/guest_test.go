// Package guest tests muster on Debian 12's own kernel, with systemd, cgroup v2, Docker and
// firewalls.
// The soak suites guest-amd64 and guest-arm64 run it.
//
// Each architecture boots once under qemu, and is set up with the commands of
// docs/tutorials/set-up-a-cluster.md. The checks then run one after the other. Each check restores
// the machine when it ends, so it also runs alone. The guest's disk never changes.
//
// MUSTER_GUESTS lists directories that internal/tools/guest/build.sh has filled, each named after
// its architecture. MUSTER_BIN is the client on this machine, and MUSTER_DIST is the directory with
// the packages and the compiled tests.
package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	guestIP = "10.9.0.1" // m1 in docs/tutorials/set-up-a-cluster.md
	hostIP  = "10.9.0.2" // the guest's gateway and DNS server
	// commandTimeout limits one command in wall time. It is long, because an emulated guest on a
	// busy machine is very slow.
	commandTimeout = 10 * time.Minute
	// waitLimit limits the wait for a condition, on the guest's clock. That can be much longer in
	// wall time.
	waitLimit = 40 * time.Second
	// inNamespace is set in the environment of the test process that has its own namespaces.
	inNamespace = "MUSTER_GUEST_NAMESPACE"
)

// TestMain runs the tests again in new network and PID namespaces. So all links and programs of the
// tests end with that process.
func TestMain(m *testing.M) {
	if os.Getenv("MUSTER_GUESTS") == "" || os.Getenv(inNamespace) != "" {
		os.Exit(m.Run())
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(os.Environ(), inNamespace+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		if cmd.ProcessState == nil {
			fmt.Fprintln(os.Stderr, "create the tests' namespaces, which needs root:", err)
		}
		os.Exit(1)
	}
}

func TestGuest(t *testing.T) {
	dirs := strings.Fields(os.Getenv("MUSTER_GUESTS"))
	if len(dirs) == 0 {
		t.Skip("needs virtual machines: make soak SUITE=guest-amd64 runs it")
	}
	need(t, "ssh", "openssh-client")
	need(t, "ip", "iproute2")
	for _, dir := range dirs {
		m, ok := machines[filepath.Base(dir)]
		if !ok {
			t.Fatalf("MUSTER_GUESTS: %s is not named after an architecture", dir)
		}
		need(t, "qemu-system-"+m.uname, m.debianPackage)
	}
	startLAN(t)
	for _, dir := range dirs {
		t.Run(filepath.Base(dir), func(t *testing.T) {
			g := boot(t, dir)
			g.setUp()
			ran := false
			for _, c := range []struct {
				name string
				run  func(guest)
			}{
				{"DocumentedSetupRunsACheckAndADeployment", documentedSetupRunsACheckAndADeployment},
				{"RuntimeDefaultRunsAnImageWithProbes", runtimeDefaultRunsAnImageWithProbes},
				{"AppArmorProfilesOfTheNodeDoNotAttach", appArmorProfilesOfTheNodeDoNotAttach},
				{"CPUAndProcessLimitsHold", cpuAndProcessLimitsHold},
				{"OOMAtTheLimitEndsTheWholeContainer", oomAtTheLimitEndsTheWholeContainer},
				{"OOMOfTheNodeEndsOnlyTheGuiltyPod", oomOfTheNodeEndsOnlyTheGuiltyPod},
				{"AgentRestartKeepsPodsAndLimits", agentRestartKeepsPodsAndLimits},
				{"FenceStopsAPodWithinItsLease", fenceStopsAPodWithinItsLease},
				{"NetworkWorksWithoutAFirewall", networkWorksWithoutAFirewall},
				{"NetworkWorksWithDockerStartedFirst", networkWorksWithDockerStartedFirst},
				{"NetworkWorksWithDockerStartedLater", networkWorksWithDockerStartedLater},
				{"NetworkWorksOrIsReportedWithUfw", networkWorksOrIsReportedWithUfw},
				{"NetworkWorksOrIsReportedWithFirewalld", networkWorksOrIsReportedWithFirewalld},
				{"LateNFSWritesAndQuotas", lateNFSWritesAndQuotas},
				{"RebootStopsPodsInOrderAndKeepsData", rebootStopsPodsInOrderAndKeepsData},
				{"RebootWithoutAnAgentIsQuick", rebootWithoutAnAgentIsQuick},
			} {
				t.Run(c.name, func(t *testing.T) {
					ran = true
					c.run(g.forCheck(t))
				})
			}
			if !ran {
				t.Error("the pattern selects no check")
			}
		})
	}
}

func need(t *testing.T, program, debianPackage string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Fatalf("%s is missing: install Debian's package %s", program, debianPackage)
	}
}

// machine describes the virtual hardware of one architecture.
type machine struct{ uname, debianPackage, board, emulatedCPU, console string }

var machines = map[string]machine{
	"amd64": {"x86_64", "qemu-system-x86", "pc", "qemu64", "ttyS0"},
	"arm64": {"aarch64", "qemu-system-arm", "virt,gic-version=max", "cortex-a53", "ttyAMA0"},
}

// guest is a running virtual machine, seen from one test.
type guest struct {
	*testing.T
	machine
	arch  string
	cache string          // has the kernel, the disk and the ssh key
	dir   string          // has the files of this run
	alive context.Context // ends when qemu exits
}

// boot starts the guest of the directory cache, and waits for its ssh server.
func boot(t *testing.T, cache string) guest {
	// The path of t.TempDir can be too long for ssh's control socket.
	dir, err := os.MkdirTemp("", "muster-guest-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	arch := filepath.Base(cache)
	g := guest{T: t, machine: machines[arch], arch: arch, cache: cache, dir: dir, alive: t.Context()}

	// A second disk brings the package and some tests. Under emulation, that is much faster than
	// scp.
	g.must(g.host("", "sh", "-c", `cd "$MUSTER_DIST" && tar -cf `+dir+"/files.tar muster_*_"+arch+".deb *-"+arch+".test"))

	// With -icount, the guest's clock counts instructions. So muster's time limits hold however
	// slow or busy this machine is.
	accel := []string{"-accel", "tcg", "-cpu", g.emulatedCPU, "-icount", "shift=0"}
	if kvm := []string{"-accel", "kvm", "-cpu", "host"}; arch == runtime.GOARCH && g.kernelRuns(kvm) {
		accel = kvm
	}
	alive, exited := context.WithCancelCause(context.Background())
	g.alive = alive
	cmd := g.qemu(alive, accel, "root=/dev/vda rw quiet", "-serial", "file:"+dir+"/console", "-initrd", cache+"/initrd",
		"-drive", "if=none,id=root,format=raw,snapshot=on,file="+cache+"/disk.img", "-device", "virtio-blk-pci,drive=root",
		"-drive", "if=none,id=files,format=raw,readonly=on,file="+dir+"/files.tar", "-device", "virtio-blk-pci,drive=files",
		"-netdev", "tap,id=lan,ifname="+tap+",script=no,downscript=no", "-device", "virtio-net-pci,netdev=lan,romfile=",
		"-device", "virtio-rng-pci",
		"-uuid", "6d757374-6572-4000-8000-000000000001") // the hardware ID; the arm64 guest has no firmware that would pass it on
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	begin := time.Now()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = cmd.Wait() // the state has the status
		exited(fmt.Errorf("qemu ended with %v: %s", cmd.ProcessState, &stderr))
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		<-alive.Done()
	})
	g.connect()
	os.Remove(dir + "/files.tar") // qemu has it open, and an interrupted test must not leave it behind
	t.Logf("booted with %s in %v", accel[1], time.Since(begin).Round(time.Second))
	return g
}

func (g guest) qemu(ctx context.Context, accel []string, kernelArgs string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "qemu-system-"+g.uname, append(append(args, accel...),
		"-machine", g.board, "-smp", "1", "-m", "1536", "-nodefaults", "-display", "none", "-kernel", g.cache+"/vmlinuz",
		// The last four options only save time under emulation.
		"-append", kernelArgs+" console="+g.console+" mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests")...)
}

// kernelRuns reports whether the kernel gets as far as looking for its disk. Inside a virtual
// machine, /dev/kvm can exist and not work.
func (g guest) kernelRuns(accel []string) bool {
	ctx, cancel := context.WithTimeout(g.alive, 15*time.Second)
	defer cancel()
	out, _ := g.qemu(ctx, accel, "panic=-1", "-no-reboot", "-serial", "stdio").Output()
	return bytes.Contains(out, []byte("Unable to mount root fs"))
}

// connect waits for the guest's ssh server, and opens the connection that all later commands share.
func (g guest) connect() {
	g.Helper()
	os.Remove(g.dir + "/ssh")
	for begin := time.Now(); ; time.Sleep(time.Second) {
		// The connection goes to the background. It ends with the guest's shutdown, or with the PID
		// namespace.
		_, err := g.host("", "ssh", g.sshArgs("-M", "-o", "ControlPersist=yes", "true")...)
		if err == nil {
			return
		}
		if g.alive.Err() != nil || time.Since(begin) > commandTimeout {
			g.Fatalf("connect to the guest: %v\n%s", err, g.consoleLog())
		}
	}
}

func (g guest) sshArgs(more ...string) []string {
	return append([]string{
		"-F", "none", "-i", g.cache + "/key", "-S", g.dir + "/ssh", "-o", "BatchMode=yes", "-o", "LogLevel=error", "-o", "ConnectTimeout=60",
		"-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "KexAlgorithms=curve25519-sha256", "root@" + guestIP,
	}, more...)
}

func (g guest) consoleLog() string {
	b, err := os.ReadFile(g.dir + "/console")
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// host runs a program on this machine, and returns its trimmed standard output. An error includes
// all output.
func (g guest) host(stdin, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(g.alive, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	cmd.Env = append(os.Environ(), "MUSTER_CONFIG="+g.dir+"/client.yaml")
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%w\n%s%s", errors.Join(err, context.Cause(ctx)), &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}

func (g guest) must(out string, err error) string {
	g.Helper()
	if err != nil {
		g.Fatal(err)
	}
	return out
}

// trySh runs a shell script in the guest, as root. The script ends at its first failed command.
func (g guest) trySh(script string) (string, error) {
	out, err := g.host("", "ssh", g.sshArgs("set -e\n"+script)...)
	if err != nil {
		return out, fmt.Errorf("in the guest: %s: %w", script, err)
	}
	return out, nil
}

func (g guest) sh(script string) string {
	g.Helper()
	return g.must(g.trySh(script))
}

// seconds parses a time of the guest's clock, such as the start of /proc/uptime.
func (g guest) seconds(text string) time.Duration {
	g.Helper()
	first, _, _ := strings.Cut(strings.TrimSpace(text), " ")
	s, err := strconv.ParseFloat(first, 64)
	if err != nil {
		g.Fatal(err)
	}
	return time.Duration(s * float64(time.Second)).Round(time.Millisecond)
}

func (g guest) uptime() time.Duration {
	g.Helper()
	return g.seconds(g.sh("cat /proc/uptime"))
}

// eventually polls until check returns nil. The test fails after waitLimit.
func (g guest) eventually(check func() error) {
	g.Helper()
	if check() == nil {
		return
	}
	for deadline := g.uptime() + waitLimit; ; {
		time.Sleep(2 * time.Second) // each poll slows an emulated guest down
		late := g.uptime() > deadline
		if err := check(); err == nil {
			return
		} else if late {
			g.Fatalf("after %v: %v", waitLimit, err)
		}
	}
}
