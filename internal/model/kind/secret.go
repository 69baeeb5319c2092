package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// Secret is the kind that stores confidential values for pods. Users with the viewer role can't
// read Secrets. wire.Codec encrypts them before they are stored.
var Secret = declare(declaration[*spec.Secret, *musterv1.Secret]{
	Info: Info{
		Name: "Secret", PluralName: "Secrets", Namespaced: true,
		Family: "secrets", Form: manifest.SecretForm,
		Roles: Roles{Read: identity.RoleEditor, Write: identity.RoleEditor, Delete: identity.RoleEditor},
	},
	toProto:   wire.SecretToProto,
	fromProto: wire.SecretFromProto,
	admit:     dropUnreadable[*spec.Secret],
	admitUpdate: func(old, s *spec.Secret) []validation.FieldError {
		if old.Unreadable != "" {
			return checkOverwrite(old.Unreadable, len(s.Data))
		}
		return spec.ValidateSecretUpdate(old, s)
	},
	columns: []column[*musterv1.Secret]{
		nameColumn[*musterv1.Secret](),
		{"TYPE", always, func(s *musterv1.Secret) string { return display.OrNone(s.GetType()) }},
		{"DATA", always, func(s *musterv1.Secret) string { return fmt.Sprint(len(s.GetData())) }},
		ageColumn[*musterv1.Secret](),
	},
})
