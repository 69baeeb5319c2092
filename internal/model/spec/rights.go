package spec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// UserNamespaceIDs is the number of user and group IDs in a pod's user namespace. They start at 0.
const UserNamespaceIDs = 65536

// namespacedCapabilities are the capabilities that a container may add in its pod's user namespace. They act on the container's own
// files and processes. The kernel checks the other default capabilities against namespaces of the node (user_namespaces(7)).
var namespacedCapabilities = []string{
	"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

// rightKind groups the rights that need the same of a node.
type rightKind uint8

const (
	rightInPod     rightKind = iota // works in a user namespace
	rightOnNode                     // has no effect in a user namespace
	rightLowPorts                   // NET_BIND_SERVICE
	rightHighID                     // a user or primary group outside a user namespace's range
	rightGroup                      // a supplemental group
	rightHighGroup                  // a supplemental group outside a user namespace's range
	rightFSGroup                    // fsGroup
)

// Right is a right that a manifest requests explicitly for a container.
type Right struct {
	// Field is the path and value of the request, such as "spec.securityContext.runAsUser: 100000".
	Field string
	// HasImage is true if the container specifies an image.
	HasImage bool
	// OwnUsers is true if the pod sets hostUsers to false.
	OwnUsers bool
	// Kind says what the right needs of a node.
	Kind rightKind
	// Capability is empty unless the right is one named capability.
	Capability CapabilitySet
}

// Rights returns the rights that the pod's security contexts request: added capabilities, allowPrivilegeEscalation: true, supplemental
// groups and IDs from UserNamespaceIDs. Defaults are no requests. Of several requests that need the same of a node, it returns the first.
func (s *PodSpec) Rights() (all []Right) {
	for i, c := range s.AllContainers() {
		list := "initContainers"
		if i >= len(s.InitContainers) {
			list = "containers"
			i -= len(s.InitContainers)
		}
		add := func(kind rightKind, capability CapabilitySet, ofPod bool, field string, value any) {
			r := Right{HasImage: c.Image != "", OwnUsers: s.OwnUsers(), Kind: kind, Capability: capability}
			if slices.ContainsFunc(all, func(other Right) bool {
				other.Field = ""
				return other == r
			}) {
				return
			}
			r.Field = fmt.Sprintf("spec.%s[%d].securityContext.%s: %v", list, i, field, value)
			if ofPod {
				r.Field = fmt.Sprintf("spec.securityContext.%s: %v", field, value)
			}
			all = append(all, r)
		}
		ps, cs := &s.Security, &c.Security
		for _, name := range cs.AddCapabilities {
			kind := rightOnNode
			set := CapabilitiesOf([]string{name})
			switch {
			case name == allCapabilities:
				set = 0 // as in containerd, ALL means the capabilities that the runtime has
			case name == unprivilegedCapability && !slices.ContainsFunc(ps.Sysctls, Sysctl.restrictsLowPorts):
				kind = rightLowPorts
			case slices.Contains(namespacedCapabilities, name):
				kind = rightInPod
			}
			add(kind, set, false, "capabilities.add", name)
		}
		if cs.AllowPrivilegeEscalation != nil && *cs.AllowPrivilegeEscalation {
			add(rightInPod, 0, false, "allowPrivilegeEscalation", true)
		}
		if id := cmp.Or(cs.RunAsUser, ps.RunAsUser); id != nil && *id >= UserNamespaceIDs {
			add(rightHighID, 0, cs.RunAsUser == nil, "runAsUser", *id)
		}
		primary := cmp.Or(cs.RunAsGroup, ps.RunAsGroup)
		if primary != nil && *primary >= UserNamespaceIDs {
			add(rightHighID, 0, cs.RunAsGroup == nil, "runAsGroup", *primary)
		}
		addGroup := func(kind rightKind, field string, id int64) {
			if id >= UserNamespaceIDs {
				kind = rightHighGroup
			}
			if c.Image == "" || primary == nil || id != *primary {
				add(kind, 0, true, field, id)
			}
		}
		for _, id := range ps.SupplementalGroups {
			addGroup(rightGroup, "supplementalGroups", id)
		}
		if ps.FSGroup != nil {
			addGroup(rightFSGroup, "fsGroup", *ps.FSGroup)
		}
	}
	return all
}

// restrictsLowPorts reports whether the sysctl makes low ports need NET_BIND_SERVICE, which has no effect in a user namespace.
func (s Sysctl) restrictsLowPorts() bool {
	return s.Dotted() == "net.ipv4.ip_unprivileged_port_start" && s.Value != "0"
}

// NodeRights describes the rights that a node can give. The zero value gives all rights.
type NodeRights struct {
	// Unprivileged is true without --allow-privileged-pods.
	Unprivileged bool
	// RunImages is true if containers run from their images, and not as programs of the host.
	RunImages bool
	// SharedNetwork is true if the node has no pod network.
	SharedNetwork bool
	// OneUser is true if containers run in a user namespace that has only the agent's user and group.
	OneUser bool
	// MissingCapabilities is as in NodeInfo.
	MissingCapabilities CapabilitySet
}

// Rights returns the rights that the node can give.
func (n *NodeInfo) Rights() NodeRights {
	return NodeRights{
		Unprivileged: !n.PrivilegedPods, RunImages: n.Images == ImagesRun, SharedNetwork: n.Network != NetworkHostGW,
		OneUser: n.Isolation == "user", MissingCapabilities: CapabilitiesOf(n.MissingCapabilities),
	}
}

// setGID is the capability that an agent needs to switch groups. An agent that is not root lacks it.
var setGID = CapabilitiesOf([]string{"SETGID"})

// Refusal describes the first right that the node can't give, in words that can follow "a node". An example is "without a pod network
// for FIELD: NET_BIND_SERVICE". It returns "" if the node gives all rights.
func (n NodeRights) Refusal(rights []Right) string {
	for _, r := range rights {
		if lack := n.lack(r); r.OwnUsers && strings.HasSuffix(lack, privilege) {
			return "unable to give " + r.Field + " together with spec.hostUsers: false (remove one of the two)"
		} else if lack != "" {
			return "without " + lack + " for " + r.Field
		}
	}
	return ""
}

const privilege = "--allow-privileged-pods"

// lack names what the node lacks for a right, or returns "".
func (n NodeRights) lack(r Right) string {
	inImage := r.HasImage && n.RunImages
	switch {
	case n.OneUser || n.MissingCapabilities&setGID != 0:
		// The only user of the container can have any ID, and it owns the volumes, which is the purpose of fsGroup.
		if r.Kind != rightHighID && (r.Kind != rightFSGroup || !inImage) {
			return "a root agent"
		}
	case (n.Unprivileged || r.OwnUsers) && inImage: // the container runs in its pod's user namespace
		if r.Kind == rightOnNode || r.Kind == rightHighID || r.Kind == rightHighGroup {
			return privilege
		}
		if r.Kind == rightLowPorts && n.SharedNetwork { // a pod's own network lets all users bind low ports
			return "a pod network or " + privilege
		}
	case n.Unprivileged && (r.Kind == rightInPod || r.Kind == rightOnNode):
		return privilege
	case n.MissingCapabilities&r.Capability != 0:
		return "the capability in the agent"
	}
	return ""
}
