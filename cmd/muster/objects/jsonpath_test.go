package objects

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/musterhq/muster/cmd/muster/cli/output"
)

func TestJSONPathFindsAndPrintsAsKubectlDoes(t *testing.T) {
	text := []byte(`{"items":[{"name":"a","n":1,"c":[{"t":"Ready","s":"True"}]},{"name":"b","n":2}]}`)
	var v any
	if err := json.Unmarshal(text, &v); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		template, print string
		find            []any
	}{
		{"{.items[*].name}", "a b", []any{"a", "b"}},
		{".items[0].name", "a", []any{"a"}},
		{"items[0].n", "1", []any{1.0}},
		{`{.items[*].c[?(@.t=="Ready")].s}`, "True", []any{"True"}},
		{"{.items[0].missing.deeper}", "", nil},
	} {
		p, err := output.ParseJSONPath(c.template)
		if err != nil {
			t.Errorf("%s: %v", c.template, err)
			continue
		}
		var b strings.Builder
		if err := p.Print(&b, text, false); err != nil || b.String() != c.print {
			t.Errorf("%s prints %q, %v, want %q", c.template, b.String(), err, c.print)
		}
		got, err := p.Find(v)
		if d := cmp.Diff(c.find, got); d != "" || err != nil {
			t.Errorf("%s finds %v, %v", c.template, d, err)
		}
	}
	p, err := output.ParseJSONPath(`{range .items[*]}{.name}={.n}{"\n"}{end}`)
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := p.Print(&b, text, false); err != nil || b.String() != "a=1\nb=2\n" {
		t.Errorf("range prints %q, %v", b.String(), err)
	}
	for _, bad := range []string{"", "{.a", "{.a[}"} {
		if _, err := output.ParseJSONPath(bad); err == nil {
			t.Errorf("parseJSONPath(%q) gives no error", bad)
		}
	}
}

func TestJSONPathErrorOmitsTheObject(t *testing.T) {
	p, err := output.ParseJSONPath("{.a[1]}")
	if err != nil {
		t.Fatal(err)
	}
	const want = `error executing jsonpath "{.a[1]}": Error executing template: array index out of bounds: index 1, length 1`
	if err := p.Print(new(strings.Builder), []byte(`{"a": ["secret"]}`), false); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}
