package manifest

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// Form converts the objects of one kind to and from Kubernetes manifests.
type Form struct {
	APIVersion, Kind string
	// Check applies the kind's defaults to an object, validates it, and returns the errors and
	// warnings.
	Check func(spec.Object, spec.Options) []validation.FieldError

	// schema is a struct type with all fields that a manifest may contain. It is Kubernetes' own
	// type for the kind. For a kind that Kubernetes lacks, RegisterOwn builds the type from the
	// mapping function.
	schema reflect.Type
	// fields returns the support level of each field. It computes the table on its first call.
	fields   func() fieldTable
	newValue func() spec.Object
	mapping  func(*Mapper, spec.Object)
}

// forms has one entry for each supported kind of manifest. It changes only during initialization.
var forms []*Form

// Register makes Decode accept manifests of the Kubernetes type K. It must be called during
// initialization.
//
// The mapping function declares the supported fields. The metadata fields are added automatically.
// If a manifest sets any other field of K, Decode reports that field as "not built yet".
//
// The check function becomes Form.Check. Decode calls it with a copy of each object, and the
// coordinator calls it for each write.
func Register[K, T any, P interface {
	*T
	spec.Object
}](apiVersion string, mapping func(*Mapper, P), check func(P, spec.Options) []validation.FieldError) *Form {
	form := &Form{APIVersion: apiVersion, Kind: reflect.TypeFor[K]().Name(), schema: reflect.TypeFor[K]()}
	form.newValue = func() spec.Object { return P(new(T)) }
	form.Check = func(o spec.Object, opts spec.Options) []validation.FieldError {
		if m := o.ObjectMeta(); m.Name == "" && m.GenerateName != "" {
			m.Name = m.GenerateName[:min(len(m.GenerateName), maxNamePrefix)] + NameSuffix()
		}
		return check(o.(P), opts)
	}
	form.mapping = func(m *Mapper, o spec.Object) {
		mapMeta(m.Object("metadata"), o.ObjectMeta())
		mapping(m, o.(P))
	}
	form.fields = sync.OnceValue(func() fieldTable { return form.list().listed })
	forms = append(forms, form)
	return form
}

// RegisterOwn is like Register, but for one of muster's own kinds (apiVersion muster.dev/v1).
// Kubernetes has no Go type for such a kind. So the mapping function defines which fields exist and
// what types they have.
func RegisterOwn[T any, P interface {
	*T
	spec.Object
}](kind string, mapping func(*Mapper, P), check func(P, spec.Options) []validation.FieldError) *Form {
	form := Register[struct{}](ownAPIVersion, mapping, check)
	form.Kind = kind
	form.schema = form.list().schema("")
	return form
}

// maxNamePrefix limits the part of a generated name that comes from metadata.generateName. With the
// random suffix of 5 characters, the name then has at most 63 characters, which is the limit of a
// DNS label.
const maxNamePrefix = 58

// NameSuffix returns a random suffix for a generated name.
func NameSuffix() string { return spec.NameSuffix(rand.Uint64()) }

// Encode converts an object of kind f.Kind to a manifest. The result shares slices and maps with
// the object.
func (f *Form) Encode(o spec.Object) JSON {
	m := &Mapper{pass: &pass{quantities: o.ObjectMeta().Quantities}, object: JSON{"apiVersion": f.APIVersion, "kind": f.Kind}}
	f.mapping(m, o)
	return m.object
}

// decode checks a manifest, given both as JSON text and as parsed fields. If it has no errors,
// decode sets d.object.Value.
func (f *Form) decode(d *decoder, text []byte, fields JSON) {
	typed := reflect.New(f.schema).Interface()
	if !d.unmarshalStrict(text, fields, typed) {
		return
	}
	d.reportUnsupported(typed, f.fields())
	if value := f.read(fields, &pass{decoder: d, validating: true}); !d.opts.SkipValidation {
		d.addValidationErrors(f.Check(value, AnyHost))
	}
	if !d.object.Failed() {
		// f.Check has added defaults to the value above. The result must not contain defaults, so
		// decode the object a second time.
		d.object.Value = f.read(fields, &pass{decoder: discardErrors()})
	}
}

func (f *Form) read(fields JSON, p *pass) spec.Object {
	o := f.newValue()
	f.mapping(&Mapper{pass: p, object: fields}, o)
	o.ObjectMeta().Quantities = p.quantities
	return o
}

func discardErrors() *decoder { return new(newDecoder(Options{}, &Object{})) }

func formOf(kind string) *Form {
	for _, form := range forms {
		if form.Kind == kind {
			return form
		}
	}
	return nil
}

// IsStoredKind reports whether Decode accepts a kind, such as "Pod".
func IsStoredKind(kind string) bool { return formOf(kind) != nil }

func supportedKinds() string {
	var quoted []string
	for _, form := range forms {
		quoted = append(quoted, strconv.Quote(form.Kind))
	}
	slices.Sort(quoted)
	return "supported values: " + strings.Join(quoted, ", ") + `, "List"`
}

// Each Form converts one type of internal/model/spec to and from a manifest.
var (
	PodForm         = Register[corev1.Pod]("v1", mapPod, withOptions(spec.DefaultPod, spec.ValidatePod))
	DeploymentForm  = Register[appsv1.Deployment]("apps/v1", mapDeployment, withOptions(spec.DefaultDeployment, spec.ValidateDeployment))
	StatefulSetForm = Register[appsv1.StatefulSet]("apps/v1", mapStatefulSet, withOptions(spec.DefaultStatefulSet, spec.ValidateStatefulSet))
	DaemonSetForm   = Register[appsv1.DaemonSet]("apps/v1", mapDaemonSet, withOptions(spec.DefaultDaemonSet, spec.ValidateDaemonSet))
	JobForm         = Register[batchv1.Job]("batch/v1", mapJob, withOptions(spec.DefaultJob, spec.ValidateJob))
	CronJobForm     = Register[batchv1.CronJob]("batch/v1", mapCronJob, withOptions(spec.DefaultCronJob, spec.ValidateCronJob))
	ClaimForm       = Register[corev1.PersistentVolumeClaim]("v1", mapClaim, withDefaults(spec.DefaultClaim, spec.ValidateClaim))
	ServiceForm     = Register[corev1.Service]("v1", mapService, withDefaults(spec.DefaultService, spec.ValidateService))
	ConfigMapForm   = Register[corev1.ConfigMap]("v1", mapConfigMap, withDefaults(spec.DefaultConfigMap, spec.ValidateConfigMap))
	SecretForm      = Register[corev1.Secret]("v1", mapSecret, withDefaults(spec.DefaultSecret, spec.ValidateSecret))
	BudgetForm      = Register[policyv1.PodDisruptionBudget]("policy/v1", mapBudget,
		withDefaults(spec.DefaultPodDisruptionBudget, spec.ValidatePodDisruptionBudget))
	ServiceAccountForm = Register[corev1.ServiceAccount]("v1", mapServiceAccount,
		withDefaults(spec.DefaultServiceAccount, spec.ValidateServiceAccount))
	//nolint:staticcheck // deprecated, but manifests use it
	EndpointsForm = Register[corev1.Endpoints]("v1", mapEndpoints, func(*spec.Endpoints, spec.Options) []validation.FieldError { return nil })
)

// withOptions builds the Form.Check function for a kind that contains a pod spec. Unlike in
// withDefaults, setDefaults can return errors, and validate gets the options that come from the
// coordinator's flags.
func withOptions[T any](
	setDefaults func(T) []validation.FieldError, validate func(T, spec.Options) []validation.FieldError,
) func(T, spec.Options) []validation.FieldError {
	return func(object T, opts spec.Options) []validation.FieldError {
		errs := setDefaults(object)
		return append(errs, validate(object, opts)...)
	}
}

// withDefaults returns the Form.Check of a kind whose validation needs no options.
func withDefaults[T any](setDefaults func(T), validate func(T) []validation.FieldError) func(T, spec.Options) []validation.FieldError {
	return func(object T, _ spec.Options) []validation.FieldError {
		setDefaults(object)
		return validate(object)
	}
}
