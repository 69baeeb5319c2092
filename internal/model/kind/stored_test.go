package kind

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"os"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// prefixSealer opens the Secret in the test data, which is not encrypted but starts with its path.
type prefixSealer struct{ wire.Sealer }

func (prefixSealer) Open(path, _ string, sealed []byte) ([]byte, error) {
	return bytes.TrimPrefix(sealed, []byte(path+"\x00")), nil
}

// The build of commit 005aa20c wrote stored.jsonl: for each family, the bytes of one record and the value that it read from them.
// Never change the bytes. If you rename a Go field, rename it in the content too.
func TestRecordsOfAnEarlierBuildKeepTheirContent(t *testing.T) {
	data, err := os.ReadFile("testdata/stored.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	codec := wire.Codec{Kinds: Records(), Secrets: prefixSealer{}}
	for line := range bytes.Lines(data) {
		var record struct {
			Family  string
			Content json.RawMessage
			Bytes   []byte
		}
		if err := json.Unmarshal(line, &record); err != nil {
			t.Fatal(err)
		}
		t.Run(record.Family, func(t *testing.T) {
			got, err := codec.Decode(record.Family, record.Bytes)
			if err != nil {
				t.Fatal(err)
			}
			want := reflect.New(reflect.TypeOf(got).Elem()).Interface()
			if err := json.Unmarshal(record.Content, want); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
				t.Errorf("the content has changed (-want +got):\n%s", diff)
			}
			if r, ok := got.(*spec.ControllerRevision); ok && spec.TemplateHash(&r.Template) != r.Hash {
				t.Errorf("the template's hash is %s, was %s", spec.TemplateHash(&r.Template), r.Hash)
			}
		})
	}
}
