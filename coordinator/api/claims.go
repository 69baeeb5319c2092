package api

import (
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// claims returns the API implementation for PersistentVolumeClaims.
func (a *API) claims() *resource {
	return &resource{
		API: a, kind: kind.PersistentVolumeClaim,
		withStatus: func(v *store.View, object spec.Object) kind.Message {
			c := *object.(*spec.PersistentVolumeClaim)
			c.Status = fleet.ClaimStatus(v, c.UID)
			c.Status.Warning = a.claimWarning(c.Namespace, c.Name)
			return kind.PersistentVolumeClaim.ToProto(&c)
		},
		statusFamilies: []store.Family{store.Volumes, store.NodeInfo},
		affected:       affectedClaims,
		// A deletion only sets DeleteTime. The leader removes the claim when no pod uses it.
		deletion: func(old spec.Object) ([]store.Write, spec.Object) {
			c := *old.(*spec.PersistentVolumeClaim)
			if c.Deleting() {
				return nil, old
			}
			c.DeleteTime = a.deps.Now()
			return []store.Write{{Key: store.ClaimKey(c.Key()), Value: &c}}, &c
		},
	}
}

// affectedClaims returns the claims whose status may depend on a change of a claim, a volume or a
// node.
func affectedClaims(v *store.View, c store.Change) (names []spec.ObjectName) {
	if c.Key.Family == store.Claims {
		return []spec.ObjectName{c.Key.ObjectName()}
	}
	for claim := range store.AllOf[*spec.PersistentVolumeClaim](v, store.Claims) {
		volume, _, ok := store.Get[*spec.PersistentVolume](v, store.VolumeKey(claim.UID))
		if ok && (claim.UID == c.Key.Name || volume.Node == c.Key.Name) {
			names = append(names, claim.Key())
		}
	}
	return names
}

func (a *API) claimWarning(namespace, name string) (warning string) {
	a.deps.Fleet.Read(func(f *fleet.Index) { warning = leader.ClaimWarning(f, namespace, name) })
	return warning
}
