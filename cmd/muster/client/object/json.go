package object

import (
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

// This file converts API messages to their Kubernetes form, through internal/model/wire and internal/model/manifest.

// Unreadable replaces an API object that this client cannot convert exactly to its Kubernetes form. Its MarshalJSON method
// encodes Approximation, and fails if that field is nil.
type Unreadable struct {
	err error
	// Approximation is a version of the object in which unknown enum values are replaced with defaults. It may be nil.
	Approximation manifest.JSON
}

// Explain returns the error with its likely cause.
func (u Unreadable) Explain() error {
	return fmt.Errorf("%w: the coordinator may be newer than this client", u.err)
}

func (u Unreadable) MarshalJSON() ([]byte, error) {
	if u.Approximation == nil {
		return nil, u.Explain()
	}
	return json.Marshal(u.Approximation)
}

// JSONValue returns an object as "-o json" prints it.
func JSONValue(k *kind.Kind, pb proto.Message) any {
	value, err := k.Encode(pb)
	if err == nil {
		return value
	}
	known := proto.CloneOf(pb)
	clearUnknownEnums(known.ProtoReflect())
	value, _ = k.Encode(known)
	// If one of the cleared enum fields has no default, Encode fails again, and approximation is nil.
	approximation, _ := value.(manifest.JSON)
	return Unreadable{err, approximation}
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

// TerminatedValue returns the state of a terminated container as "-o json" prints it.
func TerminatedValue(pb *musterv1.ContainerTerminated) any {
	state := &musterv1.ContainerState{State: &musterv1.ContainerState_Terminated{Terminated: pb}}
	status, err := wire.PodStatusFromProto(&musterv1.PodStatus{Containers: []*musterv1.ContainerStatus{{State: state}}})
	if err != nil {
		return Unreadable{err: err}
	}
	return manifest.EncodeTerminated(status.Containers[0].State.Terminated)
}

// GenericJSON converts v to maps, slices and scalars by encoding and decoding it as JSON.
func GenericJSON(v any) (any, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	var out any
	err = json.Unmarshal(b, &out)
	return out, err
}

// UserFields returns an object as generic JSON without its server-set fields.
func UserFields(value any) (any, error) {
	if u, ok := value.(Unreadable); ok {
		// This client can't decode the whole object. Return an error instead of u.Approximation, which has defaults in place of the unknown
		// values. Callers compare or edit the result, and these defaults could hide a change.
		return nil, u.Explain()
	}
	object, err := GenericJSON(value)
	if err != nil {
		return nil, err
	}
	return manifest.WithoutServerFields(object), nil
}
