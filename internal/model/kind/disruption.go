package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type budgetProto = musterv1.PodDisruptionBudget

// PodDisruptionBudget limits how many pods of a group can be evicted at the same time.
var PodDisruptionBudget = declare(declaration[*spec.PodDisruptionBudget, *budgetProto]{
	Info: Info{
		Name: "PodDisruptionBudget", PluralName: "PodDisruptionBudgets", ShortNames: []string{"pdb"}, Namespaced: true,
		Family: "budgets", Form: manifest.BudgetForm, Roles: defaultRoles,
	},
	toProto: func(b *spec.PodDisruptionBudget) *budgetProto {
		return wire.PodDisruptionBudgetToProto(b, nil)
	},
	fromProto: wire.PodDisruptionBudgetFromProto,
	encode:    encodeBudget,
	columns: []column[*budgetProto]{
		nameColumn[*budgetProto](),
		{"MIN AVAILABLE", always, func(b *budgetProto) string { return display.IntOrPercent(b.GetSpec().GetMinAvailable()) }},
		{"MAX UNAVAILABLE", always, func(b *budgetProto) string { return display.IntOrPercent(b.GetSpec().GetMaxUnavailable()) }},
		{"ALLOWED DISRUPTIONS", always, func(b *budgetProto) string { return fmt.Sprint(b.GetStatus().GetDisruptionsAllowed()) }},
		ageColumn[*budgetProto](),
		{"HEALTHY", wide, func(b *budgetProto) string { return fmt.Sprint(b.GetStatus().GetCurrentHealthy()) }},
		{"DESIRED", wide, func(b *budgetProto) string { return fmt.Sprint(b.GetStatus().GetDesiredHealthy()) }},
		{"EXPECTED", wide, func(b *budgetProto) string { return fmt.Sprint(b.GetStatus().GetExpectedPods()) }},
		{"SELECTOR", wide, func(b *budgetProto) string { return display.Selector(b.GetSpec().GetSelector()) }},
	},
})

func encodeBudget(pb *budgetProto) (manifest.JSON, error) {
	budget, err := wire.PodDisruptionBudgetFromProto(pb)
	if err != nil {
		return nil, err
	}
	s := pb.GetStatus()
	return manifest.EncodeBudget(budget, spec.PodDisruptionBudgetStatus{
		CurrentHealthy: s.GetCurrentHealthy(), DesiredHealthy: s.GetDesiredHealthy(),
		DisruptionsAllowed: s.GetDisruptionsAllowed(), ExpectedPods: s.GetExpectedPods(),
	}), nil
}
