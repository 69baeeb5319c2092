package spec

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/validation"
)

func TestWritableHostPathMakesABarePodStay(t *testing.T) {
	annotate := func(class string) func(*Pod) {
		return func(p *Pod) { p.Annotations = map[string]string{AnnotationFailover: class} }
	}
	for name, tc := range map[string]struct {
		change       func(*Pod)
		class        FailoverClass
		local, warns bool
	}{
		"writable": {change: func(*Pod) {}, class: Stay, local: true, warns: true},
		"writable only in an init container": {change: func(p *Pod) {
			p.Spec.InitContainers, p.Spec.Containers = p.Spec.Containers, []Container{{Name: "d", Image: "db"}}
		}, class: Stay, local: true, warns: true},
		"read-only":        {change: func(p *Pod) { p.Spec.Containers[0].Mounts[0].ReadOnly = true }, class: Fenced},
		"not mounted":      {change: func(p *Pod) { p.Spec.Containers[0].Mounts = nil }, class: Fenced},
		"an emptyDir":      {change: func(p *Pod) { p.Spec.Volumes[0] = Volume{Name: "v", EmptyDir: &EmptyDir{}} }, class: Fenced},
		"annotated fenced": {change: annotate("fenced"), class: Fenced},
		"annotated stay":   {change: annotate("stay"), class: Stay, local: true},
		"of a Deployment":  {change: func(p *Pod) { p.Owner = &OwnerRef{Kind: "Deployment"} }, class: Fast},
	} {
		p := &Pod{Meta: Meta{Namespace: "default", Name: "db"}, Spec: &PodSpec{
			Volumes:    []Volume{{Name: "v", HostPath: "/srv/db"}},
			Containers: []Container{{Name: "c", Image: "db", Mounts: []Mount{{Volume: "v", Path: "/data"}}}},
		}}
		tc.change(p)
		DefaultPod(p)
		warnings, _ := validation.SplitWarnings(ValidatePod(p, Options{}))
		warns := slices.ContainsFunc(warnings, func(w string) bool { return strings.Contains(w, "muster.dev/failover: stay") })
		if local := slices.Equal(p.LocalData(), []string{"/srv/db"}); p.FailoverClass() != tc.class || local != tc.local || warns != tc.warns {
			t.Errorf("%s: class %s, local data %q, warnings %q", name, p.FailoverClass(), p.LocalData(), warnings)
		}
	}
}

func TestAnEmptyDirIsLocalDataOnlyOfAPodThatStays(t *testing.T) {
	for class, want := range map[string][]string{"stay": {`the emptyDir "v"`}, "fenced": nil} {
		p := &Pod{Spec: &PodSpec{Volumes: []Volume{{Name: "v", EmptyDir: &EmptyDir{}}}}}
		p.Annotations = map[string]string{AnnotationFailover: class}
		if got := p.LocalData(); !slices.Equal(got, want) {
			t.Errorf("%s: local data %q, want %q", class, got, want)
		}
	}
}
