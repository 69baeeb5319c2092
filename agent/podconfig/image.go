package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// defaultPath is the value of PATH if the image does not set that variable. Docker and
	// containerd use the same default.
	defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	passwdFile  = "/etc/passwd"
	// maxImageGroups limits the groups that an image gives to the container's user. maxImageVolumes
	// limits the volumes that an image declares. Real images have only a few of each.
	maxImageGroups, maxImageVolumes = 1024, 64
)

// UnusableImageError means that an image lacks something that its container needs, such as a
// command. The container's status then has the reason CreateContainerError. Kubernetes shows the
// same reason for these errors.
type UnusableImageError string

func (e UnusableImageError) Error() string { return string(e) }

// applyImage completes cfg with an image's defaults, following the kubelet and containerd. The
// caller must first fill in Argv, Env, WorkingDir and StopSignal from the pod's spec. If nothing
// sets HOME, applyImage leaves it empty. The caller fills it in later, because a mount may replace
// /etc/passwd.
func applyImage(cfg *container.ContainerConfig, p *spec.Pod, sc *spec.Container, img *container.ImageConfig) error {
	if len(sc.Command) == 0 {
		entrypoint := img.Entrypoint
		if slices.Equal(entrypoint, []string{""}) { // a Dockerfile's way to clear an inherited entry point
			entrypoint = nil
		}
		if len(sc.Args) == 0 {
			cfg.Argv = img.Cmd
		}
		cfg.Argv = slices.Concat(entrypoint, cfg.Argv)
	}
	if len(cfg.Argv) == 0 {
		return UnusableImageError("no command specified: the image has neither an entry point nor a command")
	}
	err := applyImageUser(cfg, p, sc, img)
	if err != nil {
		return err
	}
	env := newEnvironment("PATH="+defaultPath, "HOSTNAME="+hostname(p), "HOME=")
	for _, v := range img.Env {
		if name, _, _ := strings.Cut(v, "="); !slices.Contains(reserved, name) {
			env.add(v)
		}
	}
	env.add(cfg.Env...)
	cfg.Env = env.list
	cfg.WorkingDir = cmp.Or(cfg.WorkingDir, path.Join("/", img.WorkingDir))
	if cfg.StopSignal == 0 && img.StopSignal != "" {
		if cfg.StopSignal, err = spec.ParseSignal(img.StopSignal); err != nil {
			return fmt.Errorf("stop signal of the image: %w; set lifecycle.stopSignal", err)
		}
	}
	if len(img.Volumes) > maxImageVolumes {
		return fmt.Errorf("the image declares %d volumes, at most %d", len(img.Volumes), maxImageVolumes)
	}
	for _, v := range img.Volumes {
		v = path.Join("/", v)
		mounted := slices.ContainsFunc(sc.Mounts, func(m spec.Mount) bool { return path.Clean(m.Path) == v })
		if v != "/" && !mounted && !slices.Contains(cfg.ImageVolumes, v) {
			cfg.ImageVolumes = append(cfg.ImageVolumes, v)
		}
	}
	return nil
}

// applyImageUser sets UID, GID and Groups.
func applyImageUser(cfg *container.ContainerConfig, p *spec.Pod, sc *spec.Container, img *container.ImageConfig) error {
	ps, cs := &p.Spec.Security, &sc.Security
	user, _, _ := strings.Cut(img.User, ":") // like Kubernetes, ignore the group in "user:group"
	if uid := cmp.Or(cs.RunAsUser, ps.RunAsUser); uid != nil {
		user = strconv.FormatInt(*uid, 10)
	}
	u, ok := lookupUser(img.Passwd, cmp.Or(user, "0"))
	if !ok {
		return UnusableImageError(fmt.Sprintf("the image's user %q is not in its /etc/passwd; set runAsUser", user))
	}
	if u.uid == 0 && runAsNonRoot(ps, cs) {
		return errors.New("container has runAsNonRoot and image will run as root; set runAsUser to another user")
	}
	cfg.UID, cfg.GID = u.uid, u.gid
	if gid := cmp.Or(cs.RunAsGroup, ps.RunAsGroup); gid != nil {
		cfg.GID = int(*gid)
	}
	// List the primary group as a supplemental group too. Otherwise a process could leave that
	// group by running a setgid program.
	groups := []int{cfg.GID}
	for f := range entries(img.Group) {
		if gid, ok := parseID(f[2]); ok && u.name != "" && slices.Contains(strings.Split(f[3], ","), u.name) {
			groups = append(groups, gid)
		}
	}
	if len(groups) > maxImageGroups {
		return fmt.Errorf("the image's user %q is in more than %d groups", u.name, maxImageGroups)
	}
	groups = append(groups, podGroups(ps)...)
	slices.Sort(groups)
	cfg.Groups = slices.Compact(groups)
	return nil
}

// passwd returns the content of /etc/passwd as the container sees it. A volume may replace the
// image's file. If the volume has no such file, passwd returns "".
//
// The result is used only for HOME. That matches Kubernetes, where runc takes HOME from the mounted
// file, but containerd takes the user and the groups from the image's own file.
func (b *Builder) passwd(pod Pod, mounts []container.Mount, img *container.Image) string {
	var top container.Mount
	for _, m := range mounts {
		if contains(m.Target, passwdFile) && len(m.Target) > len(top.Target) {
			top = m
		}
	}
	if top.Target == "" {
		return img.Config.Passwd
	}
	name := path.Join(top.SubPath, "."+passwdFile[len(top.Target):])
	for _, v := range pod.Spec.Volumes {
		if v.Name == top.Volume && v.Files != nil {
			// Ignore an error here. It occurs again when the volume is written, and then fails the
			// start of the container.
			files, _ := b.Files(pod.Pod, v.Files)
			if i := slices.IndexFunc(files, func(f container.File) bool { return path.Clean(f.Path) == name }); i >= 0 {
				return string(files[i].Data)
			}
			return ""
		}
	}
	source, _ := resolve(cmp.Or(top.Source, path.Join(pod.Dirs.Volumes, top.Volume)))
	return readPublic(path.Join(source, name), cmp.Or(top.Within, source))
}

// account is an entry of /etc/passwd.
type account struct {
	name, home string
	uid, gid   int
}

// lookupUser finds a user by name or number in the content of a passwd file. A numeric user who is
// not in the file is accepted, and gets group 0.
func lookupUser(passwd, user string) (account, bool) {
	number, numeric := parseID(user)
	for f := range entries(passwd) {
		uid, uidOK := parseID(f[2])
		gid, gidOK := parseID(f[3])
		matches := f[0] == user
		if numeric {
			matches = uid == number
		}
		if uidOK && gidOK && matches {
			return account{name: f[0], home: f[5], uid: uid, gid: gid}, true
		}
	}
	return account{uid: number}, numeric
}

// parseID parses a user or group id in Kubernetes' range, 0 to 2^31-1.
func parseID(s string) (int, bool) {
	n, err := strconv.ParseUint(s, 10, 31)
	return int(n), err == nil
}

// entries yields the fields of each line of /etc/passwd or /etc/group. Missing fields are empty.
func entries(file string) iter.Seq[[7]string] {
	return func(yield func([7]string) bool) {
		for line := range strings.Lines(file) {
			var fields [7]string
			copy(fields[:], strings.SplitN(strings.TrimSpace(line), ":", len(fields)))
			if !strings.HasPrefix(fields[0], "#") && !yield(fields) {
				return
			}
		}
	}
}
