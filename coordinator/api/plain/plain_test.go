package plain

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestEachFieldOfACheckIsEitherAllowedOrRefused(t *testing.T) {
	seen := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(message protoreflect.MessageDescriptor) {
		for _, name := range allowedFields[message.Name()] {
			if message.Fields().ByName(name) == nil {
				t.Errorf("allowedFields has %s, which is no field of %s", name, message.Name())
			}
		}
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			seen[field.FullName()] = true
			isAllowed := slices.Contains(allowedFields[message.Name()], field.Name())
			_, isRefused := refusedFields[field.FullName()]
			switch {
			case isAllowed == isRefused:
				t.Errorf("decide whether a responder may set %s, and add it to either allowedFields or refusedFields", field.FullName())
			case isRefused:
			case field.IsMap() && field.MapValue().Message() != nil:
				t.Errorf("messagesIn skips the messages in the map %s", field.FullName())
			case !field.IsMap() && field.Message() != nil:
				visit(field.Message())
			}
		}
	}
	visit(new(musterv1.CheckSpec).ProtoReflect().Descriptor())
	for name := range refusedFields {
		if !seen[name] {
			t.Errorf("refusedFields has %s, which is no field of a check", name)
		}
	}
}

func TestAFieldInNeitherTableIsRefused(t *testing.T) {
	got := inFields((&musterv1.HttpStep{Url: "/"}).ProtoReflect())
	if got == nil || !strings.Contains(got.Feature, "HttpStep.url") {
		t.Errorf("got %v, want a violation that names the field", got)
	}
}
