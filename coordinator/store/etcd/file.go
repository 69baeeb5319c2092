package etcd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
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

// preload is what a member's file says, read while the member starts. That reads it as well, on one processor, and a list would then look up
// each record by itself: a large store is there sooner if its records are decoded meanwhile.
type preload struct {
	codec Codec
	// revision is the revision that it is of, applied the last entry of the member's log that is in it.
	revision int64
	applied  uint64
	seed     maphash.Seed
	index    map[uint64]int32 // where a key is in kept, by its hash
	entries  []rawEntry
	// records are those of kept. One without a revision is none: deleted, or not ours to read.
	records []store.Record

	reading errgroup.Group
	cancel  context.CancelFunc
}

// rawEntry is one revision of a record, as etcd keeps it.
type rawEntry struct {
	key, value        []byte
	created, revision int64
	deleted           bool
}

var (
	errBadEntry        = errors.New("not a record of etcd")
	errNew             = errors.New("the member has never been ready")
	errPreloadUnusable = errors.New("the file does not lead to what the store has")
)

// blockBytes is how much of a file is copied into one piece of memory.
const blockBytes = 1 << 20

// revisionBytes is the length of a revision as a key; that of a deletion has one byte more.
const revisionBytes = 17

// readFile copies the file at path, which nobody may have open, and goes on to decode it. It reads every page, so it finds a damaged one,
// which would end the process if the member found it.
func readFile(path string, codec Codec) (_ *preload, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a damaged page can lead beyond the file
	defer func() {
		if p := recover(); p != nil { // bbolt reports it so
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
	f := &preload{codec: codec, seed: maphash.MakeSeed()}
	var all []rawEntry
	if err := db.View(func(tx *bolt.Tx) error {
		keys, meta := tx.Bucket(schema.Key.Name()), tx.Bucket(schema.Meta.Name())
		if keys == nil && (meta == nil || meta.Get(schema.MetaConsistentIndexKeyName) == nil) {
			return errNew
		}
		if keys == nil || meta == nil { // the member would make them, and start without any record
			return fmt.Errorf("%w: it lacks its records", store.ErrDamaged)
		}
		for _, name := range [][]byte{schema.FinishedCompactKeyName, schema.ScheduledCompactKeyName} {
			if at := meta.Get(name); at != nil {
				f.revision = max(f.revision, mvcc.BytesToRev(at).Main) // all that was later may be deleted and forgotten
			}
		}
		if at := meta.Get(schema.MetaConsistentIndexKeyName); len(at) == 8 {
			f.applied = binary.BigEndian.Uint64(at)
		}
		var block []byte
		return tx.ForEach(func(name []byte, b *bolt.Bucket) error {
			var last []byte
			return b.ForEach(func(key, entry []byte) error {
				if bytes.Compare(last, key) >= 0 || pageOf(last) != pageOf(key) && !(findable(b, last) && findable(b, key)) {
					return fmt.Errorf("%w: the keys of %q are not in order", store.ErrDamaged, name)
				}
				last = key
				if !bytes.Equal(name, schema.Key.Name()) {
					return nil
				}
				if len(entry) > cap(block)-len(block) {
					block = make([]byte, 0, max(blockBytes, len(entry)))
				}
				block = append(block, entry...)
				r, err := entryOf(key, block[len(block)-len(entry):])
				if err != nil {
					return fmt.Errorf("%w: revision %x: %w", store.ErrDamaged, key, err)
				}
				all = append(all, r)
				return nil
			})
		})
	}); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	f.reading.Go(func() error {
		f.index, f.entries = make(map[uint64]int32, len(all)), all[:0]
		for _, r := range all {
			if _, err := f.add(r); err != nil {
				return err
			}
		}
		f.records = make([]store.Record, len(f.entries))
		return f.decodeAll(ctx)
	})
	return f, nil
}

// pageOf is the page of memory that a key of an open file is in.
func pageOf(key []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(key))) / 4096 }

// findable reports whether the pages above a key lead to it.
func findable(b *bolt.Bucket, key []byte) bool { return key == nil || b.Get(key) != nil }

// entryOf parses one of a member's entries without copying it.
func entryOf(revision, entry []byte) (rawEntry, error) {
	if len(revision) != revisionBytes && len(revision) != revisionBytes+1 {
		return rawEntry{}, errBadEntry
	}
	r := rawEntry{revision: mvcc.BytesToRev(revision).Main, deleted: mvcc.IsTombstone(revision)}
	return r, r.parse(entry)
}

// add takes in the next revision of a record, and returns where the record is.
func (f *preload) add(r rawEntry) (int32, error) {
	f.revision = max(f.revision, r.revision)
	h := maphash.Bytes(f.seed, r.key)
	i, known := f.index[h]
	if !known {
		i = int32(len(f.entries))
		f.index[h], f.entries = i, append(f.entries, r)
		return i, nil
	}
	if string(f.entries[i].key) != string(r.key) {
		return 0, errPreloadUnusable // two keys of one hash
	}
	f.entries[i] = r
	return i, nil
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
			r.key, _ = protowire.ConsumeBytes(field)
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

// decodeAll decodes on all processors.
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
	if k, ours := parse(string(r.key)); ours && !r.deleted {
		f.records[i], err = decode(f.codec, k, r.value, r.revision, r.created)
	}
	return err
}

func (f *preload) stop() {
	f.cancel()
	_ = f.reading.Wait() // nobody wants what it read
}

// listPreloaded is List of everything, from the file that was read when the member started and what was written since. It fails, and says
// nothing of the store, where somebody writes meanwhile, and where it is not the first.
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
	if _, err := s.get(ctx, root); err != nil { // the answer waits for all that was written before
		return nil, 0, err
	}
	kv := s.server.Server.KV()
	revision := kv.Rev() // before tx, which then has all up to it
	tx := s.server.Server.Backend().ConcurrentReadTx()
	tx.RLock()
	defer tx.RUnlock()
	begun, _ := mvcc.UnsafeReadScheduledCompact(tx)
	done, _ := mvcc.UnsafeReadFinishedCompact(tx)
	if max(begun, done) > f.revision {
		return nil, 0, errPreloadUnusable // what was deleted since may be forgotten
	}
	revisions, entries := tx.UnsafeRange(schema.Key, revisionKey(f.revision+1), revisionKey(math.MaxInt64), 0)
	for n := range revisions {
		r, err := entryOf(revisions[n], entries[n])
		if err != nil {
			return nil, 0, err
		}
		i, err := f.add(r)
		if err != nil {
			return nil, 0, err
		}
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
