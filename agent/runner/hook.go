package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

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
func (a *action) postStartDoneLocked(err error) {
	res := pod.Result{}
	if err != nil {
		res.Failure = pod.Other
		res.Text = err.Error()
		a.r.deps.Log.Info("postStart hook failed", "pod", a.want.Pod.Key().String(), "container", a.Container, "err", err)
	}
	a.entry.machine.Done(time.Now(), a.want, a.Seq, res)
	a.r.syncLocked(a.entry)
}

// preStop runs the preStop hook and returns the remaining grace period. It returns no error if the
// hook times out, or if the container exits during the hook.
func (a *action) preStop(ctx context.Context) (left time.Duration, err error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, a.Grace)
	defer cancel()
	err = a.runHook(ctx, a.container().PreStop)
	left = max(a.Grace-time.Since(began), pod.MinGrace)
	switch {
	case err == nil:
		return left, nil
	case ctx.Err() != nil, errors.Is(err, container.ErrTimeout),
		errors.Is(err, container.ErrNotRunning), errors.Is(err, container.ErrNotFound):
		a.r.deps.Log.Info("preStop hook not completed", "container", a.Container, "instance", a.ID, "err", err)
		return left, nil
	}
	a.r.deps.Log.Info("preStop hook failed", "container", a.Container, "instance", a.ID, "err", err)
	return left, err
}

// runHook runs a lifecycle hook in the action's instance, until it finishes or ctx ends.
func (a *action) runHook(ctx context.Context, hook *spec.Hook) error {
	switch {
	case hook.Exec != nil:
		cfg := container.ExecConfig{Argv: hook.Exec.Command}
		if deadline, ok := ctx.Deadline(); ok {
			cfg.Timeout = time.Until(deadline)
		}
		res, err := a.r.deps.Runtime.Exec(ctx, container.ContainerID(a.ID), cfg)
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
		if a.r.deps.HTTPHook == nil {
			return fmt.Errorf("httpGet hook: %w", container.ErrUnsupported)
		}
		a.r.mu.Lock()
		ip := a.entry.seen.IP
		dial := a.r.dialerLocked(a.entry)
		a.r.mu.Unlock()
		return a.r.deps.HTTPHook(ctx, hook.HTTP, ip, a.container().Ports, dial)
	}
	return errors.New("hook without a handler")
}
