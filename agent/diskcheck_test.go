package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

func TestCheckSpace(t *testing.T) {
	const block = 4096
	for name, tc := range map[string]struct {
		free, files, inodes uint64
		recovering, want    bool
	}{
		"plenty":                         {free: 1 << 30, files: 1e6, inodes: 1e6, want: true},
		"just enough":                    {free: minFree, files: 1e6, inodes: minInodes, want: true},
		"too little space":               {free: minFree - block, files: 1e6, inodes: 1e6},
		"too few inodes":                 {free: 1 << 30, files: 1e6, inodes: minInodes - 1},
		"a file system without inodes":   {free: 1 << 30, want: true},
		"just enough after a shortage":   {free: minFree, files: 1e6, inodes: 1e6, recovering: true},
		"twice as much after a shortage": {free: 2 * minFree, files: 1e6, inodes: 2 * minInodes, recovering: true, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			err := checkSpace(datadir.Space{FreeBytes: int64(tc.free), Inodes: tc.files, FreeInodes: tc.inodes}, tc.recovering)
			if got := err == nil; got != tc.want {
				t.Errorf("enough %v (%v), want %v", got, err, tc.want)
			}
		})
	}
}

func TestDiskProblemsHaveFixedMessages(t *testing.T) {
	for want, err := range map[string]error{
		"":                                    nil,
		"no space left on its data directory": &fs.PathError{Err: syscall.ENOSPC},
		"its data directory is read-only":     &fs.PathError{Err: syscall.EROFS},
		"its data directory is missing":       &fs.PathError{Err: syscall.ENOENT},
		"its data directory can't be written": fmt.Errorf("write: %w", syscall.EIO),
	} {
		if got := describeProblem(err); got != want {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
}

func TestDiskCheckDetectsMissingDirectoryAndRecovery(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	r := newDiskCheck(dir, make(chan struct{}, 1), func(bool, string, string) {}, slog.New(slog.DiscardHandler))
	if r.Problem() != "its data directory is missing" {
		t.Fatalf("why: %q", r.Problem())
	}
	<-r.changed
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	r.check(depthCreate)
	if r.Problem() != "its data directory is missing" {
		t.Fatalf("with an empty directory in its place: %q", r.Problem())
	}
	lock, err := datadir.Lock(dir, datadir.Agent, "n1")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	r.check(depthCreate)
	if r.Problem() != "" {
		t.Errorf("after the directory was restored: %q", r.Problem())
	}
	<-r.changed
	if left, err := filepath.Glob(filepath.Join(dir, ".room-*")); err != nil || len(left) > 0 {
		t.Errorf("a check leaves %v behind (%v)", left, err)
	}
}

func TestOnlyDeepDiskChecksWrite(t *testing.T) {
	dir := t.TempDir()
	lock, err := datadir.Lock(dir, datadir.Agent, "n1")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	file := filepath.Join(dir, diskCheckFile)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	past := time.Now().Add(-time.Hour)
	modified := func(path string) bool {
		info, err := os.Stat(path)
		return err != nil || info.ModTime().After(past.Add(time.Minute))
	}
	for _, d := range []depth{depthOpen, depthWrite, depthCreate} {
		if err := errors.Join(os.Chtimes(dir, past, past), os.Chtimes(file, past, past), checkDataDir(dir, d, false)); err != nil {
			t.Fatal(err)
		}
		if modified(file) != (d >= depthWrite) || modified(dir) != (d >= depthCreate) {
			t.Errorf("depth %d: modified the file: %v, the directory: %v", d, modified(file), modified(dir))
		}
	}
}

// fakeDisk is a disk with a fault that only checks of some depth find. It needs a synctest bubble.
type fakeDisk struct {
	*diskCheck
	mu     sync.Mutex
	checks map[depth]int
	fault  diskFault
}

type diskFault struct {
	foundAt depth
	takes   time.Duration
	err     error
}

func runFakeDisk(t *testing.T, hasPods bool) *fakeDisk {
	disk := &fakeDisk{checks: map[depth]int{}}
	test := func(_ string, d depth, _ bool) error {
		disk.mu.Lock()
		disk.checks[d]++
		fault := disk.fault
		disk.mu.Unlock()
		if d < fault.foundAt {
			return nil
		}
		wake.Sleep(t.Context(), fault.takes)
		return fault.err
	}
	disk.diskCheck = &diskCheck{
		test: test, requested: make(chan struct{}, 1), event: func(bool, string, string) {}, log: slog.New(slog.DiscardHandler),
	}
	var firstPod chan struct{}
	if !hasPods {
		firstPod = make(chan struct{})
	}
	go disk.run(t.Context(), func() <-chan struct{} { return firstPod })
	return disk
}

func (d *fakeDisk) set(fault diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = fault
}

func TestDiskFaultsAreNamedInTimeAndUntilTheyEnd(t *testing.T) {
	for name, tc := range map[string]struct {
		fault            diskFault
		hasPods, request bool
		within           time.Duration
	}{
		"read-only":            {fault: diskFault{foundAt: depthOpen, err: syscall.EROFS}, within: 10 * time.Second},
		"failing":              {fault: diskFault{foundAt: depthWrite, err: syscall.EIO}, within: 3 * time.Minute},
		"hanging":              {fault: diskFault{foundAt: depthWrite, takes: time.Hour}, within: 3 * time.Minute},
		"very slow":            {fault: diskFault{foundAt: depthWrite, takes: time.Minute}, within: 3 * time.Minute},
		"quota with pods":      {fault: diskFault{foundAt: depthCreate, err: syscall.EDQUOT}, hasPods: true, within: 3 * time.Minute},
		"quota without pods":   {fault: diskFault{foundAt: depthCreate, err: syscall.EDQUOT}, within: 31 * time.Minute},
		"quota at a pod start": {fault: diskFault{foundAt: depthCreate, err: syscall.EDQUOT}, request: true, within: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := runFakeDisk(t, tc.hasPods)
				disk.set(tc.fault)
				if tc.request {
					disk.request()
				}
				time.Sleep(tc.within)
				for range 600 {
					if disk.Problem() == "" {
						t.Fatal("the fault is not named")
					}
					time.Sleep(time.Second)
				}
				disk.set(diskFault{})
				time.Sleep(tc.fault.takes + 10*time.Second)
				if problem := disk.Problem(); problem != "" {
					t.Errorf("after the fault has ended: %q", problem)
				}
			})
		})
	}
}

func TestHealthyDiskWithoutPodsGetsFewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := runFakeDisk(t, false)
		time.Sleep(24 * time.Hour)
		disk.mu.Lock()
		defer disk.mu.Unlock()
		if kib := 20*disk.checks[depthWrite] + 50*disk.checks[depthCreate]; kib > 16<<10 {
			t.Errorf("the checks of a day write %d KiB: %v", kib, disk.checks)
		}
	})
}
