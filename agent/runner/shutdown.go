package runner

import (
	"context"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// reportTimeout limits each wait for the coordinator to acknowledge the pods' statuses during a
	// shutdown.
	reportTimeout = 2 * time.Second
	// drainDelay is the wait after the pods have become unready. It gives all nodes time to stop
	// sending them new connections.
	drainDelay = time.Second
	// moveDelay is the wait after the pods have stopped for the shutdown. During this time, the
	// coordinator can ask the node to give up pods permanently, so that it can move them to other
	// nodes.
	moveDelay = 2 * time.Second
	// removeTimeout is added to the grace period. It gives sidecars time to exit, and the runtime
	// time to remove the sandboxes.
	removeTimeout = 10 * time.Second
	// stopPollInterval is the pause between two tests whether all pods have stopped.
	stopPollInterval = 50 * time.Millisecond
	// ShutdownOverhead is the longest time that Shutdown takes in addition to the grace period.
	ShutdownOverhead = 3*reportTimeout + drainDelay + moveDelay + removeTimeout
)

// Shutdown stops all pods because the machine shuts down, and reports whether they have stopped.
// The pods first become unready, so that they leave their Services. They then stop as for a
// deletion, with a grace period of at most maxGrace. No pod starts afterwards.
//
// The pods stay assigned to this node and keep their data. The agent starts them again after the
// reboot. If the coordinator wants to move a pod, it uses the normal procedure: it requests a stop,
// and the Runner confirms that stop. Shutdown leaves time for this exchange, but it also works
// without a coordinator.
func (r *Runner) Shutdown(ctx context.Context, maxGrace time.Duration) (stopped bool) {
	reported := func(pe *podEntry) bool {
		acknowledged := !pe.queued && pe.unacked == 0
		return acknowledged || !r.disconnectedAt.IsZero()
	}
	if r.setShutdown(pod.Shutdown{Unready: true}) == 0 {
		return true
	}
	r.awaitAll(ctx, reportTimeout, reported)
	wake.Sleep(ctx, drainDelay)
	r.setShutdown(pod.Shutdown{Unready: true, MaxGrace: maxGrace})
	stopped = r.awaitAll(ctx, maxGrace+removeTimeout, func(pe *podEntry) bool { return pe.seen.Known && !pe.seen.Exists && pe.machine.Idle() })
	r.awaitAll(ctx, reportTimeout, reported)
	wake.Sleep(ctx, moveDelay)
	r.awaitAll(ctx, reportTimeout, func(pe *podEntry) bool { return pe.stopped == pe.stopSaved && reported(pe) })
	return stopped
}

// setShutdown passes a stage of the shutdown to all pods, and returns their number.
func (r *Runner) setShutdown(s pod.Shutdown) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shutdown = s
	for _, pe := range r.pods {
		r.syncLocked(pe)
	}
	return len(r.pods)
}

// awaitAll waits until done is true for every pod that has a spec, and reports whether that
// happened within the timeout.
func (r *Runner) awaitAll(ctx context.Context, timeout time.Duration, done func(*podEntry) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		all := true
		r.mu.Lock()
		for _, pe := range r.pods {
			all = all && (pe.machine == nil || done(pe))
		}
		r.mu.Unlock()
		if all || !wake.Sleep(ctx, stopPollInterval) {
			return all
		}
	}
}
