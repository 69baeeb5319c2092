package output

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/object"
	"github.com/musterhq/muster/internal/model/kind"
)

func TestCustomColumnJoinsAllMatches(t *testing.T) {
	var out strings.Builder
	p, err := NewPrinter(cli.Env{Stdout: &out}, "custom-columns=A:.a[*],B:.b,C:.c")
	if err != nil {
		t.Fatal(err)
	}
	i := object.Item{Kind: kind.Pod, Value: func() any { return map[string]any{"a": []any{"x", 1, true}, "b": map[string]any{"k": "<v>"}} }}
	err = p.One(i)
	cells := strings.Fields(out.String())
	if want := []string{"A", "B", "C", "x,1,true", `{"k":"<v>"}`, "<none>"}; err != nil || !slices.Equal(cells, want) {
		t.Errorf("%q, %v, want %q", cells, err, want)
	}
	if _, err := ParseJSONPath(".a["); err == nil {
		t.Error("an incomplete JSONPath was accepted")
	}
}
