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
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// Garbage collection starts when the disk usage exceeds highPercent, and stops when the usage has fallen to lowPercent. The
	// kubelet does the same.
	highPercent, lowPercent = 85, 80
	collectInterval         = 30 * time.Second
	// minUnused is how long an image must be unused before garbage collection may delete it. This gives the agent time to start a
	// container after Find or Pull has returned the image.
	minUnused = 2 * time.Minute
	// shortIDLength is the minimum number of hexadecimal digits in an abbreviated image ID.
	shortIDLength = 12
)

// Remove implements container.Images. An ID may be shortened to 12 digits, with or without "sha256:".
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

// removeName removes the named image from s.index and returns it, so that the caller can delete its files. If name is one of
// several tags of the image, it removes only that tag and returns nil.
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

// lookupLocked finds an image by its reference or by a unique prefix of its ID. If the image was found by ID, the result fullName
// is empty.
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

// deleteImage deletes the files of an image that was removed from s.index. It deletes the configuration file first. After a
// crash, an image without that file is ignored, so its half-deleted layers are never used.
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

// diskUse returns the percentage of the file system's bytes or inodes that is in use, whichever is higher, and the number of free
// bytes. Both results are 0 if they are unknown.
func (s *Store) diskUse() (percent float64, freeBytes int64) {
	space, err := datadir.SpaceOf(s.layersDir)
	if err != nil || space.Bytes == 0 {
		return 0, 0
	}
	free := float64(space.FreeBytes) / float64(space.Bytes)
	if space.Inodes > 0 {
		free = min(free, float64(space.FreeInodes)/float64(space.Inodes))
	}
	return 100 - 100*free, space.FreeBytes
}

// CollectIfFull deletes unused images if more than 85% of the disk's bytes or inodes are in use. It stops at 80%.
func (s *Store) CollectIfFull() {
	if percent, _ := s.diskUse(); percent > highPercent {
		s.collect(lowPercent)
	}
}

// collect deletes unused images until the disk usage is at most targetPercent. It first deletes the work of interrupted pulls.
// It reports whether it deleted anything.
func (s *Store) collect(targetPercent float64) bool {
	var images, freedBytes int64
	dropped := s.dropKept(0)
	for percent, _ := s.diskUse(); percent > targetPercent; percent, _ = s.diskUse() {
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
	return images > 0 || dropped
}

// dropLeastRecentlyUsed removes the least recently used image from s.index and returns it. It skips images that are imported, in
// use, or unused for less than minUnused. It returns nil if no image can be removed.
func (s *Store) dropLeastRecentlyUsed() *record {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	imported := map[string]bool{}
	for _, entry := range s.index.Names {
		imported[entry.ID] = imported[entry.ID] || entry.Imported
	}
	oldest := ""
	before := time.Now().Add(-minUnused)
	for id, rec := range s.index.Images {
		if rec.users == 0 && !imported[id] && rec.LastUsed.Before(before) {
			oldest, before = id, rec.LastUsed
		}
	}
	rec := s.index.Images[oldest]
	if rec != nil {
		s.dropLocked(oldest)
	}
	return rec
}

// withSpace calls write(). If the call fails because the disk is full, withSpace deletes all unused images and retries once. It
// deletes all of them because the required space is unknown until the new image is unpacked.
func (s *Store) withSpace(write func() error) error {
	s.deleteLeftovers()
	err := write()
	if errors.Is(err, unix.ENOSPC) && s.collect(0) {
		err = write()
	}
	if errors.Is(err, unix.ENOSPC) {
		_, free := s.diskUse()
		return fmt.Errorf("the disk is too full for the image (%d MiB free in %s, and no unused image to delete): %w",
			free>>20, s.cfg.Dir, unix.ENOSPC)
	}
	return err
}
