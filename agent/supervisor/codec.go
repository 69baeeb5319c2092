package supervisor

import (
	"encoding/binary"
	"time"
)

// message is a value that the supervisor's protocol can carry. It is encoded as a sequence of
// fields. Each field consists of a tag byte, a uvarint length, and the value. Integers are encoded
// as varints. A slice is encoded as one field per element, all with the same tag. Zero values are
// omitted, except in slices.
type message interface {
	// fields returns pointers to the message's fields, indexed by tag. Tags start at 1 and must
	// never change or be reused.
	fields() []any
}

// optionalID is a user or group ID, or -1 if the ID is not set. It is encoded as ID+1, so that an
// omitted field is decoded as -1 and not as 0 (root).
type optionalID int

// marshal encodes m. It panics if a field has an unsupported type.
func marshal(m message) []byte {
	b := make([]byte, 0, 192) // enough for a ContainerRecord or a typical probe
	for tag, field := range m.fields() {
		b = appendField(b, byte(tag), field)
	}
	return b
}

func appendField(b []byte, tag byte, field any) []byte {
	var number int64
	switch v := field.(type) {
	case nil: // no field has this tag number
	case *int:
		number = int64(*v)
	case *int32:
		number = int64(*v)
	case *int64:
		number = *v
	case *uint64:
		number = int64(*v)
	case *time.Duration:
		number = int64(*v)
	case *optionalID:
		number = int64(*v) + 1
	case *bool:
		if *v {
			number = 1
		}
	case *time.Time:
		if !v.IsZero() {
			number = v.UnixNano()
		}
	case *string:
		if *v != "" {
			b = appendBytes(b, tag, *v)
		}
	case *[]byte:
		if len(*v) > 0 {
			b = appendBytes(b, tag, *v)
		}
	case *[]int64:
		for _, n := range *v {
			b = appendInt(b, tag, n)
		}
	case *[]string:
		for _, s := range *v {
			b = appendBytes(b, tag, s)
		}
	case *[]Mount:
		for i := range *v {
			b = appendField(b, tag, &(*v)[i])
		}
	case *[]ContainerRecord:
		for i := range *v {
			b = appendField(b, tag, &(*v)[i])
		}
	case **Image:
		if *v != nil {
			b = appendField(b, tag, *v)
		}
	default:
		b = appendBytes(b, tag, marshal(v.(message)))
	}
	if number != 0 {
		b = appendInt(b, tag, number)
	}
	return b
}

func appendBytes[T string | []byte](b []byte, tag byte, value T) []byte {
	return append(binary.AppendUvarint(append(b, tag), uint64(len(value))), value...)
}

func appendInt(b []byte, tag byte, value int64) []byte {
	var buf [binary.MaxVarintLen64]byte
	return appendBytes(b, tag, binary.AppendVarint(buf[:0], value))
}

// unmarshal decodes b into the empty message m, and skips unknown tags. The byte slices in m share
// their memory with b.
func unmarshal(b []byte, m message) error {
	fields := m.fields()
	for _, field := range fields {
		if id, ok := field.(*optionalID); ok {
			*id = -1
		}
	}
	for len(b) > 0 {
		size, n := binary.Uvarint(b[1:])
		if n <= 0 || size > uint64(len(b)-1-n) {
			return errFrame
		}
		tag := int(b[0])
		rest := b[1+n:]
		if tag < len(fields) && fields[tag] != nil {
			if err := setField(fields[tag], rest[:size]); err != nil {
				return err
			}
		}
		b = rest[size:]
	}
	return nil
}

func setField(field any, value []byte) error {
	switch v := field.(type) {
	case *string:
		*v = string(value)
	case *[]byte:
		*v = value
	case *[]string:
		*v = append(*v, string(value))
	case *[]Mount:
		*v = append(*v, Mount{})
		return unmarshal(value, &(*v)[len(*v)-1])
	case *[]ContainerRecord:
		*v = append(*v, ContainerRecord{})
		return unmarshal(value, &(*v)[len(*v)-1])
	case **Image:
		*v = &Image{}
		return unmarshal(value, *v)
	case message:
		return unmarshal(value, v)
	default:
		number, n := binary.Varint(value)
		if n != len(value) || n == 0 {
			return errFrame
		}
		setInt(field, number)
	}
	return nil
}

func setInt(field any, number int64) {
	switch v := field.(type) {
	case *int:
		*v = int(number)
	case *int32:
		*v = int32(number)
	case *uint64:
		*v = uint64(number)
	case *time.Duration:
		*v = time.Duration(number)
	case *optionalID:
		*v = optionalID(number - 1)
	case *bool:
		*v = number != 0
	case *time.Time:
		*v = time.Unix(0, number)
	case *[]int64:
		*v = append(*v, number)
	default:
		*v.(*int64) = number
	}
}
