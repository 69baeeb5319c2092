package kind

import (
	"fmt"
	"maps"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// ConfigMap contains values that pods read as environment variables or files.
var ConfigMap = declare(declaration[*spec.ConfigMap, *musterv1.ConfigMap]{
	Info: Info{
		Name: "ConfigMap", PluralName: "ConfigMaps", ShortNames: []string{"cm"}, Namespaced: true,
		Family: "configmaps", Form: manifest.ConfigMapForm, Roles: defaultRoles,
	},
	toProto:   wire.ConfigMapToProto,
	fromProto: wire.ConfigMapFromProto,
	admit:     dropUnreadable[*spec.ConfigMap],
	admitUpdate: func(old, m *spec.ConfigMap) []validation.FieldError {
		if why := old.Unreadable(); why != "" {
			return checkOverwrite(why, len(m.Data)+len(m.Binary))
		}
		return spec.ValidateConfigMapUpdate(old, m)
	},
	columns: []column[*musterv1.ConfigMap]{
		nameColumn[*musterv1.ConfigMap](),
		{"DATA", always, func(m *musterv1.ConfigMap) string { return fmt.Sprint(len(m.GetData()) + len(m.GetBinaryData())) }},
		ageColumn[*musterv1.ConfigMap](),
	},
})

// dropUnreadable removes spec.AnnotationUnreadable from an object that a user wrote, because only
// the coordinator may set that annotation.
// The list of errors that it returns is always nil.
func dropUnreadable[T spec.Object](o T) []validation.FieldError {
	m := o.ObjectMeta()
	m.Annotations = maps.Clone(m.Annotations)
	delete(m.Annotations, spec.AnnotationUnreadable)
	return nil
}

// checkOverwrite rejects an empty update of an object whose stored data is unreadable. Such an
// object looks empty to clients.
// Without this check, a client could destroy the data by reading the object and writing it back.
func checkOverwrite(unreadable string, values int) []validation.FieldError {
	if values > 0 {
		return nil
	}
	return []validation.FieldError{{Path: "data", Kind: validation.Required, Message: "the stored data can't be read (" + unreadable +
		") and an empty update would destroy it: apply the object with its data, or delete it first"}}
}
