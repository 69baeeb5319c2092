package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/registry"
	"github.com/musterhq/muster/agent/image/unpack"
)

// progressInterval is the time between progress reports during a download.
const progressInterval = 250 * time.Millisecond

// Pull implements container.Images. The progress callback runs on the caller's goroutine, and is
// called only if layers must be downloaded. Error messages do not include the image's name.
func (s *Store) Pull(
	ctx context.Context, name string, auth []container.DockerConfig, progress func(container.PullProgress),
) (img container.Image, err error) {
	ref, err := registry.ParseReference(name)
	if err != nil {
		return img, err
	}
	err = s.withSpace(func(dryRun *room) error {
		return s.registry.Try(ctx, ref, auth, func(session *registry.Session, version string) (err error) {
			p := &pull{store: s, ref: ref, session: session, progress: progress, keys: access{everyone}}
			if session.SecretID != "" {
				p.keys = access{session.SecretID, ref.Repository()}
			}
			img, err = p.run(ctx, version, dryRun)
			return err
		})
	})
	img.HighOwner = s.highOwner(ctx, img.ID)
	return img, err
}

// pull is an attempt to pull an image from one server with one credential.
type pull struct {
	store    *Store
	ref      registry.Reference
	session  *registry.Session
	progress func(container.PullProgress)
	// keys contains the ID of the pull secret and the repository's name, or "*" (everyone) if the
	// pull uses no pull secret. These keys are added to layer.Access of each downloaded layer. A
	// later pull may reuse the layer if it has one of the keys.
	keys access

	meta *metadata
	// downloads has one entry per layer. An entry is nil if the layer needs no download or has
	// already been unpacked.
	downloads []*download
	queue     downloadQueue
	// finished is the pull's progress, counting only the layers that are already unpacked.
	finished container.PullProgress
	// interrupted is true if a download has failed for a reason other than wrong content or a full
	// disk. The store then keeps the pull's layers and downloads, so that the next pull can
	// continue.
	interrupted bool
}

func (p *pull) run(ctx context.Context, version string, dryRun *room) (_ container.Image, err error) {
	s := p.store
	if img, err := s.find(p.ref, p.keys); err == nil && len(img.Digests) > 0 {
		digest, err := p.session.Resolve(ctx, version)
		if err != nil {
			return container.Image{}, err
		}
		if img.Digests[0] == p.ref.Repository()+"@"+digest {
			return img, nil
		}
	}
	name := naming{ref: p.ref, key: cmp.Or(p.session.SecretID, everyone)}
	if p.meta, name.digest, err = (&resolver{source: p.session}).resolve(ctx, version); err != nil {
		return container.Image{}, err
	}
	layers := s.retainChain(p.meta.diffIDs)
	s.release(s.takeKept(layers))
	defer func() {
		if p.interrupted {
			s.keepLayers(layers)
		}
		s.release(layers)
	}()
	if dryRun != nil {
		return container.Image{}, p.simulate(ctx, layers, dryRun)
	}
	missing := p.startDownloads(layers)
	defer func() {
		// Cancel in reverse order. Otherwise each cancellation would let the next queued download
		// start.
		for _, d := range slices.Backward(p.downloads) {
			s.leaveDownload(d, p.interrupted)
		}
	}()
	for _, i := range missing {
		p.report()
		if err := p.fetchTop(ctx, layers[:i+1]); err != nil {
			return container.Image{}, fmt.Errorf("layer %d of %d: %w", i+1, len(layers), err)
		}
		s.leaveDownload(p.downloads[i], false)
		p.downloads[i] = nil
		p.finished.Layers++
		p.finished.Bytes += p.meta.blobs[i].Size
	}
	p.report()
	return s.commit(ctx, p.meta, layers, name)
}

// simulate is the dry run of a pull. It fails with ENOSPC if the pull needs more disk space than r
// describes. A manifest does not list the unpacked sizes of the layers, so simulate downloads the
// layers and measures them without storing them. It assumes the worst case for disk space: all
// compressed layers are on disk before the first layer is unpacked.
func (p *pull) simulate(ctx context.Context, layers []*layer, r *room) error {
	var missing []v1.Descriptor
	for i, blob := range p.meta.blobs {
		stays := p.store.canReuse(layers[i], p.heldKeys()) && !r.freed[layers[i]]
		if !stays && blob.Size > 0 {
			missing = append(missing, blob)
			r.FreeBytes -= blob.Size
		}
	}
	for _, blob := range missing {
		body := p.session.BlobFrom(ctx, blob.Digest.String(), 0, blob.Size)
		err := unpack.Simulate(body, &r.Space)
		body.Close()
		if err != nil {
			return err
		}
		r.FreeBytes += blob.Size
	}
	return nil
}

// heldKeys returns the keys that are compared with layer.Access to decide whether this pull may
// reuse a stored layer. They include the repository's name, because the registry has just granted
// this pull access to that repository.
func (p *pull) heldKeys() access { return append(access{p.ref.Repository()}, p.keys...) }

// startDownloads starts a download for each missing layer, or shares a download that is already
// running. It returns the indexes of the missing layers.
func (p *pull) startDownloads(layers []*layer) (missing []int) {
	p.store.mu.Lock()
	defer p.store.mu.Unlock()
	p.downloads = make([]*download, len(layers))
	p.queue = newDownloadQueue()
	for i, blob := range p.meta.blobs {
		if layers[i].Access.allows(p.heldKeys()) {
			continue
		}
		missing = append(missing, i)
		p.finished.TotalLayers++
		p.finished.TotalBytes += blob.Size
		if blob.Size > 0 {
			p.downloads[i] = p.joinDownloadLocked(blob)
		}
	}
	return missing
}

// fetchTop waits until the last of the given layers has been downloaded, and then unpacks that
// layer.
func (p *pull) fetchTop(ctx context.Context, chain []*layer) error {
	s := p.store
	i := len(chain) - 1
	blob := p.meta.blobs[i]
	diffID := p.meta.diffIDs[i]
	if blob.Size == 0 {
		return s.unpackTop(ctx, chain, unpack.Blob{}, diffID, p.keys)
	}
	ticker := time.Tick(progressInterval)
	for {
		d := p.downloads[i]
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker:
			p.report()
		case <-d.done:
			if d.err == nil {
				p.report()
				return s.unpackTop(ctx, chain, unpack.Blob{File: d.file, Size: blob.Size}, diffID, d.keys)
			}
			if d.session.Equal(p.session) {
				p.interrupted = !errors.Is(d.err, errMismatch) && !errors.Is(d.err, syscall.ENOSPC)
				return d.err
			}
			// Another pull started the failed download, and used a different server, repository or
			// credential. Retry with this pull's own settings.
			s.mu.Lock()
			p.downloads[i] = p.joinDownloadLocked(blob)
			s.mu.Unlock()
			s.leaveDownload(d, false)
		}
	}
}

func (p *pull) report() {
	if p.progress == nil || p.finished.TotalLayers == 0 {
		return
	}
	now := p.finished
	for _, d := range p.downloads {
		if d != nil {
			now.Bytes += min(d.received.Load(), d.key.size)
		}
	}
	p.progress(now)
}
