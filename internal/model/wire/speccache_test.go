package wire

import (
	"reflect"
	"strconv"
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestDecodedPodAlwaysHasASpec(t *testing.T) {
	if p, err := PodFromProto(&musterv1.Pod{}); err != nil || p.Spec == nil || p.Spec.TerminationGrace != spec.UnsetGrace {
		t.Errorf("got %+v, %v", p, err)
	}
}

func TestPodsWithEqualSpecsShareMemory(t *testing.T) {
	pod := func(name, image string) *spec.Pod {
		return &spec.Pod{
			Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name, Labels: map[string]string{"app": name}},
			Spec: &spec.PodSpec{
				RestartPolicy: spec.RestartAlways, Containers: []spec.Container{{Name: "main", Image: image, Command: []string{"run"}}},
			},
		}
	}
	plain, shared := Codec{Kinds: kinds}, Codec{Specs: &SpecCache{}}
	decoded := func(p *spec.Pod) *spec.Pod {
		t.Helper()
		data, err := plain.Encode(p)
		if err != nil {
			t.Fatal(err)
		}
		want, err := plain.Decode("pods", data)
		if err != nil {
			t.Fatal(err)
		}
		got, err := shared.Decode("pods", data)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, %v\nwant %+v", got, err, want)
		}
		return got.(*spec.Pod)
	}
	a, b, other := decoded(pod("a", "web:1")), decoded(pod("b", "web:1")), decoded(pod("c", "web:2"))
	if a.Spec != b.Spec {
		t.Error("equal specs do not share memory")
	}
	if &a.Spec.Containers[0] == &other.Spec.Containers[0] {
		t.Error("different specs share memory")
	}
	for i := range 500 {
		decoded(pod("more", strconv.Itoa(i)+strings.Repeat("x", 10<<10)))
	}
	size := 0
	for encoded := range shared.Specs.specs {
		size += len(encoded)
	}
	if size == 0 || size > maxSpecBytes {
		t.Errorf("the cache has %d bytes, want at most %d", size, maxSpecBytes)
	}
}
