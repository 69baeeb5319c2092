package proc

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestParseStatSeparatesOwnAndChildCPU(t *testing.T) {
	const line = "4711 (a ) (b) S 1 4711 4711 0 -1 4194304 100 200 0 0 12 3 400 50 20 0 1 0 98765 1000 10 18446744073709551615"
	got, err := parseStat(line)
	want := Stat{
		PID: 4711, PPID: 1, Session: 4711, State: 'S', Threads: 1, StartTime: 98765,
		CPU: 150 * time.Millisecond, WaitedCPU: 4500 * time.Millisecond,
	}
	if err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

// After pthread_exit(3) in the main thread, Linux 7.3 shows the state Z for a process that still
// runs (do_task_stat in fs/proc/array.c).
func TestZombieWithAnotherThreadIsNotDead(t *testing.T) {
	for threads, want := range map[string]bool{"1": true, "2": false} {
		got, err := parseStat("4711 (probe) Z 1 4711 4711 0 -1 4194308 100 0 0 0 0 0 0 0 20 0 " + threads + " 0 98765 0 0")
		if err != nil || got.Dead() != want {
			t.Errorf("%s threads: dead is %v, %v; want %v", threads, got.Dead(), err, want)
		}
	}
}

func TestMountsKeepWhiteSpaceAndSurviveAnEmptySource(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mountinfo")
	const text = "32 31 0:29 /a\\134b /x\\040-\\040y\u00a0z rw shared:4 master:1 - cgroup cgroup rw,cpu\n" +
		"nonsense\n33 31 0:30 / /t rw - tmpfs  rw\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	want := []Mount{
		{ID: 32, Device: "0:29", Type: "cgroup", Root: `/a\b`, Point: "/x - y\u00a0z", Options: []string{"rw", "cpu"}},
		{ID: 33, Device: "0:30", Type: "tmpfs", Root: "/", Point: "/t", Options: []string{"rw"}},
	}
	if got, err := ReadMounts(path); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if _, err := ReadMounts(path + "-missing"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing table: %v", err)
	}
}

func TestReadersDescribeThisProcess(t *testing.T) {
	self := os.Getpid()
	if s, err := ReadStat(self); err != nil || s.PID != self || s.PPID != os.Getppid() || s.Dead() {
		t.Errorf("stat %+v, %v", s, err)
	}
	if got := Cmdline(self); !slices.Equal(got, os.Args) {
		t.Errorf("arguments %q, want %q", got, os.Args)
	}
	if got := Cmdline(1 << 22); got != nil {
		t.Errorf("a missing process has the arguments %q", got)
	}
	if !slices.Contains(PIDs(), self) {
		t.Error("the process is not listed")
	}
	if id := BootID(); len(id) != 36 {
		t.Errorf("boot ID %q, want a UUID", id)
	}
	mounts, err := ReadMounts(Mountinfo)
	if err != nil || !slices.ContainsFunc(mounts, func(m Mount) bool { return m.Type == "proc" && m.Point == "/proc" }) {
		t.Errorf("/proc is not among the mounts %+v, %v", mounts, err)
	}
}

func TestReadGrowsItsBufferUpToTheLimit(t *testing.T) {
	path, text := filepath.Join(t.TempDir(), "file"), strings.Repeat("x", 100)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := Read(path, make([]byte, 8), 101); err != nil || string(got) != text {
		t.Errorf("below the limit: got %q, %v", got, err)
	}
	if got, err := Read(path, nil, 100); !errors.Is(err, unix.EFBIG) || got != nil {
		t.Errorf("at the limit: got %q, %v, want EFBIG", got, err)
	}
}
