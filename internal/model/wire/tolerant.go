package wire

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Tolerant wraps a FromProto function for messages that a newer version of muster may have written.
// The result treats an unknown enum value as if its field were not set. It still fails for other
// invalid values, and if such a field is required.
//
// Use it only for messages that report a state. In a spec, an unset field means a default, which
// may allow more than the user wrote.
func Tolerant[M proto.Message, T any](convert func(M) (T, error)) func(M) (T, error) {
	return func(pb M) (T, error) {
		value, err := convert(pb)
		if err == nil {
			return value, nil
		}
		return convert(WithoutUnknownEnums(pb))
	}
}

// StoredTargetRecordFromProto is TargetRecordFromProto for a record that a newer leader may have
// written. It leaves out unknown enum values, and the votes and the ping that can't be read without
// them. The times and verdicts stay.
func StoredTargetRecordFromProto(pb *musterv1.TargetRecord) (*check.TargetRecord, error) {
	if record, err := TargetRecordFromProto(pb); err == nil {
		return record, nil
	}
	known := WithoutUnknownEnums(pb)
	for _, transition := range known.GetTransitions() {
		transition.Votes = slices.DeleteFunc(transition.Votes, func(vote *musterv1.NodeVote) bool {
			alone := &musterv1.CheckTransition{Votes: []*musterv1.NodeVote{vote}}
			return isInvalid(&musterv1.TargetRecord{Transitions: []*musterv1.CheckTransition{alone}}, dec.targetRecord)
		})
	}
	if isInvalid(&musterv1.TargetRecord{LastPing: known.GetLastPing()}, dec.targetRecord) {
		known.LastPing = nil
	}
	return TargetRecordFromProto(known)
}

// storedProbeRecord is like StoredTargetRecordFromProto. It leaves out the changes of verdicts that
// can't be read.
func storedProbeRecord(pb *musterv1.ProbeRecord) (*spec.ProbeRecord, error) {
	if record, err := parse(pb, dec.probeRecord); err == nil {
		return record, nil
	}
	known := WithoutUnknownEnums(pb)
	known.Changes = slices.DeleteFunc(known.Changes, func(change *musterv1.VerdictChange) bool {
		return isInvalid(&musterv1.ProbeRecord{Changes: []*musterv1.VerdictChange{change}}, dec.probeRecord)
	})
	return parse(known, dec.probeRecord)
}

// isInvalid reports whether a generated conversion rejects pb.
func isInvalid[M proto.Message, T any](pb M, convert func(*parser, M) T) bool {
	_, err := parse(pb, convert)
	return err != nil
}

// WithoutUnknownEnums returns a copy of pb without the enum values that this build does not know,
// also in nested messages.
func WithoutUnknownEnums[M proto.Message](pb M) M {
	known := proto.CloneOf(pb)
	clearUnknownEnums(known.ProtoReflect())
	return known
}

func clearUnknownEnums(m protoreflect.Message) {
	for field, value := range m.Range {
		switch v := value.Interface().(type) {
		case protoreflect.EnumNumber:
			if field.Enum().Values().ByNumber(v) == nil {
				m.Clear(field)
			}
		case protoreflect.Message:
			clearUnknownEnums(v)
		case protoreflect.List:
			if field.Enum() != nil {
				removeUnknownEnums(v, field.Enum())
			}
			for i := 0; field.Message() != nil && i < v.Len(); i++ {
				clearUnknownEnums(v.Get(i).Message())
			}
		}
	}
}

func removeUnknownEnums(list protoreflect.List, enum protoreflect.EnumDescriptor) {
	kept := 0
	for i := range list.Len() {
		if enum.Values().ByNumber(list.Get(i).Enum()) != nil {
			list.Set(kept, list.Get(i))
			kept++
		}
	}
	list.Truncate(kept)
}

// isKnown reports whether this build declares an enum value.
func isKnown(e protoreflect.Enum) bool { return e.Descriptor().Values().ByNumber(e.Number()) != nil }
