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

// appArmorName is the AppArmor profile of containers with an image. A process without a profile would get the node's profile for
// each program that it executes, although the image's file only has the same path.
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

// ensureProfile loads the containers' profile unless the kernel has it, and returns its name. It returns "" on a node that has no
// profiles, because none can attach there.
func (a appArmor) ensureProfile(ctx context.Context) (string, error) {
	loaded, _ := os.ReadDir(filepath.Join(a.sys, "kernel/security/apparmor/policy/profiles"))
	if len(loaded) == 0 {
		return "", nil
	}
	for _, entry := range loaded {
		if strings.HasPrefix(entry.Name(), appArmorName+".") { // the kernel appends a number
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
