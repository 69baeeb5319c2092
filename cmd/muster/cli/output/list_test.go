package output

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/cli-runtime/pkg/printers"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

var itemFormats = []string{"json", "yaml", "kyaml"}

func printerFor(t rapid.TB, format string, out io.Writer) *Printer {
	p, err := NewPrinter(cli.Env{Stdout: out}, format)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func same(v any) any { return v }

// awkwardText has control characters, lines that YAML folds, and the syntax of lists.
var awkwardText = rapid.Map(rapid.SliceOfN(rapid.OneOf(rapid.StringN(0, 3, -1), rapid.SampledFrom([]string{
	"\n", "\n\n", "\r", "\t", " ", "\x00", "\x1b", "\x7f", "\u0085", "\u2028", "\ufeff", "\uffff", "\xff", "<&>", "'", `"`, "---", "...",
	"1e3", strings.Repeat("a few words ", 8), "items:\n", "items: [", `"items": [`, "kind: List\n", "\n  ],",
})), 0, 5), func(parts []string) string { return strings.Join(parts, "") })

func anyObject(depth int) *rapid.Generator[any] {
	values := []*rapid.Generator[any]{
		awkwardText.AsAny(), rapid.Int64().AsAny(), rapid.Float64().AsAny(), rapid.SampledFrom([]any{nil, true, "List"}),
	}
	if depth > 0 {
		values = append(values, anyObject(depth-1), rapid.SliceOfN(anyObject(depth-1), 0, 2).AsAny())
	}
	return rapid.MapOfN(rapid.SampledFrom([]string{"items", "kind", "z", "", "a\nb"}), rapid.OneOf(values...), 0, 3).AsAny()
}

func TestListHasTheSameBytesAsAConversionOfTheWholeList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(anyObject(2), 0, 4).Draw(t, "values")
		revision := rapid.Int64Min(0).Draw(t, "revision")
		whole, err := json.MarshalIndent(listValue(values, revision), "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		kubectl := map[string]printers.ResourcePrinter{"yaml": new(printers.YAMLPrinter), "kyaml": new(printers.KYAMLPrinter)}
		for _, format := range itemFormats {
			var got, want bytes.Buffer
			p := printerFor(t, format, &got)
			// The second document may need a separator.
			for range 2 {
				if format == "json" {
					fmt.Fprintf(&want, "%s\n", whole)
				} else if err := kubectl[format].PrintObj(&runtime.Unknown{Raw: escapeForYAML(whole)}, &want); err != nil {
					t.Fatal(err)
				}
				if err := printList(p, values, same, revision); err != nil || got.String() != want.String() {
					t.Fatalf("%s: error %v, got\n%s\nwant\n%s", format, err, &got, &want)
				}
			}
		}
	})
}

// onEncoding is an empty object that calls the function when it is encoded.
type onEncoding func()

func (f onEncoding) MarshalJSON() ([]byte, error) {
	f()
	return []byte("{}"), nil
}

func TestListConvertsOneItemAtATime(t *testing.T) {
	for _, format := range itemFormats {
		var steps []string
		err := List(printerFor(t, format, io.Discard), []string{"a", "b"}, func(name string) onEncoding {
			steps = append(steps, "convert "+name)
			return func() { steps = append(steps, "encode "+name) }
		})
		if want := []string{"convert a", "encode a", "convert b", "encode b"}; err != nil || !slices.Equal(steps, want) {
			t.Errorf("%s: error %v, got %q, want %q", format, err, steps, want)
		}
	}
}

func TestListPrintsNothingIfItsLastItemFails(t *testing.T) {
	values := []any{map[string]string{"text": strings.Repeat("x", 100_000)}, object.Unreadable{}}
	for _, format := range itemFormats {
		var out bytes.Buffer
		if err := List(printerFor(t, format, &out), values, same); err == nil || out.Len() > 0 {
			t.Errorf("%s: error %v after %d bytes, want an error and no output", format, err, out.Len())
		}
	}
}

// countingWriter counts the calls of Write. They fail if err is set.
type countingWriter struct {
	writes int
	err    error
}

func (w *countingWriter) Write(p []byte) (int, error) {
	w.writes++
	if w.err != nil {
		return 0, w.err
	}
	return len(p), nil
}

func TestEveryFormatWritesOnceForEachCallAndReportsErrors(t *testing.T) {
	item := object.NewItem(kind.ConfigMap, &musterv1.ConfigMap{Meta: &musterv1.ObjectMeta{Name: "a"}})
	others := []string{"table", "wide", "name", "custom-columns=A:.kind,B:.kind", "jsonpath={.kind}{.kind}", "go-template={{.kind}}"}
	for _, format := range slices.Concat(itemFormats, others) {
		var out countingWriter
		p := printerFor(t, format, &out)
		if err := p.List([]object.Item{item, item, item}, 0, false); err != nil || out.writes != 1 {
			t.Errorf("%s: a list: error %v after %d writes, want 1", format, err, out.writes)
		}
		if err := p.One(item); err != nil || out.writes != 2 {
			t.Errorf("%s: a change: error %v after %d writes, want 2", format, err, out.writes)
		}
		out.err = syscall.ENOSPC
		if err := p.One(item); !errors.Is(err, out.err) {
			t.Errorf("%s: got %v, want %v", format, err, out.err)
		}
	}
}
