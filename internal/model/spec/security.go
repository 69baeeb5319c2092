package spec

import (
	"fmt"
	"math"
	"slices"

	"github.com/musterhq/muster/internal/model/validation"
)

// maxGroups limits the supplemental groups of a pod.
const maxGroups = 64

func validatePodSecurity(at string, s *PodSecurity) validation.List {
	errs := validateID(at+".runAsUser", s.RunAsUser)
	errs = append(errs, validateID(at+".runAsGroup", s.RunAsGroup)...)
	errs = append(errs, validateID(at+".fsGroup", s.FSGroup)...)
	errs = append(errs, validateSeccomp(at+".seccompProfile", s.Seccomp)...)
	errs.AtMost(at+".supplementalGroups", len(s.SupplementalGroups), maxGroups)
	for i := range s.SupplementalGroups {
		errs = append(errs, validateID(fmt.Sprintf("%s.supplementalGroups[%d]", at, i), &s.SupplementalGroups[i])...)
	}
	return errs
}

// validateHostUsers validates a pod that requests its own user namespace. Such a pod must not use
// the node's network, PID or IPC namespace. All of its containers must also have an image. A
// container without an image uses the node's files, and these files belong to the users of the
// node's namespace.
func validateHostUsers(at string, s *PodSpec) validation.List {
	var errs validation.List
	for i, shared := range []bool{s.HostNetwork, s.HostPID, s.HostIPC} {
		if shared && s.OwnUsers() {
			errs.Add(at+[]string{".hostNetwork", ".hostPID", ".hostIPC"}[i], validation.Forbidden, nil, "when `hostUsers` is false")
		}
	}
	if s.OwnUsers() && slices.ContainsFunc(s.AllContainers(), func(k *Container) bool { return k.Image == "" }) {
		errs.Add(at+".hostUsers", validation.Forbidden, nil, "may be false only if every container has an image")
	}
	return errs
}

// OwnUsers reports whether the pod sets hostUsers to false.
func (s *PodSpec) OwnUsers() bool { return s.HostUsers != nil && !*s.HostUsers }

// NodeUsers reports whether the pod sets hostUsers to true.
func (s *PodSpec) NodeUsers() bool { return s.HostUsers != nil && *s.HostUsers }

func validateContainerSecurity(at string, s *ContainerSecurity) validation.List {
	errs := validateID(at+".runAsUser", s.RunAsUser)
	errs = append(errs, validateID(at+".runAsGroup", s.RunAsGroup)...)
	errs = append(errs, validateCapabilities(at+".capabilities.add", s.AddCapabilities)...)
	errs = append(errs, validateCapabilities(at+".capabilities.drop", s.DropCapabilities)...)
	return append(errs, validateSeccomp(at+".seccompProfile", s.Seccomp)...)
}

// Types of a seccomp profile.
const (
	SeccompRuntimeDefault = "RuntimeDefault"
	SeccompUnconfined     = "Unconfined"
)

// validateSeccomp validates the type of a seccomp profile. Localhost profiles are not supported.
func validateSeccomp(at, name string) validation.List {
	var errs validation.List
	errs.OneOfIfSet(at+".type", name, SeccompRuntimeDefault, SeccompUnconfined)
	return errs
}

// validateID validates an optional user or group ID.
func validateID(at string, id *int64) validation.List {
	var errs validation.List
	if id != nil && (*id < 0 || *id > math.MaxInt32) {
		errs.Add(at, validation.Invalid, *id, fmt.Sprintf("must be between 0 and %d, inclusive", math.MaxInt32))
	}
	return errs
}
