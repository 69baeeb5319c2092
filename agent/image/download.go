package image

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"sync/atomic"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
	"github.com/musterhq/muster/internal/wake"
)

// parallelDownloads limits the downloads that one pull runs at a time, like containerd's default.
const parallelDownloads = 3

// downloadKey identifies a download that several pulls can share. It includes the registry, so that
// a slow registry can't delay pulls from other registries.
type downloadKey struct {
	host   string
	digest v1.Hash
	size   int64
}

// download is the transfer of one blob. All pulls that need the blob share the download. When the
// last of these pulls calls leaveDownload, that call cancels the download and waits for its
// goroutine to exit.
type download struct {
	key downloadKey
	// session is the registry connection of the pull that started the download.
	session *registry.Session
	// keys contains the pull secret's ID and the repository of the pull that started the download,
	// or "*" if that pull used no pull secret.
	// Another pull may share the download only if this list allows it (see the type access).
	keys   access
	cancel context.CancelFunc
	// received is the number of bytes in file.
	received atomic.Int64
	// pulls counts the pulls that use the download. It is guarded by Store.mu.
	pulls int

	// done is closed when the download has ended. After that, download.file and download.err do not
	// change.
	done chan struct{}
	file *os.File
	err  error
}

func (d *download) failed() bool {
	select {
	case <-d.done:
		return d.err != nil
	default:
		return false
	}
}

// Write counts received bytes.
func (d *download) Write(p []byte) (int, error) {
	d.received.Add(int64(len(p)))
	return len(p), nil
}

// joinDownloadLocked returns a download of the blob. It reuses the download of another pull if p
// has permission to read that data. Otherwise, it starts a new download. The caller must call
// leaveDownload afterwards.
func (p *pull) joinDownloadLocked(blob v1.Descriptor) *download {
	s := p.store
	key := downloadKey{p.ref.Host, blob.Digest, blob.Size}
	for _, d := range s.downloads[key] {
		if d.keys.allows(p.heldKeys()) && !d.failed() {
			d.pulls++
			return d
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	d := &download{key: key, session: p.session, keys: p.keys, cancel: cancel, pulls: 1, done: make(chan struct{})}
	s.downloads[key] = append(s.downloads[key], d)
	s.resumeLocked(d)
	p.queue.add(ctx, func() {
		defer close(d.done)
		resumed := d.file != nil
		if !resumed {
			d.file, d.err = s.tempFile()
			if d.err != nil {
				return
			}
		}
		d.err = d.fetch(ctx, s.layersDir, blob)
		if resumed && errors.Is(d.err, errMismatch) {
			// This download continued a partial file from an earlier pull. That part may have come
			// from another server, and may be the cause of the wrong digest or size. Download the
			// whole blob again.
			d.received.Store(0)
			d.err = d.fetch(ctx, s.layersDir, blob)
		}
	})
	return d
}

// fetch downloads the part of the blob that d.file lacks, and verifies the whole blob.
func (d *download) fetch(ctx context.Context, dir string, blob v1.Descriptor) error {
	start := d.received.Load()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := unpack.CheckSpace(dir, blob.Size-start); err != nil {
		return err
	}
	body := d.session.BlobFrom(ctx, blob.Digest.String(), start, blob.Size)
	defer body.Close()
	rest := io.TeeReader(body, io.MultiWriter(&unpack.SpaceGuard{Dir: dir}, io.NewOffsetWriter(d.file, start), d))
	return verify(io.MultiReader(io.NewSectionReader(d.file, 0, start), rest), blob)
}

// leaveDownload records that one image pull no longer needs d, which may be nil. It cancels the
// download if no other pull needs it.
// If keep is true, the store keeps the received bytes, so that a later pull can resume the
// download.
func (s *Store) leaveDownload(d *download, keep bool) {
	if d == nil {
		return
	}
	s.mu.Lock()
	d.pulls--
	if d.pulls > 0 {
		s.mu.Unlock()
		return
	}
	s.downloads[d.key] = slices.DeleteFunc(s.downloads[d.key], func(other *download) bool { return other == d })
	if len(s.downloads[d.key]) == 0 {
		delete(s.downloads, d.key)
	}
	s.mu.Unlock()
	d.cancel()
	<-d.done
	if d.file == nil {
		return
	}
	kept := keep && s.keepDownload(d)
	if !kept {
		d.file.Close()
	}
}

// downloadQueue starts the downloads of a pull in layer order, because the layers must be unpacked
// in that order.
type downloadQueue struct {
	slots chan struct{}
	// lastStarted is closed when the most recently queued download has started.
	lastStarted chan struct{}
}

func newDownloadQueue() downloadQueue {
	q := downloadQueue{slots: make(chan struct{}, parallelDownloads), lastStarted: make(chan struct{})}
	close(q.lastStarted)
	return q
}

// add queues a download, which the callback performs in a new goroutine. Downloads start in order,
// with at most parallelDownloads at a time. If ctx ends while the download is queued, the callback
// is called immediately.
func (q *downloadQueue) add(ctx context.Context, run func()) {
	previous := q.lastStarted
	started := make(chan struct{})
	q.lastStarted = started
	go func() {
		wake.Wait(ctx, previous)
		select {
		case q.slots <- struct{}{}:
			defer func() { <-q.slots }()
		case <-ctx.Done():
		}
		close(started)
		run()
	}()
}
