package spec

import (
	"cmp"
	"fmt"
	"slices"
)

// MaxHostIDs limits each list of a HostPolicy.
const MaxHostIDs = 256

// HostPolicy is a node's policy for containers that run a host program instead of an image. The zero value allows everything.
type HostPolicy struct {
	// RequireImage is true if the node refuses containers without an image.
	RequireImage bool
	// Users and Groups list the IDs that a manifest may name for a host program. An empty list allows every ID.
	Users, Groups []int64
}

// RunAs is the identity that a manifest requests for one container. Both lists are empty if it requests none.
type RunAs struct {
	HasImage      bool
	Users, Groups []int64
}

// RunAs returns the requested identity of each container. It omits the containers that have an image and request none.
func (s *PodSpec) RunAs() (all []RunAs) {
	given := func(ids []int64, id *int64) []int64 {
		if id == nil {
			return ids
		}
		return append(slices.Clip(ids), *id)
	}
	ps := &s.Security
	for _, c := range s.AllContainers() {
		r := RunAs{
			HasImage: c.Image != "", Users: given(nil, cmp.Or(c.Security.RunAsUser, ps.RunAsUser)),
			Groups: given(given(ps.SupplementalGroups, ps.FSGroup), cmp.Or(c.Security.RunAsGroup, ps.RunAsGroup)),
		}
		if !r.HasImage || len(r.Users)+len(r.Groups) > 0 {
			all = append(all, r)
		}
	}
	return all
}

// Refusal describes the first request that the policy refuses, with the agent's setting for it. It returns "" if the policy allows
// all containers. If runImages is false, the containers that have an image run a host program too.
func (h *HostPolicy) Refusal(containers []RunAs, runImages bool) string {
	missing := func(allowed, ids []int64) int {
		return slices.IndexFunc(ids, func(id int64) bool { return len(allowed) > 0 && !slices.Contains(allowed, id) })
	}
	for _, c := range containers {
		switch user, group := missing(h.Users, c.Users), missing(h.Groups, c.Groups); {
		case c.HasImage && runImages:
		case h.RequireImage:
			return "containers without an image (--require-image)"
		case user >= 0:
			return fmt.Sprintf("host programs as user %d (not in --host-user-allow)", c.Users[user])
		case group >= 0:
			return fmt.Sprintf("host programs in group %d (not in --host-group-allow)", c.Groups[group])
		}
	}
	return ""
}
