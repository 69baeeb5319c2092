package wire

import (
	"bytes"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// ErrUnknownFamily means that a stored record has a type that this version of muster does not know.
var ErrUnknownFamily = errors.New("a newer version of muster wrote it")

// deterministic contains marshal options that always produce the same bytes for equal messages.
var deterministic = proto.MarshalOptions{Deterministic: true}

// Record describes how to encode and decode one type of stored value. The store calls each type a
// family, such as "pods".
type Record struct {
	family  string
	toProto func(v any) proto.Message // returns nil for a value of another type
	decode  func(data []byte) (any, error)
}

// NewRecord returns the Record for values of type T, which are stored as protobuf messages of type
// M. family is the store's name for the type, such as "pods".
func NewRecord[T any, M proto.Message](family string, toProto func(T) M, fromProto func(M) (T, error)) Record {
	return Record{
		family: family,
		toProto: func(v any) proto.Message {
			if v, ok := v.(T); ok {
				return toProto(v)
			}
			return nil
		},
		decode: func(data []byte) (any, error) {
			var m M
			return decode(data, m.ProtoReflect().New().Interface().(M), fromProto)
		},
	}
}

// internalRecords lists the record types that only muster itself writes. Users cannot create them.
// The records with the reports of agents may have unknown enum values, because a follower must keep
// running when a newer leader stores a new reason.
var internalRecords = []Record{
	NewRecord("podstatus", ReportedStatusToProto, Tolerant(ReportedStatusFromProto)),
	NewRecord("probes", enc.probeRecord, storedProbeRecord),
	NewRecord("bindings", enc.binding, parseWith(dec.binding)),
	NewRecord("nodeinfo", NodeInfoToProto, Tolerant(NodeInfoFromProto)),
	NewRecord("nodestatus", NodeStatusToProto, NodeStatusFromProto),
	NewRecord("nodelease", NodeLeaseToProto, NodeLeaseFromProto),
	NewRecord("nodenetwork", nodeNetworkToProto, nodeNetworkFromProto),
	NewRecord("deployrevisions", ControllerRevisionToProto, parseWith(dec.controllerRevision)),
	NewRecord("failovers", FailoverToProto, FailoverFromProto),
	NewRecord("deploystate",
		func(v *spec.DeploymentStatus) *musterv1.DeploymentStatus { return enc.deploymentStatus(*v) },
		func(m *musterv1.DeploymentStatus) (*spec.DeploymentStatus, error) {
			s, err := parse(m, dec.deploymentStatus)
			return &s, err
		}),
	NewRecord("statefulsetrevisions", ControllerRevisionToProto, parseWith(dec.controllerRevision)),
	NewRecord("statefulsetstate", enc.statefulSetStatus, parseWith(dec.statefulSetStatus)),
	NewRecord("daemonsetrevisions", ControllerRevisionToProto, parseWith(dec.controllerRevision)),
	NewRecord("daemonsetstate", enc.daemonSetStatus, parseWith(dec.daemonSetStatus)),
	NewRecord("jobstate", enc.jobStatus, parseWith(dec.jobStatus)),
	NewRecord("cronjobstate", enc.cronJobStatus, parseWith(dec.cronJobStatus)),
	NewRecord("volumes", enc.persistentVolume, parseWith(dec.persistentVolume)),
	NewRecord("checkstate", TargetRecordToProto, StoredTargetRecordFromProto),
	NewRecord("stops", enc.stop, parseWith(dec.stop)),
	NewRecord("budgetstate", enc.budgetState, parseWith(dec.budgetState)),
	NewRecord("leader", enc.leadership, parseWith(dec.leadership)),
	NewRecord("alerts", enc.blob, parseWith(dec.blob)),
	NewRecord("config", enc.blob, parseWith(dec.blob)),
}

// decode unmarshals a message and converts it.
func decode[M proto.Message, T any](data []byte, m M, convert func(M) (T, error)) (any, error) {
	if err := proto.Unmarshal(data, m); err != nil {
		return nil, err
	}
	return convert(m)
}

// Codec converts the values in the store to bytes and back.
type Codec struct {
	// Kinds lists the record types of API objects, and is normally set to kind.Records(). If it is
	// empty, the codec supports only muster's internal record types.
	Kinds []Record
	// Secrets is used to encrypt and decrypt Secret objects. If it is nil, Encode returns an error
	// for a Secret.
	Secrets Sealer
	// Specs is an optional cache. It lets decoded pods with equal specs share memory.
	Specs *SpecCache
}

// Encode returns the bytes to store for v. Equal values produce equal bytes. Secrets are an
// exception, because they are encrypted.
func (c Codec) Encode(v any) ([]byte, error) {
	if s, ok := v.(*spec.Secret); ok {
		m, err := c.seal(s)
		if err != nil {
			return nil, err
		}
		return deterministic.Marshal(m)
	}
	for _, records := range [][]Record{internalRecords, c.Kinds} {
		for _, r := range records {
			if m := r.toProto(v); m != nil {
				return deterministic.Marshal(m)
			}
		}
	}
	return nil, fmt.Errorf("type %T cannot be stored", v)
}

// Decode is the inverse of Encode. The parameter family is the store's name for the type, such as
// "pods". The result may share memory with the slice data.
func (c Codec) Decode(family string, data []byte) (any, error) {
	switch family {
	case "pods":
		return c.Specs.decode(data)
	case "secrets":
		return decode(data, &musterv1.SealedSecret{}, c.unseal)
	case "checkseries":
		// These records contain the latency history of checks, one encoded block (frame) per
		// record. Unmarshal would copy every frame, which would delay the coordinator's start. So
		// return a part of the slice data, without copying. A damaged record gives an empty frame
		// instead of an error, because the store must still open.
		_, _, tagBytes := protowire.ConsumeTag(data)
		frame, _ := protowire.ConsumeBytes(data[max(0, tagBytes):])
		return &spec.Blob{Data: frame}, nil
	}
	for _, records := range [][]Record{internalRecords, c.Kinds} {
		for _, r := range records {
			if r.family == family {
				return r.decode(data)
			}
		}
	}
	return nil, fmt.Errorf("unknown family %q: %w", family, ErrUnknownFamily)
}

// Equal reports whether a and b encode to the same bytes. It supports only the types that muster
// stores for itself, such as bindings and statuses. For API objects, such as pods, it always
// returns false; compare their protobuf messages instead.
func Equal(a, b any) bool {
	x, errA := Codec{}.Encode(a)
	y, errB := Codec{}.Encode(b)
	return errA == nil && errB == nil && bytes.Equal(x, y)
}
