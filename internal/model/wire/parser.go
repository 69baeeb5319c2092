package wire

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// parser records the first invalid value that a conversion encounters. The field path of that value
// is looked up only after the conversion. This avoids the cost of building paths when the input is
// valid.
type parser struct{ invalid *invalidValue }

type invalidValue struct {
	value any // an enum value or a pointer to a message
	err   error
}

func (p *parser) reject(value any, err error) {
	if p.invalid == nil {
		p.invalid = &invalidValue{value, err}
	}
}

// err returns the recorded error, or nil if the input was valid. The parameter root is the message
// that was converted. The error starts with the path of the invalid field within that message.
func (p *parser) err(root proto.Message) error {
	if p.invalid == nil {
		return nil
	}
	if path, ok := findField(root.ProtoReflect(), p.invalid.value); ok {
		return fmt.Errorf("%s: %w", strings.TrimPrefix(path, "."), p.invalid.err)
	}
	return p.invalid.err
}

// findField searches m for the given value. It returns the path of the first field that has this
// value, such as ".spec.containers[0].restart_policy".
func findField(m protoreflect.Message, target any) (string, bool) {
	if m.Interface() == target {
		return "", true
	}
	enum, isEnum := target.(protoreflect.Enum)
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		switch v := m.Get(f); {
		case isEnum && f.Enum() == enum.Descriptor() && v.Interface() == enum.Number():
			return "." + f.TextName(), true
		case f.Message() == nil || f.IsMap() || !m.Has(f):
		case f.IsList():
			for j := range v.List().Len() {
				if path, ok := findField(v.List().Get(j).Message(), target); ok {
					return fmt.Sprintf(".%s[%d]%s", f.Name(), j, path), true
				}
			}
		default:
			if path, ok := findField(v.Message(), target); ok {
				return "." + f.TextName() + path, true
			}
		}
	}
	return "", false
}

// parse converts pb with the given function, which is a method of the generated decoder. It treats
// a nil message as an empty message.
func parse[M proto.Message, T any](pb M, convert func(*parser, M) T) (T, error) {
	if m := pb.ProtoReflect(); !m.IsValid() {
		pb = m.New().Interface().(M)
	}
	var p parser
	v := convert(&p, pb)
	return v, p.err(pb)
}

// parseWith wraps a generated conversion function, so that it has the signature of this package's
// FromProto functions.
func parseWith[M proto.Message, T any](convert func(*parser, M) T) func(M) (T, error) {
	return func(pb M) (T, error) { return parse(pb, convert) }
}
