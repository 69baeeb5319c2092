package wire

import (
	"sync"

	"google.golang.org/protobuf/encoding/protowire"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxSpecs is how many specs are remembered: pods of one template mostly come together.
	maxSpecs = 4096
	// maxSharedSpec is how long a spec may be that is remembered, in bytes.
	maxSharedSpec = 16 << 10
)

// SpecCache has records of pods with equal specs share what these are made of, as all pods of a Deployment do: it is decoded once, and takes
// memory once. Methods may be called from any goroutine.
type SpecCache struct {
	mu sync.Mutex
	// known are specs by their bytes.
	known map[string]spec.PodSpec
}

// decode is the inverse of encoding a pod.
func (s *SpecCache) decode(data []byte) (any, error) {
	meta, encoded := splitPod(data)
	if s == nil || len(encoded) == 0 || len(encoded) > maxSharedSpec {
		return decode(data, &musterv1.Pod{}, PodFromProto)
	}
	s.mu.Lock()
	known, ok := s.known[string(encoded)]
	s.mu.Unlock()
	if ok {
		return decode(meta, &musterv1.Pod{}, func(pb *musterv1.Pod) (*spec.Pod, error) {
			m, err := MetaFromProto(pb.GetMeta())
			return &spec.Pod{Meta: m, Spec: known}, err
		})
	}
	v, err := decode(data, &musterv1.Pod{}, PodFromProto)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil || len(s.known) == maxSpecs {
		s.known = map[string]spec.PodSpec{}
	}
	s.known[string(encoded)] = v.(*spec.Pod).Spec
	return v, nil
}

// splitPod cuts the spec off a pod's record, where it comes last; it is empty where it does not.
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

// specField is the number of Pod.spec.
const specField = 2
