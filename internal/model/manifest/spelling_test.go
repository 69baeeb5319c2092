package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func webCheck(fields string) string {
	return `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["http://a/"], ` + fields + "}}"
}

// place is a scalar in a manifest. The texts before and after it are YAML in flow style.
type place struct {
	path, before, after string
	t                   reflect.Type
}

// placesOf returns each place of a type that takes a scalar.
func placesOf(p place) (places []place) {
	inner := func(path, open, end string, t reflect.Type) {
		places = append(places, placesOf(place{path, p.before + open, end + p.after, t})...)
	}
	switch t := p.t; {
	case t.Kind() == reflect.Pointer:
		inner(p.path, "", "", t.Elem())
	case t.Kind() == reflect.Slice:
		inner(p.path+"[0]", "[", "]", t.Elem())
	case t.Kind() == reflect.Map:
		inner(p.path+"[k]", "{k: ", "}", t.Elem())
	case t.Kind() == reflect.Struct:
		for name, field := range fieldTypes(t) {
			inner(join(p.path, name), "{"+name+": ", "}", field)
		}
	default:
		return []place{p}
	}
	return places
}

// The test compares with the same manifest in a spelling that has only one meaning. New fields are
// included automatically.
func TestEachFieldReadsASpellingAsMeantOrNamesItself(t *testing.T) {
	testenv.Slow(t, "decodes thousands of manifests")
	numbers := map[string]string{"010": "10", "+010": "10", "0_10": "10", "0x1F": "31", "1_000": "1000", "1e3": "1000", "2.0": "2"}
	booleans := map[string]string{"off": "false", "Yes": "true", "n": "false", "TRUE": "true"}
	texts := strings.Fields("off y True 010 0x1F 1e3 1.10 1_000 12:30 2030-01-31 .inf .nan NULL Null !word 18446744073709551616")
	tested := 0
	for _, form := range []*Form{CheckForm, NoticeForm, SilenceForm} {
		head := "{apiVersion: muster.dev/v1, kind: " + form.Kind
		places := placesOf(place{"spec", head + ", spec: ", "}", fieldTypes(form.schema)["spec"]})
		places = append(places, placesOf(place{"metadata.labels", head + ", metadata: {labels: ", "}}", reflect.TypeFor[map[string]string]()})...)
		for _, p := range places {
			meanings := map[string]string{}
			switch p.t.Kind() {
			case reflect.Int32, reflect.Int64, reflect.Float64:
				meanings = numbers
			case reflect.Bool:
				meanings = booleans
			default:
				for _, text := range texts {
					meanings[text] = `"` + text + `"`
				}
			}
			for written, meant := range meanings {
				got := decodeOne(t, p.before+written+" "+p.after, Options{SkipValidation: true})
				want := decodeOne(t, p.before+meant+p.after, Options{SkipValidation: true})
				switch {
				case got.Failed() && got.Errors[0].Path != p.path:
					t.Errorf("%s: %s: the error names another field: %v", p.path, written, got.Errors)
				case !got.Failed() && !reflect.DeepEqual(got.Value, want.Value):
					t.Errorf("%s: %s is not read as %s", p.path, written, meant)
				}
			}
			tested++
		}
	}
	if tested < 90 {
		t.Errorf("only %d places tested", tested)
	}
}

func TestValueThatWouldSilentlyDisappearIsRefused(t *testing.T) {
	for fields, want := range map[string]string{
		`http: {httpHeaders: [{name: Origin, value: null}]}`:       "spec.http.httpHeaders[0].value",
		`http: {failIfHeaderNotMatches: [{header: A, regexp: ~}]}`: "spec.http.failIfHeaderNotMatches[0].regexp",
		`http: {failIfBodyMatchesRegexp: ["\berror\b"]}`:           "spec.http.failIfBodyMatchesRegexp[0]",
		`http: {failIfBodyMatchesRegexp: ['\berror\b']}`:           "",
		`http: {body: null, httpHeaders: [{name: A, value: }]}`:    "",
		`from: {nodeSelector: {zone: null}}`:                       "spec.from.nodeSelector[zone]",
		`from: {nodes: 0}`:                                         "spec.from.nodes",
		`objective: 99.9%`:                                         "spec.objective",
		`objective: 99`:                                            "",
		`timeoutSeconds: 0`:                                        "spec.timeoutSeconds",
		`failureThreshold: 0`:                                      "spec.failureThreshold",
		`periodSeconds: ~, from: {quorum: 0}`:                      "",
	} {
		got := ""
		for _, err := range decodeOne(t, webCheck(fields), Options{}).Errors {
			got += err.Path
		}
		if got != want {
			t.Errorf("%s: got errors in %q, want %q", fields, got, want)
		}
	}
	const command = `{"apiVersion": "muster.dev/v1", "kind": "Check", "metadata": {"name": "a"},
		"spec": {"targets": ["exec://a"], "exec": {"command": ["a", null]}}}`
	if o := decodeOne(t, command, Options{}); !o.Failed() || o.Errors[0].Path != "spec.exec.command[1]" {
		t.Errorf("null in JSON: got %v", o.Errors)
	}
}

func TestOperandThatMayBeMeantOtherwiseGetsAWarning(t *testing.T) {
	o := decodeOne(t, webCheck(`http: {json: [{path: a, notEquals: no}, {path: a, notEquals: "no"}]}`), Options{})
	if o.Failed() || len(o.Errors) != 1 || !strings.Contains(o.Errors[0].String(), "json[0].notEquals: Warning: no is compared as a text") {
		t.Errorf("got %v", o.Errors)
	}
	o = decodeOne(t, webCheck(`http: {failIfBodyMatchesRegexp: ["bad\n", 'bad\n'], json: [{path: a, notEquals: "bad\n"}]}`), Options{})
	if warnings, _ := validation.SplitWarnings(CheckForm.Check(o.Value, AnyHost)); len(warnings) != 2 {
		t.Errorf("got %q, want two warnings about the final newline", warnings)
	}
}

func TestKeysStayAsWrittenOnlyInOwnKinds(t *testing.T) {
	const labels = `metadata: {name: a, labels: {on: a, 010: b, 1.10: c, <<: {n: d, on: e}}}`
	const asWritten, asInKubernetes = "map[010:b 1.10:c n:d on:a]", "map[1.1:c 8:b false:d true:a]"
	const bare = labels + `, spec: {targets: ["http://a/"]}`
	const own, foreign = `{apiVersion: muster.dev/v1, kind: Check, ` + bare + `}`, `{apiVersion: v1, kind: ConfigMap, ` + labels + `}`
	for text, want := range map[string][]string{
		own:     {asWritten},
		foreign: {asInKubernetes},
		`{apiVersion: v1, kind: List, items: [` + foreign + `, ` + own + `]}`:   {asInKubernetes, asWritten},
		`{apiVersion: muster.dev/v1, kind: CheckList, items: [{` + bare + `}]}`: {asWritten},
	} {
		objects, _ := Decode([]byte(text), "f", Options{})
		var got []string
		for _, o := range objects {
			if o.Value == nil {
				t.Fatalf("%s: %v", text, o.Errors)
			}
			got = append(got, fmt.Sprint(o.Value.ObjectMeta().Labels))
		}
		if !cmp.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
	if o := decodeOne(t, webCheck(`from: {nodeSelector: {1: a, "1": b}}`), Options{}); !o.Failed() {
		t.Error("a duplicate key is accepted")
	}
}

func TestAliasesOfALongNumberAreBounded(t *testing.T) {
	testenv.Slow(t, "parses megabytes of digits")
	number := "0." + strings.Repeat("0", 100_000)
	text := webCheck(`http: {json: [{path: a, in: [&n ` + number + strings.Repeat(", *n", 50) + `]}]}`)
	if o := decodeOne(t, text, Options{}); !o.Failed() || !strings.Contains(o.Errors[0].Message, "aliases") {
		t.Errorf("got %.200v", o.Errors)
	}
}

// "get -o yaml" and "edit" print with the same library.
func TestPrintedCheckIsReadBackUnchangedAndWithoutWarnings(t *testing.T) {
	texts := rapid.OneOf(
		rapid.SampledFrom(strings.Fields("off y True null NULL ~ 010 0x1F 1e3 1e400 1.10 1_000 12:30 2030-01-31 .inf !a &a *a << =")),
		rapid.StringMatching(`[-+]?[0-9_.]{1,4}([eEx:][0-9]{1,2})?`),
		rapid.StringMatching(`[ -~\t\r\nä]{1,8}`),
	)
	rapid.Check(t, func(t *rapid.T) {
		text := texts.Draw(t, "text")
		key := strings.ReplaceAll(text, "<<", "key") // no valid key, and the printer does not quote it
		want := &check.Check{Meta: spec.Meta{Name: "a", Annotations: map[string]string{key: text}}}
		want.Spec.Probe.HTTP = &check.HTTP{
			Body: text, Headers: []check.Header{{Name: "A", Value: text}}, JSON: []check.JSONAssertion{{Equals: &text, NotIn: []string{text}}},
		}
		asJSON, _ := json.Marshal(CheckForm.Encode(want))
		asYAML, err := yaml.JSONToYAML(asJSON)
		if err != nil {
			t.Fatal(err)
		}
		for _, printed := range [][]byte{asJSON, asYAML} {
			objects, err := Decode(printed, "f", Options{SkipValidation: true})
			if err != nil || len(objects[0].Errors) > 0 {
				t.Fatalf("%s: %v, %v", printed, err, objects)
			}
			if diff := cmp.Diff(spec.Object(want), objects[0].Value); diff != "" {
				t.Fatalf("%s (-want +got):\n%s", printed, diff)
			}
		}
	})
}
