package spec

import "testing"

func TestPrivilegeReturnsTheFieldPath(t *testing.T) {
	root, other := int64(0), int64(1000)
	for name, c := range map[string]struct {
		spec PodSpec
		want string
	}{
		"none": {
			PodSpec{
				Security: PodSecurity{RunAsUser: &other}, Containers: []Container{
					{Security: ContainerSecurity{AddCapabilities: []string{"NET_BIND_SERVICE"}}},
				},
			}, "",
		},
		"host network": {PodSpec{HostNetwork: true}, "spec.hostNetwork"},
		"host PID":     {PodSpec{HostPID: true}, "spec.hostPID"},
		"host IPC":     {PodSpec{HostIPC: true}, "spec.hostIPC"},
		"pod's user":   {PodSpec{Security: PodSecurity{RunAsUser: &root}}, "spec.securityContext.runAsUser: 0"},
		"container's user": {
			PodSpec{Containers: []Container{{}, {Security: ContainerSecurity{RunAsUser: &root}}}}, "spec.containers[1].securityContext.runAsUser: 0",
		},
		"init container's user": {
			PodSpec{InitContainers: []Container{{Security: ContainerSecurity{RunAsUser: &root}}}},
			"spec.initContainers[0].securityContext.runAsUser: 0",
		},
		"pod's group": {PodSpec{Security: PodSecurity{RunAsGroup: &root}}, "spec.securityContext.runAsGroup: 0"},
		"fsGroup":     {PodSpec{Security: PodSecurity{FSGroup: &root}}, "spec.securityContext.fsGroup: 0"},
		"supplemental group": {
			PodSpec{Security: PodSecurity{SupplementalGroups: []int64{5, 0}}}, "spec.securityContext.supplementalGroups: 0",
		},
		"container's group": {
			PodSpec{Containers: []Container{{Security: ContainerSecurity{RunAsGroup: &root}}}}, "spec.containers[0].securityContext.runAsGroup: 0",
		},
		"a capability": {
			PodSpec{Containers: []Container{{Security: ContainerSecurity{AddCapabilities: []string{"NET_BIND_SERVICE", "SYS_ADMIN"}}}}},
			"spec.containers[0].securityContext.capabilities.add: SYS_ADMIN",
		},
		"all capabilities": {
			PodSpec{Containers: []Container{{Security: ContainerSecurity{AddCapabilities: []string{"ALL"}}}}},
			"spec.containers[0].securityContext.capabilities.add: ALL",
		},
		"dropped capabilities": {PodSpec{Containers: []Container{{Security: ContainerSecurity{DropCapabilities: []string{"ALL"}}}}}, ""},
	} {
		if got := c.spec.Privilege(false); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestAddedCapabilitiesArePrivilegedExceptNetBindService(t *testing.T) {
	for _, c := range DefaultCapabilities {
		s := PodSpec{Containers: []Container{{Security: ContainerSecurity{AddCapabilities: []string{c}}}}}
		if got := s.Privilege(false); (got == "") != (c == "NET_BIND_SERVICE") {
			t.Errorf("%s: %q", c, got)
		}
	}
}

func TestNeedsMountsIfFileSystemDiffersFromHost(t *testing.T) {
	at := func(m Mount) PodSpec {
		m.Volume = "v"
		return PodSpec{
			Volumes: []Volume{{Name: "v", HostPath: "/srv/"}, {Name: "e", EmptyDir: &EmptyDir{}}}, Containers: []Container{{Mounts: []Mount{m}}},
		}
	}
	empty := at(Mount{Path: "/srv"})
	empty.Containers[0].Mounts[0].Volume = "e"
	for name, c := range map[string]struct {
		spec PodSpec
		want bool
	}{
		"nothing":        {PodSpec{Containers: []Container{{}}}, false},
		"the same path":  {at(Mount{Path: "/srv"}), false},
		"another path":   {at(Mount{Path: "/data"}), true},
		"read-only":      {at(Mount{Path: "/srv", ReadOnly: true}), true},
		"a sub-path":     {at(Mount{Path: "/srv", SubPath: "a"}), true},
		"emptyDir":       {empty, true},
		"read-only root": {PodSpec{Containers: []Container{{Security: ContainerSecurity{ReadOnlyRootFilesystem: true}}}}, true},
		"init container": {PodSpec{InitContainers: []Container{{Security: ContainerSecurity{ReadOnlyRootFilesystem: true}}}}, true},
	} {
		if got := c.spec.NeedsMounts(); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
