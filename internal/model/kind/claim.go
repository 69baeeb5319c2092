package kind

import (
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

type claimProto = musterv1.PersistentVolumeClaim

// PersistentVolumeClaim requests a directory that outlives pods.
var PersistentVolumeClaim = declare(declaration[*spec.PersistentVolumeClaim, *claimProto]{
	Info: Info{
		Name: "PersistentVolumeClaim", PluralName: "PersistentVolumeClaims", ShortNames: []string{"pvc"}, Namespaced: true,
		Family: "claims", Form: manifest.ClaimForm, Roles: defaultRoles,
	},
	toProto:   wire.ClaimToProto,
	fromProto: wire.ClaimFromProto,
	admit: func(c *spec.PersistentVolumeClaim) []validation.FieldError {
		c.Status = spec.PersistentVolumeClaimStatus{}
		return nil
	},
	admitUpdate: spec.ValidateClaimUpdate,
	columns: []column[*claimProto]{
		nameColumn[*claimProto](),
		{"STATUS", always, func(c *claimProto) string {
			if c.GetMeta().GetDeleteTime() != nil {
				return "Terminating"
			}
			return wire.Text(c.GetStatus().GetPhase())
		}},
		{"NODE", always, func(c *claimProto) string {
			if c.GetSpec().GetStorageClassName() == spec.StorageShared {
				return "<any>"
			}
			return display.OrNone(c.GetStatus().GetNode())
		}},
		{"CAPACITY", always, func(c *claimProto) string { return spec.Quantity(c.GetSpec().GetStorageBytes()) }},
		{"ACCESS MODES", always, accessModes},
		{"STORAGECLASS", always, func(c *claimProto) string { return c.GetSpec().GetStorageClassName() }},
		ageColumn[*claimProto](),
	},
})

// accessModes returns the access modes of a claim, abbreviated as kubectl does. For example,
// ReadWriteOnce becomes "RWO".
func accessModes(c *claimProto) string {
	var modes []string
	for _, mode := range c.GetSpec().GetAccessModes() {
		modes = append(modes, wire.Text(mode))
	}
	return strings.NewReplacer("Read", "R", "Write", "W", "Once", "O", "Pod", "P", "Only", "O", "Many", "X").Replace(strings.Join(modes, ","))
}
