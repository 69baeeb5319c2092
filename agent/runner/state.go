package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// maxStateBytes limits the size of a pod's state file.
const maxStateBytes = 2 << 20

// stateVersion is the format version of state files.
const stateVersion = 2

// record is the content of a pod's state file. Its JSON names must not change, because a newer
// agent reads the file after an upgrade.
type record struct {
	Version      int                   `json:"Version"`
	Ref          container.PodRef      `json:"Ref"`
	Pod          *spec.Pod             `json:"Pod"`
	Class        spec.FailoverClass    `json:"Class"`
	Stop         bool                  `json:"Stop"`
	Removed      bool                  `json:"Removed"`
	StopReason   string                `json:"StopReason"`
	Restarts     map[string]int32      `json:"Restarts"`
	Failover     bool                  `json:"Failover,omitempty"`
	Restored     bool                  `json:"Restored,omitempty"`
	ServiceLinks []string              `json:"ServiceLinks,omitempty"`
	Claims       []spec.AssignedVolume `json:"Claims,omitempty"`
	Limiter      *limiterRecord        `json:"Limiter,omitempty"`
	Checkpoint   pod.Checkpoint        `json:"Checkpoint"`
}

// validUID matches the pod UIDs that are safe to use in a file name.
var validUID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,63}$`)

// stateDir is the directory of the state files. Its methods need no lock, but calls for the same
// pod must not overlap.
type stateDir string

func (d stateDir) path(ref container.PodRef) string {
	return filepath.Join(string(d), ref.UID+"."+strconv.FormatInt(ref.Epoch, 10)+".json")
}

// write replaces the pod's state file atomically. If the pod must not run again, write also calls
// fsync, so that the file survives a power failure.
func (d stateDir) write(rec *record) error {
	durable := rec.Checkpoint.Stopped || rec.Checkpoint.Status.Phase.Final() || rec.Pod.Spec.RestartPolicy == spec.RestartNever
	data, err := json.Marshal(rec)
	if err != nil {
		return err
	}
	if len(data) > maxStateBytes { // drop the probe history, so that the rest can be saved
		rec.Checkpoint.DropAttempts()
		if data, err = json.Marshal(rec); err != nil {
			return err
		}
	}
	if len(data) > maxStateBytes {
		return fmt.Errorf("state is too large: %d bytes", len(data))
	}
	return atomicfile.Rewrite(d.path(rec.Ref), data, 0o600, durable)
}

// load reads all state files. A damaged file is logged, renamed and otherwise ignored.
func (r *Runner) load() error {
	if err := os.MkdirAll(r.cfg.StateDir, 0o700); err != nil {
		return fmt.Errorf("create pod state directory: %w", err)
	}
	entries, err := os.ReadDir(r.cfg.StateDir)
	if err != nil {
		return fmt.Errorf("read pod state: %w", err)
	}
	for _, e := range entries {
		path := filepath.Join(r.cfg.StateDir, e.Name())
		switch {
		case strings.HasSuffix(e.Name(), ".new"):
			os.Remove(path)
			continue
		case !strings.HasSuffix(e.Name(), ".json"):
			continue
		}
		rec, err := r.state.read(path)
		if err == nil && len(r.pods) >= maxEntries {
			err = fmt.Errorf("more than %d pods", maxEntries)
		}
		if err != nil {
			r.deps.Log.Error("pod state file is damaged: renaming it", "path", path, "err", err)
			if err := os.Rename(path, path+".damaged"); err != nil {
				r.deps.Log.Error("cannot rename the damaged pod state file", "path", path, "err", err)
			}
			continue
		}
		pe := r.addEntry(rec.Ref, rec.Pod, rec.Class)
		pe.stop = rec.Stop
		pe.stopReason = rec.StopReason
		pe.removed = rec.Removed
		pe.restarts = rec.Restarts
		pe.machine = pod.New(rec.Pod, &rec.Checkpoint, rec.Restarts, rec.Class != spec.Fenced)
		pe.failover = rec.Failover
		pe.restored = rec.Restored
		pe.serviceLinks = rec.ServiceLinks
		pe.claims = rec.Claims
		pe.limiter.restore(rec.Limiter)
		pe.status = rec.Checkpoint.Status
		pe.stopped = rec.Checkpoint.Stopped
		pe.stopSaved = rec.Checkpoint.Stopped
		pe.leaseExpired = rec.Checkpoint.Fenced
		if pe.leaseExpired {
			r.deps.Log.Info("pod waits to be assigned again", "pod", rec.Pod.Key().String(), "epoch", rec.Ref.Epoch)
		}
	}
	// Release the addresses of pods that have ended. The previous run of the agent may have exited
	// before it released them.
	for _, pe := range r.pods {
		if pe.stopped || pe.status.Phase.Final() {
			r.releaseAddressLocked(pe)
		}
	}
	return nil
}

func (d stateDir) read(path string) (*record, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxStateBytes {
		return nil, fmt.Errorf("state is too large: %d bytes", info.Size())
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var rec record
	if err := json.Unmarshal(data, &rec); err != nil {
		return nil, err
	}
	switch {
	case rec.Version != stateVersion:
		return nil, fmt.Errorf("unknown version %d", rec.Version)
	case rec.Pod == nil || len(rec.Pod.Spec.Containers) == 0 || !validUID.MatchString(rec.Ref.UID):
		return nil, errors.New("no valid pod in the file")
	case d.path(rec.Ref) != path:
		return nil, errors.New("the file name does not match the pod")
	}
	return &rec, nil
}

// saveLocked writes the pod's state file in the background. Calls that arrive during a write are
// merged into one more write.
func (r *Runner) saveLocked(pe *podEntry) {
	if pe.pod == nil {
		return
	}
	pe.dirty = true
	if pe.saving || r.ctx == nil || r.ctx.Err() != nil || time.Now().Before(pe.saveAfter) {
		return
	}
	pe.saving = true
	r.wg.Go(func() {
		r.writeSlots <- struct{}{}
		defer func() { <-r.writeSlots }()
		r.mu.Lock()
		for pe.dirty {
			if r.pods[pe.ref] != pe { // the pod was removed from r.pods
				break
			}
			rec, saved := pe.record(), pe.saved
			pe.dirty = false
			pe.saved = nil
			r.mu.Unlock()
			err := r.state.write(&rec)
			if saved != nil {
				saved <- err
			}
			erased := err != nil && rec.Checkpoint.Stopped && !rec.Checkpoint.Status.Started() && r.state.erase(pe.ref)
			r.mu.Lock()
			r.writeDoneLocked(pe, &rec, err)
			if erased {
				r.durableLocked(pe, &rec)
			}
			if err != nil {
				break
			}
		}
		pe.saving = false
		if r.pods[pe.ref] != pe {
			r.unlinkLocked(pe)
		}
		r.mu.Unlock()
	})
}

// save writes the pod's state file and waits for the result. Calls for the same pod must not
// overlap.
func (r *Runner) save(ctx context.Context, pe *podEntry) error {
	saved := make(chan error, 1)
	r.mu.Lock()
	pe.saved = saved
	r.saveLocked(pe)
	r.mu.Unlock()
	select {
	case err := <-saved:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// erase deletes a pod's state file, and reports whether the file is gone.
//
// It is the fallback when the file cannot be written, as on a full disk. It is used only for a pod
// that was stopped before it ever ran. A restarted agent will not start such a pod, because the
// assignment still says that the pod must stop.
func (d stateDir) erase(ref container.PodRef) bool {
	_ = atomicfile.Remove(d.path(ref)) // ignore the error: on a read-only disk, it occurs even for a missing file
	_, err := os.Lstat(d.path(ref))
	return errors.Is(err, fs.ErrNotExist)
}

func (pe *podEntry) record() record {
	return record{Version: stateVersion, Ref: pe.ref, Pod: pe.pod, Class: pe.class, Stop: pe.stop, Removed: pe.removed,
		StopReason: pe.stopReason, Restarts: pe.restarts, Failover: pe.failover, Restored: pe.restored, ServiceLinks: pe.serviceLinks,
		Claims: pe.claims, Limiter: pe.limiter.record(), Checkpoint: pe.machine.Checkpoint()}
}

// writeDoneLocked handles the result of a state write. After a failure it schedules a retry.
func (r *Runner) writeDoneLocked(pe *podEntry, rec *record, err error) {
	if err != nil {
		pe.dirty = true
		pe.saveAfter = time.Now().Add(retryInterval)
		if !r.diskFailed {
			r.diskFailed = true
			r.deps.Log.Error("cannot write pod state: stopped pods are not reported until it is written", "path", r.cfg.StateDir, "err", err)
		}
		return
	}
	if r.diskFailed {
		r.diskFailed = false
		r.deps.Log.Info("pod state written again", "path", r.cfg.StateDir)
	}
	r.durableLocked(pe, rec)
}

// durableLocked takes the steps that must wait until rec is on disk: releasing resources and
// reporting that the pod has stopped.
func (r *Runner) durableLocked(pe *podEntry, rec *record) {
	if rec.Checkpoint.Status.Phase.Final() {
		r.releaseAddressLocked(pe) // a finished pod is kept only for its logs, and needs no address
	}
	if rec.Checkpoint.Stopped && !pe.stopSaved {
		pe.stopSaved = true
		r.releaseLocked(pe)
		r.queueStatusLocked(pe)
		if pe.removed {
			r.forgetLocked(pe)
		}
	}
}

// unlinkLocked deletes the state file of a pod whose entry has been removed from r.pods.
func (r *Runner) unlinkLocked(pe *podEntry) {
	if pe.saving || r.pods[pe.ref] != nil {
		// If the file is being saved, the writer deletes it afterwards. If the pod was added again,
		// it still needs the file.
		return
	}
	if err := atomicfile.Remove(r.state.path(pe.ref)); err != nil {
		r.deps.Log.Error("cannot delete the state file of a removed pod", "path", r.state.path(pe.ref), "err", err)
	}
}
