package wire

import (
	"sync"

	"google.golang.org/protobuf/encoding/protowire"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxSpecs limits the cached specs. A full cache is simply cleared, since the pods of a template usually arrive together.
	maxSpecs = 4096
	// maxSharedSpec limits the encoded size of a cached spec, in bytes.
	maxSharedSpec = 16 << 10
)

// SpecCache lets pods with identical specs, such as those of a Deployment, share one decoded spec. This saves time and memory. It
// is safe for concurrent use.
type SpecCache struct {
	mu sync.Mutex
	// specs is keyed by the encoded spec.
	specs map[string]spec.PodSpec
}

// decode decodes a pod record. A nil cache decodes without sharing.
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
	if s.specs == nil || len(s.specs) == maxSpecs {
		s.specs = map[string]spec.PodSpec{}
	}
	s.specs[string(encoded)] = v.(*spec.Pod).Spec
	return v, nil
}

// splitPod splits a pod record into the encoded spec and the bytes before it. Both are nil unless the spec is the last field.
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
