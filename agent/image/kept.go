package image

import (
	"errors"
	"slices"
	"time"
)

// A pull that is interrupted leaves its unpacked layers and its downloads to the next pull. They are not in the index, so they do
// not survive a restart of the agent.
const (
	// keepFor limits how long they wait for the next pull. It is well above a pod's longest back-off plus the longest Retry-After.
	keepFor = time.Hour
	// maxKeptDownloads limits the open files of kept downloads.
	maxKeptDownloads = 128
)

// keepLayers adds a reference to those of the layers that are unpacked.
func (s *Store) keepLayers(layers []*layer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range layers {
		if _, kept := s.keptLayers[l]; !kept && l.Name != "" {
			s.keptLayers[s.retainLocked(l)] = time.Now()
		}
	}
}

// takeKept removes the given layers from s.keptLayers. It returns those that were kept, and the caller must release them.
func (s *Store) takeKept(layers []*layer) (taken []*layer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range layers {
		if _, kept := s.keptLayers[l]; kept {
			delete(s.keptLayers, l)
			taken = append(taken, l)
		}
	}
	return taken
}

// keepDownload takes over the file of a download that has ended, and reports whether it did so.
func (s *Store) keepDownload(d *download) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keep := d.received.Load() > 0 && !errors.Is(d.err, errMismatch) && len(s.keptDownloads) < maxKeptDownloads
	if keep {
		s.keptDownloads[d] = time.Now()
	}
	return keep
}

// resumeLocked gives a new download the file of a kept one, if there is one. Their access keys must be equal, because the finished
// layer gets the keys of d.
func (s *Store) resumeLocked(d *download) {
	for kept := range s.keptDownloads {
		if kept.key == d.key && slices.Equal(kept.keys, d.keys) {
			delete(s.keptDownloads, kept)
			d.file = kept.file
			d.received.Store(kept.received.Load())
			return
		}
	}
}

// dropKept deletes the layers and downloads that have been kept for at least the given time, and reports whether there were any.
func (s *Store) dropKept(age time.Duration) bool {
	var layers []*layer
	var downloads []*download
	s.mu.Lock()
	for l, since := range s.keptLayers {
		if time.Since(since) >= age {
			delete(s.keptLayers, l)
			layers = append(layers, l)
		}
	}
	for d, since := range s.keptDownloads {
		if time.Since(since) >= age {
			delete(s.keptDownloads, d)
			downloads = append(downloads, d)
		}
	}
	s.mu.Unlock()
	s.release(layers)
	for _, d := range downloads {
		d.file.Close()
	}
	return len(layers)+len(downloads) > 0
}
