// Package oracle uses Kubernetes as a test oracle: it compares muster's pod defaults and validation
// with Kubernetes' own code.
// It is a separate module, so that k8s.io/kubernetes is never linked into muster. differences.go
// lists the intended differences.
package oracle

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	podutil "k8s.io/kubernetes/pkg/api/pod"
	"k8s.io/kubernetes/pkg/apis/core"
	corev1api "k8s.io/kubernetes/pkg/apis/core/v1"
	corevalidation "k8s.io/kubernetes/pkg/apis/core/validation"
	"k8s.io/kubernetes/pkg/features"

	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func init() {
	// muster always enables these features.
	for _, gate := range []string{string(features.H2CContainerProbe), string(features.GRPCContainerProbeTLS)} {
		if err := utilfeature.DefaultMutableFeatureGate.Set(gate + "=true"); err != nil {
			panic(err)
		}
	}
}

// FieldError is a validation error. Errors are compared by path and kind, not by message.
type FieldError struct {
	Path string               `json:"path"`
	Kind validation.ErrorKind `json:"kind"`
	// text is the full message.
	text string
}

func (f FieldError) same(g FieldError) bool { return f.Path == g.Path && f.Kind == g.Kind }

// Kubernetes applies defaults to a new pod and validates it, as the Kubernetes API server does. It
// returns the resulting pod and the validation errors.
func Kubernetes(p *corev1.Pod) (*corev1.Pod, []FieldError, error) {
	p = p.DeepCopy()
	corev1api.SetObjectDefaults_Pod(p)
	if p.Namespace == "" {
		p.Namespace = metav1.NamespaceDefault
	}
	var in core.Pod
	if err := corev1api.Convert_v1_Pod_To_core_Pod(p, &in, nil); err != nil {
		return nil, nil, err
	}
	opts := podutil.GetValidationOptionsFromPodSpecAndMeta(&in.Spec, nil, &in.ObjectMeta, nil)
	opts.ResourceIsPod = true
	var all []FieldError
	for _, e := range corevalidation.ValidatePodCreate(&in, opts) {
		kind, known := kinds[e.Type]
		if !known {
			return nil, nil, fmt.Errorf("an error of the kind %s: %w", e.Type, e)
		}
		all = append(all, FieldError{Path: e.Field, Kind: kind, text: e.Error()})
	}
	return p, sortedUnique(all), nil
}

var kinds = map[field.ErrorType]validation.ErrorKind{
	field.ErrorTypeRequired:     validation.Required,
	field.ErrorTypeInvalid:      validation.Invalid,
	field.ErrorTypeNotSupported: validation.NotSupported,
	field.ErrorTypeForbidden:    validation.Forbidden,
	field.ErrorTypeDuplicate:    validation.Duplicate,
	field.ErrorTypeTooLong:      validation.TooLong,
	field.ErrorTypeTooMany:      validation.TooMany,
	field.ErrorTypeTypeInvalid:  validation.Invalid,
	field.ErrorTypeNotFound:     validation.NotFound,
}

// Muster uses muster's code to decode a pod, apply its defaults and validate it.
func Muster(p *corev1.Pod) (*spec.Pod, []FieldError, error) {
	p = p.DeepCopy()
	p.APIVersion, p.Kind = "v1", "Pod"
	data, err := json.Marshal(p)
	if err != nil {
		return nil, nil, err
	}
	objects, err := manifest.Decode(data, "pod", manifest.Options{})
	if err != nil {
		return nil, nil, err
	}
	if len(objects) != 1 {
		return nil, nil, fmt.Errorf("decoded %d objects, want 1", len(objects))
	}
	var all []FieldError
	_, errs := validation.SplitWarnings(objects[0].Errors)
	for _, f := range errs {
		all = append(all, FieldError{Path: f.Path, Kind: f.Kind, text: f.String()})
	}
	pod, _ := objects[0].Value.(*spec.Pod)
	if pod != nil {
		spec.DefaultPod(pod)
	}
	return pod, sortedUnique(all), nil
}

func sortedUnique(all []FieldError) []FieldError {
	slices.SortFunc(all, func(a, b FieldError) int { return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Kind, b.Kind)) })
	return slices.CompactFunc(all, FieldError.same)
}

var indices = regexp.MustCompile(`\[[0-9]+\]`)

func withoutIndexes(path string) string { return indices.ReplaceAllString(path, "") }
