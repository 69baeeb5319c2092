package api

import (
	"bufio"
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

const (
	// maxChunk limits the data in one message of a snapshot, in bytes.
	maxChunk = 64 << 10
	// maxSnapshots limits the number of concurrent snapshots.
	maxSnapshots = 2
)

// chunkWriter is an io.Writer that sends a snapshot in messages of at most maxChunk bytes.
type chunkWriter struct {
	stream musterv1.ClusterService_SaveSnapshotServer
}

func (p *chunkWriter) Write(b []byte) (int, error) {
	for sent := 0; sent < len(b); {
		n := min(maxChunk, len(b)-sent)
		if err := p.stream.Send(&musterv1.SaveSnapshotResponse{Data: b[sent : sent+n]}); err != nil {
			return sent, err
		}
		sent += n
	}
	return len(b), nil
}

func (s *clusterService) SaveSnapshot(_ *musterv1.SaveSnapshotRequest, stream musterv1.ClusterService_SaveSnapshotServer) error {
	if s.deps.Snapshot == nil {
		return fmt.Errorf("snapshot of a store in memory: %w", ErrNotBuilt)
	}
	select {
	case s.snapshotSlots <- struct{}{}:
		defer func() { <-s.snapshotSlots }()
	default:
		return ErrTooManySnapshots
	}
	out := bufio.NewWriterSize(&chunkWriter{stream}, maxChunk)
	if err := s.deps.Snapshot(stream.Context(), out); err != nil {
		return err
	}
	return out.Flush()
}
