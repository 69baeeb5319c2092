package etcd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"slices"
	"unsafe"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/coordinator/store"
)

// preload contains records that were read directly from etcd's database file. etcd uses only one
// CPU while it starts, so the records are decoded in parallel during that time. For a large store,
// this is faster than listing the records through etcd afterwards.
type preload struct {
	codec Codec
	// revision is the latest revision in the database file.
	revision int64
	// applied is the index of the last Raft entry that was applied to the database file.
	applied uint64
	index   map[string]int32 // position in entries, by key
	entries []rawEntry
	// records contains the decoded entries. Deleted and unrecognized keys have the zero Record.
	records []store.Record

	reading errgroup.Group
	cancel  context.CancelFunc
}

// rawEntry is one revision of a key in etcd's database.
type rawEntry struct {
	key               string
	value             []byte
	created, revision int64
	deleted           bool
}

var (
	errBadEntry        = errors.New("not a valid etcd entry")
	errNew             = errors.New("the member has never been ready")
	errPreloadUnusable = errors.New("the preloaded records are missing or out of date")
)

// revisionBytes is the length of an encoded revision in etcd's database. The revision of a deletion
// (a tombstone) has one more byte.
const revisionBytes = 17

// readFile copies the latest value of each key from etcd's database file, and starts to decode the
// values in the background. etcd must not have the file open. readFile walks the whole database, so
// it reports corruption as ErrDamaged before etcd starts.
func readFile(path string, codec Codec) (_ *preload, err error) {
	// A corrupt database can point outside the memory-mapped file. Turn the resulting fault into a
	// panic, which is recovered below.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil { // bbolt reports corruption by panicking
			err = fmt.Errorf("%s is %w: %v", path, store.ErrDamaged, p)
		}
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true, Timeout: requestTimeout, MmapFlags: unix.MAP_POPULATE})
	if errors.Is(err, bolterrors.ErrInvalid) || errors.Is(err, bolterrors.ErrVersionMismatch) || errors.Is(err, bolterrors.ErrChecksum) {
		err = fmt.Errorf("%s is %w: %w", path, store.ErrDamaged, err)
	}
	if err != nil {
		return nil, err
	}
	defer db.Close()
	f := &preload{codec: codec, index: map[string]int32{}}
	if err := db.View(func(tx *bolt.Tx) error {
		keys, meta := tx.Bucket(schema.Key.Name()), tx.Bucket(schema.Meta.Name())
		if keys == nil && (meta == nil || meta.Get(schema.MetaConsistentIndexKeyName) == nil) {
			return errNew
		}
		// Report a missing bucket as damage. Otherwise etcd would create the bucket again, and
		// start with an empty store.
		if keys == nil || meta == nil {
			return fmt.Errorf("%w: it lacks its records", store.ErrDamaged)
		}
		for _, name := range [][]byte{schema.FinishedCompactKeyName, schema.ScheduledCompactKeyName} {
			if at := meta.Get(name); at != nil {
				// A compaction may have removed the write with the latest revision, so also
				// consider the revision of the compaction.
				f.revision = max(f.revision, mvcc.BytesToRev(at).Main)
			}
		}
		if at := meta.Get(schema.MetaConsistentIndexKeyName); len(at) == 8 {
			f.applied = binary.BigEndian.Uint64(at)
		}
		err := tx.ForEach(func(name []byte, b *bolt.Bucket) error {
			var last []byte
			return b.ForEach(func(key, entry []byte) error {
				if !inOrder(b, last, key) {
					return fmt.Errorf("%w: the keys of %q are not in order", store.ErrDamaged, name)
				}
				last = key
				if !bytes.Equal(name, schema.Key.Name()) {
					return nil
				}
				r, err := entryOf(key, entry)
				if err != nil {
					return fmt.Errorf("%w: revision %x: %w", store.ErrDamaged, key, err)
				}
				f.add(r)
				return nil
			})
		})
		// Copy the values, because they still point into the memory-mapped file, which will be
		// closed.
		for i := range f.entries {
			f.entries[i].value = bytes.Clone(f.entries[i].value)
		}
		return err
	}); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	f.reading.Go(func() error {
		f.records = make([]store.Record, len(f.entries))
		return f.decodeAll(ctx)
	})
	return f, nil
}

// inOrder reports whether two consecutive keys of a bucket are sorted. If the keys are on different
// pages of the file, it also checks that a lookup finds both keys. That check detects a corrupt
// inner page of the B+ tree.
func inOrder(b *bolt.Bucket, previous, key []byte) bool {
	if bytes.Compare(previous, key) >= 0 {
		return false
	}
	if pageOf(previous) == pageOf(key) {
		return true
	}
	return findable(b, previous) && findable(b, key)
}

// pageOf returns the number of the memory page that contains key, which points into the
// memory-mapped database file.
func pageOf(key []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(key))) / 4096 }

// findable reports whether b.Get finds the key. Get can miss an existing key if an inner page of
// the B+ tree is corrupt.
func findable(b *bolt.Bucket, key []byte) bool { return key == nil || b.Get(key) != nil }

// entryOf parses a database entry without copying its value.
func entryOf(revision, entry []byte) (rawEntry, error) {
	if len(revision) != revisionBytes && len(revision) != revisionBytes+1 {
		return rawEntry{}, errBadEntry
	}
	r := rawEntry{revision: mvcc.BytesToRev(revision).Main, deleted: mvcc.IsTombstone(revision)}
	return r, r.parse(entry)
}

// add records a newer revision of a key and returns its position in entries.
func (f *preload) add(r rawEntry) int32 {
	f.revision = max(f.revision, r.revision)
	i, known := f.index[r.key]
	if !known {
		i = int32(len(f.entries))
		f.index[r.key] = i
		f.entries = append(f.entries, r)
	}
	f.entries[i] = r
	return i
}

// parse reads an mvccpb.KeyValue.
func (r *rawEntry) parse(b []byte) error {
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return errBadEntry
		}
		size := protowire.ConsumeFieldValue(number, kind, b[n:])
		if size < 0 {
			return errBadEntry
		}
		field := b[n : n+size]
		switch {
		case number == 1 && kind == protowire.BytesType:
			r.key, _ = protowire.ConsumeString(field)
		case number == 2 && kind == protowire.VarintType:
			created, _ := protowire.ConsumeVarint(field)
			r.created = int64(created)
		case number == 5 && kind == protowire.BytesType:
			r.value, _ = protowire.ConsumeBytes(field)
		}
		b = b[n+size:]
	}
	return nil
}

// decodeAll decodes all entries in parallel.
func (f *preload) decodeAll(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for from := 0; from < len(f.entries); from += decodeBatch {
		g.Go(func() error {
			for i := from; i < min(from+decodeBatch, len(f.entries)); i++ {
				if err := f.decodeOne(int32(i)); err != nil {
					return err
				}
			}
			return ctx.Err()
		})
	}
	return g.Wait()
}

func (f *preload) decodeOne(i int32) (err error) {
	r := &f.entries[i]
	f.records[i] = store.Record{}
	if k, ours := parse(r.key); ours && !r.deleted {
		f.records[i], err = decode(f.codec, k, r.value, r.revision, r.created)
	}
	// Free the encoded value, so that the store is never in memory twice.
	r.value = nil
	return err
}

func (f *preload) stop() {
	f.cancel()
	_ = f.reading.Wait() // the result is discarded
}

// listPreloaded returns all records. It takes the records that were read at start-up, and applies
// the later writes to them. Only the first call can succeed, and a concurrent write makes it fail.
// After a failure, the caller lists the records through etcd's API.
func (s *Store) listPreloaded(ctx context.Context) ([]store.Record, int64, error) {
	s.mu.Lock()
	f := s.preload
	s.preload = nil
	s.mu.Unlock()
	if f == nil {
		return nil, 0, errPreloadUnusable
	}
	defer f.cancel()
	defer context.AfterFunc(ctx, f.cancel)()
	if err := f.reading.Wait(); err != nil {
		return nil, 0, err
	}
	if _, err := s.get(ctx, root); err != nil { // a linearizable read waits for all earlier writes
		return nil, 0, err
	}
	kv := s.server.Server.KV()
	revision := kv.Rev() // read the revision before opening tx, so that tx includes it
	tx := s.server.Server.Backend().ConcurrentReadTx()
	tx.RLock()
	defer tx.RUnlock()
	begun, _ := mvcc.UnsafeReadScheduledCompact(tx)
	done, _ := mvcc.UnsafeReadFinishedCompact(tx)
	if max(begun, done) > f.revision {
		// etcd has compacted revisions that are newer than the preloaded records. The code below
		// could miss keys that were deleted in those revisions.
		return nil, 0, errPreloadUnusable
	}
	revisions, entries := tx.UnsafeRange(schema.Key, revisionKey(f.revision+1), revisionKey(math.MaxInt64), 0)
	for n := range revisions {
		r, err := entryOf(revisions[n], entries[n])
		if err != nil {
			return nil, 0, err
		}
		i := f.add(r)
		if int(i) == len(f.records) {
			f.records = append(f.records, store.Record{})
		}
		if err := f.decodeOne(i); err != nil {
			return nil, 0, err
		}
	}
	if kv.Rev() != revision || f.revision > revision {
		return nil, 0, errPreloadUnusable
	}
	return slices.DeleteFunc(f.records, func(r store.Record) bool { return r.Revision == 0 }), revision, nil
}

func revisionKey(revision int64) []byte {
	return mvcc.RevToBytes(mvcc.Revision{Main: revision}, mvcc.NewRevBytes())
}
