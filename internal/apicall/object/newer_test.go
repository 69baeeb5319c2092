package object

import (
	"encoding/json"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/wire/wiretest"
)

func TestObjectWithAnUnknownValueInAnyEnumFieldIsPrinted(t *testing.T) {
	for _, k := range kind.All() {
		message, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("muster.v1." + k.Name))
		if err != nil {
			t.Fatal(err)
		}
		base := message.New()
		base.Set(base.Descriptor().Fields().ByName("meta"), protoreflect.ValueOfMessage((&musterv1.ObjectMeta{Name: "newer"}).ProtoReflect()))
		for path, pb := range wiretest.WithUnknownEnum[proto.Message](base.Interface()) {
			text, err := json.Marshal(JSONValue(k, pb))
			if err != nil || !strings.Contains(string(text), `"newer"`) || len(k.Row(pb)) != len(k.Columns) {
				t.Errorf("%s, %s: got %s, %v", k.Name, path, text, err)
			}
		}
	}
}
