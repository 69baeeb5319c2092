package spec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// MaxHostIDs limits the number of users in a HostPolicy, and also the number of groups.
const MaxHostIDs = 256

// HostPolicy is a node's policy for containers that run a host program instead of an image. The
// zero value allows everything.
type HostPolicy struct {
	// RequireImage is true if the node refuses containers without an image.
	RequireImage bool
	// Users lists the user IDs with which a manifest may run a host program, and Groups lists the
	// allowed group IDs. If a list is empty, it allows every ID.
	Users, Groups []int64
}

// RunAs lists the user and group IDs that a manifest requests for one container. Both lists are
// empty if it requests none.
type RunAs struct {
	HasImage      bool
	Users, Groups []int64
}

// RunAs returns the user and group IDs that the manifest requests for each container. It omits a
// container that has an image and requests no IDs, because no HostPolicy can refuse that container.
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

// Refusal returns why the policy refuses one of the containers, or "" if it allows all of them. The
// text describes the first refused container, and names the agent's flag that causes the refusal.
//
// The policy applies only to containers that run a host program. If runImages is false, the node
// ignores images and runs every command on the host. The policy then also applies to the containers
// that specify an image.
func (h *HostPolicy) Refusal(containers []RunAs, runImages bool) string {
	for _, c := range containers {
		if c.HasImage && runImages {
			continue
		}
		if h.RequireImage {
			return "containers without an image (the agent has --require-image)"
		}
		if ids := slices.Concat(refusedID("user", h.Users, c.Users), refusedID("group", h.Groups, c.Groups)); len(ids) > 0 {
			return "containers without an image with " + strings.Join(ids, " and ")
		}
	}
	return ""
}

// refusedID describes the first of ids that is not allowed. kind is "user" or "group". It returns
// nil if all are allowed.
func refusedID(kind string, allowed, ids []int64) []string {
	for _, id := range ids {
		if len(allowed) > 0 && !slices.Contains(allowed, id) {
			return []string{fmt.Sprintf("%s %d (not in the agent's --host-%[1]s-allow)", kind, id)}
		}
	}
	return nil
}
