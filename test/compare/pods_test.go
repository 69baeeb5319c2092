package compare

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

type object = map[string]any

const (
	namespace = "team"
	// registry is on the loopback of each simulated host.
	registry  = "127.0.0.1:5000"
	baseImage = registry + "/base:1"
)

// feature is one entry of features.yaml, which describes the fields.
type feature struct {
	Name, Group, Until string
	Values             []any
	Metadata, Spec     object
	Main               object
	Init, More         []object
}

// pod is a generated pod.
type pod struct {
	name     string
	manifest object
	// until matches a line of the pod's status when the pod has reached its last state. If it is
	// nil, the pod must finish.
	until *regexp.Regexp
}

// objectName is the pod's name in the cluster. The prefix lets normalize find the name in any text.
func (p pod) objectName() string { return at(p.manifest, "metadata", "name").(string) }

// checksum changes with the manifest.
func (p pod) checksum() string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE(toJSON(p.manifest))) }

func toJSON(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return data
}

// at returns a nested field, or nil.
func at(v any, path ...string) any {
	for _, name := range path {
		o, _ := v.(object)
		v = o[name]
	}
	return v
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t testing.TB, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	return string(data)
}

// features is the content of features.yaml.
type features struct {
	Objects  []object
	Excluded map[string]string
	Features []feature
}

func readFeatures(t testing.TB) (all features) {
	must(t, yaml.UnmarshalStrict([]byte(readFile(t, "features.yaml")), &all))
	return all
}

// generate returns a pod for each value of each feature, and for each pair of features from
// different groups.
func generate(t testing.TB) (pods []pod) {
	var singles []feature
	for _, f := range readFeatures(t).Features {
		if f.Values == nil {
			singles = append(singles, f)
		}
		for _, value := range f.Values {
			var single feature
			must(t, json.Unmarshal(bytes.ReplaceAll(toJSON(f), []byte(`"VALUE"`), toJSON(value)), &single))
			words := regexp.MustCompile(`[a-z0-9]+`).FindAllString(strings.ToLower(string(toJSON(value))), 4)
			single.Name += "-" + strings.Join(words, "-")
			if words == nil {
				single.Name += "empty"
			}
			singles = append(singles, single)
		}
	}
	for _, f := range singles {
		pods = append(pods, build(f.Name, f))
	}
	for i, a := range singles {
		for _, b := range singles[i+1:] {
			if a.Group != "" && b.Group != "" && a.Group != b.Group {
				pods = append(pods, build(a.Name+"--"+b.Name, a, b))
			}
		}
	}
	return pods
}

// build adds features to a pod whose container "main" prints its view and exits.
func build(name string, features ...feature) pod {
	p := pod{name: name}
	metadata := object{"name": "pod-" + name, "namespace": namespace}
	spec := object{"restartPolicy": "Never"}
	containers := map[string][]object{"containers": {{"name": "main"}}}
	for _, f := range features {
		merge(metadata, f.Metadata)
		merge(spec, f.Spec)
		for list, added := range map[string][]object{"initContainers": f.Init, "containers": f.More} {
			for _, c := range added {
				containers[list] = append(containers[list], merge(object{}, c))
			}
		}
		merge(containers["containers"][0], f.Main)
		if f.Until != "" {
			p.until = regexp.MustCompile("(?m)^(" + f.Until + ")$")
		}
	}
	for list, all := range containers {
		for i, c := range all {
			all[i] = object{"image": baseImage, "command": []any{"reporter", "view"}}
			if script, ok := c["sh"]; ok {
				c["command"] = []any{"sh", "-c", script}
				delete(c, "sh")
			}
			maps.Copy(all[i], c)
			maps.DeleteFunc(all[i], func(_ string, v any) bool { return v == nil })
		}
		spec[list] = all
	}
	p.manifest = merge(object{}, object{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
	return p
}

// merge copies the fields of src into dst, and returns dst. It merges objects and joins lists.
func merge(dst, src object) object {
	var clone object
	_ = json.Unmarshal(toJSON(src), &clone)
	for name, value := range clone {
		switch old := dst[name].(type) {
		case object:
			merge(old, value.(object))
		case []any:
			dst[name] = append(old, value.([]any)...)
		default:
			dst[name] = value
		}
	}
	return dst
}

func TestAtLeast200PodsWithDistinctNamesAreGenerated(t *testing.T) {
	names := map[string]bool{}
	for _, p := range generate(t) {
		if names[p.name] {
			t.Errorf("two pods are named %s", p.name)
		}
		names[p.name] = true
	}
	if len(names) < 200 {
		t.Errorf("%d pods, want at least 200", len(names))
	}
}

// acceptedFields returns the paths of the pod fields that muster supports or ignores. They come
// from the table in docs/reference/kubernetes.md, which TestDocsListEveryField compares with the
// decoder.
func acceptedFields(t *testing.T) (paths []string) {
	_, table, _ := strings.Cut(readFile(t, "../../docs/reference/kubernetes.md"), "\n### Pod\n")
	table, _, _ = strings.Cut(table, "\n### ")
	for _, row := range regexp.MustCompile("(?m)^\\| `(.*)` \\|(.*)\\|(.*)\\|.*\\|$").FindAllStringSubmatch(table, -1) {
		for name := range strings.FieldsSeq(strings.ReplaceAll(row[2]+row[3], ",", "")) {
			paths = append(paths, strings.ReplaceAll(row[1], "[]", "")+"."+name)
		}
	}
	if len(paths) < 200 {
		t.Fatalf("found only %d fields in docs/reference/kubernetes.md", len(paths))
	}
	return paths
}

func TestEveryAcceptedFieldIsInAPodOrExcluded(t *testing.T) {
	// The table has one entry for all kinds of containers, and one for all kinds of probes.
	same := strings.NewReplacer("initContainers", "containers", "readinessProbe", "livenessProbe", "startupProbe", "livenessProbe")
	used := map[string]bool{}
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case []any:
			for _, item := range v {
				walk(path, item)
			}
		case object:
			for name, value := range v {
				walk(path+"."+name, value)
			}
		}
		used[same.Replace(strings.TrimPrefix(path, "."))] = true
	}
	for _, p := range generate(t) {
		walk("", p.manifest)
	}
	missing := slices.DeleteFunc(acceptedFields(t), func(path string) bool { return used[path] })
	for pattern := range readFeatures(t).Excluded {
		before := len(missing)
		missing = slices.DeleteFunc(missing, regexp.MustCompile("^("+pattern+")$").MatchString)
		if len(missing) == before {
			t.Errorf("features.yaml: the exclusion %s is not needed", pattern)
		}
	}
	for _, path := range missing {
		t.Errorf("muster accepts %s: use it in features.yaml and run UPDATE_GOLDEN=1 make soak SUITE=kubelet, or exclude it there", path)
	}
}
