package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// PodDisruptionBudget limits how many pods of a group can be evicted at the same time.
var PodDisruptionBudget = declare(declaration[*spec.PodDisruptionBudget, *musterv1.PodDisruptionBudget]{
	Info: Info{
		Name: "PodDisruptionBudget", PluralName: "PodDisruptionBudgets", ShortNames: []string{"pdb"}, Namespaced: true,
		Family: "budgets", Form: manifest.BudgetForm, Roles: defaultRoles,
	},
	toProto: func(b *spec.PodDisruptionBudget) *musterv1.PodDisruptionBudget {
		return wire.PodDisruptionBudgetToProto(b, nil)
	},
	fromProto: wire.PodDisruptionBudgetFromProto,
	admit: func(b *spec.PodDisruptionBudget, _ spec.Options) []spec.FieldError {
		spec.DefaultPodDisruptionBudget(b)
		return spec.ValidatePodDisruptionBudget(b)
	},
})
