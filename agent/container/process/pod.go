package process

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/internal/wake"
)

// pod is a sandbox that exists or is being created. It is in one of these states:
//
//   - Creating: ready is open. Other callers must wait for it before they read err, rec or sup.
//   - Failed: ready is closed and err is set. The pod is no longer in Runtime.pods.
//   - Running: ready is closed, err is nil and dead is false. A goroutine watches the supervisor
//     (see Runtime.watch).
//   - Dead: dead is true. The supervisor has exited, and the pod's processes have been killed.
//
// A pod goes from Creating to Failed or Running, and from Running to Dead. A pod that an earlier
// agent process created starts as Running. A dead pod stays in Runtime.pods until StopPod has
// removed its sandbox.
type pod struct {
	ref    container.PodRef
	dir    string
	client supervisor.Client
	// ready is closed when the creation of the pod has finished. After a failure, p.err is set.
	// After a success, p.rec and p.sup are set.
	ready chan struct{}
	err   error
	rec   supervisor.PodRecord
	sup   supervisor.ProcessRecord

	mu sync.Mutex
	// The next six fields cache the pod's state, which the pod's supervisor process reports. While
	// a pod does not change, List therefore sends no request to its supervisor. See
	// cacheValidLocked.
	cached        []supervisor.ContainerRecord
	cachedChange  int64  // the supervisor's State.Changes counter when the cache was filled
	latestChange  int64  // the highest State.Changes that the supervisor has reported
	invalidations uint64 // counts how often the cache was invalidated
	refreshed     uint64 // how many of those invalidations happened before the last cache refresh started
	watched       bool
	// seenRunning is the last time at which a check found that the supervisor process was not
	// suspended (for example, by SIGSTOP).
	seenRunning time.Time

	dead       bool
	deadReason string
	idle       map[string][]*supervisor.ExecConn // reusable exec connections, keyed by "<container name>_<instance ID>"
	releases   map[string]func()                 // by container name; each function ends the container's use of its image
	messages   map[string]terminationMessage     // keyed by container name
	// removing is a lock that is held while the pod's processes are being killed. A process that
	// does not die can keep the lock held forever.
	// The lock is a channel, so that a waiting caller can give up when its context ends.
	removing chan struct{}
	writing  sync.Mutex // serializes WriteFiles
}

func newPod(ref container.PodRef, dir string) *pod {
	return &pod{
		ref: ref, dir: dir, client: supervisor.Client{Dir: dir}, ready: make(chan struct{}), idle: map[string][]*supervisor.ExecConn{},
		removing: make(chan struct{}, 1), releases: map[string]func(){}, messages: map[string]terminationMessage{},
	}
}

// isReady reports whether the pod's creation has finished, successfully or not.
func (p *pod) isReady() bool {
	select {
	case <-p.ready:
		return true
	default:
		return false
	}
}

func checkRef(ref container.PodRef) error {
	for _, c := range ref.UID {
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		if !isLetter && !isDigit && c != '-' {
			return fmt.Errorf("pod uid %q: want letters, digits and dashes", ref.UID)
		}
	}
	if ref.UID == "" || len(ref.UID) > 64 {
		return fmt.Errorf("pod uid %q: want 1 to 64 characters", ref.UID)
	}
	if ref.Epoch < 0 {
		return fmt.Errorf("pod epoch %d: want at least 0", ref.Epoch)
	}
	return nil
}

// EnsurePod implements container.Runtime.
func (r *Runtime) EnsurePod(ctx context.Context, cfg container.PodConfig) (container.Pod, error) {
	p, err := r.ensure(ctx, cfg)
	if err != nil {
		return container.Pod{}, fmt.Errorf("create pod %s/%s: %w", cfg.Namespace, cfg.Name, err)
	}
	out, _ := r.describe(ctx, p)
	return out, nil
}

func (r *Runtime) ensure(ctx context.Context, cfg container.PodConfig) (*pod, error) {
	if err := checkRef(cfg.PodRef); err != nil {
		return nil, err
	}
	if cfg.FenceSlot > 0 && r.cfg.Fence == nil {
		return nil, fmt.Errorf("fenced pods need a guard: %w", container.ErrUnsupported)
	}
	r.mu.Lock()
	p := r.pods[cfg.UID]
	if p != nil {
		r.mu.Unlock()
		if p.ref != cfg.PodRef {
			return nil, fmt.Errorf("a sandbox for epoch %d still exists", p.ref.Epoch)
		}
		if !wake.Wait(ctx, p.ready) {
			return nil, ctx.Err()
		}
		return p, p.err
	}
	if len(r.pods) >= container.MaxPods {
		r.mu.Unlock()
		return nil, fmt.Errorf("node has %d pods already", container.MaxPods)
	}
	p = newPod(cfg.PodRef, r.dirs.podDir(cfg.PodRef))
	r.pods[cfg.UID] = p
	r.mu.Unlock()

	p.err = r.create(ctx, p, cfg)
	if p.err != nil {
		r.mu.Lock()
		delete(r.pods, cfg.UID)
		r.mu.Unlock()
	} else {
		// A new pod has no containers, so its empty cache is correct. Mark the cache as valid.
		p.watched = true
		r.watch(p)
		wake.Notify(r.changes)
	}
	close(p.ready)
	return p, p.err
}

// create creates the pod's directory and cgroup, starts its supervisor, and attaches it to the
// network. It cleans up on failure.
func (r *Runtime) create(ctx context.Context, p *pod, cfg container.PodConfig) error {
	p.rec = supervisor.PodRecord{
		UID: cfg.UID, Epoch: cfg.Epoch, Namespace: cfg.Namespace, Name: cfg.Name, Hostname: cfg.Hostname, IP: cfg.IP,
		FenceSlot: cfg.FenceSlot, Grace: cfg.Grace, Created: time.Now(), Isolation: r.isolation, WorkDir: r.Dirs(cfg.PodRef).Pod,
		OwnNetwork: cfg.OwnNetwork, HostIPC: cfg.HostIPC, HostPID: cfg.HostPID, SharePID: cfg.SharePID, UserNamespace: cfg.UserNamespace,
		Sysctls: cfg.Sysctls,
	}
	if err := r.checkSupported(&cfg); err != nil {
		return err
	}
	if err := r.dirs.removePodDir(p.dir); err != nil {
		return err
	}
	err := r.createPodDir(p, &cfg)
	if err == nil {
		err = r.createPodCgroup(p, cfg.Limits)
	}
	if err == nil {
		err = r.launch(ctx, p)
	}
	if err == nil && cfg.OwnNetwork {
		err = r.cfg.Network.Attach(ctx, cfg.PodRef, fmt.Sprintf("/proc/%d/ns/net", p.sup.PID), cfg.IP)
		if err != nil {
			if kerr := p.sup.Kill(); kerr != nil {
				return errors.Join(err, kerr)
			}
			// Wait until the killed supervisor has released its lock, because removePodDir needs
			// that lock.
			end := time.Now().Add(killTimeout)
			for time.Now().Before(end) {
				if !locked(p.dir) {
					break
				}
				time.Sleep(time.Millisecond)
			}
		}
	}
	if err != nil {
		if gerr := r.removeCgroup(p); gerr != nil {
			r.cfg.Log.Warn("cannot remove cgroup", "pod", cfg.Name, "err", gerr)
		}
		if derr := r.dirs.removePodDir(p.dir); derr != nil {
			r.cfg.Log.Warn("cannot remove pod directory", "pod", cfg.Name, "path", p.dir, "err", derr)
		}
	}
	return err
}

// checkSupported returns an error that names the first feature of cfg that is unavailable on this
// machine.
func (r *Runtime) checkSupported(cfg *container.PodConfig) error {
	full := r.isolation == supervisor.IsolationFull
	hasPodNetwork := full && r.cfg.Network != nil
	canMapUsers := full && !cfg.HostPID
	for _, x := range []struct {
		bad  bool
		what string
	}{
		{cfg.OwnNetwork && !hasPodNetwork, "a pod network namespace"},
		{cfg.SharePID && !full, "a shared PID namespace"},
		{cfg.UserNamespace && !canMapUsers, "a pod user namespace"},
		{cfg.HostIPC && !full, "hostIPC"},
		{len(cfg.Sysctls) > 0 && !full, "sysctls"},
	} {
		if x.bad {
			return fmt.Errorf("%s: %w with isolation %s", x.what, container.ErrUnsupported, r.isolation)
		}
	}
	for _, v := range cfg.Volumes {
		switch {
		case !validVolume(v.Name):
			return fmt.Errorf("volume %q: want lower-case letters, digits and dashes", v.Name)
		case r.isolation == supervisor.IsolationNone:
			return fmt.Errorf("volume %s: %w with isolation none", v.Name, container.ErrUnsupported)
		case v.Memory && !full:
			return fmt.Errorf("volume %s in memory: %w with isolation %s", v.Name, container.ErrUnsupported, r.isolation)
		}
	}
	return nil
}

// adopt loads a pod that an earlier agent created. If that agent did not finish creating the pod,
// adopt removes the pod's sandbox instead.
func (r *Runtime) adopt(dir string) error {
	if name, ok := strings.CutSuffix(dir, retainedSuffix); ok {
		if ref, ok := parsePodDir(name); ok {
			r.dirs.setRetained(ref, true)
			return nil
		}
	}
	rec, err := supervisor.ReadPodRecord(dir)
	if err != nil {
		r.cfg.Log.Warn("pod directory has no valid record: keeping only its volumes and logs", "path", dir, "err", err)
		return r.dirs.removePodDir(dir)
	}
	p := newPod(container.PodRef{UID: rec.UID, Epoch: rec.Epoch}, dir)
	if r.dirs.podDir(p.ref) != dir || r.pods[rec.UID] != nil {
		return fmt.Errorf("record of pod %s epoch %d is a duplicate or in the wrong directory", rec.UID, rec.Epoch)
	}
	p.rec = rec
	// The previous agent may have started the supervisor only a moment ago. Wait until the
	// supervisor has written the file with its PID.
	for end := time.Now().Add(2 * time.Second); ; {
		p.sup, err = supervisor.ReadSupervisorRecord(dir)
		if err == nil || time.Now().After(end) || !locked(dir) {
			break
		}
		time.Sleep(5 * time.Millisecond)
	}
	if err != nil {
		// The supervisor never became ready, so no container was started.
		return r.dirs.removePodDir(dir)
	}
	close(p.ready)
	r.pods[rec.UID] = p
	r.acquireImages(p)
	if rec.OwnNetwork && r.cfg.Network != nil && p.sup.Alive() {
		// The previous agent may have died before it attached the pod to the network.
		if err := r.cfg.Network.Attach(r.ctx, p.ref, fmt.Sprintf("/proc/%d/ns/net", p.sup.PID), rec.IP); err != nil {
			r.cfg.Log.Warn("cannot attach pod to the network", "pod", rec.Namespace+"/"+rec.Name, "err", err)
		}
	}
	r.cfg.Log.Info("pod adopted", "pod", rec.Namespace+"/"+rec.Name, "epoch", rec.Epoch, "alive", p.sup.Alive())
	r.watch(p)
	return nil
}

func locked(dir string) bool {
	fd, err := unix.Open(filepath.Join(dir, supervisor.LockFile), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) != nil
}

// watch starts a goroutine that keeps the pod's cached state current, and cleans up when the
// supervisor dies.
func (r *Runtime) watch(p *pod) {
	r.wg.Go(func() {
		pause := 10 * time.Millisecond
		for r.ctx.Err() == nil {
			if !p.sup.Alive() {
				break
			}
			err := p.client.Watch(r.ctx, func(st supervisor.State) {
				p.changed(st)
				wake.Notify(r.changes)
			})
			p.unwatched()
			if r.ctx.Err() != nil {
				return
			}
			if p.sup.Alive() {
				r.cfg.Log.Debug("supervisor watch failed", "pod", p.rec.Name, "err", err)
				wake.Sleep(r.ctx, pause)
				pause = min(2*pause, time.Second)
			}
		}
		if r.ctx.Err() == nil {
			// The error is ignored, because the call fails only if the runtime has been closed.
			_ = r.cleanUpDeadPod(r.ctx, p)
		}
	})
}

// beginRemoval acquires the lock p.removing. It fails if ctx is done first. Call endRemoval to
// release the lock.
func (p *pod) beginRemoval(ctx context.Context) error {
	select {
	case p.removing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *pod) endRemoval() { <-p.removing }

// cleanUpDeadPod kills the processes that a dead supervisor left behind, records the containers'
// exits, and marks the pod dead.
// It retries until no process remains or ctx is done.
func (r *Runtime) cleanUpDeadPod(ctx context.Context, p *pod) error {
	if err := p.beginRemoval(ctx); err != nil {
		return err
	}
	defer p.endRemoval()
	p.mu.Lock()
	done := p.dead
	p.mu.Unlock()
	if done {
		return nil
	}
	r.liftCPULimits(p)
	for {
		if supervisor.KillPod(ctx, p.rec, killTimeout) {
			break
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		r.cfg.Log.Error("processes of a dead pod survived SIGKILL", "pod", p.rec.Name)
	}
	reason := supervisor.ReasonSupervisorDied
	hasFence := p.rec.FenceSlot > 0 && r.cfg.Fence != nil
	deadlinePassed := hasFence && r.cfg.Fence.Expired(p.rec.FenceSlot, p.ref.Epoch)
	if deadlinePassed || exists(filepath.Join(p.dir, supervisor.FencedFile)) {
		reason = supervisor.ReasonLeaseExpired
	}
	recs, err := supervisor.ReadContainerRecords(p.dir)
	if err != nil {
		r.cfg.Log.Warn("container records of a dead pod are unreadable", "pod", p.rec.Name, "err", err)
	}
	for _, c := range recs {
		if c.Running {
			c.Running = false
			c.Finished = time.Now()
			c.ExitCode = 128 + int32(unix.SIGKILL)
			c.Signal = int32(unix.SIGKILL)
			c.Reason = reason
			if err := c.Write(p.dir); err != nil {
				r.cfg.Log.Warn("cannot record container exit", "pod", p.rec.Name, "container", c.Name, "err", err)
			}
		}
	}
	p.closeIdle()
	p.mu.Lock()
	p.dead, p.deadReason = true, reason
	p.mu.Unlock()
	wake.Notify(r.changes)
	return nil
}

// RemovePod implements container.Runtime.
func (r *Runtime) RemovePod(ctx context.Context, ref container.PodRef) error {
	if err := r.StopPod(ctx, ref); err != nil || !slices.Contains(r.dirs.retainedPods(), ref) {
		return err
	}
	supervisor.UnmountVolumes(r.dirs.retainedDir(ref))
	if err := dirtree.RemoveAll(r.dirs.retainedDir(ref)); err != nil {
		return fmt.Errorf("remove the volumes of pod %s: %w", ref.UID, err)
	}
	r.dirs.setRetained(ref, false)
	return nil
}

// StopPod implements container.Runtime.
func (r *Runtime) StopPod(ctx context.Context, ref container.PodRef) error {
	p, err := r.waitForPod(ctx, ref)
	if errors.Is(err, container.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.remove(ctx, p); err != nil {
		return fmt.Errorf("remove pod %s/%s: %w", p.rec.Namespace, p.rec.Name, err)
	}
	return nil
}

var errStopped = errors.New("supervisor is stopped")

func (r *Runtime) remove(ctx context.Context, p *pod) error {
	if err := p.beginRemoval(ctx); err != nil {
		return err
	}
	defer p.endRemoval()
	r.liftCPULimits(p)
	clean := false
	if p.sup.Alive() {
		err := errStopped
		if !p.sup.Stopped() {
			reqCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
			err = p.client.Remove(reqCtx)
			cancel()
		}
		clean = err == nil && p.rec.Contained()
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err := p.sup.Kill(); err != nil {
				return err
			}
		}
		for {
			if !p.sup.Alive() {
				break
			}
			if !wake.Sleep(ctx, time.Millisecond) {
				return ctx.Err()
			}
		}
	}
	if !clean && !supervisor.KillPod(ctx, p.rec, killTimeout) {
		return errors.New("some processes survived SIGKILL")
	}
	p.closeIdle()
	p.mu.Lock()
	p.dead = true
	p.mu.Unlock()
	if err := r.removeCgroup(p); err != nil {
		return err
	}
	if p.rec.OwnNetwork && r.cfg.Network != nil {
		if err := r.cfg.Network.Detach(p.ref); err != nil {
			return err
		}
	}
	// The directory may stay locked for a moment after the supervisor has exited, so retry.
	for {
		err := r.dirs.removePodDir(p.dir)
		if err == nil {
			break
		}
		if !errors.Is(err, errLocked) {
			return err
		}
		if !wake.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
	p.releaseImages()
	r.mu.Lock()
	if r.pods[p.ref.UID] == p {
		delete(r.pods, p.ref.UID)
	}
	r.mu.Unlock()
	wake.Notify(r.changes)
	return nil
}
