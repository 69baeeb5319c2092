package process

import "github.com/musterhq/muster/agent/container"

// ImageStore is an image store whose layers the runtime can mount.
type ImageStore interface {
	container.Images
	// Acquire returns the layers of the image with that ID, and protects it from removal until release is called. It fails with
	// container.ErrNotFound.
	Acquire(id string) (layers container.Layers, release func(), err error)
}

// Images implements container.Runtime.
func (r *Runtime) Images() container.Images { return r.cfg.Images }
