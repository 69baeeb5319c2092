package process

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/seccomp"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
)

const idScheme = "process://"

func containerID(uid, name, instance string) container.ContainerID {
	return container.ContainerID(idScheme + uid + "/" + name + "/" + instance)
}

// splitID is the inverse of containerID. It returns empty strings for a malformed ID.
func splitID(id container.ContainerID) (uid, name, instance string) {
	rest, ok := strings.CutPrefix(string(id), idScheme)
	parts := strings.Split(rest, "/")
	if !ok || len(parts) != 3 {
		return "", "", ""
	}
	return parts[0], parts[1], parts[2]
}

// resolve parses a container ID. It returns the pod, the container's name and the ID of the
// container instance.
func (r *Runtime) resolve(id container.ContainerID) (p *pod, name, instance string, err error) {
	uid, name, instance := splitID(id)
	p = r.lookup(uid)
	if p != nil && p.isReady() && p.err == nil {
		return p, name, instance, nil
	}
	return nil, "", "", fmt.Errorf("pod of container %s: %w", id, container.ErrNotFound)
}

// StartContainer implements container.Runtime.
func (r *Runtime) StartContainer(ctx context.Context, ref container.PodRef, c container.ContainerConfig) (container.Container, error) {
	out, err := r.start(ctx, ref, c)
	if err != nil {
		return container.Container{}, fmt.Errorf("start container %s: %w", c.Name, err)
	}
	return out, nil
}

func (r *Runtime) start(ctx context.Context, ref container.PodRef, c container.ContainerConfig) (container.Container, error) {
	p, err := r.waitForPod(ctx, ref)
	if err != nil {
		return container.Container{}, err
	}
	cfg, err := r.startConfig(ctx, p, &c)
	if err != nil {
		return container.Container{}, err
	}
	rec, err := p.client.Start(ctx, cfg)
	if err != nil {
		p.invalidate()
		return container.Container{}, p.translate(err)
	}
	p.expectChange(rec.Change)
	return p.container(rec), nil
}

// startConfig converts c to a request for the supervisor. It also protects the image from removal
// and creates the container's cgroup.
func (r *Runtime) startConfig(ctx context.Context, p *pod, c *container.ContainerConfig) (supervisor.StartConfig, error) {
	cfg := supervisor.StartConfig{
		Name: c.Name, Instance: strconv.Itoa(int(c.Attempt)) + "-" + randomID(), Attempt: c.Attempt, Argv: c.Argv, Env: c.Env,
		WorkingDir: c.WorkingDir, UID: c.UID, GID: c.GID, ReadOnlyRoot: c.ReadOnlyRoot, NoNewPrivileges: c.NoNewPrivileges,
		Hidden: c.Hidden, StopSignal: c.StopSignal, FallbackToLogs: c.FallbackToLogs, OOMScoreAdj: c.OOMScoreAdj,
		Stdin: c.Stdin, TTY: c.TTY,
	}
	var err error
	if cfg.Image, err = r.image(p, c); err != nil {
		return cfg, err
	}
	if c.Hosts != "" {
		if err := p.writeEtc("hosts", c.Hosts); err != nil {
			return cfg, err
		}
	}
	if cfg.Image != nil && r.isolation == supervisor.IsolationFull {
		// Most images work without the profile, so a failure does not stop the container.
		if cfg.Image.AppArmor, err = nodeAppArmor.ensureProfile(ctx); err != nil {
			r.cfg.Log.Warn("the node's AppArmor profiles can attach to the container", "pod", p.rec.Name, "container", c.Name, "err", err)
		}
	}
	if r.isolation != supervisor.IsolationNone {
		cfg.Mounts = append(p.etcMounts(c.Image != "", c.ReadOnlyRoot), p.shmMount(c.Image != "")...)
		cfg.TerminationLog = c.TerminationMessagePath
	}
	for _, m := range c.Mounts {
		if m.Empty {
			// Create an empty volume for this mount. Its name contains a dot, so it can't conflict
			// with the pod's own volumes, whose names have no dots.
			m.Volume = c.Name + ".empty"
			if err := p.makeVolume(container.PodVolume{Name: m.Volume, GID: -1}); err != nil {
				return cfg, err
			}
		}
		source := m.Source
		if m.Volume != "" {
			source = p.volumeDir(m.Volume)
			if !exists(source) {
				return cfg, fmt.Errorf("mount %s: the pod has no volume %q", m.Target, m.Volume)
			}
		}
		cfg.Mounts = append(cfg.Mounts, supervisor.Mount{
			Source: source, Within: m.Within, SubPath: m.SubPath, Target: m.Target, ReadOnly: m.ReadOnly, HostPath: m.Volume == "", Claim: m.Claim,
		})
	}
	for _, g := range c.Groups {
		cfg.Groups = append(cfg.Groups, int64(g))
		// A container without an image runs a host program, outside the pod's user namespace. To
		// access volumes, it also needs the host GID that g maps to.
		if p.rec.UserNamespace && c.Image == "" && g < spec.UserNamespaceIDs {
			cfg.Groups = append(cfg.Groups, int64(container.FirstMappedID+g))
		}
	}
	if err := r.setCapabilities(c, &cfg); err != nil {
		return cfg, err
	}
	// A container with CAP_MKNOD can create device files, and can use them on any mount that lacks
	// the flag nodev. The mounts of the node and of other pods lack this flag. A container reaches
	// such mounts through a writable host path, or with hostPID. In these cases, drop CAP_MKNOD
	// unless the container has added it explicitly.
	writable := func(m container.Mount) bool { return m.Volume == "" && !m.ReadOnly }
	reachesNodeMounts := p.rec.HostPID || slices.ContainsFunc(c.Mounts, writable)
	if c.Image != "" && !p.rec.UserNamespace && reachesNodeMounts {
		cfg.DropCapabilities |= 1 << unix.CAP_MKNOD &^ uint64(spec.CapabilitiesOf(c.AddCapabilities))
	}
	if c.SeccompDefault {
		if cfg.Seccomp, err = seccomp.RuntimeDefault(r.boundingSet(c)); err != nil {
			return cfg, err
		}
	}
	if err := r.createContainerCgroup(p, c, &cfg); err != nil {
		return cfg, err
	}
	return cfg, nil
}

// setCapabilities fills in the dropped and ambient capabilities of cfg.
func (r *Runtime) setCapabilities(c *container.ContainerConfig, cfg *supervisor.StartConfig) error {
	if !r.givesCapabilities(c) {
		if len(c.AddCapabilities) > 0 {
			return fmt.Errorf("capabilities.add: this agent is not root: %w", container.ErrUnsupported)
		}
		return nil // the container has no capabilities to drop
	}
	bounding := r.boundingSet(c)
	cfg.DropCapabilities = ^uint64(bounding)
	if c.UID > 0 && r.isolation != supervisor.IsolationUser {
		// If the container does not run as the root user, pass the added capabilities as ambient
		// capabilities, so that its processes really have them. The kubelet does not do this
		// (docs/design/decisions/0063-requested-rights.md).
		cfg.AmbientCapabilities = uint64(bounding&spec.CapabilitiesOf(c.AddCapabilities)) & proc.Capabilities()
	}
	return nil
}

// givesCapabilities reports whether the container can have capabilities. This is always true for a
// container that runs from an image. For a host program, the agent must be root and must not use
// IsolationUser.
func (r *Runtime) givesCapabilities(c *container.ContainerConfig) bool {
	agentIsPrivileged := os.Geteuid() == 0 && r.isolation != supervisor.IsolationUser
	return c.Image != "" || agentIsPrivileged
}

// boundingSet returns the container's capability bounding set.
func (r *Runtime) boundingSet(c *container.ContainerConfig) spec.CapabilitySet {
	if !r.givesCapabilities(c) {
		return 0
	}
	return spec.EffectiveCapabilities(c.AddCapabilities, c.DropCapabilities)
}

func randomID() string {
	var b [4]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// translate converts an error from a supervisor request to the matching error of package container.
func (p *pod) translate(err error) error {
	e, ok := errors.AsType[*supervisor.Error](err)
	if !ok {
		p.mu.Lock()
		dead, reason := p.dead, p.deadReason
		p.mu.Unlock()
		if dead || !p.sup.Alive() {
			return fmt.Errorf("pod is dead (%s): %w", cmp.Or(reason, supervisor.ReasonSupervisorDied), container.ErrNotRunning)
		}
		return err
	}
	sentinel := map[int]error{
		supervisor.CodeNotFound: container.ErrNotFound, supervisor.CodeNotRunning: container.ErrNotRunning,
		supervisor.CodeCannotStart: container.ErrCannotStart, supervisor.CodeTimeout: container.ErrTimeout,
		supervisor.CodeFenced: container.ErrFenced, supervisor.CodeUnsupported: container.ErrUnsupported,
	}[e.Code]
	if sentinel == nil {
		return e
	}
	return &container.Error{Err: sentinel, Cause: e.Text}
}

// StopContainer implements container.Runtime.
func (r *Runtime) StopContainer(ctx context.Context, id container.ContainerID, grace time.Duration) error {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return fmt.Errorf("stop container: %w", err)
	}
	defer p.invalidate()
	lifted := make(chan struct{})
	// When the grace period ends, the supervisor sends SIGKILL. Lift the CPU limits at that time,
	// so that the processes exit quickly.
	liftTimer := time.AfterFunc(grace, func() {
		r.liftCPULimits(p, name)
		close(lifted)
	})
	err = p.client.Stop(ctx, name, instance, max(grace, 0))
	if !liftTimer.Stop() {
		<-lifted
	}
	if err != nil {
		err = p.translate(err)
		if errors.Is(err, container.ErrNotRunning) {
			return r.cleanUpDeadPod(ctx, p)
		}
		return fmt.Errorf("stop container %s: %w", name, err)
	}
	return nil
}

// Exec implements container.Runtime.
func (r *Runtime) Exec(ctx context.Context, id container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error) {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return container.ExecResult{}, fmt.Errorf("exec: %w", err)
	}
	reply, err := p.exec(ctx, name, instance, cmd)
	if err != nil {
		return container.ExecResult{}, fmt.Errorf("exec in container %s: %w", name, err)
	}
	return container.ExecResult{
		ExitCode: reply.ExitCode, Stdout: reply.Stdout, Stderr: reply.Stderr, Duration: reply.Duration, CPU: reply.CPU,
	}, nil
}

func (p *pod) exec(ctx context.Context, name, instance string, cmd container.ExecConfig) (supervisor.ExecReply, error) {
	bounded := ctx
	if cmd.Timeout > 0 {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, cmd.Timeout+execGrace)
		defer cancel()
	}
	req := supervisor.ExecRequest{Argv: cmd.Argv, Env: cmd.Env, Timeout: cmd.Timeout, OutputLimit: cmd.OutputLimit}
	if req.OutputLimit <= 0 {
		req.OutputLimit = 10240
	}
	conn, err := p.execConn(bounded, name, instance)
	if err != nil {
		return supervisor.ExecReply{}, p.execError(ctx, err)
	}
	reply, err := conn.Exec(bounded, req)
	if _, answered := errors.AsType[*supervisor.Error](err); err == nil || answered {
		p.releaseConn(name, instance, conn)
		if err != nil {
			err = p.translate(err)
		}
		return reply, err
	}
	conn.Close()
	return supervisor.ExecReply{}, p.execError(ctx, err)
}

// execError converts the error of a failed exec request. A broken connection usually means that the
// container has exited.
func (p *pod) execError(ctx context.Context, err error) error {
	switch _, answered := errors.AsType[*supervisor.Error](err); {
	case ctx.Err() != nil:
		return ctx.Err()
	case answered:
		return p.translate(err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the pod's supervisor does not answer: %w", container.ErrTimeout)
	}
	return fmt.Errorf("%w: %w", container.ErrNotRunning, err)
}

func (p *pod) execConn(ctx context.Context, name, instance string) (*supervisor.ExecConn, error) {
	key := name + "_" + instance
	p.mu.Lock()
	if l := p.idle[key]; len(l) > 0 {
		c := l[len(l)-1]
		p.idle[key] = l[:len(l)-1]
		p.mu.Unlock()
		return c, nil
	}
	p.mu.Unlock()
	return p.client.Attach(ctx, name, instance)
}

// releaseConn keeps an exec connection for reuse. If the container has restarted, it closes the
// idle connections to the older instances.
func (p *pod) releaseConn(name, instance string, c *supervisor.ExecConn) {
	key := name + "_" + instance
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead || len(p.idle[key]) >= maxIdleExecs {
		c.Close()
		return
	}
	if _, known := p.idle[key]; !known {
		for k, l := range p.idle {
			if strings.HasPrefix(k, name+"_") {
				for _, c := range l {
					c.Close()
				}
				delete(p.idle, k)
			}
		}
	}
	p.idle[key] = append(p.idle[key], c)
}

func (p *pod) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for k, l := range p.idle {
		for _, c := range l {
			c.Close()
		}
		delete(p.idle, k)
	}
}
