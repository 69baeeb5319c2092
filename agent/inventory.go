package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// inventoryPause is the minimum time between two updates of the list of stored images, except
	// for imports. Changes within that time are reported together, because each report causes a
	// write to etcd.
	inventoryPause = 250 * time.Millisecond
	// inventoryInterval is how often the list is updated while it has images or failed pulls. The
	// store does not announce that an image is now kept for a failover, or that space was freed.
	inventoryInterval = 5 * time.Second
	// noSpaceTime is how long the node reports that it has no space for an image, after a pull
	// failed on a full disk.
	noSpaceTime = 5 * time.Minute
	// freedEnough applies after a pull has failed on a full disk. When this many bytes have been
	// freed, the node stops reporting that it has no space for the image.
	freedEnough = 2 * minFree
)

// inventory tracks which images a node has stored and which did not fit on its disk. It is safe for
// concurrent use.
type inventory struct {
	// free returns the number of free bytes on the image store's file system.
	free  func() uint64
	event func(warning bool, reason, message string)
	// changed is notified when the result of report() changes.
	changed chan struct{}
	// pullFailed wakes the method run when noSpace gets an entry.
	pullFailed chan struct{}
	// refreshing serializes the calls of refresh, so that an older list never replaces a newer one.
	refreshing sync.Mutex

	mu      sync.Mutex
	stored  []spec.NodeImage
	noSpace []failedPull // oldest first
}

// failedPull is a pull that ran out of disk space. It records how many bytes were free after the
// pull's files were deleted.
type failedPull struct {
	image string
	at    time.Time
	free  uint64
}

// report returns the values for NodeInfo.StoredImages and NodeInfo.NoSpaceFor.
func (v *inventory) report() (stored []spec.NodeImage, noSpaceFor []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, f := range v.noSpace {
		noSpaceFor = append(noSpaceFor, f.image)
	}
	return v.stored, noSpaceFor
}

// pulled records the result of a pull.
func (v *inventory) pulled(ref string, err error) {
	full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	if err != nil && !full {
		return
	}
	image := spec.NormalizeImage(ref)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.forgetLocked(func(f failedPull) bool { return f.image == image })
	if full {
		v.noSpace = append(v.noSpace, failedPull{image, time.Now(), v.free()})
		v.noSpace = v.noSpace[max(0, len(v.noSpace)-spec.MaxNoSpaceFor):]
		v.event(true, "NoSpaceForImage", fmt.Sprintf("The disk is too full for image %q, so its pods go to other nodes: %v", ref, err))
		wake.Notify(v.changed)
		wake.Notify(v.pullFailed)
	}
}

func (v *inventory) forgetLocked(match func(failedPull) bool) {
	before := len(v.noSpace)
	v.noSpace = slices.DeleteFunc(v.noSpace, match)
	if len(v.noSpace) < before {
		wake.Notify(v.changed)
	}
}

// run keeps the inventory up to date until ctx ends. The callback onStandby reports whether an
// image is kept for pods that may fail over to this node.
func (v *inventory) run(ctx context.Context, store container.Images, onStandby func(name string) bool) error {
	for {
		if !wake.Sleep(ctx, inventoryPause) {
			return nil
		}
		var due <-chan time.Time
		if stored, noSpaceFor := v.report(); len(stored)+len(noSpaceFor) > 0 {
			due = time.After(inventoryInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-store.Changes():
		case <-v.pullFailed:
		case <-due:
		}
		v.refresh(ctx, store, onStandby)
	}
}

func (v *inventory) refresh(ctx context.Context, store container.Images, onStandby func(name string) bool) {
	v.refreshing.Lock()
	defer v.refreshing.Unlock()
	images, err := store.List(ctx)
	stored := reportedImages(images, onStandby)
	v.mu.Lock()
	defer v.mu.Unlock()
	if err == nil && !reflect.DeepEqual(stored, v.stored) {
		v.stored = stored
		wake.Notify(v.changed)
	}
	v.forgetLocked(func(f failedPull) bool { return time.Since(f.at) >= noSpaceTime || v.free() >= f.free+freedEnough })
}

// reportedImages selects the images to list in NodeInfo. It first takes the images that pods need,
// then the imported ones, and then the largest others. It ignores when images were last used, so
// that the list of an idle node does not change.
func reportedImages(images []container.Image, onStandby func(name string) bool) (reported []spec.NodeImage) {
	slices.SortFunc(images, func(a, b container.Image) int {
		return cmp.Or(cmp.Compare(b.SizeBytes, a.SizeBytes), cmp.Compare(a.ID, b.ID))
	})
	var needed, imported, others []spec.NodeImage
	for _, image := range images {
		entry := spec.NodeImage{Names: slices.Concat(image.Digests, image.Tags), ImportedNames: image.ImportedNames, SizeBytes: image.SizeBytes}
		switch {
		case image.InUse || slices.ContainsFunc(entry.Names, onStandby):
			needed = append(needed, entry)
		case len(image.ImportedNames) > 0:
			imported = append(imported, entry)
		default:
			others = append(others, entry)
		}
	}
	left := spec.MaxNodeImageBytes
	for _, entry := range slices.Concat(needed, imported, others) {
		size := 0
		for _, name := range slices.Concat(entry.Names, entry.ImportedNames) {
			size += len(name)
		}
		if size > 0 && size <= left && len(reported) < spec.MaxNodeImages {
			reported = append(reported, entry)
			left -= size
		}
	}
	slices.SortFunc(reported, func(a, b spec.NodeImage) int { return slices.Compare(a.Names, b.Names) })
	return reported
}

// freeImageBytes returns the free space on the image store's file system, or 0 if it is unknown.
func (a *Agent) freeImageBytes() uint64 {
	space, _ := datadir.SpaceOf(a.path("images"))
	return uint64(space.FreeBytes)
}
