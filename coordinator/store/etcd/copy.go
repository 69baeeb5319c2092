package etcd

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// copyPage is the number of records per request in Copy. It is small because each record can be 1 MiB.
const copyPage = 64

// Raw is an encoded record as stored in etcd.
type Raw struct {
	// Key is relative to the root prefix.
	Key   string
	Value []byte
	// Revision, Created and Version are etcd's ModRevision, CreateRevision and Version.
	Revision, Created, Version int64
}

// Copy reads all records at one revision. It calls begin with that revision, and then each for every record in key order. It
// fails with store.ErrCompacted if the revision is compacted before the copy is complete.
func (s *Store) Copy(ctx context.Context, begin func(revision int64) error, each func(Raw) error) error {
	revision := int64(0)
	for from, end := root, clientv3.GetPrefixRangeEnd(root); ; {
		opts := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(copyPage)}
		if revision != 0 {
			opts = append(opts, clientv3.WithRev(revision))
		}
		resp, err := s.get(ctx, from, opts...)
		if err != nil {
			return fmt.Errorf("copy the store: %w", err)
		}
		if revision == 0 {
			revision = resp.Header.Revision
			if err := begin(revision); err != nil {
				return err
			}
		}
		for _, kv := range resp.Kvs {
			r := Raw{Key: strings.TrimPrefix(string(kv.Key), root), Value: kv.Value, Revision: kv.ModRevision, Created: kv.CreateRevision, Version: kv.Version}
			if err := each(r); err != nil {
				return err
			}
		}
		if !resp.More {
			return nil
		}
		from = string(resp.Kvs[len(resp.Kvs)-1].Key) + "\x00"
	}
}
