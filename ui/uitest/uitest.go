// Package uitest has what the tests of the page's packages share.
package uitest

import (
	"fmt"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// Message is a pointer to the proto message T.
type Message[T any] interface {
	*T
	proto.Message
}

// Parse returns the message for a text in the format of prototext, after fmt has expanded it. It
// panics if the text is not valid.
func Parse[T any, M Message[T]](format string, args ...any) M {
	m := M(new(T))
	if err := prototext.Unmarshal(fmt.Appendf(nil, format, args...), m); err != nil {
		panic(err)
	}
	return m
}
