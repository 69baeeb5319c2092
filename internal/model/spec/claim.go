package spec

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/musterhq/muster/internal/model/validation"
)

// PersistentVolumeClaim requests a directory that outlives pods.
type PersistentVolumeClaim struct {
	Meta
	Spec PersistentVolumeClaimSpec
	// Status is computed on every read, and never stored.
	Status PersistentVolumeClaimStatus
}

// PersistentVolumeClaimSpec describes the requested storage.
type PersistentVolumeClaimSpec struct {
	// AccessModes has at least one mode.
	AccessModes []AccessMode
	// StorageClassName defaults to StorageLocal.
	StorageClassName string
	// StorageBytes is between 1 and MaxStorageBytes.
	StorageBytes int64
}

// Shared reports whether the claim has the class StorageShared.
func (s *PersistentVolumeClaimSpec) Shared() bool { return s.StorageClassName == StorageShared }

// ManyNodes reports whether pods on several nodes may use the claim at the same time.
func (s *PersistentVolumeClaimSpec) ManyNodes() bool {
	return slices.Contains(s.AccessModes, ReadWriteMany) || slices.Contains(s.AccessModes, ReadOnlyMany)
}

// SharedStorage describes one node's access to the shared directory, which all nodes mount for
// claims of the class StorageShared. The value is zero if the node has no shared directory.
type SharedStorage struct {
	// ID is the same on all nodes that see the same directory. It is empty if Problem is set.
	ID string
	// LateWrites is true if the kernel may still send cached writes to the storage after the
	// writing process has been killed. An NFS client behaves like this.
	LateWrites bool
	// Problem is the reason why the node can't use the directory.
	Problem string
	// Deleted lists the UIDs of the deleted claims whose data this node has removed. It has at most
	// MaxNodeVolumes entries.
	Deleted []string
}

// AccessMode limits who may use a claim at the same time.
type AccessMode string

// These are Kubernetes' access modes. ReadWriteOnce allows any number of pods to use the claim, but
// they must all be on the same node.
const (
	ReadWriteOnce    AccessMode = "ReadWriteOnce"
	ReadWriteOncePod AccessMode = "ReadWriteOncePod"
	ReadOnlyMany     AccessMode = "ReadOnlyMany"
	ReadWriteMany    AccessMode = "ReadWriteMany"
)

const (
	// StorageLocal is the storage class of a directory on one node.
	StorageLocal = "local"
	// StorageShared is the storage class of a directory that all nodes mount.
	StorageShared = "shared"
	// MaxStorageBytes limits the size of a claim.
	MaxStorageBytes = 1 << 50
	// MaxNodeVolumes limits the number of claims that have their data on one node. The limit keeps
	// NodeInfo small, which lists these claims.
	MaxNodeVolumes = 1000
)

// PersistentVolumeClaimStatus is the observed state of a claim.
type PersistentVolumeClaimStatus struct {
	Phase ClaimPhase
	// Node is the node that stores the claim's data. It is empty until a pod uses the claim. It is
	// always empty for a shared claim.
	Node string
	// Warning tells the user that data of an earlier claim with the same name still exists. It is
	// usually empty.
	Warning string
}

// ClaimPhase is the state of a claim.
type ClaimPhase string

// ClaimBound is the normal phase of a claim. A claim has this phase even before a pod uses it,
// because Helm waits for the phase.
//
// ClaimLost means that the claim's data is gone. Either the node with the data was deleted, or that
// node's agent has a new data directory.
const (
	ClaimBound ClaimPhase = "Bound"
	ClaimLost  ClaimPhase = "Lost"
)

// PersistentVolume records where a claim's data is. The leader writes this record when it assigns
// the claim's first pod to a node. Both writes happen together.
type PersistentVolume struct {
	// Node is the node that stores the data. A shared claim has no such node, so the field is empty
	// at first. After a shared claim is deleted, the leader sets the field to the node that must
	// delete the data.
	Node string
	// SharedID identifies the shared directory that contains the claim's data; see
	// SharedStorage.ID. Only a shared claim has this ID.
	SharedID string
	// DataDirID identifies the only agent that may create the claim's directory. The value is the
	// ID of that agent's data directory; see NodeInfo.DataDirID. If DataDirID is empty, no agent
	// may create the claim's directory.
	DataDirID string
	// Released means that the claim was deleted. The record stays until the node has deleted the
	// directory.
	Released bool
}

// ClaimVolume is a pod's reference to a claim in its namespace.
type ClaimVolume struct {
	ClaimName string `json:"ClaimName"`
	// ReadOnly makes all mounts of the volume read-only.
	ReadOnly bool `json:"ReadOnly"`
}

// AssignedVolume tells an agent the directory of one of a pod's claims. Its JSON form is part of
// the agent's state files.
type AssignedVolume struct {
	// Claim is the name of the claim, and UID is the claim's UID.
	Claim string `json:"Claim"`
	UID   string `json:"UID"`
	// Create is true if the agent may create the claim's directory. An agent that has created this
	// directory before does not create it again.
	Create       bool  `json:"Create"`
	StorageBytes int64 `json:"StorageBytes"`
	// SharedID identifies the shared directory that contains the data of a shared claim. It is a
	// copy of PersistentVolume.SharedID.
	SharedID string `json:"SharedID,omitzero"`
}

// ReleasedShared marks a shared claim in the list of deleted claims that the coordinator sends to
// an agent. The entry of such a claim is this prefix, followed by the claim's UID.
const ReleasedShared = "shared/"

// Claims returns the names of the claims that the pod refers to, without duplicates.
func (s *PodSpec) Claims() (names []string) {
	for _, v := range s.Volumes {
		if v.Claim != nil && !slices.Contains(names, v.Claim.ClaimName) {
			names = append(names, v.Claim.ClaimName)
		}
	}
	return names
}

// DefaultClaim applies the defaults to a claim.
func DefaultClaim(c *PersistentVolumeClaim) {
	c.Namespace = cmp.Or(c.Namespace, "default")
	defaultClaimSpec(&c.Spec)
}

func defaultClaimSpec(s *PersistentVolumeClaimSpec) {
	s.StorageClassName = cmp.Or(s.StorageClassName, StorageLocal)
}

// ValidateClaim validates a claim after defaulting.
func ValidateClaim(claim *PersistentVolumeClaim) []validation.FieldError {
	errs := ValidateMeta(&claim.Meta)
	return append(errs, validateClaimSpec("spec", &claim.Spec)...)
}

func validateClaimSpec(at string, s *PersistentVolumeClaimSpec) validation.List {
	var errs validation.List
	errs.OneOf(at+".storageClassName", s.StorageClassName, StorageLocal, StorageShared)
	modes := slices.Compact(slices.Sorted(slices.Values(s.AccessModes)))
	switch {
	case len(modes) == 0:
		errs.Add(at+".accessModes", validation.Required, nil, "at least 1 access mode is required")
	case len(modes) > 1 && slices.Contains(modes, ReadWriteOncePod):
		errs.Add(at+".accessModes", validation.Forbidden, nil, "may not use ReadWriteOncePod with other access modes")
	}
	for _, mode := range modes {
		errs.OneOf(at+".accessModes", string(mode), string(ReadOnlyMany), string(ReadWriteMany), string(ReadWriteOnce), string(ReadWriteOncePod))
	}
	if s.ManyNodes() && s.StorageClassName == StorageLocal {
		errs.Add(at+".accessModes", validation.Forbidden, nil,
			`the storage class "local" is on one node: use ReadWriteOnce, or the class "shared"`)
	}
	if s.StorageBytes == 0 {
		errs.Add(at+".resources[storage]", validation.Required, nil, "")
	} else if s.StorageBytes < 0 || s.StorageBytes > MaxStorageBytes {
		errs.Add(at+".resources[storage]", validation.Invalid, s.StorageBytes, "must be greater than zero, and at most 1Pi")
	}
	return errs
}

// ValidateClaimUpdate rejects every change to a claim's spec, except for a larger size.
//
// It does not set FieldError.Immutable. With that flag, "apply --replace" would delete and recreate
// the claim, and its data would be lost.
func ValidateClaimUpdate(old, claim *PersistentVolumeClaim) []validation.FieldError {
	var errs validation.List
	if !slices.Equal(old.Spec.AccessModes, claim.Spec.AccessModes) || old.Spec.StorageClassName != claim.Spec.StorageClassName {
		errs.Add("spec", validation.Forbidden, nil, "spec is immutable after creation except resources.requests")
	}
	if claim.Spec.StorageBytes < old.Spec.StorageBytes {
		errs.Add("spec.resources.requests.storage", validation.Forbidden, nil, "field can not be less than previous value")
	}
	return errs
}

// Quantity formats a number of bytes in the shortest exact form of a Kubernetes quantity, such as
// "8Gi" or "10G".
func Quantity(bytes int64) string {
	scaled := func(base int64, units ...string) string {
		n := bytes
		for ; n != 0 && n%base == 0 && len(units) > 1; units = units[1:] {
			n /= base
		}
		return strconv.FormatInt(n, 10) + units[0]
	}
	binary, decimal := scaled(1024, "", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"), scaled(1000, "", "k", "M", "G", "T", "P", "E")
	if len(decimal) < len(binary) {
		return decimal
	}
	return binary
}
