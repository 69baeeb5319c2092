package agent

import (
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/datadir"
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
	r.check()
	if r.Problem() != "its data directory is missing" {
		t.Fatalf("with an empty directory in its place: %q", r.Problem())
	}
	lock, err := datadir.Lock(dir, datadir.Agent, "n1")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	r.check()
	if r.Problem() != "" {
		t.Errorf("after the directory was restored: %q", r.Problem())
	}
	<-r.changed
	if left, err := filepath.Glob(filepath.Join(dir, ".room-*")); err != nil || len(left) > 0 {
		t.Errorf("a check leaves %v behind (%v)", left, err)
	}
}
