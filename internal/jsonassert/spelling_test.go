package jsonassert_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/validation"
)

// layouts has manifests with the conditions equals, notEquals, in and notIn. TEXT stands for the
// operand.
var layouts = map[string]string{
	"block": `
apiVersion: muster.dev/v1
kind: Check
metadata: {name: c}
spec:
  targets: ["http://a.test"]
  http:
    json:
    - path: .v
      equals: TEXT
    - path: .v
      notEquals: TEXT
    - path: .v
      in:
      - TEXT
    - path: .v
      notIn:
      - TEXT
`,
	"anchors in a list": `
apiVersion: v1
kind: List
items:
- apiVersion: muster.dev/v1
  kind: Check
  metadata: {name: c}
  spec:
    targets: ["http://a.test"]
    http:
      json:
      - path: .v
        <<:
          path: .overridden
          equals: &text TEXT
      - {path: .v, notEquals: *text}
      - {path: .v, in: [*text]}
      - {path: .v, notIn: [*text]}
`,
}

const jsonLayout = `{"apiVersion": "muster.dev\/v1", "kind": "Check", "metadata": {"name": "c"}, "spec": {"targets": ["http://a.test"],
	"http": {"json": [{"path": ".v", "equals": TEXT}, {"path": ".v", "notEquals": TEXT}, {"path": ".v", "in": [TEXT]},
	{"path": ".v", "notIn": [TEXT]}]}}}`

// apply returns the assertions of a layout, or the errors with which "muster apply" refuses them.
func apply(t rapid.TB, layout, text string) ([]check.JSONAssertion, []validation.FieldError) {
	t.Helper()
	objects, err := manifest.Decode([]byte(strings.ReplaceAll(layout, "TEXT", text)), "test", manifest.Options{})
	if err != nil {
		t.Fatalf("%v", err)
	}
	if _, errs := validation.SplitWarnings(objects[0].Errors); len(errs) > 0 {
		return nil, errs
	}
	return objects[0].Value.(*check.Check).Spec.Probe.HTTP.JSON, nil
}

// wantMatch tests the assertions of a layout on a body with a JSON value.
func wantMatch(t rapid.TB, assertions []check.JSONAssertion, text, value string, matches bool) {
	t.Helper()
	for i, name := range []string{"equals", "notEquals", "in", "notIn"} {
		passes := judge(t, assertions[i], `{"v":`+value+`}`) == ""
		want := matches != strings.HasPrefix(name, "not")
		if passes != want {
			t.Fatalf("%s: %s on %s: passes is %v", name, text, value, passes)
		}
	}
}

func quoted(text string) string {
	j, _ := json.Marshal(text)
	return string(j)
}

// isPlainScalar reports whether YAML can spell a text without quotes.
func isPlainScalar(text string) bool {
	var root yaml.Node
	if yaml.Unmarshal([]byte("- "+text+"\n"), &root) != nil {
		return false
	}
	n := root.Content[0].Content[0]
	return n.Kind == yaml.ScalarNode && n.Style == 0 && n.Value == text
}

var keywords = strings.Fields(`y Y yes Yes YES n N no No NO on On ON off Off OFF true True TRUE false False FALSE null Null NULL ~ << =
	.inf -.inf +.INF .nan .NaN 010 08 0o17 0x1F -0x1f 0b11 1_000 1_0.5 1e3 1E+3 1.10 1.0 -0 +1 .5 5. 1e400 12:30 190:20:30.15 2030-01-31
	2030-1-3T4:5:6Z 9007199254740993 18446744073709551615 123456789012345678901234567890 0.1234567890123456789012 1.2.3 1,000`)

func TestUnquotedOperandIsItsTextOrApplyAsksForQuotes(t *testing.T) {
	holds := func(t rapid.TB, text string) {
		for name, layout := range layouts {
			assertions, errs := apply(t, layout, text)
			for _, err := range errs {
				if !strings.HasPrefix(err.Path, "spec.http.json[") || !strings.Contains(err.Message, "in quotes") {
					t.Fatalf("%q in %s: %s", text, name, &err)
				}
			}
			if errs != nil {
				assertions, errs = apply(t, layout, quoted(text))
				if errs != nil {
					t.Fatalf("%q is refused in quotes too: %v", text, errs)
				}
			}
			wantMatch(t, assertions, text, quoted(text), true)
			wantMatch(t, assertions, text, quoted(text+"0"), false)
		}
	}
	for _, text := range append(keywords, "") {
		holds(t, text)
	}
	if testing.Short() {
		return
	}
	scalars := rapid.OneOf(
		rapid.StringMatching(`[-+]?[0-9_.]{1,4}([eExXob:-][-+]?[0-9a-fA-F_]{1,3})?`),
		rapid.StringMatching(`(?i)[-+]?\.?(y|n|yes|no|on|off|true|false|null|inf|nan)`),
		rapid.StringMatching(`[ -~äя]{1,6}`),
	)
	rapid.Check(t, func(t *rapid.T) { holds(t, scalars.Filter(isPlainScalar).Draw(t, "text")) })
}

func TestWordsNumbersAndKeywordsAreAcceptedAndMatchTheirJSONValues(t *testing.T) {
	holds := func(t rapid.TB, text, value, other string) {
		all := []string{layouts["block"], layouts["anchors in a list"]}
		if json.Valid([]byte(text)) {
			all = append(all, jsonLayout)
		}
		for _, layout := range all {
			assertions, errs := apply(t, layout, text)
			if errs != nil {
				t.Fatalf("%s is refused: %v", text, errs)
			}
			wantMatch(t, assertions, text, quoted(text), true)
			wantMatch(t, assertions, text, value, true)
			wantMatch(t, assertions, text, other, false)
		}
	}
	for _, c := range [][3]string{
		{"true", "true", "false"}, {"false", "false", "null"}, {"null", "null", "false"}, {"off", `"off"`, "false"}, {"y", `"y"`, "true"},
		{"010", "10", "8"}, {"1.10", "1.1", `"1.1"`}, {"1e3", "1000", `"1000"`}, {".5", "0.5", "5"}, {"5.", "5", "50"},
		{"18446744073709551615", "18446744073709551615", "18446744073709551614"},
	} {
		holds(t, c[0], c[1], c[2])
	}
	if testing.Short() {
		return
	}
	isKeyword := regexp.MustCompile(`(?i)^(true|false|null)$`).MatchString
	rapid.Check(t, func(t *rapid.T) {
		word := rapid.StringMatching(`[a-zA-Z]{1,5}`).Draw(t, "word")
		if !isKeyword(word) {
			holds(t, word, quoted(word), "true")
		}
		sign := rapid.SampledFrom([]string{"", "-", "+"}).Draw(t, "sign")
		zeros := rapid.StringMatching(`0{0,2}`).Draw(t, "leading zeros")
		digits := rapid.StringMatching(`(0|[1-9][0-9]{0,24})(\.[0-9]{1,4})?(e-?[0-9])?`).Draw(t, "digits")
		holds(t, sign+zeros+digits, strings.TrimPrefix(sign, "+")+digits, "1e99")
	})
}

func TestBoundsAndPatternsAreTheirTextToo(t *testing.T) {
	for fields, want := range map[string][2]string{
		"lessThan: 010": {"9", "10"}, "matches: 1.10": {`"1.10"`, `"1.1"`}, "length: {equals: 010}": {`"0123456789"`, `"01234567"`},
	} {
		assertion, err := decode("path: ., " + fields)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(judge(t, assertion, want[0]) == "", judge(t, assertion, want[1]) == ""); got != "true false" {
			t.Errorf("%s on %v: passes is %s", fields, want, got)
		}
	}
}
