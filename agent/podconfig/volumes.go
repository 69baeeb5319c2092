package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/spec"
)

// volumes returns the volumes to create in the pod's sandbox. If the node has full isolation, Secrets are stored in memory.
// Otherwise they are stored on disk.
func (b *Builder) volumes(p *spec.Pod) (all []container.PodVolume) {
	secretsInMemory := b.Node.Isolation == container.IsolationFull
	var inMemory int64
	for _, v := range p.Spec.Volumes {
		if v.EmptyDir != nil && v.EmptyDir.Memory {
			inMemory++
		}
	}
	for _, v := range p.Spec.Volumes {
		if v.EmptyDir == nil && v.Files == nil {
			continue
		}
		gid := -1
		if g := p.Spec.Security.FSGroup; g != nil && b.Node.Isolation != container.IsolationUser {
			gid = int(*g)
		}
		if v.Files != nil {
			all = append(all, container.PodVolume{Name: v.Name, Files: true, Memory: secretsInMemory && v.Files.HasSecret(), GID: gid})
			continue
		}
		size := v.EmptyDir.SizeLimit
		// The pages from an earlier sandbox don't count towards the memory limit, so the size must enforce it. The kubelet also caps
		// the size at the pod's limit. Without one, full volumes must leave memory for other pods: no kill frees their pages.
		limit := cmp.Or(podLimits(&p.Spec, 0).MemoryBytes, b.Node.Allocatable.MemoryBytes/2/max(1, inMemory))
		if v.EmptyDir.Memory && limit > 0 && (size == 0 || size > limit) {
			size = limit
		}
		all = append(all, container.PodVolume{Name: v.Name, Memory: v.EmptyDir.Memory, SizeLimit: size, GID: gid})
	}
	return all
}

// mount converts a volume mount from the pod's spec to a mount for the runtime. It checks or creates a hostPath according to its
// type. Pass mapped=true if the container runs in the pod's user namespace.
func (b *Builder) mount(p *spec.Pod, m spec.Mount, mapped bool) (container.Mount, error) {
	i := slices.IndexFunc(p.Spec.Volumes, func(v spec.Volume) bool { return v.Name == m.Volume })
	if i < 0 {
		return container.Mount{}, fmt.Errorf("volume %q is not declared", m.Volume)
	}
	v := p.Spec.Volumes[i]
	out := container.Mount{SubPath: m.SubPath, Target: filepath.Clean(m.Path), ReadOnly: m.ReadOnly}
	switch {
	case v.EmptyDir != nil:
		out.Volume = v.Name
	case v.Files != nil:
		out.Volume, out.ReadOnly = v.Name, true
	case v.HostPath != "":
		var err error
		if out.Source, out.Within, err = b.hostPath(&v, mapped); err != nil {
			return container.Mount{}, fmt.Errorf("volume %q: hostPath %s: %w", v.Name, v.HostPath, err)
		}
	default:
		return container.Mount{}, fmt.Errorf("volume %q: this agent does not support its type", v.Name)
	}
	if b.Node.Isolation == container.IsolationNone {
		if m.ReadOnly {
			return container.Mount{}, fmt.Errorf("volume %q: readOnly needs mount namespaces, which are not available on this node", v.Name)
		}
		if out.Source != out.Target || m.SubPath != "" {
			return container.Mount{}, fmt.Errorf("volume %q: mounting it at %s needs mount namespaces, which are not available on this node",
				v.Name, m.Path)
		}
	}
	return out, nil
}

// fileSystem gives access either to all files of the host (hostFiles) or to one allowed directory (*os.Root). In the second case,
// symbolic links cannot lead out of the directory.
type fileSystem interface {
	Stat(name string) (fs.FileInfo, error)
	MkdirAll(name string, perm fs.FileMode) error
	OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error)
}

type hostFiles struct{}

func (hostFiles) Stat(name string) (fs.FileInfo, error)        { return os.Stat(name) }
func (hostFiles) MkdirAll(name string, perm fs.FileMode) error { return os.MkdirAll(name, perm) }
func (hostFiles) OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	return os.OpenFile(name, flag, perm)
}

// hostPath checks or creates a hostPath volume. The second result is the --host-path-allow directory that contains the volume, or
// "" if the node allows all paths. The mount must stay inside that directory.
func (b *Builder) hostPath(v *spec.Volume, mapped bool) (path, within string, err error) {
	if !filepath.IsAbs(v.HostPath) || filepath.Clean(v.HostPath) != strings.TrimSuffix(v.HostPath, "/") && v.HostPath != "/" {
		return "", "", errors.New("must be an absolute path without . and ..")
	}
	path = filepath.Clean(v.HostPath)
	if b.Node.AllowPrivileged {
		return path, "", checkHostPath(hostFiles{}, path, v.HostPathType)
	}
	within, name := b.allowed(path)
	if within == "" {
		return "", "", errors.New("not allowed on this node: needs --host-path-allow for this path, or --allow-privileged-pods")
	}
	if b.Node.MusterDirs != nil {
		for _, dir := range b.Node.MusterDirs() {
			if rel, err := filepath.Rel(dir, path); err == nil && filepath.IsLocal(rel) && datadir.Is(dir) {
				return "", "", errors.New("belongs to muster, so it needs --allow-privileged-pods on this node")
			}
		}
	}
	root, err := os.OpenRoot(within)
	if err != nil {
		return "", "", err
	}
	defer root.Close()
	_, err = root.Lstat(name)
	created := errors.Is(err, fs.ErrNotExist)
	if err = checkHostPath(root, name, v.HostPathType); err == nil && created && mapped {
		err = root.Lchown(name, container.FirstMappedID, container.FirstMappedID) // give the new path to the container's root user
	}
	return path, within, err
}

// allowed returns the outermost --host-path-allow directory that contains the path. It also returns the path relative to that directory.
func (b *Builder) allowed(path string) (within, name string) {
	for _, dir := range WithResolvedPaths(b.Node.HostPathAllow) {
		rel, err := filepath.Rel(dir, path)
		if err == nil && filepath.IsLocal(rel) && (within == "" || len(dir) < len(within)) {
			within, name = dir, rel
		}
	}
	return within, name
}

func checkHostPath(on fileSystem, path, kind string) error {
	info, err := on.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		switch kind {
		case "DirectoryOrCreate":
			err = on.MkdirAll(path, 0o755)
		case "FileOrCreate":
			var f *os.File
			if f, err = on.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644); err == nil {
				err = f.Close()
			}
		}
		if err == nil {
			info, err = on.Stat(path)
		}
	}
	if err != nil {
		return err
	}
	mode := info.Mode()
	ok, want := true, ""
	switch kind {
	case "":
	case "Directory", "DirectoryOrCreate":
		ok, want = mode.IsDir(), "directory"
	case "File", "FileOrCreate":
		ok, want = mode.IsRegular(), "file"
	case "Socket":
		ok, want = mode&fs.ModeSocket != 0, "socket"
	case "CharDevice":
		ok, want = mode&fs.ModeCharDevice != 0, "character device"
	case "BlockDevice":
		ok, want = mode.Type() == fs.ModeDevice, "block device"
	default:
		return fmt.Errorf("type %s is not supported", kind)
	}
	if !ok {
		return errors.New("is not a " + want)
	}
	return nil
}

// resolve resolves symbolic links in the longest existing prefix of path.
func resolve(path string) string {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real
	}
	if path == "/" {
		return path
	}
	return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
}

// WithResolvedPaths returns the given directories. If the path of a directory contains symbolic links, the result also includes
// the resolved path.
func WithResolvedPaths(allow []string) (all []string) {
	for _, dir := range allow {
		all = append(all, filepath.Clean(dir))
		if real := resolve(dir); real != all[len(all)-1] {
			all = append(all, real)
		}
	}
	return all
}
