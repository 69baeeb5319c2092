package output

import (
	"bytes"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/cmd/muster/cli"
)

// sigs.k8s.io/yaml 1.6.0 (Marshal and JSONToYAML in yaml.go) turns U+0085 into a space, and fails
// for DEL and the other C1 controls.
func TestPrintedYAMLKeepsControlCharacters(t *testing.T) {
	for _, text := range []string{"a\x7fb", "a\u0085b", "\\\u009f", "\uffff", "a\u2028b", "\ufeffa", "\x00"} {
		value := map[string]string{"kind": "Check", "send": text}
		forEdit, err := YAML(value)
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		all := [][]byte{forEdit}
		for _, format := range []string{"yaml", "kyaml"} {
			var out bytes.Buffer
			p, _ := NewPrinter(cli.Env{Stdout: &out}, format)
			if err := p.Value(value); err != nil {
				t.Fatalf("%q as %s: %v", text, format, err)
			}
			all = append(all, out.Bytes())
		}
		for _, printed := range all {
			var got map[string]string
			if err := yaml.Unmarshal(printed, &got); err != nil || got["send"] != text {
				t.Errorf("%q is printed as %q: %v", text, printed, err)
			}
		}
	}
}
