package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Fill creates an etcd data directory that contains the given records with their original
// revisions. The newest record must have exactly the given revision. All earlier history is marked
// as compacted. The directory must not exist yet. If Fill fails, the directory is unusable.
func Fill(ctx context.Context, dir string, revision int64, log *slog.Logger, records func(put func(Raw) error) error) error {
	// Let etcd initialize an empty database, and then write the records directly into the file.
	// These records are not in Raft's log, so a new member could not get them by replaying the log.
	// snapshotEntries: 1 makes the log begin with a snapshot. A new member then receives the whole
	// database.
	open := func() (*Store, error) { return Open(ctx, Config{Dir: dir, Log: log, snapshotEntries: 1}) }
	s, err := open()
	if err != nil {
		return err
	}
	if err := s.Close(); err != nil {
		return err
	}
	n, err := fill(databaseFile(dir), revision, records)
	if err != nil {
		return err
	}
	// Verify that etcd starts and returns all records.
	if s, err = open(); err != nil {
		return err
	}
	defer s.Close()
	found := 0
	at := int64(0)
	err = s.Copy(ctx, func(r int64) error {
		at = r
		return nil
	}, func(Raw) error {
		found++
		return nil
	})
	if err == nil && (found != n || at != revision) {
		err = fmt.Errorf("the store has %d records at revision %d, and should have %d at %d", found, at, n, revision)
	}
	return err
}

func fill(path string, revision int64, records func(put func(Raw) error) error) (n int, err error) {
	b := backend.NewDefaultBackend(zap.NewNop(), path)
	defer func() { err = errors.Join(err, b.Close()) }()
	tx := b.BatchTx()
	tx.LockOutsideApply()
	defer tx.Unlock()
	subs := map[int64]int64{} // next sub-revision, for records written in the same transaction
	newest := int64(0)
	err = records(func(r Raw) error {
		if r.Revision > revision {
			return fmt.Errorf("%s has revision %d, which is newer than %d", r.Key, r.Revision, revision)
		}
		value, err := proto.Marshal(&mvccpb.KeyValue{
			Key: []byte(root + r.Key), Value: r.Value, CreateRevision: r.Created, ModRevision: r.Revision, Version: r.Version,
		})
		if err != nil {
			return err
		}
		key := mvcc.RevToBytes(mvcc.Revision{Main: r.Revision, Sub: subs[r.Revision]}, mvcc.NewRevBytes())
		subs[r.Revision]++
		newest = max(newest, r.Revision)
		n++
		tx.UnsafePut(schema.Key, key, value)
		return nil
	})
	if err == nil && newest != revision {
		err = fmt.Errorf("no record has revision %d", revision)
	}
	mvcc.UnsafeSetScheduledCompact(tx, revision-1)
	mvcc.UnsafeSetFinishedCompact(tx, revision-1)
	return n, err
}
