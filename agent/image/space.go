package image

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// room describes the free space that the disk would have if all unused images were deleted.
type room struct {
	datadir.Space
	// freed contains the layers that would be deleted, because only unused images need them.
	freed map[*layer]bool
}

func (s *Store) room() *room {
	// If the free space can't be read, SpaceOf returns the zero value. The later space checks treat
	// that value as a disk without limits.
	space, _ := datadir.SpaceOf(s.layersDir)
	// The index does not record how many files a layer has. So assume the best case, in which all
	// inodes become free.
	space.FreeInodes = space.Inodes
	r := &room{space, map[*layer]bool{}}
	s.mu.Lock()
	defer s.mu.Unlock()
	refs := map[*layer]int{}
	for _, id := range s.unusedLocked() {
		for _, l := range s.index.Images[id].Layers {
			refs[l]++
			if refs[l] == l.refs {
				r.freed[l] = true
				r.FreeBytes += l.SizeBytes
			}
		}
	}
	return r
}

// withSpace calls write(nil), which stores data on the disk. If the disk is full, withSpace checks
// whether deleting the unused images would help. For this check, it calls write again and passes
// the free space that the disk would have after the deletion.
// That call is a dry run: it stores nothing, and fails with ENOSPC if the data would not fit. If
// the dry run succeeds, withSpace deletes all unused images and calls write(nil) again.
func (s *Store) withSpace(write func(dryRun *room) error) error {
	s.deleteLeftovers()
	s.writers.Add(1)
	defer s.writers.Add(-1)
	err := write(nil)
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	dropped := s.dropKept(0)
	r := s.room()
	usable := max(0, unpack.Usable(r.Space))
	if dropped || len(r.freed) > 0 {
		err = write(r)
	}
	if err == nil {
		s.collect(0)
		err = write(nil)
	}
	if errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("the disk is too full for the image (even without unused images, %s has room for only %d MiB or lacks inodes): %w",
			s.cfg.Dir, usable>>20, unix.ENOSPC)
	}
	return err
}
