// Package containertest supports tests that involve a container.Runtime. [Run] is the conformance
// suite for runtime implementations. [Fake] is a scriptable in-memory runtime that also works with
// fake time. [BuildSupervisor] compiles the supervisor binary.
package containertest

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/tools/testenv"
)

var supervisorBinary struct {
	once sync.Once
	dir  string
	path string
	err  error
}

// EnvSupervisor is the environment variable for the path of a prebuilt supervisor binary. A test
// sets this variable before it reruns itself as another user.
const EnvSupervisor = "MUSTER_TEST_SUPERVISOR"

// BuildSupervisor builds the supervisor binary with release flags, once per test process, and
// returns its path. All users can execute it. Call RemoveSupervisor from TestMain to delete it.
func BuildSupervisor(t testing.TB) string {
	t.Helper()
	b := &supervisorBinary
	b.once.Do(func() {
		b.path = os.Getenv(EnvSupervisor)
		if b.path != "" {
			return
		}
		b.dir, b.err = os.MkdirTemp("", "muster-supervisor-")
		if b.err != nil {
			return
		}
		b.err = os.Chmod(b.dir, 0o755)
		if b.err != nil {
			return
		}
		b.path = filepath.Join(b.dir, "muster-supervisor")
		cmd := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", b.path, "github.com/musterhq/muster/cmd/muster-supervisor")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		cmd.Stderr = os.Stderr
		b.err = cmd.Run()
	})
	if b.err != nil {
		t.Fatalf("build muster-supervisor: %v", b.err)
	}
	return b.path
}

// BuildSupervisorWithC builds the supervisor binary with cgo, as "go install" does by default, and
// returns its path. Without a C compiler it skips the test, unless CI is set. It also skips the
// test with -short.
func BuildSupervisorWithC(t testing.TB) string {
	t.Helper()
	testenv.Slow(t, "compiles and links with cgo")
	testenv.Program(t, "cc")
	dir := t.TempDir()
	path := filepath.Join(dir, "muster-supervisor")
	cmd := exec.Command("go", "build", "-trimpath", "-o", path, "github.com/musterhq/muster/cmd/muster-supervisor")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build muster-supervisor with C: %v\n%s", err, out)
	}
	return path
}

// WriteProgram writes an executable file, and blocks forks during the write. Otherwise, a child
// process of a parallel test could inherit the open file. The program would then fail to start with
// "text file busy" (go.dev/issue/22315).
func WriteProgram(t testing.TB, path string, content []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o755); err != nil {
		t.Fatal(err)
	}
}

// RemoveSupervisor deletes the binary that BuildSupervisor built, if any. Call it from TestMain
// after m.Run.
func RemoveSupervisor() {
	if supervisorBinary.dir != "" {
		os.RemoveAll(supervisorBinary.dir)
	}
}
