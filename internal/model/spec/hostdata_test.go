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
			if kind == KindDaemonSet {
				continue // its pods never change their node
			}
			template := &PodTemplate{Spec: PodSpec{
				Volumes:    []Volume{{Name: "v", HostPath: "/srv/db"}},
				Containers: []Container{{Name: "c", Image: "db", Mounts: []Mount{{Volume: "v", Path: "/data"}}}},
			}}
			tt.change(template)
			defaultTemplate("template", template)
			found := validateTemplate(kind, "template", &Meta{}, template, Options{})
			found = append(found, warnAboutHostData(kind, "template", template, found)...)
			warnings, errs := validation.SplitWarnings(found)
			if len(errs) > 0 || strings.Contains(fmt.Sprint(warnings), "/srv/db") != tt.warns {
				t.Errorf("%s, %s: got %v", kind, name, found)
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

func TestEachWorkloadWarnsAboutHostDataUnlessItHasErrors(t *testing.T) {
	labels := map[string]string{"app": "db"}
	selector := Selector{Labels: labels}
	template := func(policy RestartPolicy) PodTemplate {
		return PodTemplate{Labels: labels, Spec: PodSpec{
			RestartPolicy: policy,
			Volumes:       []Volume{{Name: "v", HostPath: "/srv/db"}},
			Containers:    []Container{{Name: "c", Image: "db", Mounts: []Mount{{Volume: "v", Path: "/data"}}}},
		}}
	}
	for name, wantWarning := range map[string]bool{"db": true, "not a name": false} {
		meta := Meta{Name: name}
		d := &Deployment{Meta: meta, Spec: DeploymentSpec{Selector: selector, Template: template(RestartAlways)}}
		s := &StatefulSet{Meta: meta, Spec: StatefulSetSpec{Selector: selector, Template: template(RestartAlways)}}
		j := &Job{Meta: meta, Spec: JobSpec{Template: template(RestartNever)}}
		c := &CronJob{Meta: meta, Spec: CronJobSpec{Schedule: "@daily", JobTemplate: JobTemplate{Spec: j.Spec}}}
		for kind, found := range map[string][]validation.FieldError{
			KindDeployment:  append(DefaultDeployment(d), ValidateDeployment(d, Options{})...),
			KindStatefulSet: append(DefaultStatefulSet(s), ValidateStatefulSet(s, Options{})...),
			KindJob:         append(DefaultJob(j), ValidateJob(j, Options{})...),
			KindCronJob:     append(DefaultCronJob(c), ValidateCronJob(c, Options{})...),
		} {
			if strings.Contains(fmt.Sprint(found), "/srv/db") != wantWarning {
				t.Errorf("%s %q: got %v", kind, name, found)
			}
		}
	}
}
