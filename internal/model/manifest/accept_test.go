package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

// kubernetesDefaults maps field names to their documented Kubernetes defaults, as JSON. Fields that
// default to the zero value are omitted.
var kubernetesDefaults = map[string]string{
	"os": `{"name":"linux"}`, "procMount": `"Default"`, "mountPropagation": `"None"`, "mode": `511`,
	"recursiveReadOnly": `"Disabled"`, "fsGroupChangePolicy": `"Always"`, "supplementalGroupsPolicy": `"Merge"`, "hostIP": `"0.0.0.0"`,
	"seLinuxChangePolicy": `"MountOption"`, "resizePolicy": `[{"resourceName":"cpu","restartPolicy":"NotRequired"}]`,
	"ipFamilyPolicy": `"SingleStack"`, "ipFamilies": `["IPv4"]`,
	"appArmorProfile": `{"type":"Unconfined"}`, // the default on a node without AppArmor
}

// withoutDefault lists the unsupported fields that have no default value, so muster rejects every
// value. Volume sources are not listed.
var withoutDefault = strings.Fields("activeDeadlineSeconds backoffLimitPerIndex fileKeyRef localhostProfile maxFailedIndexes")

// This test fails if Kubernetes adds a field and muster rejects the field's default value. Either
// accept that value, or add the field to withoutDefault.
func TestNoFieldIsRefusedWithItsDefault(t *testing.T) {
	tested := 0
	var visit func(typ reflect.Type, pattern string, table fieldTable)
	visit = func(typ reflect.Type, pattern string, table fieldTable) {
		for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
			typ = typ.Elem()
		}
		for _, f := range jsonFields(typ) {
			key, parent := join(pattern, f.name), reflect.New(typ).Elem()
			v := parent.FieldByIndex(f.index)
			if table[key] == nested {
				visit(v.Type(), key, table)
			}
			if strings.HasSuffix(pattern, ".volumes") || strings.HasSuffix(pattern, ".sources") || slices.Contains(withoutDefault, f.name) {
				continue
			}
			if j, ok := kubernetesDefaults[f.name]; ok && table[key] == 0 {
				if err := json.Unmarshal([]byte(j), v.Addr().Interface()); err != nil {
					t.Fatal(key, err)
				}
			} else if v.Kind() == reflect.Pointer && v.Type().Elem().Kind() != reflect.String { // see TestEmptyFieldEqualsAbsentField
				v.Set(reflect.New(v.Type().Elem()))
			} else if v.Kind() == reflect.Slice {
				v.Set(reflect.MakeSlice(v.Type(), 0, 0))
			}
			d := newDecoder(Options{}, &Object{})
			d.walk(pattern, pattern, parent, table)
			if d.object.Failed() {
				t.Error(lines(d.object.Errors))
			}
			tested++
		}
	}
	for _, k := range known {
		visit(k.schema, "", k.fields())
	}
	if tested < 1000 {
		t.Errorf("only %d fields tested", tested)
	}
}

func TestSecurityContextIsRefusedByValue(t *testing.T) {
	o := decodeOne(t, minimalPod+"    securityContext: {privileged: false, capabilities: {drop: [all], add: [net_bind_service]}}\n", Options{})
	if len(o.Errors) > 0 {
		t.Fatal(lines(o.Errors))
	}
	s := o.Value.(*spec.Pod).Spec.Containers[0].Security
	if got := spec.EffectiveCapabilities(s.AddCapabilities, s.DropCapabilities).Names(); !slices.Equal(got, []string{"NET_BIND_SERVICE"}) {
		t.Errorf("capabilities %v", got)
	}
	for _, field := range []string{"privileged: true", "procMount: Unmasked", "seLinuxOptions: {type: a}"} {
		if o := decodeOne(t, minimalPod+"    securityContext: {"+field+"}\n", Options{}); !o.Failed() {
			t.Errorf("%s is accepted", field)
		}
	}
}

func TestKindsWithoutEffectGiveOneWarning(t *testing.T) {
	for kind, version := range map[string]string{
		"Role": rbacV1 + "beta1", "RoleBinding": rbacV1, "ClusterRole": rbacV1, "ClusterRoleBinding": rbacV1,
		"NetworkPolicy": "networking.k8s.io/v1",
	} {
		o := decodeOne(t, fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: a, uid: b}}", version, kind), Options{})
		if o.Failed() || o.StoredKind || len(o.Errors) != 1 {
			t.Errorf("%s: %+v", kind, o)
		}
	}
}

func TestListsJSONStreamsAndMerges(t *testing.T) {
	const (
		j    = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"m"},"data":{"a":"}{"}}`
		list = "apiVersion: v1\nkind: ConfigMapList\nitems: "
		data = "apiVersion: v1\nkind: ConfigMap\nimmutable: yes\nmetadata: {name: m, labels: &base {a: base, b: 2001-01-01}}\ndata: "
	)
	for _, c := range []struct{ text, want string }{
		{j + j + "\n---\n" + j + "\n" + j, "map[a:}{] map[a:}{] map[a:}{] map[a:}{]"},
		{j + `{"kind":`, "map[a:}{] refused"},
		{list + "[" + j + ", {metadata: {name: bare}, data: {b: c}}]", "map[a:}{] map[b:c]"},
		{list + "[]", ""},
		{data + "{<<: *base, a: 'no'}", "map[a:no b:2001-01-01]"},
		{data + "{a: own, <<: *base}", "map[a:own b:2001-01-01]"},
		{data + "{<<: [{<<: *base, b: first}, *base]}", "map[a:base b:first]"},
		{data + "{<<: *base, a: one, a: two}", "refused"},
		{data + "{<<: {c: one, c: two}}", "refused"},
	} {
		objects, err := Decode([]byte(c.text), "f", Options{})
		var got []string
		for _, o := range objects {
			if o.Failed() {
				got = append(got, "refused")
			} else if o.Value != nil {
				got = append(got, fmt.Sprint(o.Value.(*spec.ConfigMap).Data))
			}
		}
		if err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%s\ngot %q, %v, want %q", c.text, got, err, c.want)
		}
	}
}
