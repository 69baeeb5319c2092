package spec

import (
	"fmt"
	"slices"
)

// DefaultCapabilities are the capabilities of a container that runs as root, unless it drops them.
// A non-root container starts with only the capabilities in its AddCapabilities. It can gain the
// default capabilities by executing a setuid root program.
var DefaultCapabilities = []string{
	"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP",
	"SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

// unprivilegedCapability is the only capability that pods may add on every node. The other default
// capabilities are unsafe even for a non-root user, because containers can see the node's files,
// and sometimes its processes and network. For example, a process can:
//   - read /etc/shadow with DAC_OVERRIDE;
//   - become root with SETUID;
//   - kill the agent with KILL;
//   - forge traffic with NET_RAW;
//   - forge audit records with AUDIT_WRITE.
const unprivilegedCapability = "NET_BIND_SERVICE"

// Privilege returns the path of the first field that makes the pod privileged, or "" if the pod is
// not privileged. A privileged pod runs only on nodes that allow such pods. A pod is privileged if
// it uses a host namespace, uses user or group 0, or adds a capability other than NET_BIND_SERVICE.
// hostPath volumes are checked separately, against each node's allow list.
//
// The parameter runImages is true if the node runs containers from their images, in a user
// namespace. Such a container may use user or group 0 and DefaultCapabilities without being
// privileged. Some of these capabilities have no effect in a user namespace; see NodeRights.
func (s *PodSpec) Privilege(runImages bool) string {
	switch {
	case s.HostNetwork:
		return "spec.hostNetwork"
	case s.HostPID:
		return "spec.hostPID"
	case s.HostIPC:
		return "spec.hostIPC"
	case runImages && s.NodeUsers() && s.HasImage():
		return "spec.hostUsers: true"
	case runImages && !slices.ContainsFunc(s.AllContainers(), func(c *Container) bool { return c.Image == "" }):
		// Every container runs in a user namespace, so user or group 0 in the pod's security
		// context is harmless.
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
		sec := &containers[i].Security
		confined := runImages && containers[i].Image != ""
		if isRoot(sec.RunAsUser) && !confined {
			return fmt.Sprintf("%s[%d].securityContext.runAsUser: 0", path, i)
		}
		if isRoot(sec.RunAsGroup) && !confined {
			return fmt.Sprintf("%s[%d].securityContext.runAsGroup: 0", path, i)
		}
		for _, c := range sec.AddCapabilities {
			if c != unprivilegedCapability && (!confined || !slices.Contains(DefaultCapabilities, c)) {
				return fmt.Sprintf("%s[%d].securityContext.capabilities.add: %s", path, i, c)
			}
		}
	}
	return ""
}

func isRoot(id *int64) bool { return id != nil && *id == 0 }
