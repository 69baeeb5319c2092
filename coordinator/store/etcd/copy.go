package etcd

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// copyPage is the number of records per request in Copy. It is small because each record can be 1
// MiB.
const copyPage = 64

// Raw is an encoded record as stored in etcd.
type Raw struct {
	// Key is relative to the store's root, such as "pods/default/web".
	Key   string
	Value []byte
	// Revision, Created and Version are etcd's ModRevision, CreateRevision and Version.
	Revision, Created, Version int64
}

// Copy reads all records at one revision. It passes that revision to the first callback. It then
// passes every record to the second callback, in key order. It fails with store.ErrCompacted if the
// revision is compacted before the copy is complete.
func (s *Store) Copy(ctx context.Context, begin func(revision int64) error, each func(Raw) error) error {
	first := true
	_, err := s.read(ctx, []string{root}, copyPage, func(revision int64, kvs []*mvccpb.KeyValue) error {
		if first {
			first = false
			if err := begin(revision); err != nil {
				return err
			}
		}
		for _, kv := range kvs {
			raw := Raw{strings.TrimPrefix(string(kv.Key), root), kv.Value, kv.ModRevision, kv.CreateRevision, kv.Version}
			if err := each(raw); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}
