package manifest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const printed = `
apiVersion: v1
kind: Pod
metadata:
  name: web
  uid: u1
  resourceVersion: "7"
  creationTimestamp: "2026-01-02T03:04:05.6Z"
  generation: 1
  ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: site, uid: u2, controller: true}]
spec:
  nodeName: n1
  containers: [{name: c, command: [x]}]
status: {phase: Running, muster: {epoch: 5, chosenNode: n1}}
`

func TestServerFieldsAreKeptForComparison(t *testing.T) {
	objects, err := Decode([]byte(printed), "test", Options{KeepServerFields: true})
	if err != nil || len(objects) != 1 || len(objects[0].Errors) > 0 || objects[0].Value == nil {
		t.Fatalf("%v, %+v", err, objects)
	}
	var live any
	text := `{"metadata":{"uid":"u1","resourceVersion":"8","generation":1},"spec":{"nodeName":"n1"},` +
		`"status":{"phase":"Running","muster":{"epoch":5,"chosenNode":"n1"}}}`
	if err := json.Unmarshal([]byte(text), &live); err != nil {
		t.Fatal(err)
	}
	same := map[string]bool{}
	for _, c := range objects[0].ServerFields {
		same[c.Path] = cmp.Equal(Lookup(live, c.Path), c.Value)
	}
	want := map[string]bool{
		"metadata.uid": true, "metadata.resourceVersion": false, "metadata.creationTimestamp": false, "metadata.generation": true,
		"metadata.ownerReferences": false, "status": true, "spec.nodeName": true,
	}
	if diff := cmp.Diff(want, same); diff != "" {
		t.Errorf("server fields that equal the live object (-want +got):\n%s", diff)
	}
}

func TestServerFieldsAreReportedByDefault(t *testing.T) {
	objects, err := Decode([]byte(printed), "test", Options{})
	if err != nil || !objects[0].Failed() || objects[0].ServerFields != nil {
		t.Fatalf("%v, %+v", err, objects)
	}
	if got := strings.Join(lines(objects[0].Errors), "\n"); !strings.Contains(got, "metadata.ownerReferences: Not built yet") ||
		!strings.Contains(got, "status.muster: ") {
		t.Error(got)
	}
}

func TestPrintedPodKeepsOnlyTheNodeNameOfItsManifest(t *testing.T) {
	for _, given := range []string{"", "n1"} {
		p := decodeOne(t, minimalPod, Options{}).Value.(*spec.Pod)
		spec.DefaultPod(p)
		p.Spec.NodeName = given
		text, err := json.Marshal(EncodePod(p, &PodState{Node: "n1"}))
		if err != nil || !strings.Contains(string(text), `"nodeName":"n1"`) {
			t.Fatalf("%s, %v", text, err)
		}
		if got := decodeOne(t, string(text), Options{KeepServerFields: true}).Value.(*spec.Pod).Spec.NodeName; got != given {
			t.Errorf("nodeName %q, want %q", got, given)
		}
	}
}

func TestPrintedListDecodesWithoutWarnings(t *testing.T) {
	text := `{"apiVersion":"v1","kind":"List","metadata":{"resourceVersion":"9"},"items":[` +
		`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a","uid":"u"},` +
		`"spec":{"containers":[{"name":"c","command":["x"]}]},"status":{"muster":{}}}]}`
	objects, err := Decode([]byte(text), "test", Options{KeepServerFields: true})
	if err != nil || len(objects) != 1 || len(objects[0].Errors) > 0 || len(objects[0].ServerFields) != 2 {
		t.Errorf("%v, %+v", err, objects)
	}
}

func TestListMayExceedTheDocumentLimit(t *testing.T) {
	testenv.Slow(t, "decodes several megabytes")
	var items []any
	for i := range 1000 {
		items = append(items, map[string]any{
			"apiVersion": "v1", "kind": "Pod", "metadata": map[string]any{
				"name": fmt.Sprintf("p%d", i), "annotations": map[string]any{"note": strings.Repeat("x", 3000)},
			},
			"spec": map[string]any{"containers": []any{map[string]any{"name": "c", "command": []any{"x"}}}},
		})
	}
	list := map[string]any{"apiVersion": "v1", "kind": "List", "items": items}
	j, err := json.MarshalIndent(list, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	y, err := yaml.Marshal(list)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string][]byte{"json": j, "yaml": y} {
		objects, err := Decode(text, name, Options{})
		if err != nil || len(objects) != 1000 || objects[999].Value == nil {
			t.Errorf("%s: %d objects, %v", name, len(objects), err)
		}
	}
	items[1].(map[string]any)["metadata"].(map[string]any)["annotations"] = map[string]any{"note": strings.Repeat("x", MaxDocument)}
	if j, err = json.MarshalIndent(map[string]any{"apiVersion": "v1", "kind": "List", "items": items[:3]}, "", "  "); err != nil {
		t.Fatal(err)
	}
	objects, err := Decode(j, "long", Options{})
	if err != nil || len(objects) != 3 || objects[0].Value == nil || objects[1].Value != nil ||
		!objects[1].Failed() || objects[2].Value == nil {
		t.Errorf("one long item: %+v, %v", objects, err)
	}
}

func TestInvalidSecretDataIsRejectedWithoutShowingIt(t *testing.T) {
	decode := func(data string) Object {
		objects, err := Decode([]byte("apiVersion: v1\nkind: Secret\nmetadata: {name: s}\ndata: {a: "+data+"}\n"), "test", Options{})
		if err != nil || len(objects) != 1 {
			t.Fatalf("%v, %+v", err, objects)
		}
		return objects[0]
	}
	if o := decode("aGlkZGVu"); o.Failed() || string(o.Value.(*spec.Secret).Data["a"]) != "hidden" {
		t.Errorf("base64: %+v", o)
	}
	for _, data := range []string{"hidden!", "7", "[1]"} {
		o := decode(data)
		if got := strings.Join(lines(o.Errors), "\n"); !strings.HasPrefix(got, "data[a]: Invalid value: must be base64") ||
			strings.Contains(got, "hidden!") {
			t.Errorf("%s: %s", data, got)
		}
	}
}

func TestPodStatusHasQOSClassAndHostIPs(t *testing.T) {
	for resources, class := range map[string]string{
		"{}": "BestEffort", "{requests: {cpu: 1}}": "Burstable", "{limits: {cpu: 1}}": "Burstable",
		"{requests: {cpu: 0}, limits: {cpu: 1, memory: 1Gi}}": "Burstable", "{limits: {cpu: 1, memory: 1Gi}}": "Guaranteed",
	} {
		p := decodeOne(t, minimalPod+"    resources: "+resources+"\n", Options{}).Value.(*spec.Pod)
		spec.DefaultPod(p)
		got := normalize(EncodePod(p, &PodState{Status: spec.PodStatus{HostIP: "192.0.2.1"}}))
		if Lookup(got, "status.qosClass") != class || fmt.Sprint(Lookup(got, "status.hostIPs")) != "[map[ip:192.0.2.1]]" {
			t.Errorf("%s: %v, want the class %s", resources, Lookup(got, "status"), class)
		}
	}
}

func TestRelativeMountPathStartsAtTheRoot(t *testing.T) {
	o := decodeOne(t, minimalPod+"    volumeMounts: [{name: v, mountPath: a/../../data}]\n  volumes: [{name: v}]\n", Options{})
	if o.Failed() {
		t.Fatal(lines(o.Errors))
	}
	p := o.Value.(*spec.Pod)
	spec.DefaultPod(p)
	if p.Spec.Containers[0].Mounts[0].Path != "/data" {
		t.Error(p.Spec.Containers[0].Mounts)
	}
}
