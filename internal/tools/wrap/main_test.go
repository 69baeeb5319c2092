package main

import (
	"strings"
	"testing"
)

func TestOnlyProseIsWrapped(t *testing.T) {
	// The text that replaces ~ has 94 columns.
	expand := strings.NewReplacer("~", strings.Repeat("word ", 18)+"last").Replace
	for name, tc := range map[string]struct{ source, want string }{
		"a sentence is filled":  {"// ~ one\n// two.\n// Three.", "// ~\n// one two.\n// Three."},
		"a list item hangs":     {"//   - x ~\n//   - y", "//   - x " + strings.Repeat("word ", 17) + "word\n//     last\n//   - y"},
		"no list item is made":  {"// ~ a - b", "// ~\n// a - b"},
		"an example stays":      {source: "//\t~ ~"},
		"a table stays":         {source: "// ~   ~"},
		"a directive stays":     {source: "//go:generate ~\n// goverter:map ~"},
		"expected output stays": {source: "// Output:\n// ~ ~"},
		"a string stays":        {source: "var s = `\n// ~ ~\n`"},
		"code stays":            {source: "var i int // ~"},
	} {
		const header = "package p\n\n"
		if tc.want == "" {
			tc.want = tc.source
		}
		got, err := wrapFile("p.go", header+expand(tc.source))
		if err != nil || got != header+expand(tc.want) {
			t.Errorf("%s: got %v\n%s", name, err, got)
		}
	}
}
