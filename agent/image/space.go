package image

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/datadir"
)

// room describes the disk as it would be without the unused images.
type room struct {
	datadir.Space
	// freed has the layers that only those images need.
	freed map[*layer]bool
}

func (s *Store) room() *room {
	space, _ := datadir.SpaceOf(s.layersDir) // after an error, the space counts as unlimited
	space.FreeInodes = space.Inodes          // an upper bound, because the index does not count the files of a layer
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

// withSpace calls write(nil). If the disk is full, it calls write with a room. That call is a dry run: it stores nothing, and fails
// with ENOSPC if the room is too small. Only after a successful dry run, withSpace deletes all unused images and retries.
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
