package exitnote

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// TestMain also plays the process that dies.
func TestMain(m *testing.M) {
	path := os.Getenv("NOTE_PATH")
	if path == "" {
		os.Exit(m.Run())
	}
	note, err := Create(path)
	if err != nil {
		panic(err)
	}
	number, _ := strconv.Atoi(os.Getenv("NOTE_NUMBER"))
	note.Set(5)
	note.Set(number)
	runtime.GC()
	fmt.Println("ready")
	time.Sleep(time.Minute)
}

// evict writes a file to the disk and drops it from the page cache, as the kernel may do at any
// time.
func evict(t *testing.T, path string) {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := errors.Join(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)); err != nil {
		t.Fatal(err)
	}
}

// Linux marks the lock at list_op_pending when a thread exits, and reads the page from the disk if
// necessary (kernel/futex/core.c, exit_robust_list and handle_futex_death).
func TestDeadProcessLeavesItsLastNumber(t *testing.T) {
	for name, c := range map[string]struct {
		set, want int
		signal    syscall.Signal
		clone     uintptr
	}{
		"killed":                 {set: 42, want: 42, signal: syscall.SIGKILL},
		"crashed":                {set: 42, want: 42, signal: syscall.SIGABRT},
		"process 1 in container": {set: 42, want: 42, signal: syscall.SIGKILL, clone: syscall.CLONE_NEWPID},
		"too small":              {set: -1, want: 0, signal: syscall.SIGKILL},
		"too large":              {set: Max + 1, want: Max, signal: syscall.SIGKILL},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "note")
			child := exec.CommandContext(t.Context(), os.Args[0])
			child.Env = append(os.Environ(), "NOTE_PATH="+path, "NOTE_NUMBER="+strconv.Itoa(c.set))
			child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: c.clone}
			out, err := child.StdoutPipe()
			if err == nil {
				err = child.Start()
			}
			if errors.Is(err, syscall.EPERM) {
				testenv.Unprivileged(t, "no PID namespace: "+err.Error())
			}
			if err == nil {
				_, err = bufio.NewReader(out).ReadString('\n')
			}
			if err != nil {
				t.Fatal(err)
			}
			if _, err := Read(path); !errors.Is(err, ErrBlank) {
				t.Errorf("while the process runs: got %v, want %v", err, ErrBlank)
			}
			evict(t, path)
			child.Process.Signal(c.signal)
			child.Wait()
			if got, err := Read(path); got != c.want || err != nil {
				t.Errorf("got %d and %v, want %d", got, err, c.want)
			}
		})
	}
}

func TestClosedNoteLeavesNoFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "note")
	note, err := Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := note.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want %v", err, fs.ErrNotExist)
	}
}
