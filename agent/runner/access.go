package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file serves users' requests for logs, exec and port forwarding. Its methods only read the
// Runner's state, and hold no lock while they call the runtime.

// newestLocked returns the pod with the given UID, or ErrNotFound. A pod gets a higher epoch each
// time it is placed on a node. If this node has several entries for the pod, newestLocked returns
// the entry with the highest epoch.
func (r *Runner) newestLocked(uid string) (newest *podEntry, err error) {
	for _, pe := range r.pods {
		if pe.ref.UID == uid && pe.pod != nil && (newest == nil || newest.ref.Epoch < pe.ref.Epoch) {
			newest = pe
		}
	}
	if newest == nil {
		return nil, fmt.Errorf("pod %s: %w", uid, ErrNotFound)
	}
	return newest, nil
}

// Dial connects to a TCP port of a pod. It returns ErrNotFound for an unknown pod and
// container.ErrNotRunning for a finished one.
func (r *Runner) Dial(ctx context.Context, uid string, port int) (container.Conn, error) {
	r.mu.Lock()
	pe, err := r.newestLocked(uid)
	if err == nil && pe.status.Phase.Final() { // a finished pod's address may already belong to another pod
		err = fmt.Errorf("pod %s: %w", uid, container.ErrNotRunning)
	}
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return r.deps.Runtime.Dial(ctx, pe.ref, port)
}

// containerStatus returns the status of a container. If the pod was placed on this node several
// times, it uses the latest placement.
func (r *Runner) containerStatus(uid, name string) (spec.ContainerStatus, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	newest, err := r.newestLocked(uid)
	if err != nil {
		return spec.ContainerStatus{}, err
	}
	if newest.pod.Spec.Container(name) == nil {
		return spec.ContainerStatus{}, fmt.Errorf("container %s of pod %s: %w", name, newest.pod.Key(), ErrNotFound)
	}
	if c := newest.status.Container(name); c != nil {
		return *c, nil
	}
	return spec.ContainerStatus{Name: name}, nil
}

// Exec runs a command in the newest instance of a container and returns its exit code. It fails
// with ErrNotFound for an unknown container, and with container.ErrNotRunning if the container is
// not running.
func (r *Runner) Exec(ctx context.Context, uid, name string, cmd container.Interaction) (int32, error) {
	c, err := r.containerStatus(uid, name)
	if err != nil {
		return 0, err
	}
	if c.ID == "" {
		return 0, fmt.Errorf("%w: container %s: %w", container.ErrNotRunning, name, ErrNotStarted)
	}
	return r.deps.Runtime.Interact(ctx, container.ContainerID(c.ID), cmd)
}

// Logs writes the log of a container's current or previous instance to w. If there is no log, the
// error wraps ErrNotFound, ErrNotStarted or container.ErrNotRunning. In the last case, the message
// says why there is no log.
func (r *Runner) Logs(ctx context.Context, uid, name string, previous bool, o container.LogOptions, w io.Writer) error {
	c, err := r.containerStatus(uid, name)
	if err != nil {
		return err
	}
	id := c.ID
	end := cmp.Or(c.State.Terminated, c.Last.Terminated)
	if previous {
		id = ""
		end = c.Last.Terminated
		if end != nil {
			id = end.ID
		}
	}
	switch waiting := c.State.Waiting; {
	case id != "":
		err := r.deps.Runtime.Logs(ctx, container.ContainerID(id), o, w)
		if errors.Is(err, container.ErrNotFound) {
			return noLogError(fmt.Sprintf("the log of this instance of container %s is no longer on its node", name))
		}
		return err
	case end != nil && end.Reason == pod.ReasonStartError:
		return noLogError(fmt.Sprintf("container %s could not be started, so nothing ran and it has no log: %s", name, end.Message))
	case waiting != nil && waiting.Message != "" && !previous:
		return noLogError(fmt.Sprintf("container %s is waiting to start: %s: %s", name, waiting.Reason, waiting.Message))
	}
	return fmt.Errorf("container %s: %w", name, ErrNotStarted)
}

// noLogError is an error that explains why a container has no log. It wraps
// container.ErrNotRunning.
type noLogError string

func (e noLogError) Error() string { return string(e) }
func (noLogError) Unwrap() error   { return container.ErrNotRunning }
