package spec

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/validation"
)

func TestAWorkloadThatCanLeaveItsHostPathGetsAWarning(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*PodTemplate)
		warns  bool
	}{
		"default":   {func(*PodTemplate) {}, true},
		"stay":      {func(p *PodTemplate) { p.Annotations = map[string]string{AnnotationFailover: "stay"} }, true},
		"fenced":    {func(p *PodTemplate) { p.Annotations = map[string]string{AnnotationFailover: "fenced"} }, false},
		"read-only": {func(p *PodTemplate) { p.Spec.Containers[0].Mounts[0].ReadOnly = true }, false},
		"nodeName":  {func(p *PodTemplate) { p.Spec.NodeName = "a" }, false},
		"host name": {func(p *PodTemplate) { p.Spec.NodeSelector = map[string]string{"kubernetes.io/hostname": "a"} }, false},
	} {
		for kind := range ownerRules {
			template := &PodTemplate{Spec: PodSpec{
				Volumes:    []Volume{{Name: "v", HostPath: "/srv/db"}},
				Containers: []Container{{Name: "c", Image: "db", Mounts: []Mount{{Volume: "v", Path: "/data"}}}},
			}}
			tt.change(template)
			defaultTemplate("template", template)
			c := &checker{}
			c.template(kind, "template", &Meta{}, template)
			warnings, errs := validation.SplitWarnings(c.List)
			if want := tt.warns && kind != KindDaemonSet; len(errs) > 0 || strings.Contains(fmt.Sprint(warnings), "/srv/db") != want {
				t.Errorf("%s, %s: got %v", kind, name, c.List)
			}
		}
	}
}

func TestALargerClaimTemplateIsRefusedWithTheWayToMoreSpace(t *testing.T) {
	sized := func(bytes int64) *StatefulSet {
		return &StatefulSet{Spec: StatefulSetSpec{VolumeClaimTemplates: []ClaimTemplate{{Spec: PersistentVolumeClaimSpec{StorageBytes: bytes}}}}}
	}
	errs := ValidateStatefulSetUpdate(sized(1), sized(2))
	if len(errs) != 1 || !strings.Contains(errs[0].Detail(), "storage of each claim") || strings.Contains(errs[0].Detail(), "delete") {
		t.Errorf("got %v", errs)
	}
}
