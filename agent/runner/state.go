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
	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/spec"
)

// maxStateBytes bounds one pod's file, in bytes.
const maxStateBytes = 2 << 20

// stateVersion is the version of the files' format.
const stateVersion = 1

// record is what is kept on disk of one binding.
type record struct {
	Version int
	Ref     container.PodRef
	Pod     *spec.Pod
	Class   spec.FailoverClass
	// Stop asks to stop it, Removed to forget it then.
	Stop, Removed bool
	StopReason    string
	Restarts      map[string]int32
	Failover      bool           `json:",omitempty"`
	ServiceLinks  []string       `json:",omitempty"`
	Limiter       *limiterRecord `json:"Guard,omitempty"`
	Checkpoint    pod.Checkpoint `json:"Memory"`
}

// validUID is what a uid must look like to name a file.
var validUID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,63}$`)

func (r *Runner) statePath(ref container.PodRef) string {
	return filepath.Join(r.cfg.StateDir, ref.UID+"."+strconv.FormatInt(ref.Epoch, 10)+".json")
}

// write stores a record whole or not at all. It syncs records whose loss in a power failure could run a pod again.
func (r *Runner) write(rec *record) error {
	durable := rec.Checkpoint.Stopped || rec.Checkpoint.Status.Phase.Final() || rec.Pod.Spec.RestartPolicy == spec.RestartNever
	data, err := json.Marshal(rec)
	if err != nil {
		return err
	}
	if len(data) > maxStateBytes { // what probes have said must not keep a state from being kept
		rec.Checkpoint.DropAttempts()
		if data, err = json.Marshal(rec); err != nil {
			return err
		}
	}
	if len(data) > maxStateBytes {
		return fmt.Errorf("%d bytes are too many", len(data))
	}
	return atomicfile.Rewrite(r.statePath(rec.Ref), data, 0o600, durable)
}

// load takes up what is on disk. A damaged file is logged, put aside, and counts as none.
func (r *Runner) load() error {
	if err := os.MkdirAll(r.cfg.StateDir, 0o700); err != nil {
		return fmt.Errorf("make pod state directory: %w", err)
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
		rec, err := r.read(path)
		if err == nil && len(r.pods) >= maxEntries {
			err = fmt.Errorf("more than %d pods", maxEntries)
		}
		if err != nil {
			r.deps.Log.Error("state of a pod is damaged: put aside", "path", path, "err", err)
			if err := os.Rename(path, path+".damaged"); err != nil {
				r.deps.Log.Error("damaged state of a pod stays", "path", path, "err", err)
			}
			continue
		}
		pe := r.addEntry(rec.Ref, rec.Pod, rec.Class)
		pe.stop, pe.stopReason, pe.removed, pe.restarts = rec.Stop, rec.StopReason, rec.Removed, rec.Restarts
		pe.machine = pod.New(rec.Pod, &rec.Checkpoint, rec.Restarts, rec.Class != spec.Fenced)
		pe.failover, pe.links = rec.Failover, rec.ServiceLinks
		pe.limiter.restore(rec.Limiter)
		pe.status, pe.stopped, pe.durable = rec.Checkpoint.Status, rec.Checkpoint.Stopped, rec.Checkpoint.Stopped
		if pe.fenced = rec.Checkpoint.Fenced; pe.fenced {
			r.deps.Log.Info("pod waits to be assigned again", "pod", rec.Pod.Key().String(), "epoch", rec.Ref.Epoch)
		}
	}
	for _, pe := range r.pods { // the agent before this one may have ended between writing this and doing so
		if pe.stopped || pe.status.Phase.Final() {
			r.releaseAddressLocked(pe)
		}
	}
	return nil
}

func (r *Runner) read(path string) (*record, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxStateBytes {
		return nil, fmt.Errorf("%d bytes are too many", info.Size())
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
		return nil, fmt.Errorf("version %d is not known", rec.Version)
	case rec.Pod == nil || len(rec.Pod.Spec.Containers) == 0 || !validUID.MatchString(rec.Ref.UID):
		return nil, errors.New("names no pod")
	case r.statePath(rec.Ref) != path:
		return nil, errors.New("is another pod's")
	}
	return &rec, nil
}

// saveLocked writes the pod's record in the background. While one write is under way the next is only noted.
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
			if r.pods[pe.ref] != pe { // forgotten meanwhile
				break
			}
			rec, saved := pe.record(), pe.saved
			pe.dirty, pe.saved = false, nil
			r.mu.Unlock()
			err := r.write(&rec)
			if saved != nil {
				saved <- err
			}
			erased := err != nil && rec.Checkpoint.Stopped && !rec.Checkpoint.Status.Started() && r.erase(pe.ref)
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

// save writes the pod's record and waits for the result. Only one call for a pod may be in flight.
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

// erase removes the record of a pod that never ran and has been stopped, and reports whether there is none. On a full disk that is as good as a new
// record: without one no agent starts the pod by itself, and the coordinator asks for its stop until the binding has ended.
func (r *Runner) erase(ref container.PodRef) bool {
	_ = atomicfile.Remove(r.statePath(ref)) // on a read-only disk it fails, though there may be none
	_, err := os.Lstat(r.statePath(ref))
	return errors.Is(err, fs.ErrNotExist)
}

func (pe *podEntry) record() record {
	return record{Version: stateVersion, Ref: pe.ref, Pod: pe.pod, Class: pe.class, Stop: pe.stop, Removed: pe.removed,
		StopReason: pe.stopReason, Restarts: pe.restarts, Failover: pe.failover, ServiceLinks: pe.links,
		Limiter: pe.limiter.record(), Checkpoint: pe.machine.Checkpoint()}
}

// writeDoneLocked takes in how a write ended. What must be durable before it is said is said from here.
func (r *Runner) writeDoneLocked(pe *podEntry, rec *record, err error) {
	if err != nil {
		pe.dirty, pe.saveAfter = true, time.Now().Add(retryInterval)
		if !r.diskFailed {
			r.diskFailed = true
			r.deps.Log.Error("pod state not written: final states are held back until it is", "path", r.cfg.StateDir, "err", err)
		}
		return
	}
	if r.diskFailed {
		r.diskFailed = false
		r.deps.Log.Info("pod state written again", "path", r.cfg.StateDir)
	}
	r.durableLocked(pe, rec)
}

// durableLocked says what may be said once a record is safe.
func (r *Runner) durableLocked(pe *podEntry, rec *record) {
	if rec.Checkpoint.Status.Phase.Final() {
		r.releaseAddressLocked(pe) // its sandbox stays, for the logs, but nothing runs in it any more
	}
	if rec.Checkpoint.Stopped && !pe.durable {
		pe.durable = true
		r.releaseLocked(pe)
		r.queueStatusLocked(pe)
		if pe.removed {
			r.forgetLocked(pe)
		}
	}
}

// unlinkLocked takes away the file of a pod that is forgotten.
func (r *Runner) unlinkLocked(pe *podEntry) {
	if pe.saving || r.pods[pe.ref] != nil {
		return // the writer does it, or it is another's by now
	}
	if err := atomicfile.Remove(r.statePath(pe.ref)); err != nil {
		r.deps.Log.Error("state of a forgotten pod stays", "path", r.statePath(pe.ref), "err", err)
	}
}
