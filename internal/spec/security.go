package spec

import (
	"fmt"
	"math"
)

// maxGroups limits the supplemental groups of a pod.
const maxGroups = 64

func (c *checker) podSecurity(at string, s *PodSecurity) {
	c.id(at+".runAsUser", s.RunAsUser)
	c.id(at+".runAsGroup", s.RunAsGroup)
	c.id(at+".fsGroup", s.FSGroup)
	c.seccomp(at+".seccompProfile", s.Seccomp)
	c.atMost(at+".supplementalGroups", len(s.SupplementalGroups), maxGroups)
	for i := range s.SupplementalGroups {
		c.id(fmt.Sprintf("%s.supplementalGroups[%d]", at, i), &s.SupplementalGroups[i])
	}
}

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
	c.oneOfIfSet(at+".type", name, SeccompRuntimeDefault, SeccompUnconfined)
}

// id validates an optional user or group ID.
func (c *checker) id(at string, id *int64) {
	if id != nil && (*id < 0 || *id > math.MaxInt32) {
		c.add(at, Invalid, *id, fmt.Sprintf("must be between 0 and %d, inclusive", math.MaxInt32))
	}
}
