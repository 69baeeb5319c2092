// Package image is a node's image store. It pulls and imports images, keeps their layers unpacked,
// and deletes unused images when the disk fills. docs/reference/images.md describes its behaviour.
//
// The store's directory contains:
//
//	index.json      the images, their names and their layers
//	layers/N/       an unpacked layer
//	layers/N.json   an image's configuration
//	import/         archives to load
//
// The index is written only after the files that it lists are on disk. Anything in layers/ that the
// index does not list is ignored, and is deleted when the store is next opened.
package image

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/wake"
)

// Config configures a Store. Only Dir is required.
type Config struct {
	// Dir is the store's directory. It is created with mode 0700. Only one Store may use it at a
	// time.
	Dir string
	// RegistryConfig is a directory with registry settings, in containerd's layout HOST/hosts.toml.
	RegistryConfig string
	// RegistryAuth is the path of a Docker config.json, whose credentials are used for all pods.
	RegistryAuth string
	// InsecureRegistries lists the registries that may use plain HTTP or an untrusted certificate.
	// An entry is HOST:PORT, or just HOST to allow all ports.
	InsecureRegistries []string
	Log                *slog.Logger
	// Event receives node events about the import directory and garbage collection. It must not
	// block.
	Event func(warning bool, reason, message string)
}

// Store implements container.Images. It is safe for concurrent use.
type Store struct {
	cfg       Config
	layersDir string
	registry  *registry.Client
	changes   chan struct{}
	// deleteLeftovers deletes incomplete files that the previous agent left behind. Only the first
	// call has an effect. It can be slow, so it is not called by New, but by Run and before a pull
	// or import.
	deleteLeftovers func()
	// writers counts the pulls and imports that may be writing to the disk. It is the number of
	// running calls of withSpace.
	writers atomic.Int32

	// writeMu serializes changes to the index, in memory and on disk. Lock it before mu. Unlike mu,
	// it stays locked while the index is written to disk.
	writeMu sync.Mutex

	mu    sync.Mutex
	index index
	// dirty is true if Store.index has changes that are not yet saved in index.json.
	dirty bool
	// layers contains every layer that a stored image or a running pull needs. The key is
	// layer.ChainID.
	layers    map[string]*layer
	downloads map[downloadKey][]*download
	// keptLayers contains the unpacked layers that interrupted pulls have left for the next pull
	// (see kept.go).
	// Each value is the time at which the layer was added.
	keptLayers map[*layer]time.Time
	// keptDownloads contains the downloads that interrupted pulls have left. Each value is the time
	// at which the download was added.
	keptDownloads map[*download]time.Time
}

var _ container.Images = (*Store)(nil)

// New opens or creates a store. It fails if a registry setting is invalid.
func New(cfg Config) (*Store, error) {
	if cfg.Dir == "" {
		return nil, errors.New("the image store needs a directory")
	}
	client, err := registry.New(registry.Config{HostsDir: cfg.RegistryConfig, AuthFile: cfg.RegistryAuth, Insecure: cfg.InsecureRegistries})
	if err != nil {
		return nil, err
	}
	if cfg.Dir, err = filepath.Abs(cfg.Dir); err != nil {
		return nil, err
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Event == nil {
		cfg.Event = func(bool, string, string) {}
	}
	s := &Store{
		cfg: cfg, layersDir: filepath.Join(cfg.Dir, "layers"), registry: client, changes: make(chan struct{}, 1),
		layers: map[string]*layer{}, downloads: map[downloadKey][]*download{},
		keptLayers: map[*layer]time.Time{}, keptDownloads: map[*download]time.Time{},
	}
	err = s.createDirs()
	if err == nil {
		err = s.load()
	}
	if err != nil {
		return nil, fmt.Errorf("open image store: %w", err)
	}
	return s, nil
}

// createDirs creates the store's directories if they are missing, and sets their modes.
func (s *Store) createDirs() error {
	if err := os.MkdirAll(s.layersDir, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(s.cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := os.Chmod(s.layersDir, 0o755); err != nil {
		return err
	}
	return os.MkdirAll(s.importDir(), 0o755)
}

// Run imports the archives in the import directory and collects garbage, until ctx ends. The other
// methods work even if Run is not called. Before calling Run, call Acquire for the images of
// running containers, so that they are not deleted.
func (s *Store) Run(ctx context.Context) error {
	s.deleteLeftovers()
	var wg sync.WaitGroup
	wg.Go(func() { s.watchImports(ctx) })
	for {
		if !wake.Sleep(ctx, collectInterval) {
			break
		}
		s.dropKept(keepFor)
		s.CollectIfFull()
		s.flush()
	}
	wg.Wait()
	s.flush()
	return nil
}

// Find implements container.Images. It updates the time at which the image was last used.
func (s *Store) Find(ctx context.Context, name string, auth []container.DockerConfig) (container.Image, error) {
	ref, err := registry.ParseReference(name)
	if err != nil {
		return container.Image{}, err
	}
	img, err := s.find(ref, registry.SecretIDs(ref, auth))
	img.HighOwner = s.highOwner(ctx, img.ID)
	return img, err
}

// highOwner describes a file in the image whose user or group ID is above 65535, for
// container.Image.HighOwner. It returns "" if there is no such file. It searches the files when the
// image is first used, and caches the result in the image's record.
func (s *Store) highOwner(ctx context.Context, id string) string {
	s.mu.Lock()
	rec := s.index.Images[id]
	s.mu.Unlock()
	if rec == nil {
		return ""
	}
	rec.searching.Lock()
	defer rec.searching.Unlock()
	if rec.HighOwner == nil {
		owner, err := unpack.FindHighOwner(ctx, s.layersDir, topFirst(rec.Layers))
		if err != nil {
			// The result is used only for a warning, so ignore the error. The next use of the image
			// searches again.
			return ""
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		rec.HighOwner = &owner
	}
	return *rec.HighOwner
}

func (s *Store) find(ref registry.Reference, secretIDs []string) (container.Image, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entry, ok := s.index.Names[ref.String()]
	if !ok || !entry.Access.allows(secretIDs) {
		return container.Image{}, fmt.Errorf("image %s: %w", ref, container.ErrNotFound)
	}
	return s.useLocked(entry)
}

// useLocked updates the time at which an image was last used. It returns the image, including its
// configuration.
func (s *Store) useLocked(entry nameEntry) (container.Image, error) {
	rec := s.index.Images[entry.ID]
	s.touchLocked(rec)
	img := s.describeLocked(entry.ID)
	if i := slices.Index(img.Digests, entry.Digest); i > 0 {
		img.Digests[0], img.Digests[i] = img.Digests[i], img.Digests[0]
	}
	data, err := os.ReadFile(s.path(rec.ConfigFile))
	if err == nil {
		err = json.Unmarshal(data, &img.Config)
	}
	if err != nil {
		return container.Image{}, fmt.Errorf("read configuration of image %s: %w", entry.ID, err)
	}
	return img, nil
}

func (s *Store) touchLocked(rec *record) {
	rec.LastUsed = time.Now()
	s.dirty = true
}

func (s *Store) describeLocked(id string) container.Image {
	rec := s.index.Images[id]
	img := container.Image{ID: id, LastUsed: rec.LastUsed, InUse: rec.users > 0}
	for _, l := range rec.Layers {
		img.SizeBytes += l.SizeBytes
	}
	for name, entry := range s.index.Names {
		switch {
		case entry.ID != id:
			continue
		case strings.Contains(name, "@"):
			img.Digests = append(img.Digests, name)
		default:
			img.Tags = append(img.Tags, name)
		}
		if !entry.Imported {
			continue
		}
		img.ImportedNames = append(img.ImportedNames, name)
		// The name by digest has no mark of its own (see naming.changes).
		if s.index.Names[entry.Digest].ID == id {
			img.ImportedNames = append(img.ImportedNames, entry.Digest)
		}
	}
	slices.Sort(img.ImportedNames)
	img.ImportedNames = slices.Compact(img.ImportedNames)
	slices.Sort(img.Tags)
	slices.Sort(img.Digests)
	return img
}

// List implements container.Images.
func (s *Store) List(context.Context) ([]container.Image, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var images []container.Image
	for id := range s.index.Images {
		images = append(images, s.describeLocked(id))
	}
	slices.SortFunc(images, func(a, b container.Image) int { return cmp.Or(b.LastUsed.Compare(a.LastUsed), cmp.Compare(a.ID, b.ID)) })
	return images, nil
}

// Acquire returns the layers of the image with the given ID. The image cannot be removed until the
// returned function is called or this process exits. Acquire fails with container.ErrNotFound if
// the image is missing.
func (s *Store) Acquire(id string) (layers container.Layers, release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rec := s.index.Images[id]
	if rec == nil {
		return layers, nil, fmt.Errorf("image %s: %w", id, container.ErrNotFound)
	}
	rec.users++
	s.touchLocked(rec)
	return container.Layers{Dir: s.layersDir, Names: topFirst(rec.Layers)}, sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		rec.users--
		s.touchLocked(rec)
	}), nil
}

// Changes implements container.Images.
func (s *Store) Changes() <-chan struct{} { return s.changes }

// path returns the full path of the named file in the directory layers/.
func (s *Store) path(name string) string { return filepath.Join(s.layersDir, name) }
