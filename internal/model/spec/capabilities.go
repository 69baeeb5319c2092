package spec

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// capabilityNames lists the Linux capabilities without the CAP_ prefix, indexed by their numbers in
// linux/capability.h.
var capabilityNames = []string{
	"CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP", "LINUX_IMMUTABLE",
	"NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER", "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT",
	"SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE",
	"AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP", "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ",
	"PERFMON", "BPF", "CHECKPOINT_RESTORE",
}

// allCapabilities is the wildcard in a container's lists of added and dropped capabilities.
const allCapabilities = "ALL"

// CapabilitySet is a bit mask in which bit n represents capability number n.
type CapabilitySet uint64

// CapabilitiesOf converts names to a set, and "ALL" to the full set. It skips unknown names, which
// validation rejects.
func CapabilitiesOf(names []string) (set CapabilitySet) {
	for _, name := range names {
		if name == allCapabilities {
			return 1<<len(capabilityNames) - 1
		}
		if i := slices.Index(capabilityNames, name); i >= 0 {
			set |= 1 << i
		}
	}
	return set
}

// EffectiveCapabilities returns a container's capability bounding set. It starts with
// DefaultCapabilities, and first handles the wildcard "ALL" in both lists. It then applies the rest
// of the add list, and finally the rest of the drop list.
func EffectiveCapabilities(add, drop []string) CapabilitySet {
	set := CapabilitiesOf(DefaultCapabilities)
	if slices.Contains(add, allCapabilities) {
		set = CapabilitiesOf(add)
	}
	named := func(names []string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == allCapabilities })
	}
	if slices.Contains(drop, allCapabilities) {
		set = 0
	}
	return (set | CapabilitiesOf(named(add))) &^ CapabilitiesOf(named(drop))
}

func validateCapabilities(at string, names []string) validation.List {
	var errs validation.List
	errs.AtMost(at, len(names), 2*len(capabilityNames))
	for i, name := range names {
		if name != allCapabilities && !slices.Contains(capabilityNames, name) {
			errs.Add(fmt.Sprintf("%s[%d]", at, i), validation.NotSupported, name,
				`must be "ALL" or the name of a capability without CAP_, such as "`+strings.Join(capabilityNames[10:14], `", "`)+`"`)
		}
	}
	return errs
}

// Names returns the names of the capabilities in s, without the CAP_ prefix.
func (s CapabilitySet) Names() []string {
	var names []string
	for i, n := range capabilityNames {
		if s&(1<<i) != 0 {
			names = append(names, n)
		}
	}
	return names
}
