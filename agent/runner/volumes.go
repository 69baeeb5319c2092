package runner

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Configure updates ConfigMaps and Secrets without blocking. Volumes are refreshed in the
// background. Environment variables change at the next start of a container.
func (r *Runner) Configure(c podconfig.ConfigUpdate) {
	r.builder.Configure(c)
	wake.Notify(r.volumesChanged)
}

// writeVolume writes the files of a volume if they have changed since the last write.
func (r *Runner) writeVolume(ctx context.Context, pe *podEntry, p *spec.Pod, v *spec.Volume) error {
	files, err := r.builder.Files(p, v.Files)
	if err != nil {
		return fmt.Errorf("volume %q: %w", v.Name, misconfigured{err})
	}
	r.mu.Lock()
	now := volumeVersion{sandbox: pe.seen.CreatedAt.UnixNano(), sum: sumOf(files)}
	was := pe.written[v.Name]
	r.mu.Unlock()
	if was == now {
		return nil
	}
	if err := r.deps.Runtime.WriteFiles(ctx, pe.ref, v.Name, files); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	pe.written[v.Name] = now
	return nil
}

// volumeVersion identifies the content that was last written to a volume.
type volumeVersion struct {
	// sandbox is the creation time of the sandbox. A new sandbox starts with empty volumes, which
	// must be written again.
	sandbox int64
	sum     [sha256.Size]byte
}

func sumOf(files []container.File) [sha256.Size]byte {
	hash := sha256.New()
	for _, f := range files {
		hash.Write(fmt.Appendf(nil, "%q %v %d\n", f.Path, f.Mode, len(f.Data)))
		hash.Write(f.Data)
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

// volumeLoop keeps the files of ConfigMap, Secret, downward API and projected volumes up to date,
// until ctx ends. It rewrites the volumes of running pods whenever their sources change.
func (r *Runner) volumeLoop(ctx context.Context) {
	for {
		if !wake.Wait(ctx, r.volumesChanged) {
			return
		}
		type volumeOf struct {
			pe *podEntry
			p  *spec.Pod
			v  *spec.Volume
		}
		var all []volumeOf
		r.mu.Lock()
		for _, pe := range r.pods {
			if !pe.active() {
				continue
			}
			for i := range pe.pod.Spec.Volumes {
				if v := &pe.pod.Spec.Volumes[i]; v.Files != nil {
					all = append(all, volumeOf{pe, pe.pod, v})
				}
			}
		}
		r.mu.Unlock()
		for _, x := range all {
			err := r.writeVolume(ctx, x.pe, x.p, x.v)
			if err == nil || ctx.Err() != nil || errors.Is(err, container.ErrNotFound) || errors.Is(err, podconfig.ErrConfigsUnknown) {
				continue
			}
			// The update has failed, so the volume keeps its old files. Warn the user with an
			// event.
			r.wg.Go(func() { r.warnOfFailedMount(ctx, x.pe, err) })
		}
	}
}

// mountWarningDelay is how long to wait before warning that a volume cannot be updated. The delay
// avoids a false warning during "muster delete -f", which may delete a ConfigMap just before the
// pods that use it.
const mountWarningDelay = 2 * time.Second

// warnOfFailedMount records FailedMount after mountWarningDelay, unless the pod is terminating by
// then.
func (r *Runner) warnOfFailedMount(ctx context.Context, pe *podEntry, err error) {
	if !wake.Sleep(ctx, mountWarningDelay) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !pe.stop && !pe.removed && !pe.pod.Deleting() {
		r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: "FailedMount", Message: "MountVolume.SetUp failed for " + err.Error()})
	}
}

// pruneLocked deletes the volumes and logs of the pods that have left this node. The parameter
// retained lists the pods that have no sandbox any more, but still have data on the disk. Only this
// function and an eviction delete a pod's data. So without an eviction, the data survives for as
// long as the pod is assigned to this node.
func (r *Runner) pruneLocked(retained []container.PodRef) {
	if !r.mayPrune || r.pruning || len(retained) == 0 {
		return
	}
	restored := map[string]bool{}
	for _, pe := range r.pods {
		restored[pe.ref.UID] = restored[pe.ref.UID] || pe.restored
	}
	left := slices.DeleteFunc(retained, func(ref container.PodRef) bool { return r.pods[ref] != nil || restored[ref.UID] })
	r.pruning = true
	r.wg.Go(func() {
		for _, ref := range left {
			if err := r.deps.Runtime.RemovePod(r.ctx, ref); err != nil && r.ctx.Err() == nil {
				r.deps.Log.Warn("cannot delete the data of a pod that has left", "pod_uid", ref.UID, "epoch", ref.Epoch, "err", err)
			}
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.pruning = false
	})
}
