package runner

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// Limits for the probe attempts and log lines that explain why a container ended.
const (
	// keptAttempts is the number of recent probe attempts that are examined to explain why a
	// container was killed.
	keptAttempts = 32
	// logLines limits the number of log lines that are shown for a terminated container. logBytes
	// limits their total size.
	logLines = 5
	logBytes = 4 << 10
)

// addDetailsLocked looks up details that explain why a container ended: its recent probe attempts
// or its memory use. It passes them to the pod's state machine, and then saves the pod's state.
func (r *Runner) addDetailsLocked(pe *podEntry, requests []pod.DetailRequest) {
	for _, a := range requests {
		switch {
		case a.Probe == 0 && r.deps.Memory != nil:
			memory, at := r.deps.Memory(pe.ref.UID, a.Container)
			pe.machine.AddDetails(a, nil, memory, at)
		case a.Probe != 0 && r.deps.Attempts != nil:
			all := r.deps.Attempts(spec.ProbeID{PodUID: pe.ref.UID, Container: a.Container, Kind: a.Probe}, keptAttempts)
			pe.machine.AddDetails(a, slices.DeleteFunc(all, func(at spec.Attempt) bool { return at.Instance != a.Instance }), 0, time.Time{})
		}
	}
	if len(requests) > 0 {
		r.saveLocked(pe)
	}
}

// ContainerHistory returns the termination records of the named container, or of all containers in
// spec order if name is empty.
// Each history includes the last log lines of the most recently terminated instance. It returns
// ErrNotFound if the pod or container is not on this node.
func (r *Runner) ContainerHistory(ctx context.Context, uid, name string) ([]spec.ContainerHistory, error) {
	r.mu.Lock()
	pe, err := r.newestLocked(uid)
	var all []spec.ContainerHistory
	if err == nil && pe.machine != nil {
		now := time.Now()
		for _, sc := range pe.pod.Spec.AllContainers() {
			if e := pe.machine.History(now, sc.Name); e != nil && (name == "" || name == sc.Name) {
				all = append(all, *e)
			}
		}
	}
	r.mu.Unlock()
	if err == nil && name != "" && len(all) == 0 {
		err = fmt.Errorf("container %s of pod %s: %w", name, uid, ErrNotFound)
	}
	for i := range all {
		if n := len(all[i].Terminations); n > 0 && all[i].Terminations[n-1].ID != "" {
			all[i].Log = r.lastLines(ctx, container.ContainerID(all[i].Terminations[n-1].ID))
		}
	}
	return all, err
}

// lastLines returns the end of an instance's log, or nil if the log is gone.
func (r *Runner) lastLines(ctx context.Context, id container.ContainerID) []byte {
	var end tailWriter
	if err := r.deps.Runtime.Logs(ctx, id, container.LogOptions{Tail: logLines}, &end); err != nil {
		return nil
	}
	return bytes.ToValidUTF8(end.kept, []byte("\uFFFD"))
}

// tailWriter keeps only the last logBytes bytes written.
type tailWriter struct{ kept []byte }

func (w *tailWriter) Write(p []byte) (int, error) {
	w.kept = append(w.kept, p[max(0, len(p)-logBytes):]...)
	w.kept = w.kept[max(0, len(w.kept)-logBytes):]
	return len(p), nil
}
