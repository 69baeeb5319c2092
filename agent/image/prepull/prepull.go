// Package prepull pulls the images of pods that may move to this node, so that a failover does not
// wait for a registry. The coordinator chooses the images.
package prepull

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// touchEvery is how often the Puller looks up each of its images in the store. A lookup updates
	// the image's last-used time, so garbage collection does not delete the image.
	touchEvery = time.Minute
	// The pause after a failed pull starts at minBackoff, and doubles up to maxBackoff.
	minBackoff, maxBackoff = 10 * time.Second, 5 * time.Minute
)

// Image is an image to keep on the node.
type Image struct {
	// Name is the full image reference, including the registry.
	Name string
	// ImageID is the ID or digest of the image that the pod runs on its current node. It is
	// optional. If this node has a different image under the same name, the Puller pulls that name
	// again. After one successful pull, it accepts the image even if the ID still differs.
	ImageID string
	// Auth has the pod's pull secrets. They are kept in memory only.
	Auth []container.DockerConfig
}

// Store is the part of container.Images that a Puller uses.
type Store interface {
	Find(ctx context.Context, ref string, auth []container.DockerConfig) (container.Image, error)
	Pull(ctx context.Context, ref string, auth []container.DockerConfig, progress func(container.PullProgress)) (container.Image, error)
}

// Puller pulls images, one at a time. It is safe for concurrent use.
type Puller struct {
	store   Store
	event   func(warning bool, reason, message string)
	log     *slog.Logger
	changed chan struct{}

	mu      sync.Mutex
	entries []*entry
}

// entry is an Image together with the state of its pulls. Only Run accesses that state.
type entry struct {
	Image
	due     time.Time
	backoff time.Duration
	pulled  bool
}

// New returns a Puller with an empty list of images. The Puller records node events through the
// given callback, which must not block.
func New(store Store, event func(warning bool, reason, message string), log *slog.Logger) *Puller {
	return &Puller{store: store, event: event, log: log, changed: make(chan struct{}, 1)}
}

// Set replaces the list of images. It does not block, and does not cancel a pull that is in
// progress. If an image was already in the list and its pull has failed, it keeps its retry delay.
func (p *Puller) Set(images []Image) {
	p.mu.Lock()
	defer p.mu.Unlock()
	entries := make([]*entry, len(images))
	for i, image := range images {
		entries[i] = &entry{Image: image}
		if j := slices.IndexFunc(p.entries, func(e *entry) bool { return reflect.DeepEqual(e.Image, image) }); j >= 0 {
			entries[i] = p.entries[j]
		}
	}
	p.entries = entries
	wake.Notify(p.changed)
}

// Keeps reports whether the given full image reference is in the list that was passed to Set.
func (p *Puller) Keeps(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.entries, func(e *entry) bool { return e.Name == name })
}

// Run pulls until ctx ends.
func (p *Puller) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		var due <-chan time.Time
		e := p.next()
		if e != nil {
			due = time.After(time.Until(e.due))
		}
		select {
		case <-ctx.Done():
		case <-p.changed:
		case <-due:
			pause := p.ensure(ctx, e)
			e.due = time.Now().Add(pause)
		}
	}
	return nil
}

// next returns the image with the earliest due time, or nil if there are no images.
func (p *Puller) next() *entry {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.entries) == 0 {
		return nil
	}
	return slices.MinFunc(p.entries, func(a, b *entry) int { return a.due.Compare(b.due) })
}

// ensure pulls an image unless it is stored, and returns the time until the next check.
func (p *Puller) ensure(ctx context.Context, e *entry) time.Duration {
	stored, err := p.store.Find(ctx, e.Name, e.Auth)
	isWantedImage := e.ImageID == "" || e.ImageID == stored.ID || slices.Contains(stored.Digests, e.ImageID)
	if err == nil && (isWantedImage || e.pulled) {
		return touchEvery
	}
	if _, err := p.store.Pull(ctx, e.Name, e.Auth, nil); err != nil {
		if ctx.Err() == nil {
			p.log.Warn("image not pulled ahead", "image", e.Name, "err", err)
			p.event(true, "FailedPullAhead", fmt.Sprintf("Failed to pull image %q for pods that may move here: %v", e.Name, err))
		}
		e.backoff = min(max(2*e.backoff, minBackoff), maxBackoff)
		return e.backoff
	}
	e.pulled = true
	e.backoff = 0
	p.event(false, "PulledAhead", fmt.Sprintf("Pulled image %q for pods that may move here", e.Name))
	return touchEvery
}
