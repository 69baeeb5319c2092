package spec

import (
	"fmt"
	"math"
	"slices"

	"github.com/musterhq/muster/internal/model/validation"
)

// maxGroups limits the supplemental groups of a pod.
const maxGroups = 64

func (c *checker) podSecurity(at string, s *PodSecurity) {
	c.id(at+".runAsUser", s.RunAsUser)
	c.id(at+".runAsGroup", s.RunAsGroup)
	c.id(at+".fsGroup", s.FSGroup)
	c.seccomp(at+".seccompProfile", s.Seccomp)
	c.AtMost(at+".supplementalGroups", len(s.SupplementalGroups), maxGroups)
	for i := range s.SupplementalGroups {
		c.id(fmt.Sprintf("%s.supplementalGroups[%d]", at, i), &s.SupplementalGroups[i])
	}
}

// hostUsers rejects the node's other namespaces in a pod that requests its own user namespace. It also rejects host programs,
// which need the node's users for the node's files.
func (c *checker) hostUsers(at string, s *PodSpec) {
	for i, shared := range []bool{s.HostNetwork, s.HostPID, s.HostIPC} {
		if shared && s.OwnUsers() {
			c.Add(at+[]string{".hostNetwork", ".hostPID", ".hostIPC"}[i], validation.Forbidden, nil, "when `hostUsers` is false")
		}
	}
	if s.OwnUsers() && slices.ContainsFunc(s.AllContainers(), func(k *Container) bool { return k.Image == "" }) {
		c.Add(at+".hostUsers", validation.Forbidden, nil, "may be false only if every container has an image")
	}
}

// OwnUsers reports whether the pod sets hostUsers to false.
func (s *PodSpec) OwnUsers() bool { return s.HostUsers != nil && !*s.HostUsers }

// NodeUsers reports whether the pod sets hostUsers to true.
func (s *PodSpec) NodeUsers() bool { return s.HostUsers != nil && *s.HostUsers }

func (c *checker) containerSecurity(at string, s *ContainerSecurity) {
	c.id(at+".runAsUser", s.RunAsUser)
	c.id(at+".runAsGroup", s.RunAsGroup)
	c.capabilities(at+".capabilities.add", s.AddCapabilities)
	c.capabilities(at+".capabilities.drop", s.DropCapabilities)
	c.seccomp(at+".seccompProfile", s.Seccomp)
}

// Types of a seccomp profile.
const (
	SeccompRuntimeDefault = "RuntimeDefault"
	SeccompUnconfined     = "Unconfined"
)

// seccomp validates the type of a seccomp profile. Localhost profiles are not supported.
func (c *checker) seccomp(at, name string) {
	c.OneOfIfSet(at+".type", name, SeccompRuntimeDefault, SeccompUnconfined)
}

// id validates an optional user or group ID.
func (c *checker) id(at string, id *int64) {
	if id != nil && (*id < 0 || *id > math.MaxInt32) {
		c.Add(at, validation.Invalid, *id, fmt.Sprintf("must be between 0 and %d, inclusive", math.MaxInt32))
	}
}
