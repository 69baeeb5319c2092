package image

import (
	"context"
	"encoding/json"
	"maps"
	"os"
	"reflect"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/wake"
)

// naming describes a name to assign to an image after a pull or an import.
type naming struct {
	ref registry.Reference
	// digest is the digest of the top-level manifest, if there is one.
	digest string
	// key determines which pods may use this image name. It is the ID of the pull secret, or "*"
	// for all pods.
	key      string
	imported bool
}

// changes returns the entries of index.Names to add or update, so that the name n refers to the
// given image ID.
func (n naming) changes(names map[string]nameEntry, id string) map[string]nameEntry {
	changed := map[string]nameEntry{}
	byDigest := n.ref.Repository() + "@" + n.digest
	set := func(name string, imported bool) {
		entry := names[name]
		if entry.ID != id {
			entry = nameEntry{ID: id}
		}
		if n.digest != "" {
			entry.Digest = byDigest
		}
		entry.Access = entry.Access.with(access{n.key})
		entry.Imported = entry.Imported || imported
		if !reflect.DeepEqual(entry, names[name]) {
			changed[name] = entry
		}
	}
	if n.digest != "" {
		// Never mark the name REPOSITORY@DIGEST as imported. Garbage collection keeps every image
		// that has an imported name. Unlike a tag, a digest never moves to a newer image, so the
		// mark would keep the old image forever.
		set(byDigest, false)
	}
	set(n.ref.String(), n.imported)
	return changed
}

// commit adds an image and its name to the store's index. The layers must be unpacked, and the
// caller must have retained them with retainChain.
func (s *Store) commit(ctx context.Context, meta *metadata, layers []*layer, name naming) (container.Image, error) {
	var rec *record
	if _, release, err := s.Acquire(meta.id); err == nil {
		defer release()
	} else if rec, err = s.writeRecord(ctx, meta, layers); err != nil {
		return container.Image{}, err
	}
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	isNew := s.index.Images[meta.id] == nil
	var err error
	if changed := name.changes(s.index.Names, meta.id); len(changed) > 0 {
		err = s.update(func(next *index) {
			if isNew {
				next.Images[meta.id] = rec
			}
			maps.Copy(next.Names, changed)
		})
		wake.Notify(s.changes)
	}
	addedToIndex := err == nil && isNew
	if rec != nil && !addedToIndex {
		s.deleteFiles(rec.ConfigFile)
	}
	if err != nil {
		return container.Image{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if isNew {
		for _, l := range layers {
			s.retainLocked(l)
		}
	}
	img, err := s.useLocked(s.index.Names[name.ref.String()])
	if rec == nil {
		// The image was already stored, so the call of Acquire above has added one user. Report the
		// image as in use only if it has another user.
		img.InUse = s.index.Images[meta.id].users > 1
	}
	return img, err
}

// writeRecord writes an image's configuration, and flushes it and the layers to disk.
func (s *Store) writeRecord(ctx context.Context, meta *metadata, layers []*layer) (_ *record, err error) {
	config := meta.config
	if config.Passwd, config.Group, err = unpack.ReadAccounts(ctx, s.layersDir, topFirst(layers)); err != nil {
		return nil, err
	}
	data, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	rec := &record{ConfigFile: s.newName() + ".json", Layers: layers, LastUsed: time.Now()}
	if err = os.WriteFile(s.path(rec.ConfigFile), data, 0o600); err == nil {
		err = s.syncLayersDir(unix.Syncfs)
	}
	if err != nil {
		s.deleteFiles(rec.ConfigFile)
		return nil, err
	}
	return rec, nil
}

// syncLayersDir calls unix.Fsync or unix.Syncfs on layers/.
func (s *Store) syncLayersDir(sync func(fd int) error) error {
	dir, err := os.Open(s.layersDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	return os.NewSyscallError("sync", sync(int(dir.Fd())))
}
