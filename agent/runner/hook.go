package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// startHookActionLocked starts an action that may run a lifecycle hook. It first cancels any postStart or preStop hook that the
// instance is still running. A preStop hook can be running if the grace period was shortened during termination.
func (r *Runner) startHookActionLocked(pe *podEntry, w pod.Desired, a pod.Action) {
	if end := pe.hooks[a.ID]; end != nil {
		end()
	}
	ctx, cancel := context.WithCancel(r.ctx)
	if a.Kind == pod.RunPostStart || a.PreStop {
		pe.hooks[a.ID] = cancel
	}
	r.wg.Go(func() {
		defer cancel()
		r.runAction(ctx, pe, w, a)
	})
}

// cancelStaleHooks cancels the hooks of instances that are no longer running.
func cancelStaleHooks(pe *podEntry, seen *pod.Observed) {
	if !seen.Known || len(pe.hooks) == 0 {
		return
	}
	runs := map[string]bool{}
	for _, in := range seen.Instances {
		runs[in.ID] = in.Running && !seen.Dead
	}
	for id, end := range pe.hooks {
		if !runs[id] {
			end()
			delete(pe.hooks, id)
		}
	}
}

// postStartDoneLocked passes the result of a postStart hook to the state machine.
func (r *Runner) postStartDoneLocked(pe *podEntry, w pod.Desired, a pod.Action, err error) {
	res := pod.Result{}
	if err != nil {
		res.Failure, res.Text = pod.Other, err.Error()
		r.deps.Log.Info("postStart hook failed", "pod", w.Pod.Key().String(), "container", a.Container, "err", err)
	}
	pe.machine.Done(time.Now(), w, a.Seq, res)
	r.syncLocked(pe)
}

// preStop runs the preStop hook and returns the remaining grace period. It returns no error if the hook times out, or if the
// container exits during the hook.
func (r *Runner) preStop(ctx context.Context, pe *podEntry, sc *spec.Container, a pod.Action) (left time.Duration, err error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, a.Grace)
	defer cancel()
	err = r.runHook(ctx, pe, sc, a.ID, sc.PreStop)
	left = max(a.Grace-time.Since(began), pod.MinGrace)
	switch {
	case err == nil:
		return left, nil
	case ctx.Err() != nil, errors.Is(err, container.ErrTimeout),
		errors.Is(err, container.ErrNotRunning), errors.Is(err, container.ErrNotFound):
		r.deps.Log.Info("preStop hook not completed", "container", a.Container, "instance", a.ID, "err", err)
		return left, nil
	}
	r.deps.Log.Info("preStop hook failed", "container", a.Container, "instance", a.ID, "err", err)
	return left, err
}

// runHook runs a lifecycle hook for one instance, until it finishes or ctx ends.
func (r *Runner) runHook(ctx context.Context, pe *podEntry, sc *spec.Container, id string, hook *spec.Hook) error {
	switch {
	case hook.Exec != nil:
		cfg := container.ExecConfig{Argv: hook.Exec.Command}
		if deadline, ok := ctx.Deadline(); ok {
			cfg.Timeout = time.Until(deadline)
		}
		res, err := r.deps.Runtime.Exec(ctx, container.ContainerID(id), cfg)
		if err == nil && res.ExitCode != 0 {
			err = fmt.Errorf("%s: exit code %d: %.200q", hook.Exec.Command[0], res.ExitCode, append(res.Stdout, res.Stderr...))
		}
		return err
	case hook.Sleep != nil:
		if !wake.Sleep(ctx, hook.Sleep.Duration) {
			return ctx.Err()
		}
		return nil
	case hook.HTTP != nil:
		if r.deps.HTTPHook == nil {
			return fmt.Errorf("httpGet hook: %w", container.ErrUnsupported)
		}
		r.mu.Lock()
		ip, dial := pe.seen.IP, r.dialer(pe)
		r.mu.Unlock()
		return r.deps.HTTPHook(ctx, hook.HTTP, ip, sc.Ports, dial)
	}
	return errors.New("hook without a handler")
}
