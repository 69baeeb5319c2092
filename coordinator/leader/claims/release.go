package claims

import (
	"iter"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// Release is called for a deleted claim. It returns the record that tells a node to delete the
// claim's data, or nil if there is no data.
func (c *Claim) Release() *spec.PersistentVolume {
	switch {
	case c.Volume != nil:
		return &spec.PersistentVolume{Node: c.Volume.Node, SharedID: c.Volume.SharedID, Released: true}
	case c.FoundOn != "":
		return &spec.PersistentVolume{Node: c.FoundOn, Released: true}
	}
	return nil
}

// Gone reports whether the data of a released volume has been deleted. deleter is the node that was
// told to delete it. It is the zero value if that node does not exist.
func Gone(uid string, volume *spec.PersistentVolume, deleter Node) bool {
	local := volume.SharedID == ""
	if deleter.Info == nil {
		return local && deleter.Name == ""
	}
	if local {
		_, reported := deleter.Info.Volumes[uid]
		return deleter.Ready && !reported
	}
	return slices.Contains(deleter.Info.Shared.Deleted, uid)
}

// NextDeleter chooses another node to delete the data of a released shared volume, if the current
// one cannot do so. It returns "" if nothing should change. deleter is the node that currently has
// this task, or the zero value if that node does not exist.
func NextDeleter(volume *spec.PersistentVolume, deleter Node, nodes iter.Seq[Node]) string {
	canDelete := func(n Node) bool { return n.Ready && n.Info != nil && n.Info.Shared.ID == volume.SharedID }
	if volume.SharedID == "" || canDelete(deleter) {
		return ""
	}
	return firstNode(nodes, canDelete)
}
