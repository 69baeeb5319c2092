package kind

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"net/netip"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/storedtest"
	"github.com/musterhq/muster/internal/model/wire"
)

// prefixSealer does not encrypt a Secret, but puts its path in front.
type prefixSealer struct{}

func (prefixSealer) Seal(path string, plain []byte) (sealed []byte, keyID string, err error) {
	return append([]byte(path+"\x00"), plain...), "key", nil
}

func (prefixSealer) Open(path, _ string, sealed []byte) ([]byte, error) {
	return bytes.TrimPrefix(sealed, []byte(path+"\x00")), nil
}

// Each line of records.jsonl has the bytes of a record, and the value that the build read from
// them. Version 0.1.0 wrote all lines but those for later fields. Never change the bytes. If you
// rename a Go field that has no JSON name, rename it in the content too.
// For a new field or family, add a line without bytes, and the test prints them.
func TestStoredRecordsKeepTheirBytesAndContent(t *testing.T) {
	var all []any
	codec := wire.Codec{Kinds: Records(), Secrets: prefixSealer{}}
	for line := range bytes.Lines(storedtest.Read(t, "records.jsonl")) {
		var record struct {
			Family  string
			Content json.RawMessage
			Bytes   []byte
		}
		if err := json.Unmarshal(line, &record); err != nil {
			t.Fatal(err)
		}
		got, err := codec.Decode(record.Family, record.Bytes)
		if got == nil {
			t.Fatalf("%s: %v", record.Family, err)
		}
		want := reflect.New(reflect.TypeOf(got).Elem()).Interface()
		if err := json.Unmarshal(record.Content, want); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{})); diff != "" || err != nil {
			t.Errorf("%s: the content has changed (-want +got), with the error %v:\n%s", record.Family, err, diff)
		}
		if written, err := codec.Encode(want); !bytes.Equal(written, record.Bytes) {
			t.Errorf("%s: the bytes are now %q, %v", record.Family, base64.StdEncoding.EncodeToString(written), err)
		}
		if r, ok := want.(*spec.ControllerRevision); ok && spec.TemplateHash(&r.Template) != r.Hash {
			t.Errorf("%s: the template's hash is %s, was %s", record.Family, spec.TemplateHash(&r.Template), r.Hash)
		}
		all = append(all, want)
	}
	storedtest.Complete(t, all, "spec.Secret.Unreadable")
}
