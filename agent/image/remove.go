package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// Garbage collection starts when the disk usage exceeds highPercent, and stops when the usage
	// has fallen to lowPercent. The kubelet does the same.
	highPercent, lowPercent = 85, 80
	collectInterval         = 30 * time.Second
	// minUnused is how long an image must be unused before garbage collection may delete it. This
	// gives the agent time to start a container after Find or Pull has returned the image.
	minUnused = 2 * time.Minute
	// overshootBytes is how much of the reserved disk space pulls may use by accident. Pulls must
	// leave that space free (see unpack.CheckSpace), but each writer checks the free space only
	// once per MiB.
	overshootBytes = 16 << 20
	// shortIDLength is the minimum number of hexadecimal digits in an abbreviated image ID.
	shortIDLength = 12
)

// Remove implements container.Images. An ID may be shortened to 12 digits, with or without
// "sha256:".
func (s *Store) Remove(_ context.Context, name string) error {
	rec, err := s.removeName(name)
	if err != nil {
		return fmt.Errorf("remove image %s: %w", name, err)
	}
	wake.Notify(s.changes)
	if rec != nil {
		_, err = s.deleteImage(rec)
	}
	return err
}

// removeName removes the named image from s.index and returns it, so that the caller can delete its
// files. If name is one of several tags of the image, it removes only that tag and returns nil.
func (s *Store) removeName(name string) (*record, error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.mu.Lock()
	id, fullName, err := s.lookupLocked(name)
	if err == nil {
		if tags := s.describeLocked(id).Tags; len(tags) > 1 && slices.Contains(tags, fullName) {
			s.mu.Unlock()
			return nil, s.update(func(next *index) { delete(next.Names, fullName) })
		}
	}
	defer s.mu.Unlock()
	if err != nil {
		return nil, err
	}
	rec := s.index.Images[id]
	if rec.users > 0 {
		return nil, container.ErrImageInUse
	}
	s.dropLocked(id)
	return rec, nil
}

// lookupLocked finds an image by its reference or by a unique prefix of its ID. If the image was
// found by ID, the result fullName is empty.
func (s *Store) lookupLocked(name string) (id, fullName string, err error) {
	ref, err := registry.ParseReference(name)
	if err != nil {
		return "", "", err
	}
	if entry, ok := s.index.Names[ref.String()]; ok {
		return entry.ID, ref.String(), nil
	}
	var matches []string
	digits := strings.TrimPrefix(name, "sha256:")
	for id := range s.index.Images {
		if len(digits) >= shortIDLength && strings.HasPrefix(id, "sha256:"+digits) {
			matches = append(matches, id)
		}
	}
	if len(matches) != 1 {
		return "", "", container.ErrNotFound
	}
	return matches[0], "", nil
}

// deleteImage deletes the files of an image that was removed from s.index. It deletes the
// configuration file first. After a crash, an image without that file is ignored, so its
// half-deleted layers are never used.
func (s *Store) deleteImage(rec *record) (freedBytes int64, err error) {
	if err := os.Remove(s.path(rec.ConfigFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if err := s.syncLayersDir(unix.Fsync); err != nil {
		return 0, err
	}
	defer s.flush()
	return s.release(rec.Layers), nil
}

// diskUse returns the percentage of the file system's bytes or inodes that is in use, whichever is
// higher, or 0 if it is unknown.
func (s *Store) diskUse() float64 {
	space, err := datadir.SpaceOf(s.layersDir)
	if err != nil || space.Bytes == 0 {
		return 0
	}
	free := float64(space.FreeBytes) / float64(space.Bytes)
	if space.Inodes > 0 {
		free = min(free, float64(space.FreeInodes)/float64(space.Inodes))
	}
	return 100 - 100*free
}

// CollectIfFull deletes unused images if more than 85% of the disk's bytes or inodes are in use. It
// stops at 80%.
//
// CollectIfFull postpones the deletion while a pull or an import is writing. The new image may turn
// out to be too large, and the failed pull or import then frees its space anyway.
//
// There is one exception. Images always leave a reserve of disk space free (see unpack.CheckSpace).
// If even that reserve is in use, something other than images is filling the disk, and
// CollectIfFull does not postpone the deletion.
func (s *Store) CollectIfFull() (postponed bool) {
	postponed = s.writers.Load() > 0 && unpack.CheckSpace(s.layersDir, -overshootBytes) == nil
	if !postponed && s.diskUse() > highPercent {
		s.collect(lowPercent)
	}
	return postponed
}

// collect deletes unused images until the disk usage is at most targetPercent. It first deletes the
// layers and downloads that interrupted pulls have left.
func (s *Store) collect(targetPercent float64) {
	var images, freedBytes int64
	s.dropKept(0)
	for {
		if s.diskUse() <= targetPercent {
			break
		}
		rec := s.dropLeastRecentlyUsed()
		if rec == nil {
			break
		}
		wake.Notify(s.changes)
		freed, err := s.deleteImage(rec)
		if err != nil {
			s.cfg.Log.Warn("cannot delete unused image", "err", err)
			break
		}
		images++
		freedBytes += freed
	}
	if images > 0 {
		s.cfg.Log.Info("deleted unused images", "images", images, "freed_bytes", freedBytes)
		s.cfg.Event(false, "ImagesCollected", fmt.Sprintf("Disk space is low: deleted %d unused image(s), %d MiB", images, freedBytes>>20))
	}
}

// unusedLocked returns the IDs of the images that garbage collection may delete, least recently
// used first. It skips images that are imported, in use, or unused for less than minUnused.
func (s *Store) unusedLocked() (ids []string) {
	imported := map[string]bool{}
	for _, entry := range s.index.Names {
		imported[entry.ID] = imported[entry.ID] || entry.Imported
	}
	images := s.index.Images
	for id, rec := range images {
		if rec.users == 0 && !imported[id] && time.Since(rec.LastUsed) > minUnused {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b string) int { return images[a].LastUsed.Compare(images[b].LastUsed) })
	return ids
}

// dropLeastRecentlyUsed removes the first of the unused images from s.index and returns it. It
// returns nil if there is none.
func (s *Store) dropLeastRecentlyUsed() *record {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	ids := s.unusedLocked()
	if len(ids) == 0 {
		return nil
	}
	rec := s.index.Images[ids[0]]
	s.dropLocked(ids[0])
	return rec
}
