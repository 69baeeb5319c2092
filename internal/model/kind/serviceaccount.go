package kind

import (
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// ServiceAccount gives image pull secrets to pods.
var ServiceAccount = declare(declaration[*spec.ServiceAccount, *musterv1.ServiceAccount]{
	Info: Info{
		Name: "ServiceAccount", PluralName: "ServiceAccounts", ShortNames: []string{"sa"}, Namespaced: true,
		Family: "serviceaccounts", Form: manifest.ServiceAccountForm, Roles: defaultRoles,
	},
	toProto:   wire.ServiceAccountToProto,
	fromProto: wire.ServiceAccountFromProto,
	columns: []column[*musterv1.ServiceAccount]{
		nameColumn[*musterv1.ServiceAccount](),
		{"PULL SECRETS", always, func(a *musterv1.ServiceAccount) string {
			return display.OrNone(strings.Join(a.GetImagePullSecrets(), ","))
		}},
		ageColumn[*musterv1.ServiceAccount](),
	},
})
