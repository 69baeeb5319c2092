package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/sys/atomicfile"
)

const (
	indexVersion = 1
	// serialBase is the numeric base of layer names, which are serial numbers. container.Layers
	// limits a name to 6 characters, which in base 36 gives two billion names.
	serialBase = 36
)

// index lists the stored images and their names. It is the content of index.json.
type index struct {
	Version int `json:"Version"`
	// Serial is the last serial number that was used to name a file or directory in layers/.
	Serial int64 `json:"Serial"`
	// Images is keyed by image ID.
	Images map[string]*record `json:"Images"`
	// Names is keyed by full image reference, with a tag or a digest.
	Names map[string]nameEntry `json:"Names"`
	// Imports maps the name of each archive that was loaded from the import directory to its
	// fingerprint, which changes with the file.
	Imports map[string]string `json:"Imports"`
}

// record is a stored image.
type record struct {
	// ConfigFile is the name of the image's configuration file in layers/. Deleting this file
	// removes the image, even if index.json still lists it. That also works on a full disk, where
	// index.json cannot be rewritten.
	ConfigFile string `json:"ConfigFile"`
	// Layers lists the image's layers, lowest first.
	Layers   []*layer  `json:"Layers"`
	LastUsed time.Time `json:"LastUsed"`
	// HighOwner describes a file in the image whose user or group ID is above 65535, or is "" if
	// there is no such file. It caches container.Image.HighOwner, and is nil until the image's
	// files have been searched.
	HighOwner *string `json:"HighOwner"`

	users int
	// searching is locked while Store.highOwner searches the image's files. Pods that start at the
	// same time therefore share one search. If you need both locks, lock searching before Store.mu.
	searching sync.Mutex
}

// nameEntry records which image a tag or digest refers to.
type nameEntry struct {
	ID string `json:"ID"`
	// Digest is the image's full reference in the form REPOSITORY@DIGEST. It is empty if the image
	// came from an archive without manifests.
	Digest string `json:"Digest"`
	Access access `json:"Access"`
	// Imported is true if the name came from an archive instead of a registry. Garbage collection
	// then keeps the image.
	Imported bool `json:"Imported"`
}

func (s *Store) indexFile() string { return filepath.Join(s.cfg.Dir, "index.json") }

// load reads index.json and drops the images whose files are missing.
func (s *Store) load() error {
	s.index = index{Version: indexVersion, Images: map[string]*record{}, Names: map[string]nameEntry{}, Imports: map[string]string{}}
	data, err := os.ReadFile(s.indexFile())
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case json.Unmarshal(data, &s.index) != nil || s.index.Version != indexVersion:
		return fmt.Errorf("%s is damaged or from a newer muster; stop the node's pods and delete it to empty the store", s.indexFile())
	}
	entries, err := os.ReadDir(s.layersDir)
	if err != nil {
		return err
	}
	exists := map[string]bool{}
	for _, entry := range entries {
		exists[entry.Name()] = true
		number, _, _ := strings.Cut(entry.Name(), ".")
		if n, err := strconv.ParseInt(number, serialBase, 32); err == nil {
			s.index.Serial = max(s.index.Serial, n)
		}
	}
	leftovers := maps.Clone(exists)
	for id, rec := range s.index.Images {
		if !exists[rec.ConfigFile] || slices.ContainsFunc(rec.Layers, func(l *layer) bool { return !exists[l.Name] }) {
			s.dropLocked(id)
			// One of the archives in the import directory may contain the dropped image, so import
			// all of them again.
			clear(s.index.Imports)
			continue
		}
		delete(leftovers, rec.ConfigFile)
		for i, l := range rec.Layers {
			rec.Layers[i] = s.retainLocked(l)
			delete(leftovers, l.Name)
		}
	}
	s.deleteLeftovers = sync.OnceFunc(func() { s.deleteFiles(slices.Collect(maps.Keys(leftovers))...) })
	return nil
}

// dropLocked removes an image and its names from the index.
func (s *Store) dropLocked(id string) {
	delete(s.index.Images, id)
	maps.DeleteFunc(s.index.Names, func(_ string, entry nameEntry) bool { return entry.ID == id })
	s.dirty = true
}

// update applies a change to a copy of s.index, and writes the copy to disk. Readers see the change
// only after the write is durable. The caller must hold writeMu.
func (s *Store) update(change func(*index)) error {
	s.mu.Lock()
	next := s.index
	next.Images, next.Names, next.Imports = maps.Clone(next.Images), maps.Clone(next.Names), maps.Clone(next.Imports)
	change(&next)
	data, err := json.Marshal(next)
	s.dirty = false
	s.mu.Unlock()
	if err == nil {
		err = atomicfile.WriteDurable(s.indexFile(), data, 0o600)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.dirty = true
		return fmt.Errorf("write image index: %w", err)
	}
	s.index.Images, s.index.Names, s.index.Imports = next.Images, next.Names, next.Imports
	return nil
}

// flush writes index.json if s.index has unsaved changes. Such changes, for example last-used
// times, are safe to lose in a crash.
func (s *Store) flush() {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.mu.Lock()
	dirty := s.dirty
	s.mu.Unlock()
	if !dirty {
		return
	}
	if err := s.update(func(*index) {}); err != nil {
		s.cfg.Log.Warn("cannot save the image index", "err", err)
	}
}

// newName returns an unused name for an entry of layers/.
func (s *Store) newName() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index.Serial++
	return strconv.FormatInt(s.index.Serial, serialBase)
}
