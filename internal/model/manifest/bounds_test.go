package manifest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestEscapedSurrogatePairsOfJSONAreRead(t *testing.T) {
	for _, form := range []string{"%s", "\ufeff \n%s\n", `{"apiVersion":"v1","kind":"List","items":[%s]}`} {
		o := decodeOne(t, fmt.Sprintf(form, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","annotations":{"a":"\ud83d\ude00 \\ud83d"}},
			"spec":{"containers":[{"name":"c","command":["x"]}]}}`), Options{})
		if o.Value == nil || o.Value.(*spec.Pod).Annotations["a"] != "😀 \\ud83d" {
			t.Errorf("%s: %+v", form, o)
		}
	}
}

func TestFlowStyleYAMLIsAccepted(t *testing.T) {
	o := decodeOne(t, "{apiVersion: v1, kind: Pod, metadata: {name: p}, # here\nspec: {containers: [{name: c, command: [x]}]}}", Options{})
	if o.Value == nil {
		t.Errorf("%+v", o)
	}
}

func TestJSONAndYAMLDecodeAlike(t *testing.T) {
	for _, value := range []string{"1", "1.0", "1e2", "1e400", "9223372036854775807", "18446744073709551615", "-0", "true", "null", `"1"`} {
		text := `"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{"terminationGracePeriodSeconds":` + value +
			`,"containers":[{"name":"c","command":["x"],"resources":{"limits":{"cpu":` + value + `}}}]}`
		asJSON, asYAML := decodeOne(t, "{"+text+"}", Options{}), decodeOne(t, "{"+text+",}", Options{})
		j, _ := json.Marshal(asJSON)
		y, _ := json.Marshal(asYAML)
		if string(j) != string(y) {
			t.Errorf("%s:\n%s\n%s", value, j, y)
		}
	}
}

// countErrors counts the errors and warnings of all objects. It checks that the last error says how
// many more were omitted.
func countErrors(t *testing.T, objects []Object) int {
	t.Helper()
	n := 0
	for _, o := range objects {
		n += len(o.Errors)
		for _, f := range o.Errors {
			if text := f.String(); len(text) > 4*maxText {
				t.Errorf("an error has %d bytes", len(text))
			}
		}
	}
	last := objects[len(objects)-1].Errors
	if f := last[len(last)-1]; !strings.Contains(f.Message, "more problems are not listed") {
		t.Errorf("the last error is %s, want the number of omitted errors", f.String())
	}
	return n
}

func TestErrorsPerDocumentAreLimited(t *testing.T) {
	testenv.Slow(t, "decodes thousands of mistakes")
	mistakes := 20 * MaxErrors
	var fields, containers, annotations, items, warnings strings.Builder
	for i := range mistakes {
		fmt.Fprintf(&fields, `,"contaners%d":1`, i)
		fmt.Fprintf(&containers, `,{"name":"C%d","volumeDevices":[{"name":"a"}]}`, i)
		fmt.Fprintf(&annotations, `,"a %d":""`, i)
		fmt.Fprintf(&items, `,{"apiVersion":"v1","kind":"Pod","metadata":{"name":"P%d"},"a":1}`, i)
		fmt.Fprintf(&warnings, `,{"name":"c%d","command":["x"],"resources":{"requests":{"ephemeral-storage":1}}}`, i)
	}
	pod := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","annotations":{"a":""%s}},"spec":{"containers":[{"name":"c"}%s]%s}}`
	for name, text := range map[string]string{
		"unknown fields":       fmt.Sprintf(pod, "", "", fields.String()),
		"fields of containers": fmt.Sprintf(pod, "", containers.String(), ""),
		"validation":           fmt.Sprintf(pod, annotations.String(), "", ""),
		"items":                `{"apiVersion":"v1","kind":"List","items":[` + items.String()[1:] + `]}`,
		"warnings":             fmt.Sprintf(pod, "", warnings.String(), ""),
		"twice":                `{"a":1` + strings.Repeat(`,"a":1,"b":1`, mistakes) + `}`,
	} {
		t.Run(name, func(t *testing.T) {
			start := time.Now()
			objects, err := Decode([]byte(text), "f", Options{})
			if err != nil {
				t.Fatal(err)
			}
			t.Logf("%d bytes in %v", len(text), time.Since(start))
			for _, o := range objects {
				if !o.Failed() || o.Value != nil {
					t.Errorf("%s: Failed() = %v, value %v; want a failure without a value", o.Source, o.Failed(), o.Value)
				}
			}
			if name == "twice" { // do not count the errors: the JSON decoder has its own limit for errors about duplicate fields
				return
			}
			if n := countErrors(t, objects); n > MaxErrors+1 || name != "validation" && n < MaxErrors/2 {
				t.Errorf("got %d errors", n)
			}
		})
	}
}

func TestWarningsDoNotHideErrors(t *testing.T) {
	var containers strings.Builder
	for i := range 60 {
		fmt.Fprintf(&containers, `{"name":"c%d","command":["x"],"resources":{"requests":{"ephemeral-storage":1}}},`, i)
	}
	text := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{"containers":[` +
		containers.String() + `{"name":"c","command":["x"]%s}]}}`
	o := decodeOne(t, fmt.Sprintf(text, ""), Options{})
	if o.Failed() || o.Value == nil || len(o.Errors) != MaxErrors/2+1 {
		t.Errorf("%v, %v", o.Value, lines(o.Errors))
	}
	if last := o.Errors[len(o.Errors)-1]; !last.Warning || last.Message != "10 more problems are not listed, 0 of them errors" {
		t.Error(last)
	}
	o = decodeOne(t, fmt.Sprintf(text, `,"volumeDevices":[{"name":"a"}]`), Options{})
	if got := lines(o.Errors); !o.Failed() || !strings.Contains(strings.Join(got, "\n"), "spec.containers[60].volumeDevices: Not built yet") {
		t.Error(got)
	}
}

func TestItemFailsEvenIfItsErrorsAreOmitted(t *testing.T) {
	bad := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"bad"},"a":1},`
	good := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"good"},"spec":{"containers":[{"name":"c","command":["x"]}]}},`
	objects, err := Decode([]byte(`{"apiVersion":"v1","kind":"List","items":[`+strings.Repeat(bad, 300)+
		strings.TrimSuffix(good, ",")+`]}`), "f", Options{})
	if err != nil || len(objects) != 302 {
		t.Fatal(len(objects), err)
	}
	if o := objects[299]; !o.Failed() || o.Name != "bad" || len(o.Errors) != 0 {
		t.Errorf("%+v", o)
	}
	if o := objects[300]; o.Failed() || o.Value == nil {
		t.Errorf("%+v", o)
	}
	if o := objects[301]; !o.Failed() || o.Kind != "List" {
		t.Errorf("%+v", o)
	}
}

func TestLongStringsInErrorsAreTruncated(t *testing.T) {
	testenv.Slow(t, "decodes very long strings")
	long := strings.Repeat("é", 100000)
	o := decodeOne(t,
		fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":%q},"spec":{"restartPolicy":%q,%q:1}}`, long, long, long), Options{})
	if !o.Failed() || len(o.Errors) < 2 || len(o.Name) > maxText+len("…") || !strings.HasSuffix(o.Name, "é…") {
		t.Errorf("got %d errors and a name of %d bytes", len(o.Errors), len(o.Name))
	}
	for _, l := range lines(o.Errors) {
		if len(l) > 4*maxText {
			t.Errorf("%d bytes: %.60s", len(l), l)
		}
	}
}

func TestADocumentOfAnyLengthIsReadToItsEnd(t *testing.T) {
	const doc = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"data":{"x":"%s"}}`
	for _, length := range []int{4095, 4096, 4097, 8192, 65536} {
		text := fmt.Sprintf(doc, strings.Repeat("y", length-len(doc)+len("%s")))
		for _, end := range []string{"", "\n", "\r\n"} {
			objects, err := Decode([]byte(text+end), "f", Options{})
			if err != nil || len(objects) != 1 || objects[0].Failed() {
				t.Errorf("%d bytes and %q: %d objects, %v", length, end, len(objects), err)
			}
		}
	}
}
