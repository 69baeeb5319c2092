package etcd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/coordinator/store"
)

// probeTimeout is how long Writable waits for the store.
const probeTimeout = 2 * time.Second

// Writable implements store.Store. Concurrent callers share one call of probe. Otherwise, each
// caller would block another thread while the disk hangs.
func (s *Store) Writable(ctx context.Context) (err error) {
	select {
	case result := <-s.probes.DoChan("", func() (any, error) { return nil, s.probe() }):
		err = result.Err
	case <-time.After(probeTimeout):
		err = fmt.Errorf("it gives no answer within %v, so its disk or network may hang", probeTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
	if failed := s.failed.Load(); err != nil && failed != nil {
		return fmt.Errorf("%w; the last write failed at %s", err, failed.UTC().Format(time.RFC3339))
	}
	return err
}

// probe tests the things that a write needs: no alarm, a working disk, and enough room. In a
// healthy and idle embedded store, it writes nothing.
func (s *Store) probe() error {
	ctx, cancel := s.requestContext(s.closed)
	defer cancel()
	alarms, err := s.alarms(ctx)
	if err != nil {
		return fmt.Errorf("list alarms: %w", s.mapError(ctx, err, false))
	}
	for _, a := range alarms {
		if a.Alarm == etcdserverpb.AlarmType_CORRUPT {
			return errors.New("etcd reports that its data is corrupt")
		}
	}
	if len(alarms) > 0 {
		return store.ErrFull
	}
	if s.server != nil {
		// Rev blocks while a commit of the database is running, so it detects a hanging disk.
		s.server.Server.KV().Rev()
		// Test the file system by removing a file that does not exist. Linux blocks this call on a
		// frozen file system, and returns an error on a read-only file system. It does so before it
		// looks for the file, so ErrNotExist means that the test has passed.
		if err := os.Remove(s.reserve.walFile("absent")); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		// An ext4 file system that has stopped after an error passes that test, but refuses to open
		// a file for writing.
		file, err := os.OpenFile(databaseFile(s.reserve.dir), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		file.Close()
	}
	if s.unconfirmed.Load() {
		if _, err := s.Commit(ctx, store.Txn{Then: []store.Write{{Key: store.Key{Family: store.Config, Name: "absent"}}}}); err != nil {
			return err
		}
	}
	return s.admit(ctx, userObjects, 0)
}
