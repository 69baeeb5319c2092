package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxArchiveImages limits the number of image names in one archive.
const maxArchiveImages = 1000

var errUnnamed = errors.New(`an image in the archive has no name; save it by name, as in "docker save NAME:TAG"`)

// Import implements container.Images. All pods may use imported images, and garbage collection does
// not delete them. Images for other platforms are skipped. Import fails if it skips every image.
// After an error, the images that were already imported stay in the store.
func (s *Store) Import(ctx context.Context, r io.Reader) ([]container.Image, error) {
	return s.importStream(ctx, r, "")
}

// importStream imports the archive that it reads from r. It first copies the archive to disk,
// because the manifest may be the last file in the stream.
func (s *Store) importStream(ctx context.Context, r io.Reader, defaultName string) ([]container.Image, error) {
	plain, err := unpack.Decompress(r)
	if err != nil {
		return nil, fmt.Errorf("read archive: %w", err)
	}
	defer plain.Close()
	f, err := s.tempFile()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if _, err := io.Copy(&spool{ctx: ctx, store: s, file: f}, plain); err != nil {
		return nil, fmt.Errorf("read archive: %w", err)
	}
	a, err := scanTar(f)
	if err != nil {
		return nil, err
	}
	return s.importArchive(ctx, a, defaultName)
}

// spool writes a stream to a file. If the disk fills up, it deletes unused images and continues
// writing. Starting over is not possible, because the stream can be read only once.
type spool struct {
	ctx   context.Context
	store *Store
	file  *os.File
}

func (w *spool) Write(p []byte) (int, error) {
	check := func(dryRun *room) error {
		if dryRun != nil {
			// In a dry run, withSpace asks whether the data would fit after deleting the unused
			// images. The length of the stream is unknown, so assume that the data would fit.
			return nil
		}
		return unpack.CheckSpace(w.store.layersDir, int64(len(p)))
	}
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	if err := w.store.withSpace(check); err != nil {
		return 0, err
	}
	return w.file.Write(p)
}

// savedImage is an entry of the manifest.json that "docker save" writes. Config and Layers are file
// names.
type savedImage struct {
	Config           string
	RepoTags, Layers []string
}

// archivedImage is a named image in an archive. It is described either by OCI index entries or by a
// "docker save" manifest entry.
type archivedImage struct {
	entries []v1.Descriptor
	saved   savedImage
}

// images returns the archive's images by full name. defaultName, if set, is the repository name for
// unnamed images.
func (a *archive) images(defaultName string) (map[string]archivedImage, error) {
	var layout manifest
	var saved []savedImage
	if err := a.decodeOptional("index.json", &layout); err != nil {
		return nil, err
	}
	if err := a.decodeOptional("manifest.json", &saved); err != nil {
		return nil, err
	}
	named, unnamed := map[string]archivedImage{}, map[string]archivedImage{}
	for _, img := range saved {
		for _, tag := range img.RepoTags {
			named[spec.NormalizeImage(tag)] = archivedImage{saved: img}
		}
		unnamed[defaultName+":latest"] = archivedImage{saved: img}
	}
	// Current versions of Docker write both index.json (OCI) and manifest.json. Prefer index.json,
	// because it contains the digests.
	for _, d := range layout.Manifests {
		name, refName := d.Annotations["io.containerd.image.name"], d.Annotations["org.opencontainers.image.ref.name"]
		switch {
		case !isImage(d):
		case name != "" || strings.ContainsAny(refName, "/:"):
			name = spec.NormalizeImage(cmp.Or(name, refName))
			named[name] = archivedImage{entries: append(named[name].entries, d)}
		default: // the ref.name annotation is missing or contains only a tag
			name = defaultName + ":" + cmp.Or(refName, "latest")
			unnamed[name] = archivedImage{entries: append(unnamed[name].entries, d)}
		}
	}
	switch {
	case len(named) > maxArchiveImages || len(unnamed) > maxArchiveImages:
		return nil, fmt.Errorf("the archive has more than %d images", maxArchiveImages)
	case len(named) > 0:
		return named, nil
	case len(unnamed) == 0:
		return nil, errNotArchive
	case defaultName == "" || len(saved) > 1:
		return nil, errUnnamed
	}
	return unnamed, nil
}

func (s *Store) importArchive(ctx context.Context, a *archive, defaultName string) ([]container.Image, error) {
	contents, err := a.images(defaultName)
	if err != nil {
		return nil, err
	}
	var images []container.Image
	var skipped error
	for _, name := range slices.Sorted(maps.Keys(contents)) {
		ref, err := registry.ParseReference(name)
		if err != nil {
			return nil, err
		}
		var img container.Image
		err = s.withSpace(func(dryRun *room) (err error) {
			img, err = s.importImage(ctx, a, contents[name], ref, dryRun)
			return err
		})
		if errors.Is(err, errPlatform) {
			skipped = fmt.Errorf("%s: %w", ref, err)
			s.cfg.Log.Warn("skipped an image of an archive", "err", skipped)
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", ref, err)
		}
		img.Config = container.ImageConfig{}
		images = append(slices.DeleteFunc(images, func(other container.Image) bool { return other.ID == img.ID }), img)
	}
	if len(images) == 0 {
		return nil, skipped
	}
	return images, nil
}

// resolve returns the image's metadata and the digest of its top-level manifest. The digest is
// empty for the "docker save" format, which does not record the digests of manifests or blobs.
func (img archivedImage) resolve(ctx context.Context, a *archive) (*metadata, string, error) {
	if img.entries != nil {
		return (&resolver{source: a}).choose(ctx, img.entries)
	}
	if len(img.saved.Layers) > maxLayers {
		return nil, "", errTooManyLayers
	}
	config, err := a.read(img.saved.Config)
	if err != nil {
		return nil, "", err
	}
	// The name of the configuration file usually contains the file's digest: HEX.json, sha256:HEX
	// or blobs/sha256/HEX. If so, verify it.
	digits := strings.TrimPrefix(strings.TrimSuffix(path.Base(img.saved.Config), ".json"), "sha256:")
	if want, err := v1.NewHash("sha256:" + digits); err == nil && want.String() != digestOf(config) {
		return nil, "", fmt.Errorf("digest mismatch: the configuration is %s, want %s", digestOf(config), want)
	}
	meta, err := parseConfig(config, make([]v1.Descriptor, len(img.saved.Layers)))
	return meta, "", err
}

func (img archivedImage) openLayer(a *archive, i int, want v1.Descriptor) (unpack.Blob, error) {
	if i < len(img.saved.Layers) {
		return a.open(img.saved.Layers[i])
	}
	if want.Size == 0 {
		return unpack.Blob{}, nil
	}
	blob, err := a.open(blobPath(want.Digest.String()))
	if err != nil {
		return blob, err
	}
	return blob, verify(blob.Reader(), want)
}

func (s *Store) importImage(
	ctx context.Context, a *archive, img archivedImage, ref registry.Reference, dryRun *room,
) (container.Image, error) {
	meta, digest, err := img.resolve(ctx, a)
	if err != nil {
		return container.Image{}, err
	}
	if ref.Digest != "" && ref.Digest != digest {
		return container.Image{}, errors.New("digest mismatch: the archive has no manifest with the digest in the name")
	}
	layers := s.retainChain(meta.diffIDs)
	defer s.release(layers)
	for i, l := range layers {
		freed := dryRun != nil && dryRun.freed[l]
		if s.canReuse(l, nil) && !freed {
			continue
		}
		blob, err := img.openLayer(a, i, meta.blobs[i])
		switch {
		case err != nil:
		case dryRun != nil:
			err = unpack.Simulate(blob.Reader(), &dryRun.Space)
		default:
			err = s.unpackTop(ctx, layers[:i+1], blob, meta.diffIDs[i], access{everyone})
		}
		if err != nil {
			return container.Image{}, fmt.Errorf("layer %d of %d: %w", i+1, len(layers), err)
		}
	}
	if dryRun != nil {
		return container.Image{}, nil
	}
	return s.commit(ctx, meta, layers, naming{ref: ref, digest: digest, key: everyone, imported: true})
}
