package manifest

import (
	"reflect"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"

	"github.com/musterhq/muster/internal/spec"
)

// Form describes how Decode reads the manifests of one kind.
type Form struct {
	APIVersion, Kind string

	fields fieldUses
	decode func(d *decoder, j []byte, fields map[string]any)
}

// forms has all registered forms. It changes only during initialization.
var forms []*Form

// Register makes Decode accept manifests of the Kubernetes type K. It must be called during initialization.
//
// paths lists the fields that convert reads besides the metadata, separated by spaces. Decode reports all other fields as
// not built. check applies defaults to a converted object and validates it.
func Register[K any, T spec.Object](apiVersion, paths string, convert func(*K) T, check func(T) []spec.FieldError) *Form {
	fields := objectFields()
	fields.set("", paths, converted)
	return register(apiVersion, fields, func(_ *decoder, k *K) (spec.Object, []spec.FieldError) { return convert(k), check(convert(k)) })
}

// register is Register for conversions that need the decoder. convert returns the object without defaults, and its validation errors.
func register[K any](apiVersion string, uses fieldUses, convert func(*decoder, *K) (spec.Object, []spec.FieldError)) *Form {
	form := &Form{APIVersion: apiVersion, Kind: reflect.TypeFor[K]().Name(), fields: uses}
	form.decode = func(d *decoder, j []byte, fields map[string]any) {
		k := new(K)
		if !d.strictly(j, fields, k) {
			return
		}
		d.unsupported(k, form.fields)
		value, errs := convert(d, k)
		if d.merge(errs); !d.object.Failed() {
			d.object.Value = value
		}
	}
	forms = append(forms, form)
	return form
}

func formOf(kind string) *Form {
	for _, form := range forms {
		if form.Kind == kind {
			return form
		}
	}
	return nil
}

func supportedKinds() string {
	var quoted []string
	for _, form := range forms {
		quoted = append(quoted, strconv.Quote(form.Kind))
	}
	slices.Sort(quoted)
	return "supported values: " + strings.Join(quoted, ", ") + `, "List"`
}

// The forms of the kinds whose plain values are defined in internal/spec.
var (
	PodForm = register("v1", podFields, func(d *decoder, k *corev1.Pod) (spec.Object, []spec.FieldError) {
		pod := d.pod(k)
		full := pod.Clone()
		dropIgnoredEnv(&pod.Spec, &k.Spec)
		return pod, append(spec.DefaultPod(full), spec.ValidatePod(full, anyHost)...)
	})
	DeploymentForm = register("apps/v1", deploymentFields, func(d *decoder, k *appsv1.Deployment) (spec.Object, []spec.FieldError) {
		dep := d.deployment(k)
		full := dep.Clone()
		dropIgnoredEnv(&dep.Spec.Template.Spec, &k.Spec.Template.Spec)
		d.object.AnyReplicas = k.Spec.Replicas == nil
		return dep, append(spec.DefaultDeployment(full), spec.ValidateDeployment(full, anyHost)...)
	})
	ServiceForm = register("v1", serviceFields, func(d *decoder, k *corev1.Service) (spec.Object, []spec.FieldError) {
		s := d.service(k)
		return s, validate(s.Clone(), spec.DefaultService, spec.ValidateService)
	})
	//nolint:staticcheck // deprecated, but manifests use it
	EndpointsForm = register("v1", endpointsFields, func(_ *decoder, k *corev1.Endpoints) (spec.Object, []spec.FieldError) {
		return endpoints(k)
	})
	ConfigMapForm = Register("v1", "data binaryData immutable", configMap, func(m *spec.ConfigMap) []spec.FieldError {
		return validate(m, spec.DefaultConfigMap, spec.ValidateConfigMap)
	})
	SecretForm = Register("v1", "data stringData type immutable", secret, func(s *spec.Secret) []spec.FieldError {
		return validate(s, spec.DefaultSecret, spec.ValidateSecret)
	})
	BudgetForm = register("policy/v1", budgetFields, func(d *decoder, k *policyv1.PodDisruptionBudget) (spec.Object, []spec.FieldError) {
		b := d.budget(k)
		return b, validate(b.Clone(), spec.DefaultPodDisruptionBudget, spec.ValidatePodDisruptionBudget)
	})
)
