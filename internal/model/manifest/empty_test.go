package manifest

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// emptyValues returns the ways to leave a field of the type t empty, as JSON.
func emptyValues(t reflect.Type, support fieldSupport, key string) []string {
	all, optional := []string{`null`}, t.Kind() == reflect.Pointer
	if optional {
		t = t.Elem()
	}
	switch {
	case t.Kind() == reflect.String, slices.Contains([]string{"Quantity", "IntOrString", "Time"}, t.Name()):
		return append(all, `""`)
	case t.Name() == "FieldsV1": // any JSON
		return all
	case t.Kind() == reflect.Slice:
		return append(all, `[]`)
	case key == "spec.resources.requests" && support == supported, strings.HasSuffix(key, "ClaimTemplates.spec.resources.requests"):
		return append(all, `{}`, `{"storage":null}`)
	case t.Name() == "ResourceList" && support == supported:
		return append(all, `{}`, `{"cpu":null,"memory":""}`, `{"example.com/gpu":0}`)
	case t.Kind() == reflect.Map, t.Kind() == reflect.Struct && (!optional || support == 0 && !source.MatchString(key)):
		return append(all, `{}`)
	case optional:
		return all
	case t.Kind() == reflect.Bool:
		return append(all, `false`)
	}
	return append(all, `0`)
}

// Each field of each Kubernetes type gets each empty value, and the result must equal that of the
// same manifest without the field. Most of these manifests are incomplete, so the test compares
// their errors, and also the values that the mappings read.
func TestEmptyFieldEqualsAbsentField(t *testing.T) {
	testenv.Slow(t, "decodes thousands of manifests")
	t.Parallel()
	type result struct {
		Errors []string
		Server int
		Value  spec.Object
	}
	tested := 0
	for _, form := range known {
		decode := func(text string) result {
			_, v, _ := parse([]byte(text))
			fields := v.(JSON)
			fields["apiVersion"], fields["kind"] = form.APIVersion, form.Kind
			d := newDecoder(Options{KeepServerFields: true}, &Object{})
			d.decode(fields)
			return result{lines(d.object.Errors), len(d.object.ServerFields), form.read(fields, &pass{decoder: discardErrors()})}
		}
		var visit func(typ reflect.Type, pattern, before, after string)
		visit = func(typ reflect.Type, pattern, before, after string) {
			if typ.Kind() == reflect.Pointer {
				typ = typ.Elem()
			}
			if typ.Kind() == reflect.Slice {
				typ = typ.Elem()
				before += "["
				after = "]" + after
			}
			if typ.Kind() != reflect.Struct || reflect.PointerTo(typ).Implements(unmarshaler) || pattern == "status" {
				return
			}
			want := decode(before + "{}" + after)
			for name, ft := range fieldTypes(typ) {
				key := join(pattern, name)
				for _, empty := range emptyValues(ft, form.fields()[key], key) {
					got := decode(before + `{"` + name + `":` + empty + "}" + after)
					if !reflect.DeepEqual(want, got) && !cmp.Equal(want, got, cmpopts.EquateEmpty()) {
						t.Errorf("%s: %s: %s (-absent +empty):\n%s", form.Kind, key, empty, cmp.Diff(want, got))
					}
					tested++
				}
				visit(ft, key, before+`{"`+name+`":`, "}"+after)
			}
		}
		visit(form.schema, "", "", "")
	}
	if tested < 4000 {
		t.Errorf("only %d values tested", tested)
	}
}

func TestEmptyValuesThatHaveAMeaningAreKept(t *testing.T) {
	const text = `{apiVersion: v1, kind: Pod, metadata: {name: a, labels: {empty: ""}},
  spec: {volumes: [{name: a, emptyDir: {}}, {name: b}], containers: [{name: c, command: [x, ""], env: [{name: E, value: ""}]}]}}`
	o := decodeOne(t, text, Options{})
	if len(o.Errors) > 0 {
		t.Fatal(lines(o.Errors))
	}
	p := o.Value.(*spec.Pod)
	if c := p.Spec.Containers[0]; len(p.Labels) != 1 || len(c.Command) != 2 || len(c.Env) != 1 ||
		p.Spec.Volumes[0].EmptyDir == nil || p.Spec.Volumes[1].EmptyDir == nil {
		t.Errorf("%+v", p)
	}
	for _, refused := range []string{
		"{name: b, nfs: {}}", "{name: b, projected: {sources: [{serviceAccountToken: {}}]}}", "{name: b, x: null}",
	} {
		if o := decodeOne(t, strings.Replace(text, "{name: b}", refused, 1), Options{}); !o.Failed() {
			t.Errorf("%s is accepted", refused)
		}
	}
}

func TestOutputOfKubectlIsAccepted(t *testing.T) {
	text, err := os.ReadFile("testdata/kubectl-get.yml")
	if err != nil {
		t.Fatal(err)
	}
	objects, err := Decode(text, "f", Options{KeepServerFields: true})
	if err != nil {
		t.Fatal(err)
	}
	var messages []string
	for _, o := range objects {
		for _, f := range o.Errors {
			messages = append(messages, f.String())
		}
	}
	want := []string{"spec.volumes: Warning: the volume kube-api-access-7xk2p " + noAPI, "items: Warning: the list is empty"}
	if diff := cmp.Diff(want, messages); diff != "" {
		t.Fatalf("(-want +got):\n%s", diff)
	}
	if s := *objects[0].Value.(*spec.Pod).Spec; len(s.Volumes) != 1 || len(s.Containers[0].Mounts) != 1 {
		t.Errorf("volumes %+v, mounts %+v", s.Volumes, s.Containers[0].Mounts)
	}
}
