package agentapi

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// volumesOf returns the directories of a pod's claims, and the sum of the claims' revisions.
//
// The result also says whether the agent may create a missing directory. For a local claim, two
// things must hold: the claim's first pod was bound to this same agent, and no restore from a
// snapshot has happened since then. Otherwise the data may exist elsewhere, and the pod would start
// without it. For a shared claim, creation is always allowed here, because the shared directory
// itself records which claims have had data.
func (d *Dispatch) volumesOf(v *store.View, s *session, p *fleet.Pod) (all []spec.AssignedVolume, revisions int64) {
	for _, name := range p.Spec.Claims() {
		if c, _ := fleet.LookupClaim(v, p.Namespace, name); c.Volume != nil && (c.Volume.Node == s.node || c.Spec.Shared()) {
			firstAgent := c.Volume.DataDirID == s.incarnation.DataDirID && c.VolumeRevision > d.cfg.Generation
			create := c.Spec.Shared() || firstAgent
			all = append(all, spec.AssignedVolume{
				Claim: name, UID: c.UID, Create: create, StorageBytes: c.Spec.StorageBytes, SharedID: c.Volume.SharedID,
			})
			revisions += c.Record.Revision
		}
	}
	return all, revisions
}

// wakeClaimUsersLocked wakes the sessions that may have a pod with the claim. For a shared claim,
// that is every session.
func (d *Dispatch) wakeClaimUsersLocked(name spec.ObjectName) {
	switch c, _ := fleet.LookupClaim(d.deps.Cache.View(), name.Namespace, name.Name); {
	case c.Volume == nil:
	case c.Spec.Shared():
		for _, s := range d.sessions {
			s.wake()
		}
	default:
		d.wakeLocked(c.Volume.Node)
	}
}

// releasedVolumes maps each node to the sorted UIDs of the deleted claims whose data the node must
// delete. A change replaces the whole map, so readers need no lock.
type releasedVolumes map[string][]string

// changesRelease reports whether a change may affect the releasedVolumes.
func changesRelease(c store.Change) bool {
	return c.Key.Family == store.Volumes && (c.Record == nil || c.Record.Value.(*spec.PersistentVolume).Released)
}

func releasedIn(v *store.View) *releasedVolumes {
	all := releasedVolumes{}
	for rec := range v.All(store.Volumes) {
		if volume := rec.Value.(*spec.PersistentVolume); volume.Released && volume.SharedID != "" {
			all[volume.Node] = append(all[volume.Node], spec.ReleasedShared+rec.Key.Name)
		} else if volume.Released {
			all[volume.Node] = append(all[volume.Node], rec.Key.Name)
		}
	}
	for _, uids := range all {
		slices.Sort(uids)
	}
	return &all
}

// on returns the UIDs of the deleted claims whose data the node must delete. r may be nil.
func (r *releasedVolumes) on(node string) []string {
	if r == nil {
		return nil
	}
	return (*r)[node]
}
