package manifest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const minimalPod = `
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: c
    command: [/bin/true]
`

// decodeOne decodes a file of one object.
func decodeOne(t *testing.T, text string, opts Options) Object {
	t.Helper()
	objects, err := Decode([]byte(text), "f.yaml", opts)
	if err != nil {
		t.Fatal(err)
	}
	if len(objects) != 1 {
		t.Fatalf("%d objects, want 1", len(objects))
	}
	return objects[0]
}

func lines(problems []validation.FieldError) []string {
	var out []string
	for i := range problems {
		out = append(out, problems[i].String())
	}
	return out
}

// For each testdata/NAME.yaml, NAME.golden lists the expected errors and the objects that would be
// stored.
func TestErrorsMatchGoldenFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal("no manifests", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			objects, err := Decode(text, filepath.Base(file), Options{IgnoreUnsupported: strings.HasSuffix(file, "_ignored.yaml")})
			if err != nil {
				t.Fatal(err)
			}
			var got strings.Builder
			for _, o := range objects {
				fmt.Fprintf(&got, "%s: %s %s/%s\n", o.Source, o.Kind, o.Namespace, o.Name)
				for _, l := range lines(o.Errors) {
					fmt.Fprintf(&got, "  %s\n", l)
				}
				if o.Failed() == stored(&o) && o.Kind != "Namespace" && o.Kind != "List" {
					t.Errorf("%s: failed is %v, and stored is %v", o.Source, o.Failed(), stored(&o))
				}
				if stored(&o) {
					got.WriteString("  to be stored\n")
				}
			}
			golden := strings.TrimSuffix(file, ".yaml") + ".golden"
			if os.Getenv("UPDATE_GOLDEN") != "" {
				if err := os.WriteFile(golden, []byte(got.String()), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), got.String()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func stored(o *Object) bool {
	return o.Value != nil
}

func TestAFullPodIsConvertedFieldByField(t *testing.T) {
	o := decodeOne(t, `
apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: shop
  labels: {app: web}
  annotations: {muster.dev/failover: stay}
spec:
  hostname: front
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 0
  nodeSelector: {disk: ssd}
  securityContext: {seccompProfile: {type: RuntimeDefault}}
  readinessGates: [{conditionType: example.org/warm}]
  volumes: [{name: data, hostPath: {path: /srv, type: Directory}}]
  containers:
  - name: c
    image: nginx
    command: [serve]
    securityContext: {seccompProfile: {type: Unconfined}}
    args: ["-v"]
    workingDir: /tmp
    env:
    - {name: A, value: "1"}
    - {name: ME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
    ports: [{name: http, containerPort: 80, protocol: UDP}]
    resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {cpu: "1", memory: 1G}}
    volumeMounts: [{name: data, mountPath: /srv}]
    restartPolicy: Never
    restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [1, 2]}}]
    livenessProbe:
      httpGet: {port: http, path: /live, host: 10.1.2.3, scheme: HTTPS, httpHeaders: [{name: X, value: "y"}]}
      initialDelaySeconds: 1
      periodSeconds: 2
      timeoutSeconds: 3
      successThreshold: 1
      failureThreshold: 4
      terminationGracePeriodSeconds: 5
    readinessProbe: {tcpSocket: {port: 80, host: localhost}, successThreshold: 2}
    startupProbe: {exec: {command: [test, -f, /x]}}
`, Options{})
	if len(o.Errors) > 0 {
		t.Fatal(lines(o.Errors))
	}
	grace := 5 * time.Second
	want := &spec.Pod{
		Meta: spec.Meta{
			Name: "web", Namespace: "shop", Labels: map[string]string{"app": "web"}, Annotations: map[string]string{"muster.dev/failover": "stay"},
		},
		Spec: &spec.PodSpec{
			Hostname: "front", RestartPolicy: spec.RestartOnFailure, NodeSelector: map[string]string{"disk": "ssd"},
			Security:       spec.PodSecurity{Seccomp: "RuntimeDefault"},
			ReadinessGates: []string{"example.org/warm"},
			Volumes:        []spec.Volume{{Name: "data", HostPath: "/srv", HostPathType: "Directory"}},
			Containers: []spec.Container{{
				Name: "c", Image: "nginx", Command: []string{"serve"}, Args: []string{"-v"}, WorkingDir: "/tmp",
				Env:   []spec.EnvVar{{Name: "A", Value: "1"}, {Name: "ME", FieldPath: "metadata.name"}},
				Ports: []spec.Port{{Name: "http", Number: 80, Protocol: "UDP"}},
				Resources: spec.Resources{Requests: spec.ResourceList{MilliCPU: 250, MemoryBytes: 64 << 20},
					Limits: spec.ResourceList{MilliCPU: 1000, MemoryBytes: 1e9}},
				Mounts:        []spec.Mount{{Volume: "data", Path: "/srv"}},
				Security:      spec.ContainerSecurity{Seccomp: "Unconfined"},
				RestartPolicy: spec.RestartNever,
				RestartRules:  []spec.RestartRule{{Action: "Restart", In: true, ExitCodes: []int32{1, 2}}},
				Liveness: &spec.Probe{
					Handler: spec.Handler{HTTP: &spec.HTTPAction{Scheme: "HTTPS", Host: "10.1.2.3", Port: spec.PortRef{Name: "http"},
						Path: "/live", Headers: []spec.Header{{Name: "X", Value: "y"}}}},
					InitialDelay: time.Second, Period: 2 * time.Second, Timeout: 3 * time.Second,
					SuccessThreshold: 1, FailureThreshold: 4, TerminationGrace: &grace,
				},
				Readiness: &spec.Probe{
					Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: 80}, Host: "localhost"}}, SuccessThreshold: 2,
				},
				Startup: &spec.Probe{Handler: spec.Handler{Exec: &spec.ExecAction{Command: []string{"test", "-f", "/x"}}}},
			}},
		},
	}
	if diff := cmp.Diff(want, o.Value.(*spec.Pod)); diff != "" {
		t.Error(diff)
	}
}

func TestOmittedFieldsStayUnset(t *testing.T) {
	o := decodeOne(t, minimalPod, Options{})
	if o.Value == nil || o.Value.(*spec.Pod).Namespace != "" || o.Value.(*spec.Pod).Spec.TerminationGrace != spec.UnsetGrace ||
		o.Value.(*spec.Pod).Spec.RestartPolicy != "" {
		t.Errorf("%+v", o)
	}
	o = decodeOne(t, `{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"d"},"spec":{"selector":{"matchLabels":{"a":"b"}},
		"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","command":["x"]}]}}}}`, Options{})
	if o.Value == nil || o.Value.(*spec.Deployment).Spec.Replicas != 1 ||
		o.Value.(*spec.Deployment).Spec.Template.Spec.TerminationGrace != spec.UnsetGrace {
		t.Errorf("%+v", o)
	}
}

func TestUnreadableFileIsAnError(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"empty", "", "f: no objects found"},
		{"comments only", "# hello\n---\n# there\n", "f: no objects found"},
		{"not UTF-8", "kind: Pod\nname: \xff", "f: byte 16 is not UTF-8"},
		{"UTF-16", "\xff\xfek\x00", "f: byte 0 is not UTF-8"},
		{"large file", strings.Repeat("# x\n---\n", MaxFile/8+1), "f: 16777224 bytes; at most 16777216"},
		{"broken separator", minimalPod + "--- {kind: Pod}\n", "f:document 1: after it:"},
	} {
		t.Run(c.name, func(t *testing.T) {
			objects, err := Decode([]byte(c.text), "f", Options{})
			if err == nil || !strings.Contains(err.Error(), c.want) || objects != nil {
				t.Errorf("%v, %v; want %q", objects, err, c.want)
			}
		})
	}
	atBound := minimalPod + "# " + strings.Repeat("x", MaxDocument-len(minimalPod)-3) + "\n"
	if o, err := Decode([]byte(atBound), "f", Options{}); len(atBound) != MaxDocument || err != nil || o[0].Failed() {
		t.Errorf("a document of %d bytes: %v", len(atBound), err)
	}
}

func TestInvalidDocumentDoesNotAffectOthers(t *testing.T) {
	for _, c := range []struct{ name, bad, want string }{
		{"malformed", "a: [1, 2", "Invalid value: "},
		{"truncated JSON", `{"apiVersion": "v1", "kind": "Po`, "Invalid value: "},
		{"a tab", "a:\n\tb: 1", "Invalid value: "},
		{"duplicate key", strings.Replace(minimalPod, "metadata:", "kind: Pod\nmetadata:", 1), `key "kind" already set in map`},
		{"duplicate key of JSON", `{"kind":"Pod","kind":"Pod"}`, `duplicate field "kind"`},
		{"duplicate key deep in JSON", `{"kind":"Pod","spec":{"x":[{"a":1,"a":1}]}}`, `duplicate field "spec.x[0].a"`},
		{"lone high surrogate", `{"kind":"\ud83d x"}`, "one half of a surrogate pair"},
		{"lone low surrogate", `{"kind":"\\\ude00"}`, "one half of a surrogate pair"},
		{"two high surrogates", `{"kind":"\ud83d\ud83d"}`, "one half of a surrogate pair"},
		{"extra comma after a surrogate pair", `{"kind":"\ud83d\ude00",,}`, "; as JSON: invalid character ','"},
		{
			"too large", minimalPod + "# " + strings.Repeat("x", MaxDocument),
			fmt.Sprintf("Too long: %d bytes; a document has at most 2097152 (2 MiB)", MaxDocument+len(minimalPod)+len("---\n# \n")),
		},
		{"a list", "[1]", "a manifest is an object"},
		{"a word", "hello", "a manifest is an object"},
		{"an alias bomb", "a: &a " + strings.Repeat("x", 100000) + "\nb: [" + strings.Repeat("*a,", 100) + "]",
			"after expanding its YAML aliases"},
		{"text after the document end", "a: 1\n...\nb: 2", "there is more after the object"},
	} {
		t.Run(c.name, func(t *testing.T) {
			objects, err := Decode([]byte("---\n"+minimalPod+"---\n---\n"+c.bad+"\n---"+minimalPod), "f", Options{})
			if err != nil {
				t.Fatal(err)
			}
			if len(objects) != 3 || objects[0].Value == nil || !objects[1].Failed() || objects[2].Value == nil {
				t.Fatalf("%+v", objects)
			}
			if got := objects[1].Errors[0].String(); !strings.Contains(got, c.want) {
				t.Errorf("%s; want %s", got, c.want)
			}
			if objects[1].Source != "f:document 2" || objects[2].Source != "f:document 3" {
				t.Errorf("sources %s, %s", objects[1].Source, objects[2].Source)
			}
		})
	}
}

func TestAliasesAreExpanded(t *testing.T) {
	o := decodeOne(t, strings.Replace(minimalPod, "[/bin/true]", "&c [/bin/true]\n    args: *c", 1), Options{})
	if o.Failed() || o.Value.(*spec.Pod).Spec.Containers[0].Args[0] != "/bin/true" {
		t.Errorf("%+v", o)
	}
}

// leaves calls f for every leaf field in the type t. f receives the field's path and a setter for
// that field. The setter takes a value of type t. It also creates the field's parents, with one
// item in each list.
func leaves(t reflect.Type, path string, depth int, f func(path string, fill func(reflect.Value))) {
	switch {
	case t == reflect.TypeFor[resource.Quantity](), t == reflect.TypeFor[intstr.IntOrString](), t == reflect.TypeFor[metav1.Time](),
		t == reflect.TypeFor[metav1.FieldsV1](), depth > 24:
		f(path, func(v reflect.Value) { fillLeaf(v) })
	case t.Kind() == reflect.Pointer:
		leaves(t.Elem(), path, depth+1, func(p string, fill func(reflect.Value)) {
			f(p, func(v reflect.Value) {
				v.Set(reflect.New(t.Elem()))
				fill(v.Elem())
			})
		})
	case t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		leaves(t.Elem(), path+"[0]", depth+1, func(p string, fill func(reflect.Value)) {
			f(p, func(v reflect.Value) {
				v.Set(reflect.MakeSlice(t, 1, 1))
				fill(v.Index(0))
			})
		})
	case t.Kind() == reflect.Struct:
		for _, x := range jsonFields(t) {
			leaves(t.FieldByIndex(x.index).Type, join(path, x.name), depth+1, func(p string, fill func(reflect.Value)) {
				f(p, func(v reflect.Value) { fill(v.FieldByIndex(x.index)) })
			})
		}
	default:
		f(path, func(v reflect.Value) { fillLeaf(v) })
	}
}

func fillLeaf(v reflect.Value) {
	switch x := v.Addr().Interface().(type) {
	case *resource.Quantity:
		*x = resource.MustParse("3")
		return
	case *intstr.IntOrString:
		*x = intstr.FromString("port-x")
		return
	case *metav1.Time:
		*x = metav1.Unix(1, 0)
		return
	case *corev1.ResourceList:
		*x = corev1.ResourceList{"cpu": resource.MustParse("3"), "memory": resource.MustParse("5")}
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString("In") // operator fields need a valid operator, and any string works for other fields
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int32, reflect.Int64, reflect.Int:
		v.SetInt(7)
	case reflect.Float64:
		v.SetFloat(7.5)
	case reflect.Map:
		m := reflect.MakeMap(v.Type())
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		key.SetString("k")
		fillLeaf(value)
		m.SetMapIndex(key, value)
		v.Set(m)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillLeaf(v.Index(0))
	case reflect.Interface:
		v.Set(reflect.ValueOf("In"))
	case reflect.Uint8:
		v.SetUint(1)
	case reflect.Struct:
	default:
		panic("cannot fill a value of type " + v.Type().String())
	}
}

// The test sets each field of the Kubernetes types in turn. Either the decoded object must change,
// or an error must name the field or one of its parents.
func TestNoFieldIsDroppedSilently(t *testing.T) {
	testenv.Slow(t, "converts every field of every kind")
	for _, c := range forms {
		for _, ignore := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s ignore=%v", c.Kind, ignore), func(t *testing.T) {
				seen, found, changed := 0, 0, 0
				leaves(c.schema, "", 0, func(path string, fill func(reflect.Value)) {
					if path == "apiVersion" || path == "kind" {
						return
					}
					seen++
					convert := func(fill func(reflect.Value)) (any, []validation.FieldError) {
						v := reflect.New(c.schema)
						fill(v.Elem())
						e, ok := reflect.TypeAssert[*corev1.Endpoints](v) //nolint:staticcheck // deprecated, but manifests use it
						if ok && len(e.Subsets) > 0 {
							// Add an address, because decoding drops the ports of a subset that has
							// no addresses.
							e.Subsets[0].Addresses = append(e.Subsets[0].Addresses, corev1.EndpointAddress{})
						}
						d := newDecoder(Options{IgnoreUnsupported: ignore}, &Object{})
						d.reportUnsupported(v.Interface(), c.fields())
						return c.read(parsed(t, v.Interface()), &pass{decoder: &d}), d.object.Errors
					}
					got, problems := convert(fill)
					for _, f := range problems {
						if rest, ok := strings.CutPrefix(path, f.Path); ok && (rest == "" || rest[0] == '.' || rest[0] == '[') {
							found++
							return
						}
					}
					// The field must affect the result. Compare with an object that has the same
					// parent structs, but a zero value in this field.
					defaultsToTrue := strings.HasSuffix(path, "spec.hostUsers") || strings.HasSuffix(path, "spec.enableServiceLinks")
					if reflect.DeepEqual(got, convertWithZeroLeaf(convert, fill, c.schema)) && !defaultsToTrue {
						t.Errorf("%s is dropped silently", path)
						return
					}
					changed++
				})
				t.Logf("%d fields: %d converted, %d reported", seen, changed, found)
				if threshold := map[string]int{"Pod": 50, "Deployment": 50}[c.Kind]; changed < max(threshold, 5) || found < max(threshold, 5) {
					t.Error("too few fields were tested")
				}
			})
		}
	}
}

// convertWithZeroLeaf converts an object whose tested field is zero. It calls fill first, so that
// the field's parent structs exist.
func convertWithZeroLeaf(
	convert func(func(reflect.Value)) (any, []validation.FieldError), fill func(reflect.Value), root reflect.Type,
) any {
	got, _ := convert(func(v reflect.Value) {
		fill(v)
		zeroLeaves(v)
	})
	return got
}

// zeroLeaves sets all leaf fields of v to zero and keeps the structs that contain them.
func zeroLeaves(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() && v.Elem().Kind() == reflect.Struct {
			zeroLeaves(v.Elem())
		} else {
			v.SetZero()
		}
	case reflect.Slice:
		if v.Len() > 0 && v.Type().Elem().Kind() == reflect.Struct {
			zeroLeaves(v.Index(0))
		} else {
			v.SetZero()
		}
	case reflect.Struct:
		switch v.Addr().Interface().(type) {
		case *intstr.IntOrString, *resource.Quantity, *metav1.Time:
			v.SetZero()
			return
		}
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				zeroLeaves(v.Field(i))
			}
		}
	default:
		v.SetZero()
	}
}

func TestEveryFieldOfTheTableExistsInKubernetes(t *testing.T) {
	tables := map[reflect.Type]fieldTable{reflect.TypeFor[corev1.List](): listFields}
	for _, form := range forms {
		tables[form.schema] = form.fields()
	}
	for root, fields := range tables {
		for path := range fields {
			at := root
			for name := range strings.SplitSeq(path, ".") {
				for at.Kind() == reflect.Pointer || at.Kind() == reflect.Slice {
					at = at.Elem()
				}
				next, ok := fieldTypes(at)[name]
				if !ok {
					t.Fatalf("%v has no %s", root, path)
				}
				at = next
			}
		}
	}
}

// The test changes each field of a pod's spec in turn.
func TestPodUpdateErrorsUseKubernetesPaths(t *testing.T) {
	keys := regexp.MustCompile(`\[[^]]*\]`)
	seen := 0
	leaves(reflect.TypeFor[spec.PodSpec](), "", 0, func(path string, fill func(reflect.Value)) {
		seen++
		old, pod := spec.Pod{Spec: &spec.PodSpec{}}, spec.Pod{Spec: &spec.PodSpec{}}
		fill(reflect.ValueOf(pod.Spec).Elem())
		fill(reflect.ValueOf(old.Spec).Elem())
		zeroLeaves(reflect.ValueOf(old.Spec).Elem())
		old.Spec.Volumes, pod.Spec.Volumes = withValidFileKinds(old.Spec.Volumes), withValidFileKinds(pod.Spec.Volumes)
		found := spec.ValidatePodUpdate(&old, &pod)
		if len(found) == 0 { // an update may set some fields but must not clear them, so try the reverse update
			found = spec.ValidatePodUpdate(&pod, &old)
		}
		if len(found) != 1 || PodForm.fields()[keys.ReplaceAllString(found[0].Path, "")] == 0 {
			t.Errorf("%s: %v", path, lines(found))
		}
	})
	if seen < 40 {
		t.Errorf("only %d fields were tested", seen)
	}
}

// withValidFileKinds replaces the Kind fields in file volumes with valid values. An empty Kind and
// a non-empty Kind get different values, so that the test can still detect a change.
func withValidFileKinds(volumes []spec.Volume) []spec.Volume {
	for _, v := range volumes {
		if v.Files == nil {
			continue
		}
		for i := range v.Files.Sources {
			s := &v.Files.Sources[i]
			switch {
			case s.Kind != "":
				s.Kind = spec.FilesSecret
			case len(s.Items) > 0 && (s.Items[0].FieldPath != "" || s.Items[0].Resource != nil):
				s.Kind = spec.FilesDownwardAPI
			default:
				s.Kind = spec.FilesConfigMap
			}
		}
		if v.Files.Kind != "" {
			v.Files.Kind = spec.FilesSecret
		} else {
			v.Files.Kind = spec.FilesProjected
		}
	}
	return volumes
}

func TestClosestNameSuggestsTheIntendedField(t *testing.T) {
	known := slices.Sorted(func(yield func(string) bool) {
		for name := range fieldTypes(reflect.TypeFor[corev1.Container]()) {
			yield(name)
		}
	})
	for name, want := range map[string]string{
		"livenes": "livenessProbe", "LivenessProbe": "livenessProbe", "redinessProbe": "readinessProbe", "enviroment": "", "comand": "command",
		"portss": "ports", "x": "", "zzzzzzzz": "", strings.Repeat("a", 1000): "", "agrs": "args",
	} {
		if got := closestName(name, known); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}

// FuzzDecode checks that Decode never panics, never returns a value for a failed object, and never
// drops an object silently.
func FuzzDecode(f *testing.F) {
	files, _ := filepath.Glob("testdata/*.yaml")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(text, false)
	}
	f.Add([]byte(minimalPod), true)
	f.Add([]byte(`{"apiVersion":"v1","kind":"List","items":[null,1,{}]}`), false)
	f.Fuzz(func(t *testing.T, text []byte, ignore bool) {
		objects, err := Decode(text, "f", Options{IgnoreUnsupported: ignore})
		if (err == nil) != (len(objects) > 0) {
			t.Fatalf("%d objects and %v", len(objects), err)
		}
		for _, o := range objects {
			if is := stored(&o); is == o.Failed() && (is || len(o.Errors) == 0) {
				t.Fatalf("stored is %v with %v", is, lines(o.Errors))
			}
			_ = lines(o.Errors)
		}
	})
}

// test/oracle generates oracle.jsonl and checks its contents against Kubernetes.
func TestValidationMatchesKubernetes(t *testing.T) {
	data, err := os.ReadFile("testdata/oracle.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	failed := 0
	for n, line := range strings.Split(strings.TrimSpace(string(data)), "\n") {
		var kept struct {
			Pod      json.RawMessage
			Findings []struct{ Path, Kind string }
		}
		if err := json.Unmarshal([]byte(line), &kept); err != nil {
			t.Fatal(err)
		}
		var want, got []string
		for _, f := range kept.Findings {
			want = append(want, f.Path+" "+f.Kind)
		}
		_, errs := validation.SplitWarnings(decodeOne(t, string(kept.Pod), Options{}).Errors)
		for _, f := range errs {
			got = append(got, f.Path+" "+string(f.Kind))
		}
		slices.Sort(want)
		slices.Sort(got)
		if diff := cmp.Diff(want, slices.Compact(got)); diff != "" {
			t.Errorf("line %d (-want +got):\n%s", n+1, diff)
		}
		if len(want) > 0 {
			failed++
		}
	}
	if failed < 15 {
		t.Errorf("only %d test pods are invalid", failed)
	}
}
