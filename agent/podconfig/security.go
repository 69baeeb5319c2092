package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

// applySecurity sets the hidden paths, capabilities and other security options in cfg. Errors are
// shown to users.
func (b *Builder) applySecurity(p *spec.Pod, sc *spec.Container, cfg *container.ContainerConfig) error {
	ps, cs := &p.Spec.Security, &sc.Security
	if !b.Node.AllowPrivileged && b.Node.MusterDirs != nil {
		cfg.Hidden = b.Node.MusterDirs()
	}
	cfg.AddCapabilities = cs.AddCapabilities
	cfg.DropCapabilities = cs.DropCapabilities
	cfg.ReadOnlyRoot = cs.ReadOnlyRootFilesystem
	// Privilege escalation means that a set-user-ID program can make the process run as the root
	// user. Inside the pod's user namespace, the pod could get the same rights with runAsUser: 0.
	// So a container in a user namespace may escalate if its spec asks for that.
	inUserNamespace := sc.Image != "" && b.userNamespace(p)
	mayEscalate := b.Node.AllowPrivileged || inUserNamespace
	wantsToEscalate := b.Node.AllowPrivileged
	if cs.AllowPrivilegeEscalation != nil {
		wantsToEscalate = *cs.AllowPrivilegeEscalation
	}
	cfg.NoNewPrivileges = !mayEscalate || !wantsToEscalate
	cfg.SeccompDefault = cmp.Or(cs.Seccomp, ps.Seccomp) == spec.SeccompRuntimeDefault
	if b.Node.Isolation == container.IsolationNone && cfg.ReadOnlyRoot {
		return errors.New("readOnlyRootFilesystem needs mount namespaces, which are not available on this node")
	}
	return nil
}

// applyHostUser sets the user and groups of a container that runs a host program, not an image.
// cfg.Hidden must already be set.
func (b *Builder) applyHostUser(cfg *container.ContainerConfig, ps *spec.PodSecurity, cs *spec.ContainerSecurity) error {
	cfg.UID, cfg.GID = b.Node.RunAsUID, b.Node.RunAsGID
	uid := cmp.Or(cs.RunAsUser, ps.RunAsUser)
	gid := cmp.Or(cs.RunAsGroup, ps.RunAsGroup)
	userField, groupField := "--run-as", "--run-as"
	if uid != nil {
		cfg.UID = int(*uid)
		userField, groupField = "runAsUser", "runAsUser"
		if gid == nil {
			cfg.GID = b.groupOf(cfg.UID)
		}
	}
	if gid != nil {
		cfg.GID = int(*gid)
		groupField = "runAsGroup"
		if cfg.UID < 0 {
			cfg.UID = os.Geteuid()
		}
	}
	if cfg.UID == os.Geteuid() && cfg.GID == os.Getegid() {
		cfg.UID, cfg.GID = -1, -1
	}
	cfg.Groups = podGroups(ps)
	own := os.Geteuid()
	if own != 0 && (cfg.UID >= 0 || len(cfg.Groups) > 0) {
		return errors.New("runAsUser, runAsGroup, supplementalGroups or fsGroup: this agent is not root, so it can't switch users")
	}
	if own == 0 && len(cfg.Hidden) > 0 {
		groups := []identity{{groupField, int64(cfg.GID)}}
		for _, g := range ps.SupplementalGroups {
			groups = append(groups, identity{"supplementalGroups", g})
		}
		if ps.FSGroup != nil {
			groups = append(groups, identity{"fsGroup", *ps.FSGroup})
		}
		dirs := cfg.Hidden
		if b.Node.ServerStopped != nil && b.Node.Isolation != container.IsolationNone {
			dirs = slices.DeleteFunc(slices.Clone(dirs), b.Node.ServerStopped)
		}
		if err := refuseOwners(dirs, identity{userField, int64(cfg.UID)}, groups); err != nil {
			return err
		}
	}
	keepsRootOfAgent := cfg.UID < 0 && own == 0
	if runAsNonRoot(ps, cs) && (cfg.UID == 0 || keepsRootOfAgent) {
		return errors.New("runAsNonRoot: it would run as user 0")
	}
	return nil
}

func runAsNonRoot(ps *spec.PodSecurity, cs *spec.ContainerSecurity) bool {
	return *cmp.Or(cs.RunAsNonRoot, &ps.RunAsNonRoot)
}

// podGroups returns the supplemental groups that the manifest gives to all containers.
func podGroups(ps *spec.PodSecurity) (groups []int) {
	for _, g := range ps.SupplementalGroups {
		groups = append(groups, int(g))
	}
	if ps.FSGroup != nil {
		groups = append(groups, int(*ps.FSGroup))
	}
	return groups
}

// userNamespace reports whether the pod gets a user namespace. Containers that run a host program
// do not use that namespace.
func (b *Builder) userNamespace(p *spec.Pod) bool {
	return b.RunsImages && p.Spec.HasImage() && b.Node.Isolation == container.IsolationFull && (!b.Node.AllowPrivileged || p.Spec.OwnUsers())
}

// sysctls returns the pod's kernel parameters for container.PodConfig.
func (b *Builder) sysctls(p *spec.Pod) (all []string, err error) {
	for _, s := range p.Spec.Security.Sysctls {
		switch {
		case !s.Safe():
			// Validation rejects such a sysctl, but a newer coordinator may allow more than this
			// agent knows.
			return nil, fmt.Errorf("sysctl %s: this agent does not support it", s.Name)
		case s.OfNetwork() && !b.Node.PodNetwork:
			return nil, fmt.Errorf("sysctl %s: this node has no pod network", s.Name)
		case s.Dotted() == "net.ipv4.ping_group_range" && b.userNamespace(p):
			// The value is a range of group IDs in the pod. The pod's supervisor process writes the
			// value from outside the user namespace, where these groups have other IDs. So
			// translate the range.
			var low, high int64
			if _, err := fmt.Sscan(s.Value, &low, &high); err == nil && 0 <= low && low <= min(high, spec.UserNamespaceIDs-1) {
				s.Value = fmt.Sprint(container.FirstMappedID+low, container.FirstMappedID+min(high, spec.UserNamespaceIDs-1))
			}
		}
		all = append(all, s.Dotted()+"="+s.Value)
	}
	return all, nil
}

// refuseUnmapped fails if the container uses a user or group ID that does not exist in the pod's
// user namespace.
func refuseUnmapped(cfg *container.ContainerConfig) error {
	what := "user %d (runAsUser, or the image's)"
	id := cfg.UID
	if id < spec.UserNamespaceIDs {
		what = "group %d (runAsGroup, supplementalGroups, fsGroup, or the image's)"
		id = slices.Max(cfg.Groups)
	}
	if id < spec.UserNamespaceIDs {
		return nil
	}
	return fmt.Errorf(what+" is above %d, the highest id on a node without --allow-privileged-pods", id, spec.UserNamespaceIDs-1)
}

// identity is a user or group ID, with the name of the setting that it came from.
type identity struct {
	field string
	id    int64
}

// refuseOwners fails if the user or one of the groups owns a directory in dirs, or owns the admin
// credentials (client.yaml) in that directory. It ignores the root user and group (ID 0), which are
// checked elsewhere.
func refuseOwners(dirs []string, user identity, groups []identity) error {
	for _, dir := range dirs {
		for _, path := range []string{dir, filepath.Join(dir, "client.yaml")} {
			var st unix.Stat_t
			if err := unix.Stat(path, &st); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
				continue
			} else if err != nil {
				return &fs.PathError{Op: "stat", Path: path, Err: err}
			}
			if user.id > 0 && user.id == int64(st.Uid) {
				return fmt.Errorf("%s: user %d owns %s, which contains muster's data: choose another user", user.field, user.id, path)
			}
			for _, g := range groups {
				if g.id > 0 && g.id == int64(st.Gid) {
					return fmt.Errorf("%s: group %d owns %s, which contains muster's data: choose another group", g.field, g.id, path)
				}
			}
		}
	}
	return nil
}

// groupOf returns the user's primary group on this machine. It falls back to the --run-as group if
// the user is unknown, or if the group is 0 and privileged pods are not allowed.
func (b *Builder) groupOf(uid int) int {
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		if gid, err := strconv.Atoi(u.Gid); err == nil && (gid != 0 || b.Node.AllowPrivileged) {
			return gid
		}
	}
	if b.Node.RunAsGID >= 0 {
		return b.Node.RunAsGID
	}
	return os.Getegid()
}

// refusePrivileges fails if the pod requests a privilege that this node does not allow, or a user
// namespace that it can't provide.
func (b *Builder) refusePrivileges(p *spec.Pod) error {
	switch {
	case p.Spec.OwnUsers() && !b.RunsImages:
		return errors.New("spec.hostUsers: false: needs --images=run on this node")
	case p.Spec.NodeUsers() && b.Node.Isolation == container.IsolationUser:
		return errors.New("spec.hostUsers: true: needs a root agent on this node")
	case b.Node.AllowPrivileged:
		return nil
	}
	if what := p.Spec.Privilege(b.RunsImages); what != "" {
		return fmt.Errorf("%s: needs --allow-privileged-pods on this node", what)
	}
	return nil
}

// Warnings returns the events to record when a container starts with cfg, the result of Container.
// Only Reason and Message are set.
//
// A pod may request rights, such as capabilities, and the scheduler places it only on a node that
// can grant them. But the node may have been upgraded or reconfigured since then. The pod then gets
// a warning and still starts, because a right that has no effect does no harm.
func (b *Builder) Warnings(p *spec.Pod, sc *spec.Container, img *container.Image, cfg *container.ContainerConfig) (all []spec.Event) {
	info := spec.NodeInfo{PrivilegedPods: b.Node.AllowPrivileged, Isolation: b.Node.Isolation, MissingCapabilities: b.Node.MissingCapabilities}
	rights := info.Rights()
	rights.RunImages = b.RunsImages
	rights.SharedNetwork = !b.Node.PodNetwork
	if why := rights.Refusal(p.Spec.Rights()); why != "" {
		all = append(all, spec.Event{Reason: spec.ReasonRightNotGiven, Message: "A requested right has no effect: the pod is on a node " + why})
	}
	if img != nil && img.HighOwner != "" && b.userNamespace(p) {
		all = append(all, spec.Event{Reason: spec.ReasonImageOwnerUnmapped, Message: "The image's " + img.HighOwner +
			", but the pod's user namespace has no ids above 65535, so even its root can't change such files. " +
			"Build the image with lower ids, or set hostUsers: true to run the pod on a node with --allow-privileged-pods"})
	}
	for i, m := range cfg.Mounts {
		if m.Empty {
			all = append(all, spec.Event{Reason: "SubPathMissing", Message: fmt.Sprintf(
				"Volume %q has no file for subPath %q, so %s is an empty directory. Correct the subPath, or add the key and restart the pod",
				m.Volume, sc.Mounts[i].SubPath, m.Target)})
		}
		if m.Claim {
			if f := b.deniedInClaim(p, cfg, m); f != nil {
				text := fmt.Sprintf("The container can't %s data in volume %q: %s %s. Set the pod's fsGroup, run it as that owner, or change "+
					"the owner of the files. If the container only reads, set readOnly: true", f.denied, sc.Mounts[i].Volume, f.owner, b.Node.Name)
				all = append(all, spec.Event{Reason: spec.ReasonClaimDenied, Message: text})
			}
			continue
		}
		f := b.foreign(p, cfg, m)
		if f == nil || f.denied == "" {
			continue
		}
		text := fmt.Sprintf("The container can't %s volume %q from its user namespace: %s. ", f.denied, sc.Mounts[i].Volume, f.owner)
		if f.denied == deniedWrite {
			text += "If the container only reads, set readOnly: true. "
		}
		text += "If the path is meant for this pod and is no part of the system, " + f.remedy
		all = append(all, spec.Event{Reason: spec.ReasonHostPathDenied, Message: text})
	}
	return all
}

// FailureHint returns advice about a restriction of this node that may make the container's image
// fail. It returns "" if no known restriction applies. cfg is the result of Container.
func (b *Builder) FailureHint(p *spec.Pod, cfg *container.ContainerConfig) string {
	for _, m := range cfg.Mounts {
		if f := b.foreign(p, cfg, m); f != nil && f.isDir && f.denied == "" && !m.ReadOnly && cfg.UID == 0 && b.userNamespace(p) {
			return "The container's root can't chown or chmod a hostPath, because " + f.owner + ": if it failed for that reason, " + f.remedy
		}
	}
	switch {
	case cfg.UID == 0 && b.Node.Isolation == container.IsolationUser:
		return "The container starts as root, but under a non-root agent it can't switch users or chown files: " +
			"if it failed for that reason, set securityContext.runAsUser or run the agent as root"
	case !slices.ContainsFunc(p.Spec.Ports(), func(port spec.Port) bool { return port.Number < 1024 }):
	case b.Node.Isolation == container.IsolationUser, b.userNamespace(p) && !b.Node.PodNetwork:
		return "The pod shares the node's network, where it can't bind ports below 1024: " +
			"if it failed for that reason, use a higher port or run the agent as root with --network host-gw"
	}
	return ""
}
