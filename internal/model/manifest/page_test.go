package manifest

import (
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// These constants name the document that lists the supported fields, and the line at which its
// generated part begins.
const (
	page = "../../../docs/reference/kubernetes.md"
	mark = "<!-- What follows is generated: UPDATE_GOLDEN=1 go test ./internal/model/manifest -->\n"
)

// known lists Kubernetes' kinds in the order in which docs/reference/kubernetes.md describes them.
var known = []*Form{
	PodForm, DeploymentForm, StatefulSetForm, DaemonSetForm, JobForm, CronJobForm, ClaimForm,
	ServiceForm, EndpointsForm, ConfigMapForm, SecretForm, BudgetForm, ServiceAccountForm,
}

// row is one row of a table in docs/reference/kubernetes.md. It groups the fields of one struct by
// their level of support.
type row struct {
	path                       string
	supported, warned, refused []string
}

// rows returns the documentation table's rows for the struct t and its nested structs.
func rows(t reflect.Type, path, pattern string, table fieldTable) []row {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	own, inner := row{path: path}, []row(nil)
	for _, f := range jsonFields(t) {
		key, ft := join(pattern, f.name), t.FieldByIndex(f.index).Type
		switch table[key] {
		case supported:
			own.supported = append(own.supported, f.name)
		case ignored:
			own.warned = append(own.warned, f.name)
		case nested:
			list := ""
			if ft.Kind() == reflect.Slice {
				list = "[]"
			}
			inner = append(inner, rows(ft, join(path, f.name)+list, key, table)...)
		default:
			own.refused = append(own.refused, f.name)
		}
	}
	all := inner
	if len(own.supported)+len(own.warned)+len(own.refused) > 0 {
		all = append([]row{own}, inner...)
	}
	return all
}

// below returns the table rows for one field and its nested fields. In the result, paths are
// relative to that field.
func below(all []row, path string) (out []row) {
	for _, r := range all {
		if rest, ok := strings.CutPrefix(r.path, path); ok && (rest == "" || rest[0] == '.') {
			r.path = rest
			out = append(out, r)
		}
	}
	return out
}

func without(all []row, path string) []row {
	return slices.DeleteFunc(slices.Clone(all), func(r row) bool {
		rest, ok := strings.CutPrefix(r.path, path)
		return ok && (rest == "" || rest[0] == '.')
	})
}

func generated() string {
	var b strings.Builder
	pod := rows(known[0].schema, "", "", PodForm.fields())
	for _, k := range known {
		fmt.Fprintf(&b, "\n### %s\n\n| where | supported | left out, with a warning | refused |\n|---|---|---|---|\n", k.Kind)
		all := rows(k.schema, "", "", k.fields())
		var same []string
		for _, template := range []string{"spec.template.spec", "spec.jobTemplate.spec.template.spec"} {
			if reflect.DeepEqual(below(all, template), below(pod, "spec")) {
				all = without(all, template)
				same = append(same, "`"+template+"`: as a Pod's `spec`.")
			}
		}
		if reflect.DeepEqual(below(all, "spec.initContainers[]"), below(all, "spec.containers[]")) && len(below(all, "spec.containers[]")) > 0 {
			all = without(all, "spec.initContainers[]")
			same = append(same, "`spec.initContainers[]`: as `spec.containers[]`.")
		}
		for _, probe := range []string{"readinessProbe", "startupProbe"} {
			at := "spec.containers[]."
			if reflect.DeepEqual(below(all, at+probe), below(all, at+"livenessProbe")) && len(below(all, at+probe)) > 0 {
				all = without(all, at+probe)
				same = append(same, fmt.Sprintf("`%s%s`: as `livenessProbe`.", at, probe))
			}
		}
		for _, r := range all {
			where := "the object"
			if r.path != "" {
				where = "`" + r.path + "`"
			}
			fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", where, list(r.supported), list(r.warned), list(r.refused))
		}
		if len(same) > 0 {
			fmt.Fprintf(&b, "\n%s\n", strings.Join(same, " "))
		}
	}
	b.WriteString("\n### Accepted values of refused fields\n\n" +
		"These values cause no error and no warning. Neither do [empty values](#empty-values), or `false` and `0` " +
		"where they are the default.\n\n")
	b.WriteString("| field | values |\n|---|---|\n")
	for _, field := range slices.Sorted(maps.Keys(acceptedValues)) {
		fmt.Fprintf(&b, "| `%s` | `%s` |\n", field, strings.Join(acceptedValues[field], "`, `"))
	}
	return b.String()
}

func list(names []string) string {
	slices.Sort(names)
	return strings.Join(names, ", ")
}

func TestDocsListEveryField(t *testing.T) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	head, rest, ok := strings.Cut(string(text), mark)
	if !ok {
		t.Fatalf("%s has no line %s", page, mark)
	}
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(page, []byte(head+mark+generated()), 0o600); err != nil {
			t.Fatal(err)
		}
		return
	}
	if rest != generated() {
		t.Errorf("%s is stale: UPDATE_GOLDEN=1 go test ./internal/model/manifest", page)
	}
	// docs/reference/kubernetes.md must list every field, or one of the field's parents.
	for _, k := range known {
		n := 0
		leaves(k.schema, "", 0, func(path string, _ func(reflect.Value)) {
			n++
			if _, ok := supportOf(strings.ReplaceAll(strings.ReplaceAll(path, "[0]", ""), "[]", ""), k.fields()); !ok {
				t.Errorf("%s: the page does not cover %s", k.Kind, path)
			}
		})
		if n < 10 {
			t.Errorf("%s: only %d fields", k.Kind, n)
		}
	}
}

// supportOf looks up whether muster supports the manifest field at path, which must have no
// subfields. If a parent field is marked as supported or ignored, its subfields inherit that. Other
// unlisted fields are unsupported.
//
// The second result is false if the table wrongly says that the field has subfields.
func supportOf(path string, table fieldTable) (fieldSupport, bool) {
	for at := path; ; {
		switch u := table[at]; {
		case u == supported || u == ignored:
			return u, true
		case u == nested:
			return 0, at != path
		}
		i := strings.LastIndexByte(at, '.')
		if i < 0 {
			return 0, true
		}
		at = at[:i]
	}
}
