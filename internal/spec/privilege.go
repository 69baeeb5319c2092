package spec

import (
	"fmt"
	"slices"
)

// DefaultCapabilities are what a container that runs as user 0 has unless it drops them, without CAP_. Other users have those of
// them that the container adds by name, and can gain the rest through programs that give them.
var DefaultCapabilities = []string{
	"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP",
	"SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

// freeCapability is the only one that pods may add on any node. Containers see the node's files, on some nodes its processes and
// its network too, and have what they add whoever they run as: of the usual ones, DAC_OVERRIDE reads /etc/shadow there, SETUID
// makes user 0, KILL ends the agent, NET_RAW forges the node's traffic and AUDIT_WRITE its audit log.
const freeCapability = "NET_BIND_SERVICE"

// Privilege says, by its path, the first thing that the pod asks for which only nodes that allow privileged pods give:
// the node's namespaces, user or group 0, or a capability other than NET_BIND_SERVICE. Empty if there is none. hostPath
// volumes are for the node to judge by their paths.
//
// With runImages the node runs images in a user namespace. Id 0 and the default Capabilities are then no privilege for a container with
// an image.
func (s *PodSpec) Privilege(runImages bool) string {
	switch {
	case s.HostNetwork:
		return "spec.hostNetwork"
	case s.HostPID:
		return "spec.hostPID"
	case s.HostIPC:
		return "spec.hostIPC"
	case runImages && !slices.ContainsFunc(s.AllContainers(), func(c *Container) bool { return c.Image == "" }):
		// The pod's ids reach no command of the host.
	case isRoot(s.Security.RunAsUser):
		return "spec.securityContext.runAsUser: 0"
	case isRoot(s.Security.RunAsGroup):
		return "spec.securityContext.runAsGroup: 0"
	case isRoot(s.Security.FSGroup):
		return "spec.securityContext.fsGroup: 0"
	case slices.Contains(s.Security.SupplementalGroups, 0):
		return "spec.securityContext.supplementalGroups: 0"
	}
	if p := privilegeOf("spec.initContainers", s.InitContainers, runImages); p != "" {
		return p
	}
	return privilegeOf("spec.containers", s.Containers, runImages)
}

func privilegeOf(path string, containers []Container, runImages bool) string {
	for i := range containers {
		sec, confined := &containers[i].Security, runImages && containers[i].Image != ""
		if isRoot(sec.RunAsUser) && !confined {
			return fmt.Sprintf("%s[%d].securityContext.runAsUser: 0", path, i)
		}
		if isRoot(sec.RunAsGroup) && !confined {
			return fmt.Sprintf("%s[%d].securityContext.runAsGroup: 0", path, i)
		}
		for _, c := range sec.AddCapabilities {
			if c != freeCapability && (!confined || !slices.Contains(DefaultCapabilities, c)) {
				return fmt.Sprintf("%s[%d].securityContext.capabilities.add: %s", path, i, c)
			}
		}
	}
	return ""
}

func isRoot(id *int64) bool { return id != nil && *id == 0 }
