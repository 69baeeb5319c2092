package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// After an error, ext4 with errors=remount-ro refuses to open a file for writing. But it keeps the
// flag rw, and the removal of an absent file fails with ENOENT (seen with Linux 7.3 and
// /sys/fs/ext4/DEVICE/trigger_fs_error). A read-only mount of one file looks the same.
func TestWritableReportsAFileSystemThatHasStoppedAfterAnError(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	file := databaseFile(s.reserve.dir)
	if err := unix.Mount(file, file, "", unix.MS_BIND, ""); err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot mount a file: %v", err))
	}
	defer unix.Unmount(file, unix.MNT_DETACH)
	if err := unix.Mount("", file, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot make the mount read-only: %v", err))
	}
	if err := s.Writable(t.Context()); !errors.Is(err, unix.EROFS) {
		t.Errorf("got %v, want %v", err, unix.EROFS)
	}
}

func TestWritableReportsAHangAndItsEnd(t *testing.T) {
	testenv.Slow(t, "waits for timeouts")
	t.Parallel()
	for name, lock := range map[string]func(*Store) sync.Locker{
		"database": func(s *Store) sync.Locker { return s.server.Server.Backend().BatchTx() },
		"reserve":  func(s *Store) sync.Locker { return &s.reserve.mu },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t, t.TempDir(), 0)
			// A new etcd stores its version under a lock that a failed write needs too.
			for s.server.Server.ClusterVersion() == nil {
				time.Sleep(time.Millisecond)
			}
			lock(s).Lock()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			defer cancel()
			if _, err := s.Commit(ctx, store.Swap(markKey, 0, &spec.Blob{})); !errors.Is(err, store.ErrUnknown) {
				t.Errorf("the write returns %v", err)
			}
			if err := s.Writable(t.Context()); err == nil || !strings.Contains(err.Error(), "may hang; the last write failed at") {
				t.Errorf("during the hang: %v", err)
			}
			lock(s).Unlock()
			if err := s.Writable(t.Context()); err != nil {
				t.Errorf("after the hang: %v", err)
			}
		})
	}
}
