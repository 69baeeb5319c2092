package manifest

import (
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/utils/ptr"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// mapEnv maps the environment variables of a container. If Options.IgnoreUnsupported is set, a
// variable with an unsupported source is dropped. It is not set to an empty value, because programs
// may treat empty and unset variables differently.
func mapEnv(m *Mapper, env *[]spec.EnvVar) {
	var kept []spec.EnvVar
	List(m, "env", env, func(m *Mapper, e *spec.EnvVar) {
		mapEnvVar(m, e)
		if !m.has("valueFrom") || m.Object("valueFrom").count(envSources...) > 0 {
			kept = append(kept, *e)
		}
	})
	if !m.encoding() && !m.validating {
		*env = kept
	}
}

// envSources lists the supported fields of valueFrom.
var envSources = []string{"fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef"}

func mapEnvVar(m *Mapper, e *spec.EnvVar) {
	m.Field("name", &e.Name)
	m.Field("value", &e.Value)
	from := m.Object("valueFrom")
	switch sources := from.count(envSources...); {
	case sources == 0 && m.has("valueFrom") && !from.has("fileKeyRef"):
		from.fail("", validation.Invalid, nil, "must specify a source")
	case sources > 1:
		from.fail("", validation.Invalid, nil, "may not have more than one field specified at a time")
	case sources == 1 && e.Value != "":
		from.fail("", validation.Invalid, nil, "may not be specified when `value` is not empty")
	default:
		mapFieldRef(from, &e.FieldPath)
		Optional(from, "resourceFieldRef", &e.Resource, mapResourceRef)
		key := ptr.Deref(e.Key, spec.KeyRef{})
		mapConfigRef(from, "KeyRef", &key.Kind, func(m *Mapper) {
			m.Field("name", &key.Name)
			m.Field("key", &key.Key)
			m.Field("optional", &key.Optional)
			if !m.encoding() {
				e.Key = &key
			}
		})
	}
}

func mapEnvFrom(m *Mapper, e *spec.EnvFrom) {
	m.Field("prefix", &e.Prefix)
	if m.count("configMapRef", "secretRef") > 1 {
		m.fail("", validation.Invalid, nil, "may not have more than one field specified at a time")
	}
	mapConfigRef(m, "Ref", &e.Kind, func(m *Mapper) {
		m.Field("name", &e.Name)
		m.Field("optional", &e.Optional)
	})
}

// mapConfigRef encodes or decodes a reference to a ConfigMap or Secret. The manifest field is named
// "configMap"+suffix or "secret"+suffix.
func mapConfigRef(m *Mapper, suffix string, kind *string, mapping func(*Mapper)) {
	for _, k := range []string{spec.KindConfigMap, spec.KindSecret} {
		if ref := m.objectIf(strings.ToLower(k[:1])+k[1:]+suffix, *kind == k); ref != nil {
			if !m.encoding() {
				*kind = k
			}
			mapping(ref)
		}
	}
}

// mapFieldRef decodes or encodes "fieldRef", a reference to a pod field such as metadata.name.
func mapFieldRef(m *Mapper, fieldPath *string) {
	ref := m.objectIf("fieldRef", *fieldPath != "")
	version := "v1"
	if ref == nil {
		return
	}
	ref.Field("fieldPath", fieldPath)
	missing := *fieldPath == ""
	if ref.Field("apiVersion", &version) && version != "v1" {
		ref.fail("apiVersion", validation.NotSupported, version, `supported values: "v1"`)
		// Clear the path, so that validation does not report a second error for it. Validation
		// knows only the paths of v1.
		*fieldPath = ""
	}
	if missing {
		ref.fail("fieldPath", validation.Required, nil, "")
	}
}

func mapResourceRef(m *Mapper, r *spec.ResourceRef) {
	m.Field("containerName", &r.Container)
	m.Field("resource", &r.Resource)
	var divisor resource.Quantity
	if m.Field("divisor", &divisor) {
		r.DivisorMilli = m.amount("divisor", divisor, resource.Milli, maxMemory)
	}
	m.emit(nonEmpty(JSON{"divisor": m.quantity(r.DivisorMilli, resource.Milli)}))
}
