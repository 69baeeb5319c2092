package object

import (
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

// This file converts API messages to their Kubernetes form, through internal/model/wire and
// internal/model/manifest.

// Unreadable replaces an API object that this client cannot convert exactly to its Kubernetes form.
// Its MarshalJSON method encodes Approximation, and fails if that field is nil.
type Unreadable struct {
	err error
	// Approximation is a version of the object in which unknown enum values are replaced with
	// defaults. It may be nil.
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
	value, approximationErr := k.Encode(wire.WithoutUnknownEnums(pb))
	if approximationErr != nil {
		// One of the unknown values has no default. Show only the metadata, so that a list with
		// this object can still be printed.
		value, _ = k.Encode(onlyMeta(pb))
	}
	approximation, _ := value.(manifest.JSON)
	return Unreadable{err, approximation}
}

// onlyMeta returns a new message of the same type that has only the metadata of pb.
func onlyMeta(pb proto.Message) proto.Message {
	bare := pb.ProtoReflect().New()
	if meta := bare.Descriptor().Fields().ByName("meta"); meta != nil && pb.ProtoReflect().Has(meta) {
		bare.Set(meta, pb.ProtoReflect().Get(meta))
	}
	return bare.Interface()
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
		// This client can't decode the whole object. Return an error instead of u.Approximation,
		// which has defaults in place of the unknown values. Callers compare or edit the result,
		// and these defaults could hide a change.
		return nil, u.Explain()
	}
	object, err := GenericJSON(value)
	if err != nil {
		return nil, err
	}
	return manifest.WithoutServerFields(object), nil
}
