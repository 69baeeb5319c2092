package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
)

const (
	// maxLayers is the maximum number of layers that overlayfs can mount.
	maxLayers = 500
	// maxLayerBytes limits the size of a layer, so that the sum of all layer sizes cannot overflow.
	maxLayerBytes = 1 << 40
	// maxManifests limits how many manifests and OCI image indexes are read to find one image.
	maxManifests = 16
)

var (
	errTooManyLayers = fmt.Errorf("the image has too many layers; the limit is %d", maxLayers)
	errPlatform      = errors.New("no image for this node's platform linux/" + runtime.GOARCH)
	errMismatch      = errors.New("mismatch")
)

// source provides manifests and blobs from a registry or an archive. The returned content is not
// verified, so the caller must check its digest.
type source interface {
	Manifest(ctx context.Context, version string) (io.ReadCloser, error)
	Blob(ctx context.Context, digest string) (io.ReadCloser, error)
}

// manifest is an image manifest or a multi-platform image index, in the format of OCI or Docker.
type manifest struct {
	SchemaVersion     int
	Config            *v1.Descriptor
	Layers, Manifests []v1.Descriptor
}

// metadata describes an image for this node's platform.
type metadata struct {
	id     string
	config container.ImageConfig
	// blobs describes the layers to fetch, lowest first. There is at least one. A blob of size 0
	// does not have to be fetched.
	blobs []v1.Descriptor
	// diffIDs contains the digest of each blob's uncompressed content.
	diffIDs []string
}

// resolver follows manifests and indexes to find the image for this node's platform.
type resolver struct {
	source source
	reads  int
}

// resolve looks up an image by tag or digest. It returns the image's metadata and the digest of its
// top-level manifest.
func (r *resolver) resolve(ctx context.Context, version string) (meta *metadata, digest string, err error) {
	r.reads++
	if r.reads > maxManifests {
		return nil, "", fmt.Errorf("no image in the first %d manifests of the index", maxManifests)
	}
	data, err := fetchDocument(ctx, r.source.Manifest, version)
	if err != nil {
		return nil, "", err
	}
	var m manifest
	switch err = json.Unmarshal(data, &m); {
	case err != nil:
		err = fmt.Errorf("invalid manifest: %.200s", err.Error())
	case m.SchemaVersion != 2:
		err = fmt.Errorf("manifest schema version %d is not supported; push the image again with a current tool", m.SchemaVersion)
	case m.Config == nil:
		meta, _, err = r.choose(ctx, m.Manifests)
	case len(m.Manifests) > 0:
		err = errors.New("invalid manifest: it is both an image and an index")
	default:
		meta, err = r.readImage(ctx, m)
	}
	return meta, digestOf(data), err
}

// choose picks the entry of an OCI image index that best fits this node's platform, and resolves
// it. It prefers the oldest CPU variant, which is the most compatible. Entries without a platform
// are tried last.
func (r *resolver) choose(ctx context.Context, entries []v1.Descriptor) (*metadata, string, error) {
	var matching, unlabelled []v1.Descriptor
	var others []string
	for _, d := range entries {
		switch p := d.Platform; {
		case !isImage(d):
		case p == nil:
			unlabelled = append(unlabelled, d)
		case runsHere(p.OS, p.Architecture):
			matching = append(matching, d)
		default:
			others = append(others, p.String())
		}
	}
	slices.SortStableFunc(matching, func(a, b v1.Descriptor) int { return cmp.Compare(a.Platform.Variant, b.Platform.Variant) })
	mismatch := fmt.Errorf("%w: the index has %.300q", errPlatform, strings.Join(others, ", "))
	for _, d := range append(matching, unlabelled...) {
		meta, digest, err := r.resolve(ctx, d.Digest.String())
		if !errors.Is(err, errPlatform) {
			return meta, digest, err
		}
		mismatch = err
	}
	return nil, "", mismatch
}

// isImage reports whether an entry of an OCI image index is an image or another index. It returns
// false for attestations and signatures.
func isImage(d v1.Descriptor) bool {
	isManifest := d.MediaType.IsImage() || d.MediaType.IsIndex()
	isArtifact := d.ArtifactType != "" && !isConfigType(d.ArtifactType)
	isAttestation := d.Annotations["vnd.docker.reference.type"] != ""
	hasUnknownOS := d.Platform != nil && d.Platform.OS == "unknown"
	return isManifest && !isArtifact && !isAttestation && !hasUnknownOS
}

func isConfigType(mediaType string) bool {
	return mediaType == "application/vnd.oci.image.config.v1+json" || mediaType == "application/vnd.docker.container.image.v1+json" ||
		mediaType == "application/octet-stream" // written by Docker 1.10
}

// runsHere reports whether os and arch match this node. An empty value always matches.
func runsHere(os, arch string) bool {
	switch arch {
	case "x86_64":
		arch = "amd64"
	case "aarch64":
		arch = "arm64"
	}
	osMatches := os == "" || os == "linux"
	archMatches := arch == "" || arch == runtime.GOARCH
	return osMatches && archMatches
}

func (r *resolver) readImage(ctx context.Context, m manifest) (*metadata, error) {
	if !isConfigType(string(m.Config.MediaType)) {
		return nil, fmt.Errorf("not a container image: its configuration has the media type %.100q", m.Config.MediaType)
	}
	for i, blob := range m.Layers {
		switch mediaType := string(blob.MediaType); {
		case !strings.Contains(mediaType, ".tar") || strings.HasSuffix(mediaType, "+encrypted"):
			return nil, fmt.Errorf("layer %d: the media type %.100q is not supported", i+1, mediaType)
		case blob.Digest.Algorithm != "sha256":
			return nil, fmt.Errorf("layer %d: only sha256 digests are supported", i+1)
		case blob.Size < 0 || blob.Size > maxLayerBytes:
			return nil, fmt.Errorf("layer %d: the size %d is out of range", i+1, blob.Size)
		}
	}
	data, err := fetchDocument(ctx, r.source.Blob, m.Config.Digest.String())
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return parseConfig(data, m.Layers)
}

func parseConfig(data []byte, blobs []v1.Descriptor) (*metadata, error) {
	var file struct {
		OS, Architecture string
		Config           v1.Config
		RootFS           v1.RootFS
	}
	switch err := json.Unmarshal(data, &file); {
	case err != nil:
		return nil, fmt.Errorf("invalid image configuration: %.200s", err.Error())
	case !runsHere(file.OS, file.Architecture):
		return nil, fmt.Errorf("%w: the image is for %.100q", errPlatform, file.OS+"/"+file.Architecture)
	case file.RootFS.Type != "layers" && file.RootFS.Type != "":
		return nil, fmt.Errorf("invalid image configuration: unknown rootfs.type %.100q", file.RootFS.Type)
	case len(blobs) > maxLayers:
		return nil, errTooManyLayers
	case len(blobs) != len(file.RootFS.DiffIDs):
		return nil, fmt.Errorf("the manifest has %d layers, but the configuration has %d", len(blobs), len(file.RootFS.DiffIDs))
	}
	c := file.Config
	meta := &metadata{id: digestOf(data), blobs: blobs, config: container.ImageConfig{
		User: c.User, WorkingDir: c.WorkingDir, StopSignal: c.StopSignal,
		Entrypoint: c.Entrypoint, Cmd: c.Cmd, Env: c.Env, Volumes: slices.Sorted(maps.Keys(c.Volumes)),
	}}
	for _, diffID := range file.RootFS.DiffIDs {
		meta.diffIDs = append(meta.diffIDs, diffID.String())
	}
	// overlayfs needs at least one layer, so give an image without layers an empty one.
	if len(blobs) == 0 {
		meta.blobs, meta.diffIDs = []v1.Descriptor{{}}, []string{digestOf(nil)}
	}
	return meta, nil
}

// fetchDocument reads a manifest or an image configuration by tag or by digest. If a digest is
// given, it checks that the content matches the digest.
func fetchDocument(ctx context.Context, open func(context.Context, string) (io.ReadCloser, error), version string) ([]byte, error) {
	algorithm, _, isDigest := strings.Cut(version, ":")
	if isDigest && algorithm != "sha256" {
		return nil, fmt.Errorf("digest %q: only sha256 digests are supported", version)
	}
	body, err := open(ctx, version)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	data, err := readDocument(body)
	if err == nil && isDigest && digestOf(data) != version {
		return nil, fmt.Errorf("digest mismatch: got %s, want %s", digestOf(data), version)
	}
	return data, err
}

func readDocument(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, registry.MaxManifestBytes+1))
	if len(data) > registry.MaxManifestBytes {
		return nil, fmt.Errorf("a manifest or configuration is larger than %d MiB", registry.MaxManifestBytes>>20)
	}
	return data, err
}

// verify reads a blob, and fails with errMismatch unless it has the expected size and digest.
func verify(r io.Reader, want v1.Descriptor) error {
	hash := sha256.New()
	n, err := io.CopyBuffer(hash, io.LimitReader(r, want.Size+1), make([]byte, min(want.Size+1, 256<<10)))
	switch got := fmt.Sprintf("sha256:%x", hash.Sum(nil)); {
	case err != nil:
		return err
	case n > want.Size:
		return fmt.Errorf("size %w: %s has more than the %d bytes that the manifest lists", errMismatch, want.Digest, want.Size)
	case n < want.Size:
		return fmt.Errorf("size %w: %s has %d bytes, but the manifest lists %d", errMismatch, want.Digest, n, want.Size)
	case got != want.Digest.String():
		return fmt.Errorf("digest %w: got %s, want %s", errMismatch, got, want.Digest)
	}
	return nil
}
