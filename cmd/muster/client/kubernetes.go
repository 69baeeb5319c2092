package client

import (
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/wire"
)

// This file converts API messages to their Kubernetes form, through internal/wire and internal/manifest.

// unreadable replaces an API object that this client cannot convert exactly to its Kubernetes form. Its MarshalJSON method
// encodes the approximation field, and fails if that field is nil.
type unreadable struct {
	err error
	// approximation is a version of the object in which unknown enum values are replaced with defaults. It may be nil.
	approximation manifest.JSON
}

func (u unreadable) explain() error {
	return fmt.Errorf("%w: the coordinator may be newer than this client", u.err)
}

func (u unreadable) MarshalJSON() ([]byte, error) {
	if u.approximation == nil {
		return nil, u.explain()
	}
	return json.Marshal(u.approximation)
}

// jsonValue returns an object as "-o json" prints it.
func jsonValue(k *kind.Kind, pb proto.Message) any {
	value, err := k.Encode(pb)
	if err == nil {
		return value
	}
	known := proto.CloneOf(pb)
	clearUnknownEnums(known.ProtoReflect())
	value, _ = k.Encode(known)
	approximation, _ := value.(manifest.JSON) // nil if one of the cleared enum fields has no default
	return unreadable{err, approximation}
}

// clearUnknownEnums clears every enum field whose value this client does not know. It does so in m and in all nested messages.
func clearUnknownEnums(m protoreflect.Message) {
	for f, value := range m.Range {
		switch v := value.Interface().(type) {
		case protoreflect.EnumNumber:
			if f.Enum().Values().ByNumber(v) == nil {
				m.Clear(f)
			}
		case protoreflect.Message:
			clearUnknownEnums(v)
		case protoreflect.List:
			for i := 0; f.Message() != nil && i < v.Len(); i++ {
				clearUnknownEnums(v.Get(i).Message())
			}
		}
	}
}

func terminatedValue(pb *musterv1.ContainerTerminated) any {
	state := &musterv1.ContainerState{State: &musterv1.ContainerState_Terminated{Terminated: pb}}
	status, err := wire.PodStatusFromProto(&musterv1.PodStatus{Containers: []*musterv1.ContainerStatus{{State: state}}})
	if err != nil {
		return unreadable{err: err}
	}
	return manifest.EncodeTerminated(status.Containers[0].State.Terminated)
}

// genericJSON converts v to maps, slices and scalars by encoding and decoding it as JSON.
func genericJSON(v any) (any, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	var out any
	err = json.Unmarshal(b, &out)
	return out, err
}

// userFields returns an object as generic JSON without its server-set fields.
func userFields(value any) (any, error) {
	if u, ok := value.(unreadable); ok {
		return nil, u.explain() // this client can't fully decode the object, so the diff could miss a change
	}
	object, err := genericJSON(value)
	if err != nil {
		return nil, err
	}
	return manifest.WithoutServerFields(object), nil
}
