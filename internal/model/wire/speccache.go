package wire

import (
	"sync"

	"google.golang.org/protobuf/encoding/protowire"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxSpecBytes limits the encoded size of all cached specs. When the cache is full, all entries
	// are removed. This costs little, because pods with the same spec are usually decoded at about
	// the same time.
	maxSpecBytes = 1 << 20
	// maxSharedSpec limits the encoded size of a cached spec, in bytes.
	maxSharedSpec = 16 << 10
)

// SpecCache saves time and memory when decoding pods. If several pods have identical specs, as in a
// Deployment, they share one decoded spec. A SpecCache is safe for concurrent use.
type SpecCache struct {
	mu sync.Mutex
	// specs is keyed by the encoded spec.
	specs map[string]*spec.PodSpec
	// size is the total length of the keys.
	size int
}

// decode decodes a stored pod. If s is nil, the pod is decoded without a cache.
func (s *SpecCache) decode(data []byte) (any, error) {
	meta, encoded := splitPod(data)
	if s == nil || len(encoded) == 0 || len(encoded) > maxSharedSpec {
		return decode(data, &musterv1.Pod{}, PodFromProto)
	}
	s.mu.Lock()
	cached, ok := s.specs[string(encoded)]
	s.mu.Unlock()
	if ok {
		return decode(meta, &musterv1.Pod{}, func(pb *musterv1.Pod) (*spec.Pod, error) {
			m, err := MetaFromProto(pb.GetMeta())
			return &spec.Pod{Meta: m, Spec: cached}, err
		})
	}
	v, err := decode(data, &musterv1.Pod{}, PodFromProto)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size += len(encoded)
	if s.specs == nil || s.size > maxSpecBytes {
		s.specs = map[string]*spec.PodSpec{}
		s.size = len(encoded)
	}
	s.specs[string(encoded)] = v.(*spec.Pod).Spec
	return v, nil
}

// splitPod splits a stored pod into two parts: the bytes before the spec, and the encoded spec. If
// the spec is not the last field, it returns nil for both parts.
func splitPod(data []byte) (before, encoded []byte) {
	for at := 0; at < len(data); {
		number, kind, n := protowire.ConsumeTag(data[at:])
		if n < 0 {
			return nil, nil
		}
		size := protowire.ConsumeFieldValue(number, kind, data[at+n:])
		if size < 0 {
			return nil, nil
		}
		if number == specField && kind == protowire.BytesType {
			if at+n+size < len(data) {
				return nil, nil
			}
			encoded, _ = protowire.ConsumeBytes(data[at+n:])
			return data[:at], encoded
		}
		at += n + size
	}
	return nil, nil
}

// specField is the protobuf field number of Pod.spec.
const specField = 2
