package image

import (
	"errors"
	"slices"
	"time"
)

// If a pull is interrupted, the store keeps the unpacked layers and the partial downloads, so that
// the next pull can continue. These layers and downloads are not in the index, so they do not
// survive a restart of the agent.
const (
	// keepFor limits how long the store keeps the layers and downloads of an interrupted pull. The
	// next pull comes much earlier than that: at the latest after a pod's longest back-off plus the
	// longest pause that a registry can demand with Retry-After.
	keepFor = time.Hour
	// maxKeptDownloads limits how many downloads of interrupted pulls the store keeps, because each
	// of them has an open file.
	maxKeptDownloads = 128
)

// keepLayers keeps the unpacked layers of an interrupted pull. It adds a reference to each of them,
// and skips the layers that are not unpacked yet.
func (s *Store) keepLayers(layers []*layer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range layers {
		if _, kept := s.keptLayers[l]; !kept && l.Name != "" {
			s.keptLayers[s.retainLocked(l)] = time.Now()
		}
	}
}

// takeKept removes the given layers from s.keptLayers, the layers that interrupted pulls have left.
// It returns the layers that it found there. Each of them still has a reference, which the caller
// must drop with Store.release.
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

// keepDownload keeps the file of a download that has ended, so that a later pull can resume it. It
// reports whether the file was kept. If not, the caller must close the file.
func (s *Store) keepDownload(d *download) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keep := d.received.Load() > 0 && !errors.Is(d.err, errMismatch) && len(s.keptDownloads) < maxKeptDownloads
	if keep {
		s.keptDownloads[d] = time.Now()
	}
	return keep
}

// resumeLocked lets the new download d continue an interrupted download of the same blob, if the
// store has kept one. It moves the partial file to d. Both downloads must have the same access list
// (download.keys). Otherwise, bytes that were fetched with one credential would become available to
// the users of another, because the finished layer gets the list of d.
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

// dropKept deletes the layers and downloads that interrupted pulls left at least the given time
// ago. It reports whether it found any.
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
