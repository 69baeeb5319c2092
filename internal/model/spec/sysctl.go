package spec

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// Sysctl is a kernel parameter of a pod.
type Sysctl struct {
	// Name is one of safeSysctls, with dots or slashes between its parts.
	Name string `json:"Name"`
	// Value has at most 1024 bytes. The kernel checks it when the pod starts.
	Value string `json:"Value"`
}

const maxSysctlValue = 1024

// safeSysctls are the parameters that belong to one namespace and can't affect other pods. The
// kubelet of Kubernetes 1.37 allows the same ones by default (pkg/kubelet/sysctl).
var safeSysctls = strings.Fields(`kernel.shm_rmid_forced
	net.ipv4.ip_local_port_range net.ipv4.ip_local_reserved_ports net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range
	net.ipv4.tcp_fin_timeout net.ipv4.tcp_keepalive_intvl net.ipv4.tcp_keepalive_probes net.ipv4.tcp_keepalive_time
	net.ipv4.tcp_notsent_lowat net.ipv4.tcp_rmem net.ipv4.tcp_slow_start_after_idle net.ipv4.tcp_syncookies net.ipv4.tcp_wmem`)

// Dotted returns the name with dots between its parts.
func (s Sysctl) Dotted() string { return strings.ReplaceAll(s.Name, "/", ".") }

// Safe reports whether pods may set the parameter.
func (s Sysctl) Safe() bool { return slices.Contains(safeSysctls, s.Dotted()) }

// OfNetwork reports whether the parameter belongs to a network namespace. The other safe ones
// belong to an IPC namespace.
func (s Sysctl) OfNetwork() bool { return strings.HasPrefix(s.Dotted(), "net.") }

var sysctlName = regexp.MustCompile(`^[a-z0-9]([-_a-z0-9]*[a-z0-9])?([./][a-z0-9]([-_a-z0-9]*[a-z0-9])?)*$`)

func validateSysctls(at string, pod *PodSpec) validation.List {
	seen := map[string]bool{}
	var errs validation.List
	for i, s := range pod.Security.Sysctls {
		item := fmt.Sprintf("%s[%d]", at, i)
		switch {
		case s.Name == "":
			errs.Add(item+".name", validation.Required, nil, "")
		case len(s.Name) > 253 || !sysctlName.MatchString(s.Name):
			errs.Add(item+".name", validation.Invalid, s.Name, "must have at most 253 characters and match regex "+sysctlName.String())
		case seen[s.Dotted()]:
			errs.Add(item+".name", validation.Duplicate, s.Name, "")
		case !s.Safe():
			errs.Add(item+".name", validation.NotSupported, s.Name, "only the safe sysctls are supported: "+strings.Join(safeSysctls, ", "))
		}
		seen[s.Dotted()] = true
		switch {
		case pod.HostNetwork && s.OfNetwork():
			errs.Add(item+".name", validation.Invalid, s.Name, "may not be specified when 'hostNetwork' is true")
		case pod.HostIPC && s.Safe() && !s.OfNetwork():
			errs.Add(item+".name", validation.Invalid, s.Name, "may not be specified when 'hostIPC' is true")
		}
		if len(s.Value) > maxSysctlValue {
			errs.Add(item+".value", validation.TooLong, nil, fmt.Sprintf("may not be more than %d bytes", maxSysctlValue))
		}
	}
	return errs
}
