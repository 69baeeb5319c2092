package process

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// appArmorName is the AppArmor profile of containers that run from an image. When a process without
// a profile executes a program, AppArmor selects a profile by the program's path. A program in an
// image could then get a profile that is meant for the node's program at the same path. Giving the
// container its own profile prevents that.
const appArmorName = "muster-default"

// appArmorProfile allows everything. The rule "file" also makes all programs inherit the profile.
const appArmorProfile = "profile " + appArmorName + ` flags=(attach_disconnected,mediate_deleted) {
  capability, file, network, unix, dbus, signal, ptrace, mount, umount, pivot_root,
}
`

// appArmor locates the node's AppArmor interfaces.
type appArmor struct {
	// sys is the mount point of sysfs, and parser is the program that loads profiles.
	sys, parser string
}

var nodeAppArmor = appArmor{sys: "/sys", parser: "/sbin/apparmor_parser"}

// ensureProfile loads the containers' AppArmor profile if the kernel does not have it yet, and
// returns the profile's name. That profile only keeps the node's other profiles from applying to a
// container. So if the node has no profiles at all, ensureProfile loads nothing and returns "".
func (a appArmor) ensureProfile(ctx context.Context) (string, error) {
	loaded, _ := os.ReadDir(filepath.Join(a.sys, "kernel/security/apparmor/policy/profiles"))
	if len(loaded) == 0 {
		return "", nil
	}
	for _, entry := range loaded {
		// The kernel appends a dot and a number to the name of each profile.
		if strings.HasPrefix(entry.Name(), appArmorName+".") {
			return appArmorName, nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, launchTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, a.parser, "--replace", "--skip-cache")
	cmd.Stdin = strings.NewReader(appArmorProfile)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("load the AppArmor profile %s: %w %s", appArmorName, err, bytes.TrimSpace(out))
	}
	return appArmorName, nil
}
