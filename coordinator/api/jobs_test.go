package api

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func TestAJobThatACoordinatorsOutageWouldFailGetsAWarning(t *testing.T) {
	w := serve(t)
	for _, class := range []string{spec.StorageLocal, spec.StorageShared} {
		claim := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: class}}
		claim.Spec.StorageClassName = class
		w.put(store.KeyOf(claim), claim)
	}
	for name, tc := range map[string]struct {
		retries, morePods, spare int32
		onFailure                bool
		class, claim             string
		want                     bool
	}{
		"no retry":               {want: true},
		"one retry":              {retries: 1},
		"one restart":            {retries: 1, onFailure: true, want: true},
		"two restarts":           {retries: 2, onFailure: true},
		"more pods than retries": {retries: 2, morePods: 2, want: true},
		"a spare coordinator":    {spare: 1},
		"stay":                   {class: "stay"},
		"fast":                   {class: "fast"},
		"a local claim":          {claim: spec.StorageLocal},
		"a shared claim":         {claim: spec.StorageShared, want: true},
	} {
		w.api.deps.Coordinators = func() *musterv1.ListCoordinatorsResponse {
			return &musterv1.ListCoordinatorsResponse{FailuresTolerated: tc.spare}
		}
		s := spec.JobSpec{BackoffLimit: &tc.retries}
		s.Template.Spec = spec.PodSpec{RestartPolicy: spec.RestartNever, Containers: []spec.Container{{Name: "c", Command: []string{"x"}}}}
		if tc.morePods > 0 {
			s.Parallelism = new(1 + tc.morePods)
		}
		if tc.onFailure {
			s.Template.Spec.RestartPolicy = spec.RestartOnFailure
		}
		if tc.class != "" {
			s.Template.Annotations = map[string]string{spec.AnnotationFailover: tc.class}
		}
		if tc.claim != "" {
			s.Template.Spec.Volumes = []spec.Volume{{Name: "data", Claim: &spec.ClaimVolume{ClaimName: tc.claim}}}
		}
		check := func(k *kind.Kind, object spec.Object, at string) {
			_, problems, err := w.api.workloads(k).admit(k.ToProto(object))
			warnings, _ := validation.SplitWarnings(problems)
			remedy := `"muster.dev/failover: stay" in ` + at + ".template.metadata.annotations"
			if err != nil || strings.Contains(strings.Join(warnings, " "), remedy) != tc.want {
				t.Errorf("%s with %s: %q, %v", k.Name, name, warnings, err)
			}
		}
		meta := spec.Meta{Name: "work"}
		daily := spec.CronJobSpec{Schedule: "@daily", JobTemplate: spec.JobTemplate{Spec: s}}
		check(kind.Job, &spec.Job{Meta: meta, Spec: s}, "spec")
		check(kind.CronJob, &spec.CronJob{Meta: meta, Spec: daily}, "spec.jobTemplate.spec")
	}
}
