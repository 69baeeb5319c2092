package oracle

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/kubernetes/pkg/apis/apps"
	appsapi "k8s.io/kubernetes/pkg/apis/apps/v1"
	appsvalidation "k8s.io/kubernetes/pkg/apis/apps/validation"
	"k8s.io/kubernetes/pkg/apis/batch"
	batchapi "k8s.io/kubernetes/pkg/apis/batch/v1"
	batchvalidation "k8s.io/kubernetes/pkg/apis/batch/validation"
	coreapi "k8s.io/kubernetes/pkg/apis/core/v1"
	corevalidation "k8s.io/kubernetes/pkg/apis/core/validation"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// choices describes a JSON object. Each field is either a nested object, or a list of values whose
// first is valid. nil omits the field.
type choices map[string]any

func (c choices) draw(r *rapid.T) map[string]any {
	object := map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(c)) {
		switch v := c[name].(type) {
		case choices:
			if nested := v.draw(r); len(nested) > 0 {
				object[name] = nested
			}
		case []any:
			if rapid.IntRange(0, 3).Draw(r, "keep "+name) == 3 {
				v = v[rapid.IntRange(0, len(v)-1).Draw(r, name):]
			}
			if v[0] != nil {
				object[name] = v[0]
			}
		}
	}
	return object
}

var (
	counts  = []any{nil, 0, 1, 7, -1}
	shares  = []any{nil, 0, 1, "0%", "30%", "101%", -1}
	labels  = choices{"app": []any{"a", "b"}}
	options = corevalidation.PodValidationOptions{}
)

func template(policies ...any) choices {
	return choices{"metadata": choices{"labels": labels}, "spec": choices{
		"restartPolicy": policies, "activeDeadlineSeconds": []any{nil, 5},
		"containers": []any{[]any{map[string]any{"name": "a", "image": "a:1"}}},
	}}
}

var jobChoices = choices{
	"template": template("Never", "OnFailure", "Always", nil), "parallelism": counts, "completions": counts, "backoffLimit": counts,
	"activeDeadlineSeconds": counts, "ttlSecondsAfterFinished": counts, "suspend": []any{nil, true, false},
	"completionMode": []any{nil, "Indexed", "NonIndexed", "x"},
}

// workloads has a generator for each kind's spec, and Kubernetes' validation of the internal form.
var workloads = []struct {
	form               *manifest.Form
	external, internal runtime.Object
	spec               choices
	validate           func(runtime.Object) field.ErrorList
}{
	{manifest.StatefulSetForm, &appsv1.StatefulSet{}, &apps.StatefulSet{}, choices{
		"selector": choices{"matchLabels": labels}, "template": template(nil, "Always", "Never"), "replicas": counts, "minReadySeconds": counts,
		"serviceName": []any{"a", nil, "a.b"}, "podManagementPolicy": []any{nil, "Parallel", "x"}, "ordinals": choices{"start": counts},
		"updateStrategy": choices{"type": []any{nil, "OnDelete", "x"}, "rollingUpdate": choices{"partition": []any{nil, 1, -1}}},
	}, func(o runtime.Object) field.ErrorList {
		return appsvalidation.ValidateStatefulSet(o.(*apps.StatefulSet), appsvalidation.StatefulSetValidationOptions{}, options)
	}},
	{manifest.DaemonSetForm, &appsv1.DaemonSet{}, &apps.DaemonSet{}, choices{
		"selector": choices{"matchLabels": labels}, "template": template(nil, "Always", "Never"), "minReadySeconds": counts,
		"revisionHistoryLimit": counts,
		"updateStrategy": choices{
			"type": []any{nil, "OnDelete", "x"}, "rollingUpdate": choices{"maxSurge": shares, "maxUnavailable": shares},
		},
	}, func(o runtime.Object) field.ErrorList {
		return appsvalidation.ValidateDaemonSet(o.(*apps.DaemonSet), options)
	}},
	{manifest.JobForm, &batchv1.Job{}, &batch.Job{}, jobChoices, func(o runtime.Object) field.ErrorList {
		j := o.(*batch.Job) // the API server generates a selector first
		j.Spec.ManualSelector, j.Spec.Selector = new(true), &metav1.LabelSelector{MatchLabels: j.Spec.Template.Labels}
		return batchvalidation.ValidateJobCreate(j, batchvalidation.JobValidationOptions{})
	}},
	{manifest.CronJobForm, &batchv1.CronJob{}, &batch.CronJob{}, choices{
		"jobTemplate": choices{"spec": jobChoices}, "startingDeadlineSeconds": counts, "suspend": []any{nil, true},
		"schedule":                   []any{"* * * * *", "@daily", "0 0 30 2 *", "0 0 * * 8", "* * * *", "TZ=UTC * * * * *", "@every 2h", nil},
		"timeZone":                   []any{nil, "Europe/Berlin", "UTC", "Local", "Nowhere/Town"},
		"concurrencyPolicy":          []any{nil, "Forbid", "Replace", "x"},
		"successfulJobsHistoryLimit": counts, "failedJobsHistoryLimit": counts,
	}, func(o runtime.Object) field.ErrorList {
		return batchvalidation.ValidateCronJobCreate(o.(*batch.CronJob), options)
	}},
}

// muster must accept the same workloads as Kubernetes, and apply the same defaults. The errors
// themselves are compared only for pods.
func TestWorkloadsAreAcceptedAndDefaultedAsInKubernetes(t *testing.T) {
	scheme := runtime.NewScheme()
	builder := runtime.NewSchemeBuilder(coreapi.AddToScheme, apps.AddToScheme, appsapi.AddToScheme, batch.AddToScheme, batchapi.AddToScheme)
	if err := builder.AddToScheme(scheme); err != nil {
		t.Fatal(err)
	}
	for _, w := range workloads {
		decode := func(r *rapid.T, text []byte) manifest.Object {
			objects, err := manifest.Decode(text, "test", manifest.Options{})
			if err != nil {
				r.Fatal(err)
			}
			if !objects[0].Failed() {
				w.form.Check(objects[0].Value, spec.Options{})
			}
			return objects[0]
		}
		accepted := map[bool]int{}
		t.Run(w.form.Kind, rapid.MakeCheck(func(r *rapid.T) {
			text, _ := json.Marshal(map[string]any{
				"apiVersion": w.form.APIVersion, "kind": w.form.Kind, "metadata": map[string]any{"name": "a", "namespace": "a"}, "spec": w.spec.draw(r),
			})
			external, internal := w.external.DeepCopyObject(), w.internal.DeepCopyObject()
			if err := json.Unmarshal(text, external); err != nil {
				r.Fatal(err)
			}
			scheme.Default(external)
			defaulted, _ := json.Marshal(external)
			if err := scheme.Convert(external, internal, nil); err != nil {
				r.Fatal(err)
			}
			errs, ours := w.validate(internal), decode(r, text)
			accepted[!ours.Failed()]++
			if ours.Failed() != (len(errs) > 0) {
				r.Fatalf("Kubernetes reports %v, and muster %v, for %s", errs, ours.Errors, text)
			}
			if !ours.Failed() {
				if again := decode(r, defaulted); again.Failed() {
					r.Fatalf("muster refuses Kubernetes' defaults: %v", again.Errors)
				} else if diff := cmp.Diff(w.form.Encode(again.Value)["spec"], w.form.Encode(ours.Value)["spec"]); diff != "" {
					r.Fatalf("Kubernetes' defaults (-) are not muster's (+):\n%s", diff)
				}
			}
		}))
		t.Logf("%s: %d accepted, %d refused", w.form.Kind, accepted[true], accepted[false])
		if len(accepted) < 2 {
			t.Errorf("the generator of %s is one-sided", w.form.Kind)
		}
	}
}
