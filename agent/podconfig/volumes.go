package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/volume"
	"github.com/musterhq/muster/internal/model/spec"
)

// volumes returns the volumes to create in the pod's sandbox. If the node has full isolation,
// Secrets are stored in memory.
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
			all = append(all, container.PodVolume{
				Name: v.Name, Files: true, Memory: secretsInMemory && v.Files.HasSecret(), Sticky: v.Files.Kind != spec.FilesConfigMap, GID: gid,
			})
			continue
		}
		size := v.EmptyDir.SizeLimit
		// Limit the size of an in-memory volume to the pod's memory limit, as the kubelet does. The
		// memory limit alone is not enough, because it does not count the data that an earlier
		// sandbox of the pod wrote to the volume.
		//
		// If the pod has no memory limit, its in-memory volumes together get half of the node's
		// allocatable memory. They must leave memory for other pods, because killing a process does
		// not free the data in a volume.
		limit := cmp.Or(podLimits(p.Spec, 0).MemoryBytes, b.Node.Allocatable.MemoryBytes/2/max(1, inMemory))
		if v.EmptyDir.Memory && limit > 0 && (size == 0 || size > limit) {
			size = limit
		}
		all = append(all, container.PodVolume{Name: v.Name, Memory: v.EmptyDir.Memory, Sticky: v.EmptyDir.Memory, SizeLimit: size, GID: gid})
	}
	return all
}

// mount converts a volume mount from the pod's spec to a mount for the runtime. It checks or
// creates a hostPath according to its type. Pass mapped=true if the container runs in the pod's
// user namespace.
func (b *Builder) mount(p Pod, m spec.Mount, mapped bool) (container.Mount, error) {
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
		out.Volume = v.Name
		out.ReadOnly = true
		// If the volume has no file at subPath, mount an empty directory that is outside the
		// volume. This differs from the kubelet, which creates the directory inside the volume.
		// There, the directory would hide a key with the same name that is added later.
		if b.lacksSubPath(p, v.Files, m.SubPath) {
			out.SubPath = ""
			out.Empty = true
		}
	case v.Claim != nil:
		var err error
		if out.Source, err = b.claim(p, v.Claim.ClaimName, mapped); err != nil {
			return container.Mount{}, fmt.Errorf("volume %q: claim %s: %w", v.Name, v.Claim.ClaimName, err)
		}
		out.Claim = true
		out.ReadOnly = m.ReadOnly || v.Claim.ReadOnly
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

// lacksSubPath reports whether a volume has neither a file nor a directory at subPath.
func (b *Builder) lacksSubPath(p Pod, volume *spec.Files, subPath string) bool {
	files, err := b.Files(p.Pod, volume)
	if err != nil {
		return false // The error occurs again when the volume is written, and then fails the start of the container.
	}
	// In a ConfigMap, Secret or similar volume, the link "..data" leads to the same files as the
	// volume's top directory. So drop that prefix.
	name := filepath.Join(".", strings.TrimPrefix(subPath+"/", "..data/"))
	found := slices.ContainsFunc(files, func(f container.File) bool { return contains(name, f.Path) })
	return name != "." && !found
}

// claim prepares the directory of a PersistentVolumeClaim and returns its path. The runtime mounts
// that directory like a hostPath, so user and group IDs are translated in the same way; see
// diskIDs.
func (b *Builder) claim(p Pod, name string, mapped bool) (string, error) {
	i := slices.IndexFunc(p.Volumes, func(v spec.AssignedVolume) bool { return v.Claim == name })
	if i < 0 || b.Node.Volumes == nil {
		return "", errors.New("its data is not on this node")
	}
	store, err := b.Node.VolumeStore(p.Volumes[i])
	if err != nil {
		return "", err
	}
	owner := volume.Owner{Root: -1, FSGroup: -1}
	onDisk := func(id int) int { return id }
	if mapped {
		onDisk = idsOf(store.Dir).of
		owner.Root = onDisk(0)
	}
	if g := p.Spec.Security.FSGroup; g != nil && b.Node.Isolation == container.IsolationFull {
		owner.FSGroup = onDisk(int(*g))
		if !p.Spec.Security.FSGroupOnRootMismatch {
			owner.Pod = fmt.Sprint(p.Ref)
		}
	}
	return store.Prepare(p.Namespace, p.Volumes[i], owner)
}

// VolumeStore returns the store that has a claim's data.
func (n *Node) VolumeStore(v spec.AssignedVolume) (*volume.Store, error) {
	if v.SharedID != "" {
		return n.Shared.Open(v.SharedID)
	}
	return n.Volumes, nil
}
