package guard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	code := m.Run()
	containertest.RemoveSupervisor()
	os.Exit(code)
}

// ensure starts or connects to the guard of dir, and stops it when the test ends.
func ensure(t *testing.T, dir string, change ...func(*guard.Config)) *guard.Client {
	t.Helper()
	cfg := guard.Config{DataDir: dir, Argv: []string{containertest.BuildSupervisor(t)}, Listen: "127.0.0.1:0"}
	for _, c := range change {
		c(&cfg)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	c, err := guard.Ensure(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		stop(t, dir)
	})
	return c
}

// stop terminates the guard of a data directory, if there is one, and waits for its exit.
func stop(t *testing.T, dir string) {
	rec, err := supervisor.ReadProcessRecord(filepath.Join(dir, "guard"))
	if err != nil || !rec.Alive() {
		return
	}
	_ = unix.Kill(rec.PID, unix.SIGTERM) // fails only if the guard has just exited
	for end := time.Now().Add(10 * time.Second); rec.Alive() && time.Now().Before(end); {
		time.Sleep(2 * time.Millisecond)
	}
	if err := rec.Kill(); err != nil {
		t.Error(err)
	}
}

func until(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !cond(); {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
		<-time.After(2 * time.Millisecond)
	}
}

// query returns the status of the guard at addr.
func query(addr string) (fence.GuardStatus, error) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return fence.GuardStatus{}, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	line, err := io.ReadAll(conn)
	if err != nil {
		return fence.GuardStatus{}, err
	}
	return fence.ParseGuardStatus(string(line))
}

func identity(t *testing.T, dir string) supervisor.ProcessRecord {
	t.Helper()
	rec, err := supervisor.ReadProcessRecord(filepath.Join(dir, "guard"))
	if err != nil {
		t.Fatal(err)
	}
	return rec
}

func TestEnsureReusesRunningGuard(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := ensure(t, dir)
	a.Page().Assign(5, 77)
	b := ensure(t, dir)
	if a.Info() != b.Info() {
		t.Errorf("got %+v and %+v, want one guard", a.Info(), b.Info())
	}
	if !a.Page().Same(b.Page()) {
		t.Error("the clients have different fence pages")
	}
	b.Page().SetDeadline(5, 1234)
	if got := a.Page().Deadline(5, 77); got != 1234 {
		t.Errorf("deadline %d, want the value that the other client wrote", got)
	}
	if got := a.Page().Deadline(5, 78); got != 0 {
		t.Errorf("deadline of another epoch: %d, want 0", got)
	}
	sid, err := syscall.Getpgid(a.Info().PID)
	if err != nil || sid != a.Info().PID {
		t.Errorf("process group %d, %v; want a separate group", sid, err)
	}
}

func TestStatusReportsAgentAndSupervisors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := ensure(t, dir)
	status := func() fence.GuardStatus {
		a, err := query(c.Info().Addr)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	if got := status(); got.Agent != fence.AgentRunning || got.Supervisors != 0 ||
		got.BootID != strings.ReplaceAll(proc.BootID(), "-", "") {
		t.Errorf("got %+v", got)
	}
	// Two sleep processes act as a supervisor and the agent.
	sup, agent := sleeper(t), sleeper(t)
	record(t, dir, "a-1", sup)
	register(t, dir, agent)
	if got := status(); got.Agent != fence.AgentRunning || got.Supervisors != 1 {
		t.Errorf("got %+v, want running and 1", got)
	}
	if err := agent.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	until(t, "the agent to be suspended", func() bool { return status().Agent == fence.AgentStopped })
	agent.Process.Kill()
	agent.Wait()
	sup.Process.Kill()
	sup.Wait()
	if got := status(); got.Agent != fence.AgentDead || got.Supervisors != 0 {
		t.Errorf("got %+v, want dead and 0", got)
	}
}

func sleeper(t *testing.T) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("sleep", "3600")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	return cmd
}

// record creates a pod directory that names proc as its supervisor.
func record(t *testing.T, dir, name string, cmd *exec.Cmd) {
	t.Helper()
	pod := filepath.Join(dir, "pods", name)
	if err := os.MkdirAll(pod, 0o755); err != nil {
		t.Fatal(err)
	}
	st, err := proc.ReadStat(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	uid, epoch, _ := strings.Cut(name, "-")
	n, _ := strconv.ParseInt(epoch, 10, 64)
	rec := supervisor.PodRecord{UID: uid, Epoch: n}
	sup := supervisor.ProcessRecord{PID: st.PID, StartTime: st.StartTime, BootID: proc.BootID()}
	if err := rec.Write(pod); err != nil {
		t.Fatal(err)
	}
	if err := sup.Write(filepath.Join(pod, supervisor.SupervisorFile)); err != nil {
		t.Fatal(err)
	}
}

// register registers proc as the guard's agent.
func register(t *testing.T, dir string, cmd *exec.Cmd) {
	t.Helper()
	st, err := proc.ReadStat(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if got := roundTrip(t, dir,
		"agent "+strconv.Itoa(st.PID)+" "+strconv.FormatUint(st.StartTime, 10)+" 0 127.0.0.1:0"); !strings.HasPrefix(got, "ok ") {
		t.Fatalf("the guard replied %q", got)
	}
}

func roundTrip(t *testing.T, dir, line string) string {
	t.Helper()
	conn, err := supervisor.Dial(t.Context(), dir, supervisor.GuardSocket)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		t.Fatal(err)
	}
	var b [600]byte
	n, err := conn.Read(b[:])
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		t.Fatal(err)
	}
	return string(b[:n])
}

func TestSocketRejectsMalformedRequests(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ensure(t, dir)
	for _, tc := range []struct{ line, want string }{
		{"what", "error 0 unknown request\n"},
		{"agent x 1 0 127.0.0.1:0", "error 0 pid: want a number\n"},
		{"agent 1 x 0 127.0.0.1:0", "error 0 start: want a number\n"},
		{"agent " + strconv.Itoa(os.Getpid()) + " 1 0 127.0.0.1:0", "error 0 no such agent\n"},
		{strings.Repeat("x", 2000), ""},
		{"ping", "ok\n"},
	} {
		if got := roundTrip(t, dir, tc.line); got != tc.want {
			t.Errorf("%.20s: got %q, want %q", tc.line, got, tc.want)
		}
	}
}

func TestPortReturnsStatusForAnyInput(t *testing.T) {
	t.Parallel()
	c := ensure(t, t.TempDir())
	for _, sent := range []string{"", "GET / HTTP/1.1\r\n\r\n", strings.Repeat("x", 4000)} {
		conn, err := net.Dial("tcp", c.Info().Addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.WriteString(conn, sent); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(conn)
		if _, perr := fence.ParseGuardStatus(string(got)); err != nil || perr != nil {
			t.Errorf("sent %.10q: got %q, %v, %v", sent, got, err, perr)
		}
		conn.Close()
	}
}

func TestIdleConnectionsDoNotDelayStatus(t *testing.T) {
	t.Parallel()
	c := ensure(t, t.TempDir())
	for range 700 { // more than maxStatusConns
		conn, err := net.Dial("tcp", c.Info().Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	conn, err := net.Dial("tcp", c.Info().Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	// The read times out if the connections opened above block the guard.
	conn.SetDeadline(time.Now().Add(5 * time.Second))
	got, err := io.ReadAll(conn)
	if _, perr := fence.ParseGuardStatus(string(got)); err != nil || perr != nil {
		t.Errorf("got %q, %v, %v", got, err, perr)
	}
}

// This test cannot run in parallel. A new guard finds the shared memory with the lease deadlines
// among a supervisor's open files.
// Here, the test process acts as the supervisor, so the guard could find another test's memory.
func TestKilledGuardIsReplacedAndThePageStays(t *testing.T) {
	dir := t.TempDir()
	changed := make(chan error, 8)
	c := ensure(t, dir)
	c.Page().Assign(9, 99)
	pageHolder(t, dir)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx, func(err error) { changed <- err }) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	before, page := identity(t, dir), c.Page()
	if err := before.Kill(); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-changed:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("the guard was not replaced")
	}
	if after := identity(t, dir); after == before || !after.Alive() {
		t.Errorf("got %+v after %+v", after, before)
	}
	if !c.Page().Same(page) || c.Page() != page {
		t.Error("the fence page was replaced although a supervisor had it open")
	}
	if _, err := query(c.Info().Addr); err != nil {
		t.Error(err)
	}
}

func TestGuardOfAnotherBuildIsReplaced(t *testing.T) {
	testenv.Slow(t, "waits 5 s for the first ping")
	t.Parallel()
	dir, old := t.TempDir(), filepath.Join(t.TempDir(), "supervisor")
	program, err := os.ReadFile(containertest.BuildSupervisor(t))
	if err != nil {
		t.Fatal(err)
	}
	containertest.WriteProgram(t, old, program)
	ensure(t, dir, func(cfg *guard.Config) { cfg.Argv = []string{old} })
	before := identity(t, dir)
	changed := make(chan error, 8)
	c := ensure(t, dir)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx, func(err error) { changed <- err }) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	select {
	case err := <-changed:
		if after := identity(t, dir); err != nil || after == before || !after.Alive() {
			t.Errorf("%v, %+v after %+v", err, after, before)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("the old guard is still running")
	}
}

// pageHolder registers the test process as a supervisor. A new guard then finds this process, and
// gets the shared lease deadlines from it.
func pageHolder(t *testing.T, dir string) {
	t.Helper()
	self, err := os.FindProcess(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	record(t, dir, "holder-1", &exec.Cmd{Process: self})
}

// suspend sends SIGSTOP and waits until all threads have stopped. On a busy machine, threads can
// keep serving requests for a while after the signal was sent.
func suspend(t *testing.T, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	running := func() bool {
		tasks, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		return err != nil || len(tasks) == 0 || slices.ContainsFunc(tasks, func(f string) bool {
			b, err := os.ReadFile(f)
			_, state, _ := strings.Cut(string(b), ") ")
			return err != nil || !strings.HasPrefix(state, "T")
		})
	}
	for end := time.Now().Add(10 * time.Second); running(); {
		if time.Now().After(end) {
			t.Fatal("the process was not suspended")
		}
		<-time.After(time.Millisecond)
	}
}

func TestStuckGuardIsReplaced(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ensure(t, dir)
	stuck := identity(t, dir)
	suspend(t, stuck.PID)
	c := ensure(t, dir)
	if c.Info().PID == stuck.PID || stuck.Alive() {
		stat, err := proc.ReadStat(stuck.PID)
		t.Errorf("the stuck guard was not killed and replaced: %d (%+v, %v), now %+v", stuck.PID, stat, err, c.Info())
	}
}

func TestErrorNamesPortInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, err = guard.Ensure(t.Context(), guard.Config{
		DataDir: t.TempDir(), Argv: []string{containertest.BuildSupervisor(t)}, Listen: l.Addr().String(),
	})
	if err == nil || !strings.Contains(err.Error(), l.Addr().String()+": bind: address already in use") {
		t.Errorf("got %v", err)
	}
}

// freePort returns an unused port below the ephemeral range, so that the kernel does not assign it
// to another socket.
func freePort(t *testing.T) string {
	t.Helper()
	syscall.ForkLock.RLock() // a child of a parallel test would keep the listener open until its execve
	defer syscall.ForkLock.RUnlock()
	for range 100 {
		port := strconv.Itoa(10000 + rand.IntN(20000))
		if l, err := net.Listen("tcp", ":"+port); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatal("no port is free")
	return ""
}

func TestRunningGuardMovesToAnotherPort(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := ensure(t, dir, func(cfg *guard.Config) { cfg.Listen = "127.0.0.3:0" }) // on 127.0.0.1, another guard could get the port next
	addr := net.JoinHostPort("127.0.0.1", freePort(t))
	b := ensure(t, dir, func(cfg *guard.Config) { cfg.Listen = addr })
	if b.Info().Addr != addr || b.Info().PID != a.Info().PID {
		t.Errorf("got %+v, want address %s", b.Info(), addr)
	}
	if _, err := query(addr); err != nil {
		t.Error(err)
	}
	if _, err := query(a.Info().Addr); err == nil {
		t.Error("the old port answers")
	}
}

func TestRunningGuardChangesHostOnSamePort(t *testing.T) {
	t.Parallel()
	dir, port := t.TempDir(), freePort(t)
	listen := func(host string) func(*guard.Config) {
		return func(cfg *guard.Config) { cfg.Listen = net.JoinHostPort(host, port) }
	}
	first := ensure(t, dir, listen("0.0.0.0"))
	for _, host := range []string{"", "127.0.0.1", "localhost", "0.0.0.0"} {
		c := ensure(t, dir, listen(host))
		if _, err := query(net.JoinHostPort("127.0.0.1", port)); err != nil || c.Info().PID != first.Info().PID {
			t.Errorf("on %q: %+v, %v", host, c.Info(), err)
		}
	}
	ensure(t, dir, listen("127.0.0.1"))
	ensure(t, dir, listen(""))
	if _, err := query(net.JoinHostPort("127.0.0.2", port)); err != nil {
		t.Errorf("the guard did not switch from one address to all addresses: %v", err)
	}
	ensure(t, dir, listen("127.0.0.1"))
	other, err := net.Listen("tcp", net.JoinHostPort("127.0.0.2", port))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	cfg := guard.Config{DataDir: dir, Argv: []string{containertest.BuildSupervisor(t)}}
	listen("0.0.0.0")(&cfg)
	if _, err := guard.Ensure(t.Context(), cfg); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("with a conflicting listener: %v", err)
	}
	if _, err := query(net.JoinHostPort("127.0.0.1", port)); err != nil {
		t.Errorf("the guard lost its previous listener: %v", err)
	}
}

func TestNodeNumbersAreDistinctAndKept(t *testing.T) {
	t.Parallel()
	loopback := func(cfg *guard.Config) { cfg.Loopback = true }
	before, dir := t.TempDir(), t.TempDir()
	a, b := ensure(t, before, loopback), ensure(t, dir, loopback)
	if a.Info().Node < 1 || b.Info().Node < 1 || a.Info().Node == b.Info().Node {
		t.Errorf("numbers %d and %d", a.Info().Node, b.Info().Node)
	}
	if none := ensure(t, t.TempDir()); none.Info().Node != 0 {
		t.Errorf("number %d without loopback", none.Info().Node)
	}
	stop(t, before) // free a's node number; b must keep its own number after a restart
	for number := b.Info().Node; ; {
		stop(t, dir)
		again := ensure(t, dir, loopback).Info().Node
		if again == number {
			return
		}
		// The guard got a different node number. That is correct only if another agent on this
		// machine has taken the old one.
		l, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 77, byte(number), 0), Port: 7704})
		if err == nil {
			l.Close()
			t.Fatalf("number %d became %d, although it is free", number, again)
		}
		number = again
	}
}

func TestGuardExitsAfterAgentAndSupervisors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	sup, agent := sleeper(t), sleeper(t)
	record(t, dir, "a-1", sup) // without it, the guard could exit before the agent has registered
	c := ensure(t, dir, func(cfg *guard.Config) { cfg.Linger = 100 * time.Millisecond })
	rec := identity(t, dir)
	register(t, dir, agent)
	agent.Process.Kill()
	agent.Wait()
	for end := time.Now().Add(400 * time.Millisecond); time.Now().Before(end); <-time.After(20 * time.Millisecond) {
		if !rec.Alive() {
			t.Fatal("the guard exited while a supervisor is running")
		}
	}
	sup.Process.Kill()
	sup.Wait()
	until(t, "the guard to exit", func() bool { return !rec.Alive() })
	c.Close()
}

// awaitIdle waits until the guard's threads have not run for many times its Config.Linger, which
// must be 10 ms.
func awaitIdle(t *testing.T, pid int) {
	t.Helper()
	runTimes := func() (all string) {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, file := range files {
			text, _ := os.ReadFile(file) // the thread may have exited
			all += string(text)
		}
		return all
	}
	until(t, "the guard to be idle", func() bool {
		before := runTimes()
		<-time.After(300 * time.Millisecond)
		return runTimes() == before
	})
}

// ensureIdle starts a guard with a short timer, and waits until it is idle.
func ensureIdle(t *testing.T, dir string) {
	t.Helper()
	record(t, dir, "a-1", sleeper(t)) // without it, the guard could exit before the agent has registered
	c := ensure(t, dir, func(cfg *guard.Config) { cfg.Linger = 10 * time.Millisecond })
	if err := os.RemoveAll(filepath.Join(dir, "pods", "a-1")); err != nil {
		t.Fatal(err)
	}
	awaitIdle(t, c.Info().PID)
}

func TestIdleGuardExitsAfterItsAgent(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ensureIdle(t, dir)
	rec, agent := identity(t, dir), sleeper(t)
	register(t, dir, agent)
	agent.Process.Kill()
	agent.Wait()
	until(t, "the guard to exit", func() bool { return !rec.Alive() })
}

func TestIdleGuardFencesTheFirstPod(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ensureIdle(t, dir)
	// As with a real supervisor, the request for the page comes before the record.
	pod := filepath.Join(dir, "pods", "b-2")
	if err := os.Mkdir(pod, 0o755); err != nil {
		t.Fatal(err)
	}
	roundTrip(t, dir, "page")
	<-time.After(100 * time.Millisecond)
	survivor := exec.CommandContext(t.Context(), "sleep", "30")
	survivor.Env = []string{supervisor.EnvPodDir + "=" + pod}
	rec := supervisor.PodRecord{UID: "b", Epoch: 2, FenceSlot: 1, WorkDir: pod}
	dead := supervisor.ProcessRecord{PID: os.Getpid(), BootID: "an earlier boot", Fence: supervisor.FenceBestEffort}
	if err := errors.Join(survivor.Start(), rec.Write(pod), dead.Write(filepath.Join(pod, supervisor.SupervisorFile))); err != nil {
		t.Fatal(err)
	}
	if survivor.Wait() == nil {
		t.Error("the guard has not killed the process that survived its supervisor")
	}
}

func TestStuckGuardIsReplacedWhenTheFirstPodArrives(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	firstPod := make(chan struct{})
	close(firstPod)
	c := ensure(t, dir, func(cfg *guard.Config) { cfg.FirstPod = func() <-chan struct{} { return firstPod } })
	stuck := identity(t, dir)
	suspend(t, stuck.PID)
	// The timeout is shorter than the interval between the pings of a node without pods.
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
	defer cancel()
	if err := c.Run(ctx, func(error) { cancel() }); err != nil || stuck.Alive() {
		t.Errorf("the stuck guard was not killed: %v", err)
	}
}

func TestGuardThatIsKilledWhileItStartsIsStartedAgain(t *testing.T) {
	t.Parallel()
	const dieOnce = `[ -e "$0" ] && exec "$@"; : >"$0"; kill -9 $$`
	ensure(t, t.TempDir(), func(cfg *guard.Config) {
		cfg.Argv = []string{"/bin/sh", "-c", dieOnce, filepath.Join(t.TempDir(), "died"), cfg.Argv[0]}
	})
}

func TestGuardThatNeverStartsGivesItsError(t *testing.T) {
	t.Parallel()
	_, err := guard.Ensure(t.Context(), guard.Config{DataDir: t.TempDir(), Argv: []string{"/bin/sh", "-c", "exit 1"}})
	if err == nil || err.Error() != "guard exited during startup" {
		t.Errorf("got %v", err)
	}
}

func TestSecondCloseLeavesOtherFilesOpen(t *testing.T) {
	c := ensure(t, t.TempDir())
	c.Close()
	// New files get the lowest free descriptors, and so also those of the client.
	files := make([]*os.File, 32)
	for i := range files {
		file, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		files[i] = file
	}
	c.Close()
	for _, file := range files {
		if err := file.Close(); err != nil {
			t.Error(err)
		}
	}
}
