package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// action is one step of a pod's plan, which runs in its own goroutine. Only the methods named
// ...Locked are called with Runner.mu held.
type action struct {
	pod.Action
	r     *Runner
	entry *podEntry
	// want is the pod's desired state when the action was planned.
	want pod.Desired
}

// beginLocked starts the action's goroutine. Before a RunPostStart or StopContainer action, it
// cancels any lifecycle hook that is still running in the container. That can be a preStop hook,
// because shortening the grace period causes a second StopContainer action.
func (a *action) beginLocked() {
	switch a.Kind {
	case pod.PullImage:
		(&puller{action: a, sc: a.container()}).pullLocked()
	case pod.RunPostStart, pod.StopContainer:
		if end := a.entry.hooks[a.ID]; end != nil {
			end()
		}
		ctx, cancel := context.WithCancel(a.r.ctx)
		if a.Kind == pod.RunPostStart || a.PreStop {
			a.entry.hooks[a.ID] = cancel
		}
		a.r.wg.Go(func() {
			defer cancel()
			a.run(ctx)
		})
	default:
		a.r.wg.Go(func() { a.run(a.r.ctx) })
	}
}

// container returns the spec of the action's container.
func (a *action) container() *spec.Container { return a.want.Pod.Spec.Container(a.Container) }

// event records an event about the action's container, or about the pod if the action has no
// container.
func (a *action) event(kind, reason, format string, args ...any) {
	a.r.mu.Lock()
	defer a.r.mu.Unlock()
	a.r.eventLocked(a.entry, pod.Event{Type: kind, Reason: reason, Message: fmt.Sprintf(format, args...), Container: a.Container})
}

// run executes the action and passes the result to the pod's state machine. Canceling the given
// context stops the action's lifecycle hook, but not the rest of the action.
func (a *action) run(hook context.Context) {
	r, pe, w := a.r, a.entry, a.want
	ctx, cancel := context.WithTimeout(r.ctx, callTimeout+a.Grace)
	defer cancel()
	if a.Why != "" {
		r.deps.Log.Info("pod action", "pod", w.Pod.Key().String(), "container", a.Container,
			"action", string(a.Kind), "why", a.Why, "grace", a.Grace)
	}
	var err, hookErr error
	var sandbox container.Pod
	var started container.Container
	var hint string
	switch a.Kind {
	case pod.EnsureSandbox:
		sandbox, err = a.ensureSandbox(ctx)
	case pod.StartContainer:
		err = r.containerStarts.do(ctx, func() error {
			started, hint, err = a.start(ctx)
			return err
		})
	case pod.RunPostStart:
		err = a.runHook(hook, a.container().PostStart)
	case pod.StopContainer:
		grace := a.Grace
		if a.PreStop {
			grace, hookErr = a.preStop(hook)
		}
		if err = r.deps.Runtime.StopContainer(ctx, container.ContainerID(a.ID), grace); errors.Is(err, container.ErrNotFound) {
			err = nil
		}
	case pod.RemoveSandbox:
		// StopPod keeps the pod's volumes and logs. pruneLocked deletes them later.
		err = r.deps.Runtime.StopPod(ctx, pe.ref)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return // the agent is shutting down; after its restart, it reads the result from the runtime
	}
	if a.Kind == pod.RunPostStart { // a hook does not change the runtime's state
		a.postStartDoneLocked(err)
		return
	}
	pe.minListing = r.listing + 1 // ignore a Runtime.List call that is in progress: it may miss this action's effect
	res := pod.Result{HookFailed: hookErr != nil, FailureHint: hint}
	switch {
	case err != nil:
		res.Failure = classifyFailure(err)
		res.Text = err.Error()
		if e, ok := errors.AsType[*container.Error](err); ok && res.Failure == pod.CannotStart {
			res.Text = e.Cause // drop the error's prefix, which repeats what the container's status already says
		}
		pe.stale = true
		if starts := a.Kind == pod.EnsureSandbox || a.Kind == pod.StartContainer; starts && r.deps.Failed != nil {
			r.deps.Failed()
		}
		r.deps.Log.Info("pod action failed", "pod", w.Pod.Key().String(), "container", a.Container, "action", string(a.Kind), "err", err)
	case a.Kind == pod.EnsureSandbox:
		pe.seen = r.observed(pe, &sandbox)
	case a.Kind == pod.RemoveSandbox:
		pe.seen = pod.Observed{Known: true}
	case a.Kind == pod.StartContainer:
		res.Instance = instance(&started)
		pe.seen.Instances = slices.DeleteFunc(slices.Clone(pe.seen.Instances), func(i pod.Instance) bool { return i.Name == a.Container })
		pe.seen.Instances = append(pe.seen.Instances, res.Instance)
	default:
		pe.stale = true
	}
	wake.Notify(r.listNow)
	pe.machine.Done(time.Now(), w, a.Seq, res)
	r.syncLocked(pe)
}

func classifyFailure(err error) pod.Failure {
	switch {
	case errors.Is(err, container.ErrFenced), errors.Is(err, lease.ErrNotAssigned):
		return pod.Fenced
	case errors.Is(err, container.ErrCannotStart):
		return pod.CannotStart
	case errors.As(err, new(podconfig.UnusableImageError)):
		return pod.UnusableImage
	case errors.As(err, new(misconfigured)), errors.Is(err, container.ErrUnsupported):
		return pod.Misconfigured
	}
	return pod.Other
}

// startSlots limits the sandboxes or containers that start at the same time. Its capacity is
// maxStarts.
type startSlots chan struct{}

// do calls the function f, but first waits until fewer than maxStarts such calls are in progress. A
// call that takes longer than slowStart no longer counts against that limit.
func (s startSlots) do(ctx context.Context, f func() error) error {
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	slow := time.AfterFunc(slowStart, func() { <-s })
	err := f()
	if slow.Stop() {
		<-s
	}
	return err
}

func (a *action) ensureSandbox(ctx context.Context) (container.Pod, error) {
	r := a.r
	pe := a.entry
	s := a.want.Pod.Spec
	cfg, err := r.builder.Sandbox(a.want.Pod, pe.ref)
	if err != nil {
		return container.Pod{}, misconfigured{err}
	}
	if ports := s.HostPorts(); len(ports) > 0 && r.deps.ReservedPorts != nil {
		if why := r.deps.ReservedPorts().Conflict(ports...); why != "" {
			return container.Pod{}, misconfigured{errors.New("host " + why)}
		}
	}
	cfg.Inherit = pe.restored
	if !s.HostNetwork {
		if cfg.IP, err = r.deps.Addresses.Allocate(pe.ref.UID); err != nil {
			return container.Pod{}, err
		}
		if err := a.publish(); err != nil {
			return container.Pod{}, err
		}
	}
	if pe.class == spec.Fenced {
		if r.deps.Lease == nil {
			return container.Pod{}, fmt.Errorf("fenced pods: %w", container.ErrUnsupported)
		}
		if cfg.FenceSlot, err = r.deps.Lease.Slot(ctx, pe.ref.UID, pe.ref.Epoch); err != nil {
			return container.Pod{}, err
		}
		r.mu.Lock()
		pe.slot = cfg.FenceSlot
		r.mu.Unlock()
	}
	if !r.cfg.PodNetwork {
		a.warnOfSharedPorts()
	}
	if what := firstLimit(s); what != "" && !r.cfg.Limits {
		a.event(spec.EventWarning, "LimitsNotEnforced", "%s is not enforced: the agent on this node cannot create cgroups", what)
	}
	// Call r.sandboxStarts.do only after Lease.Slot, which may wait until the node's lease is
	// renewed. Otherwise a waiting pod would count against the limit on concurrent starts, and
	// delay other pods.
	var sandbox container.Pod
	err = r.sandboxStarts.do(ctx, func() error {
		sandbox, err = r.deps.Runtime.EnsurePod(ctx, cfg)
		return err
	})
	return sandbox, err
}

// publish forwards the pod's host ports to the pod.
func (a *action) publish() error {
	ports := slices.DeleteFunc(a.want.Pod.Spec.Ports(), func(port spec.Port) bool { return port.HostPort == 0 })
	switch {
	case a.r.deps.PublishPorts != nil:
		return a.r.deps.PublishPorts(a.want.Pod.UID, ports)
	case len(ports) > 0:
		return misconfigured{fmt.Errorf("hostPort %d: this node has no pod network", ports[0].HostPort)}
	}
	return nil
}

// firstLimit describes the first CPU or memory limit in a pod. It returns "" if there is none.
func firstLimit(s *spec.PodSpec) string {
	for _, c := range s.AllContainers() {
		switch l := c.Resources.Limits; {
		case l.MilliCPU > 0:
			return "the CPU limit of container " + c.Name
		case l.MemoryBytes > 0:
			return "the memory limit of container " + c.Name
		}
	}
	return ""
}

// warnOfSharedPorts warns if another pod on this node declares the same port. Without a pod
// network, the two pods conflict unless each listens only on its own IP address.
func (a *action) warnOfSharedPorts() {
	r := a.r
	pe := a.entry
	p := a.want.Pod
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.pods {
		if o.ref.UID == pe.ref.UID || !o.active() {
			continue
		}
		for _, port := range p.Spec.Ports() {
			if slices.ContainsFunc(o.pod.Spec.Ports(), func(other spec.Port) bool { return other.Number == port.Number }) {
				r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: "PortShared", Message: fmt.Sprintf(
					"port %d is declared by pod %s on this node too: bind $(POD_IP), not all addresses, or give pods their own networks "+
						"(run the agent as root with --network host-gw)", port.Number, o.pod.Key())})
				return
			}
		}
	}
}

// start starts a new instance of a container. If hint is not empty, show it to the user when the
// instance fails.
func (a *action) start(ctx context.Context) (c container.Container, hint string, err error) {
	r := a.r
	pe := a.entry
	w := a.want
	sc := a.container()
	r.mu.Lock()
	ip := pe.seen.IP
	img := pe.images[a.Container]
	links := a.serviceLinksLocked()
	claims := pe.claims
	r.mu.Unlock()
	in := podconfig.Pod{Pod: w.Pod, Ref: pe.ref, IP: ip, Dirs: r.deps.Runtime.Dirs(pe.ref), ServiceLinks: links, Volumes: claims}
	cfg, skipped, err := r.builder.Container(in, sc, img)
	if err != nil {
		return c, "", fmt.Errorf("container %s: %w", a.Container, misconfigured{err})
	}
	if len(skipped) > 0 {
		a.event(spec.EventWarning, "InvalidEnvironmentVariableNames",
			"Keys [%s] were skipped: their names or values are not allowed in environment variables", strings.Join(skipped, ", "))
	}
	for i := range w.Pod.Spec.Volumes {
		v := &w.Pod.Spec.Volumes[i]
		if v.Files == nil || !slices.ContainsFunc(sc.Mounts, func(m spec.Mount) bool { return m.Volume == v.Name }) {
			continue
		}
		if err := r.writeVolume(ctx, pe, w.Pod, v); err != nil {
			return c, "", err
		}
	}
	for _, e := range r.builder.Warnings(w.Pod, sc, img, &cfg) {
		a.event(spec.EventWarning, e.Reason, "%s", e.Message)
	}
	if img != nil {
		hint = r.builder.FailureHint(w.Pod, &cfg)
	}
	if w.Pod.Spec.RestartPolicy == spec.RestartNever {
		if err := r.save(ctx, pe); err != nil {
			return c, "", misconfigured{fmt.Errorf("record the start of container %s: %w", a.Container, err)}
		}
	}
	cfg.Attempt = a.Attempt
	c, err = r.deps.Runtime.StartContainer(ctx, pe.ref, cfg)
	return c, hint, err
}

// serviceLinksLocked returns the environment variables that describe Services. Until a coordinator
// has sent the Services, it returns the values saved at the pod's last start.
func (a *action) serviceLinksLocked() []string {
	if a.r.cfg.ServiceLinks == nil || a.want.Pod.Spec.DisableServiceLinks {
		return nil
	}
	if links, known := a.r.cfg.ServiceLinks(a.want.Pod.Namespace); known {
		a.entry.serviceLinks = links
	}
	return a.entry.serviceLinks
}

// misconfigured marks an error that persists until something outside the pod changes, such as a
// missing ConfigMap.
type misconfigured struct{ error }

func (m misconfigured) Unwrap() error { return m.error }
