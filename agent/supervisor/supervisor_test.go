package supervisor_test

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/proc"
)

func TestMain(m *testing.M) {
	code := m.Run()
	containertest.RemoveSupervisor()
	os.Exit(code)
}

const maxSize = 4 << 20

func TestBinarySizeAndImportsAreLimited(t *testing.T) {
	bin := containertest.BuildSupervisor(t)
	fi, err := os.Stat(bin)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes", fi.Size())
	if fi.Size() > maxSize {
		t.Errorf("%d bytes, at most %d wanted", fi.Size(), maxSize)
	}
	out, err := exec.Command("go", "list", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{else}}std {{.ImportPath}}{{end}}",
		"github.com/musterhq/muster/cmd/muster-supervisor").Output()
	if err != nil {
		t.Fatal(err)
	}
	allowed := map[string]bool{
		"github.com/musterhq/muster/cmd/muster-supervisor": true, "github.com/musterhq/muster/agent/supervisor": true,
		"github.com/musterhq/muster/agent/guard": true, "github.com/musterhq/muster/internal/fence": true,
		"github.com/musterhq/muster/internal/model/spec": true, "github.com/musterhq/muster/internal/sys/atomicfile": true,
		"github.com/musterhq/muster/internal/sys/connlimit": true, "github.com/musterhq/muster/internal/sys/dirtree": true,
		"github.com/musterhq/muster/internal/wake": true, "github.com/musterhq/muster/internal/sys/proc": true, "golang.org/x/sys/unix": true,
	}
	for line := range strings.Lines(string(out)) {
		line = strings.TrimSpace(line)
		std, isStd := strings.CutPrefix(line, "std ")
		switch {
		case isStd && (strings.HasPrefix(std, "net/http") || strings.HasPrefix(std, "crypto/") || std == "encoding/gob"):
			t.Errorf("imports %s", std)
		case !isStd && !allowed[line]:
			t.Errorf("imports %s", line)
		}
	}
}

// testSupervisor is a running supervisor process and its pod directory.
type testSupervisor struct {
	dir  string
	proc *exec.Cmd
}

func startSupervisor(t testing.TB, bin string) *testSupervisor {
	t.Helper()
	data := t.TempDir()
	dir := filepath.Join(data, "pods", "uid-1")
	if err := os.MkdirAll(filepath.Join(dir, supervisor.WorkDir), 0o755); err != nil {
		t.Fatal(err)
	}
	iso := supervisor.IsolationUser
	if os.Geteuid() == 0 {
		iso = supervisor.IsolationFull
	}
	rec := supervisor.PodRecord{UID: "uid", Epoch: 1, Created: time.Now(), Isolation: iso}
	if err := rec.Write(dir); err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd := exec.Command(bin, "pod", data, dir)
	cmd.Env = supervisor.RuntimeEnv
	cmd.ExtraFiles = []*os.File{w}
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	if b, err := io.ReadAll(r); err != nil || string(b) != "ok" {
		t.Fatalf("supervisor: %q, %v", b, err)
	}
	return &testSupervisor{dir, cmd}
}

func TestSIGTERMEndsSupervisorOnlyAfterItsLastContainer(t *testing.T) {
	s := startSupervisor(t, containertest.BuildSupervisor(t))
	c := supervisor.Client{Dir: s.dir}
	names := []string{"first", "second"}
	for _, name := range names {
		cfg := supervisor.StartConfig{Name: name, Instance: "1", Argv: []string{"/bin/sleep", "1000"}, WorkingDir: "/", UID: -1, GID: -1}
		if _, err := c.Start(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.proc.Process.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		time.Sleep(300 * time.Millisecond)
		if st, err := c.State(t.Context()); err != nil || !st.Containers[1].Running {
			t.Fatalf("before %s stops: %+v, %v", name, st, err)
		}
		_ = c.Stop(t.Context(), name, "1", time.Minute) // the supervisor may exit before its last reply
	}
	defer time.AfterFunc(20*time.Second, func() { s.proc.Process.Kill() }).Stop()
	if err := s.proc.Wait(); err != nil {
		t.Fatalf("the supervisor has not exited by itself: %v", err)
	}
	if all, err := supervisor.ReadContainerRecords(s.dir); err != nil || len(all) != 2 || all[0].Running || all[1].Running {
		t.Errorf("the records are %+v, %v, want two exits", all, err)
	}
}

func TestStopDuringStartSendsStopSignal(t *testing.T) {
	c := supervisor.Client{Dir: startSupervisor(t, containertest.BuildSupervisor(t)).dir}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for i := range 20 {
		cfg := supervisor.StartConfig{
			Name: "main", Instance: strconv.Itoa(i), Argv: []string{"/bin/sleep", "1000"}, WorkingDir: "/", UID: -1, GID: -1,
		}
		started := make(chan error, 1)
		go func() {
			_, err := c.Start(ctx, cfg)
			started <- err
		}()
		for { // retry until the supervisor has registered the instance
			err := c.Stop(ctx, cfg.Name, cfg.Instance, time.Hour)
			if err == nil {
				break
			}
			if refused, ok := errors.AsType[*supervisor.Error](err); !ok || refused.Code != supervisor.CodeNotFound {
				t.Fatalf("stop %d: %v", i, err)
			}
		}
		if err := <-started; err != nil {
			t.Errorf("start %d: %v", i, err)
		}
	}
	if err := c.Remove(ctx); err != nil {
		t.Error(err)
	}
}

func TestSecondSupervisorOfAPodIsRefused(t *testing.T) {
	bin := containertest.BuildSupervisor(t)
	s := startSupervisor(t, bin)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd := exec.Command(bin, "pod", "/data", s.dir)
	cmd.ExtraFiles = []*os.File{w}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	output, err := io.ReadAll(r)
	if err != nil || !strings.Contains(string(output), "another process holds the pod's lock") {
		t.Errorf("got %q, %v", output, err)
	}
	if cmd.Wait() == nil {
		t.Error("exit status 0")
	}
}

func TestRecordDetectsPIDReuse(t *testing.T) {
	self := os.Getpid()
	st, err := proc.ReadStat(self)
	if err != nil {
		t.Fatal(err)
	}
	rec := supervisor.ProcessRecord{PID: self, StartTime: st.StartTime, BootID: proc.BootID()}
	if !rec.Alive() {
		t.Error("this process is not alive")
	}
	for name, other := range map[string]supervisor.ProcessRecord{
		"start time": {PID: self, StartTime: st.StartTime + 1, BootID: rec.BootID},
		"boot":       {PID: self, StartTime: st.StartTime, BootID: "another"},
		"pid":        {PID: 1 << 22, StartTime: st.StartTime, BootID: rec.BootID},
	} {
		if other.Alive() {
			t.Errorf("a record with a different %s matches this process", name)
		}
		if err := other.Kill(); err != nil {
			t.Errorf("kill with another %s: %v", name, err)
		}
	}
}

// privateMemory returns the bytes of memory that a process does not share.
func privateMemory(t testing.TB, pid int) int64 {
	t.Helper()
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/smaps_rollup")
	if err != nil {
		t.Fatal(err)
	}
	var sum int64
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) == 3 && strings.HasPrefix(f[0], "Private_") {
			n, _ := strconv.ParseInt(f[1], 10, 64)
			sum += n << 10
		}
	}
	return sum
}

func cpu(ps *os.ProcessState) time.Duration { return ps.UserTime() + ps.SystemTime() }

const (
	maxIdle  = 2 << 20
	maxStart = 4 * time.Millisecond
)

// syncFile flushes a newly built binary to disk. Otherwise its dirty pages would count as private
// memory of the process that runs it.
func syncFile(t testing.TB, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Skip("cannot sync the binary: " + err.Error())
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
}

func TestIdleSupervisorIsSmall(t *testing.T) {
	bin := containertest.BuildSupervisor(t)
	syncFile(t, bin)
	first, second := startSupervisor(t, bin), startSupervisor(t, bin)
	for name, pid := range map[string]int{"first": first.proc.Process.Pid, "second": second.proc.Process.Pid} {
		got := privateMemory(t, pid)
		t.Logf("%s: %d KiB private", name, got>>10)
		if got > maxIdle {
			t.Errorf("%s: %d bytes of private memory, at most %d wanted", name, got, maxIdle)
		}
	}
}

// BenchmarkSupervisorStart measures the CPU time that a supervisor needs to become ready and exit.
func BenchmarkSupervisorStart(b *testing.B) {
	bin := containertest.BuildSupervisor(b)
	var total time.Duration
	best := time.Hour
	for b.Loop() {
		s := startSupervisor(b, bin)
		s.proc.Process.Kill()
		s.proc.Wait()
		total += cpu(s.proc.ProcessState)
		best = min(best, cpu(s.proc.ProcessState))
	}
	b.ReportMetric(float64((total / time.Duration(b.N)).Microseconds()), "cpu-µs/start")
	b.ReportMetric(float64(best.Microseconds()), "best-cpu-µs/start")
	if best > maxStart { // check the fastest start, because the mean depends on the machine's load
		b.Errorf("%v CPU for the best start, at most %v wanted", best, maxStart)
	}
}
