package spec

import (
	"cmp"
	"fmt"
	"slices"
)

// UserNamespaceIDs is the number of user and group IDs in a pod's user namespace. They start at 0.
const UserNamespaceIDs = 65536

// namespacedCapabilities are the capabilities that have an effect inside a pod's user namespace,
// because they act on the container's own files and processes. The other default capabilities have
// no effect there, because the kernel checks them against namespaces that belong to the node. See
// user_namespaces(7).
var namespacedCapabilities = []string{
	"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

// rightKind classifies a Right by what a node must offer to grant it.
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

// Right is a permission that a manifest requests explicitly for a container, such as a capability
// or a supplemental group. Not every node can grant every right; see NodeRights.
type Right struct {
	// Field is the path and value of the request, such as "spec.securityContext.runAsUser: 100000".
	Field string
	// HasImage is true if the container specifies an image.
	HasImage bool
	// OwnUsers is true if the pod sets hostUsers to false.
	OwnUsers bool
	// Kind says what a node must offer to grant the right.
	Kind rightKind
	// Capability is a set that contains the one requested Linux capability. The set is empty if the
	// right is not a capability, or if the manifest requests the wildcard "ALL".
	Capability CapabilitySet
}

// Rights returns the rights that the pod's security contexts request. These are added capabilities,
// allowPrivilegeEscalation: true, supplemental groups, and user or group IDs that are too high for
// a user namespace. A default value does not count as a request.
//
// If several requests have the same requirements for a node, the result contains only the first of
// them.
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
				// As in containerd, "ALL" means only the capabilities that the runtime has. So the
				// node needs no particular capability.
				set = 0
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

// restrictsLowPorts reports whether the sysctl makes the capability NET_BIND_SERVICE necessary for
// binding a low port. That capability has no effect in a user namespace, so a pod with this sysctl
// can't bind such a port there.
func (s Sysctl) restrictsLowPorts() bool {
	return s.Dotted() == "net.ipv4.ip_unprivileged_port_start" && s.Value != "0"
}

// NodeRights describes the rights that a node can give. The zero value gives all rights.
type NodeRights struct {
	// Unprivileged is true if the node's agent runs without the flag --allow-privileged-pods.
	Unprivileged bool
	// RunImages is true if containers run from their images, and not as programs of the host.
	RunImages bool
	// SharedNetwork is true if the node has no pod network, so that its pods use the node's own
	// network.
	SharedNetwork bool
	// OneUser is true if containers run in a user namespace that has only the agent's user and
	// group.
	OneUser bool
	// MissingCapabilities contains the capabilities that the agent lacks, and so can't give to
	// containers.
	MissingCapabilities CapabilitySet
}

// Rights returns the rights that the node can give.
func (n *NodeInfo) Rights() NodeRights {
	return NodeRights{
		Unprivileged: !n.PrivilegedPods, RunImages: n.Images == ImagesRun, SharedNetwork: n.Network != NetworkHostGW,
		OneUser: n.Isolation == "user", MissingCapabilities: CapabilitiesOf(n.MissingCapabilities),
	}
}

// setGID is the capability that an agent needs to switch groups. An agent that is not root lacks
// it.
var setGID = CapabilitiesOf([]string{"SETGID"})

// Refusal describes the first right that the node can't grant, or returns "" if the node can grant
// all rights. The caller puts the words "a node" before the text, which gives a message such as "a
// node without a root agent for FIELD".
func (n NodeRights) Refusal(rights []Right) string {
	for _, r := range rights {
		lack, needsPrivilege := n.lack(r)
		if r.OwnUsers && needsPrivilege {
			// A pod with its own user namespace can't get the right, even on a node that allows
			// privileged pods.
			return "unable to give " + r.Field + " together with spec.hostUsers: false (remove one of the two)"
		}
		if lack != "" {
			return "without " + lack + " for " + r.Field
		}
	}
	return ""
}

// lack returns what the node lacks to grant the right r, such as "a root agent". It returns "" if
// the node can grant the right. The result needsPrivilege is true if the returned text names the
// flag --allow-privileged-pods.
func (n NodeRights) lack(r Right) (what string, needsPrivilege bool) {
	const flag = "--allow-privileged-pods"
	inImage := r.HasImage && n.RunImages
	inUserNamespace := inImage && (n.Unprivileged || r.OwnUsers)
	switch {
	case n.OneUser || n.MissingCapabilities&setGID != 0:
		// The agent does not run as root, so the container has only one user. The node can still
		// grant two rights. First, that user can have any ID, even a high one. Second, fsGroup
		// works for a container with an image. The purpose of fsGroup is access to the volumes, and
		// the single user already owns them.
		ownsVolumes := r.Kind == rightFSGroup && inImage
		if r.Kind != rightHighID && !ownsVolumes {
			return "a root agent", false
		}
	case inUserNamespace:
		if r.Kind == rightOnNode || r.Kind == rightHighID || r.Kind == rightHighGroup {
			return flag, true
		}
		// In a pod's own network namespace, every user may bind low ports. Only the node's network
		// requires the capability.
		if r.Kind == rightLowPorts && n.SharedNetwork {
			return "a pod network or " + flag, true
		}
	case n.Unprivileged && (r.Kind == rightInPod || r.Kind == rightOnNode):
		return flag, true
	case n.MissingCapabilities&r.Capability != 0:
		return "the capability in the agent", false
	}
	return "", false
}
