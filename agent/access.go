package agent

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
)

// checkAccess validates the settings that say what pods may use on the node.
func (c *Config) checkAccess() error {
	badIDs := func(ids []int64) bool {
		return len(ids) >= spec.MaxHostIDs || slices.ContainsFunc(ids, func(id int64) bool { return id < 1 || id > math.MaxInt32 })
	}
	switch {
	case slices.ContainsFunc(c.HostPortAllow, func(port int32) bool { return port < 1 || port > math.MaxUint16 }):
		return fmt.Errorf("--host-port-allow %v: want ports from 1 to 65535", c.HostPortAllow)
	case c.SharedVolumeDir != "" && !filepath.IsAbs(c.SharedVolumeDir):
		return fmt.Errorf("--shared-volume-dir %q: want an absolute path", c.SharedVolumeDir)
	case slices.ContainsFunc(c.HostPathAllow, func(path string) bool { return !filepath.IsAbs(path) }):
		return fmt.Errorf("--host-path-allow %q: want absolute paths", c.HostPathAllow)
	case badIDs(c.HostUserAllow) || badIDs(c.HostGroupAllow):
		return fmt.Errorf("--host-user-allow, --host-group-allow: want fewer than %d IDs each, from 1 to %d", spec.MaxHostIDs, math.MaxInt32)
	case len(c.HostUserAllow)+len(c.HostGroupAllow) > 0 && os.Geteuid() != 0:
		return errors.New("--host-user-allow, --host-group-allow: only root can run containers as another user")
	case c.RequireImage && (c.Images == spec.ImagesIgnore || c.Images == spec.ImagesRefuse):
		return fmt.Errorf("--require-image: no pod could run with --images %s", c.Images)
	}
	return nil
}

// hostPolicy returns the node's policy for containers without an image. Such a container runs a
// program of the host.
func (a *Agent) hostPolicy() spec.HostPolicy {
	// With --allow-privileged-pods, a host program may run as any user. The agent must run as the
	// root user for that, because no other user can switch users.
	if a.cfg.AllowPrivilegedPods && os.Geteuid() == 0 {
		return spec.HostPolicy{RequireImage: a.cfg.RequireImage}
	}
	uid, gid := a.uid, a.gid
	if uid < 0 {
		uid, gid = os.Geteuid(), os.Getegid()
	}
	return spec.HostPolicy{
		RequireImage: a.cfg.RequireImage,
		Users:        append([]int64{int64(uid)}, a.cfg.HostUserAllow...), Groups: append([]int64{int64(gid)}, a.cfg.HostGroupAllow...),
	}
}

// missingCapabilities returns the capabilities that the agent can't give to containers. An agent in
// a container usually lacks some.
func missingCapabilities() []string {
	if os.Geteuid() != 0 {
		return []string{"ALL"}
	}
	return spec.CapabilitySet(^proc.Capabilities()).Names()
}
