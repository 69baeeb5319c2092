package container

import (
	"context"
	"errors"
	"io"
	"time"
)

// The errors of an image store, in addition to ErrNotFound. A full disk is reported as
// syscall.ENOSPC.
var (
	// ErrInvalidImageName means that an image reference can't be parsed.
	ErrInvalidImageName = errors.New("invalid image name")
	// ErrImageInUse means that a pod on this node still needs the image.
	ErrImageInUse = errors.New("image is in use")
)

// Images is a runtime's image store. All methods are safe for concurrent use. Image references have
// the same form as in a pod spec: "nginx", "example.com/team/app:1.2" or "app@sha256:…".
type Images interface {
	// Find returns a stored image without using the network. It fails with ErrNotFound if the image
	// is missing.
	//
	// An image that was pulled with a pod's secret is private. Find treats a private image as
	// missing, unless auth contains a credential that the registry has already accepted for that
	// image.
	Find(ctx context.Context, ref string, auth []DockerConfig) (Image, error)
	// Pull resolves a reference at its registry, and downloads and unpacks the missing layers. It
	// first tries the matching credentials in auth, and then the node's credentials. The progress
	// callback may be nil, and must not block.
	Pull(ctx context.Context, ref string, auth []DockerConfig, progress func(PullProgress)) (Image, error)
	// Import stores the images from a tar archive. The archive must come from "docker save" or use
	// the OCI layout. It may be compressed with gzip or zstd.
	Import(ctx context.Context, archive io.Reader) ([]Image, error)
	// List returns all stored images, the most recently used first.
	List(ctx context.Context) ([]Image, error)
	// Remove deletes a tag, and also the image if that was its last tag. Given a digest or an ID,
	// it deletes the image. It fails with ErrNotFound or ErrImageInUse.
	Remove(ctx context.Context, ref string) error
	// Changes returns a channel that is signalled when an image or an image name is added or
	// removed. Several changes may produce only one signal. The channel supports one reader and is
	// never closed.
	Changes() <-chan struct{}
}

// DockerConfig is the content of a pull secret: the JSON of Docker's config.json, or of the older
// .dockercfg.
type DockerConfig []byte

// PullProgress describes the progress of an image pull. It does not count layers that were already
// stored on the node.
type PullProgress struct {
	// Bytes is the compressed size downloaded so far, out of TotalBytes.
	Bytes, TotalBytes int64
	// Layers is the number of layers unpacked so far, out of TotalLayers.
	Layers, TotalLayers int
}

// Image is an image that is unpacked and ready to run.
type Image struct {
	// ID is the digest of the image's configuration, "sha256:…".
	ID string
	// Tags lists the image's full references by tag, such as "docker.io/library/nginx:latest".
	Tags []string
	// Digests lists the image's full references by digest, such as
	// "docker.io/library/nginx@sha256:…". Find and Pull put the digest of the requested reference
	// first. An imported image may have no digest.
	Digests []string
	// ImportedNames lists the entries of Tags and Digests that came from an archive, sorted.
	ImportedNames []string
	// SizeBytes is the disk space of the image's unpacked layers, including those shared with other
	// images.
	SizeBytes int64
	// LastUsed is when the image was last pulled or run.
	LastUsed time.Time
	// InUse is true if a pod on this node needs the image.
	InUse bool
	// Config is set by Find and Pull only.
	Config ImageConfig
	// HighOwner describes one file of the image whose user or group ID is above 65535. It is empty
	// if the image has no such file. Only Find and Pull set it.
	HighOwner string
}

// ImageConfig contains the container defaults that an image defines. The fields follow the OCI
// image specification.
type ImageConfig struct {
	User       string   `json:"User"`
	WorkingDir string   `json:"WorkingDir"`
	StopSignal string   `json:"StopSignal"`
	Entrypoint []string `json:"Entrypoint"`
	Cmd        []string `json:"Cmd"`
	Env        []string `json:"Env"`
	Volumes    []string `json:"Volumes"`
	// Passwd and Group are the image's /etc/passwd and /etc/group, at most 1 MiB each; empty if the
	// file is missing.
	Passwd string `json:"Passwd"`
	Group  string `json:"Group"`
}

// Layers lists the overlayfs directories of an image. If the agent runs as root, the files have the
// owners that the image specifies. Otherwise they belong to the agent's user, and overlayfs needs
// the mount option userxattr.
type Layers struct {
	// Dir is the absolute path of the directory that contains the layers of all images.
	Dir string
	// Names lists the image's layer directories in Dir, top layer first. There are 1 to 500 layers.
	// Each name has at most 6 characters, so that all names fit into the 4 KiB of mount options.
	Names []string
}
