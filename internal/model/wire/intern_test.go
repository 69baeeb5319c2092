package wire

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"unsafe"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestInternedValuesShareMemoryAndKeepTheirContent(t *testing.T) {
	for i := range 2 * len(recentStrings) { // many of them take the slot of another
		name, labels := fmt.Sprint("pod-", i), map[string]string{"app": fmt.Sprint(i)}
		a, b := &spec.Pod{}, &spec.Pod{}
		for _, p := range []*spec.Pod{a, b} {
			p.Name, p.Labels = strings.Clone(name), maps.Clone(labels)
			InternRecord(p)
		}
		if b.Name != name || !maps.Equal(b.Labels, labels) {
			t.Fatalf("%s with %v became %s with %v", name, labels, b.Name, b.Labels)
		}
		if unsafe.StringData(a.Name) != unsafe.StringData(b.Name) || fmt.Sprintf("%p", a.Labels) != fmt.Sprintf("%p", b.Labels) {
			t.Fatalf("%s is in memory twice", name)
		}
	}
}
