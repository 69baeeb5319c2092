package wire

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/model/spec"
)

// Digest returns a 64-bit hash of a text and some numbers. Every process computes the same hash.
// When an agent connects to a coordinator, the two compare digests, and skip the data that the
// other side already has. If two versions of muster compute different digests, nothing breaks: they
// only send more data.
func Digest(text string, numbers ...int64) uint64 {
	b := append(make([]byte, 0, 128), text...)
	for _, n := range numbers {
		b = binary.LittleEndian.AppendUint64(b, uint64(n)) //nolint:gosec // only the bits matter
	}
	return xxhash.Sum64(b)
}

// MessageDigest is like Digest, for all fields of a message.
func MessageDigest(m proto.Message) uint64 {
	// Ignore the error. If a message can't be encoded here, then sending it fails too.
	b, _ := deterministic.Marshal(m)
	return xxhash.Sum64(b)
}

// StatusDigest is like Digest, for a pod's status.
func StatusDigest(s *spec.ReportedStatus) uint64 { return MessageDigest(ReportedStatusToProto(s)) }

// VerdictDigest is like Digest, for the parts of a probe's state that do not change with each
// attempt.
func VerdictDigest(s *spec.ProbeState) uint64 {
	cause := int64(0)
	if s.Cause != nil {
		cause = s.Cause.Start.UnixNano()
	}
	return Digest(s.ErroredReason, int64(s.Verdict), s.Since.UnixNano(), cause)
}

// NamedVerdictDigest is like VerdictDigest, but also covers the probe's ID and the epoch of its
// pod.
func NamedVerdictDigest(s *spec.ProbeState, epoch int64) uint64 {
	state := int64(VerdictDigest(s)) //nolint:gosec // only the bits matter
	return Digest(s.ID.PodUID+"/"+s.ID.Container, int64(s.ID.Kind), epoch, state)
}
