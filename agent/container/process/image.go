package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

// ImageStore is an image store whose layers the runtime can mount.
type ImageStore interface {
	container.Images
	// Acquire returns the layers of the image with the given ID. The image cannot be removed until
	// the returned function is called. Acquire fails with container.ErrNotFound if the image is
	// missing.
	Acquire(id string) (layers container.Layers, release func(), err error)
}

// Images implements container.Runtime.
func (r *Runtime) Images() container.Images {
	if r.noImages != "" {
		return nil
	}
	return r.cfg.Images
}

// podUsers is the range of host UIDs and GIDs that every pod's user namespace maps to.
var podUsers = supervisor.IDRange{First: container.FirstMappedID, Size: spec.UserNamespaceIDs}

func (r *Runtime) needsUserNamespaces() bool {
	return r.cfg.UserNamespaces && r.isolation == supervisor.IsolationFull
}

// tryImages tests whether this machine can run images. It returns "" if images work, or an
// explanation if they do not.
func (r *Runtime) tryImages(ctx context.Context) (string, error) {
	switch {
	case r.cfg.Images == nil:
		return "images are turned off: start the agent with --images run", nil
	case r.isolation != supervisor.IsolationFull && os.Geteuid() == 0:
		return "this agent may not create mount namespaces: give it the capability SYS_ADMIN", nil
	case r.isolation == supervisor.IsolationNone:
		return "the kernel refuses user namespaces to this user: allow them, or run the agent as root", nil
	}
	var ids supervisor.IDRange
	remedy := "use Linux 5.12 or later, and a data directory on ext4, xfs or btrfs"
	if r.needsUserNamespaces() {
		ids = podUsers
		remedy = "use Linux 5.19 or later with user namespaces, and a data directory on ext4, xfs or btrfs"
	}
	dir := filepath.Join(r.cfg.DataDir, "image-test")
	if err := dirtree.RemoveAll(dir); err != nil {
		return "", err
	}
	defer dirtree.RemoveAll(dir)
	args, attr := r.isolation.TryImageCommand(dir, ids)
	reason, err := supervisorOutput(ctx, r.cfg.SupervisorArgv, args, attr)
	if reason != "" {
		reason = "an image can't be mounted (" + reason + "): " + remedy
	}
	return reason, err
}

// image protects a container's image from removal, and returns what the supervisor needs to mount
// the image. It returns nil if the container runs a program from the host instead of an image.
func (r *Runtime) image(p *pod, c *container.ContainerConfig) (*supervisor.Image, error) {
	switch {
	case c.Image == "":
		return nil, nil
	case r.noImages != "":
		return nil, fmt.Errorf("image: %w: %s", container.ErrUnsupported, r.noImages)
	case r.needsUserNamespaces() && !p.rec.UserNamespace:
		return nil, fmt.Errorf("image: %w: the pod was created with other settings: delete or move it", container.ErrUnsupported)
	case c.UID < 0 || c.GID < 0:
		return nil, fmt.Errorf("image: user %d, group %d: want at least 0", c.UID, c.GID)
	}
	layers, err := r.acquire(p, c.Name, c.Image)
	if err != nil {
		return nil, err
	}
	image := &supervisor.Image{
		ID: c.Image, LayerDir: layers.Dir, Layers: layers.Names, Volumes: c.ImageVolumes, PodDir: container.PodDirInImage,
	}
	if p.rec.UserNamespace {
		image.Users = podUsers
	}
	return image, nil
}

// acquire protects the image of the named container from removal. The protection lasts until the
// next call for that container, or until the pod is removed.
func (r *Runtime) acquire(p *pod, name, id string) (container.Layers, error) {
	layers, release, err := r.cfg.Images.Acquire(id)
	if err != nil {
		return container.Layers{}, err
	}
	p.mu.Lock()
	if !p.dead {
		release, p.releases[name] = p.releases[name], release
	}
	p.mu.Unlock()
	if release != nil {
		release()
	}
	return layers, nil
}

// acquireImages prevents the removal of a pod's images. It is used for pods that an earlier agent
// process started.
func (r *Runtime) acquireImages(p *pod) {
	if r.cfg.Images == nil {
		return
	}
	records, err := supervisor.ReadContainerRecords(p.dir)
	for _, c := range records {
		if c.Image != "" {
			_, failed := r.acquire(p, c.Name, c.Image)
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		r.cfg.Log.Warn("images of a running pod not found", "pod", p.rec.Name, "err", err)
	}
}

// releaseImages allows the images of a dead pod to be removed.
func (p *pod) releaseImages() {
	p.mu.Lock()
	releases := p.releases
	p.releases = nil
	p.mu.Unlock()
	for _, release := range releases {
		release()
	}
}
