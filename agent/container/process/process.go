// Package process implements container.Runtime with Linux namespaces and cgroups. It runs both images and host commands.
//
// Each pod has a supervisor process (see agent/supervisor) that outlives the agent. This package prepares the pod's directory and
// cgroups, starts the supervisor, sends it requests, and cleans up after it exits. After an agent restart, [New] adopts the
// existing pods from their records on disk. These records also show how containers exited while no agent was running.
//
// Start with pod.go for the lifecycle of a sandbox, container.go for starting and stopping containers, and state.go for List.
package process

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/cgroup"
	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/seccomp"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/dirtree"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// stateTimeout is how long a supervisor may take to respond to a state request.
	stateTimeout = 500 * time.Millisecond
	// launchTimeout is how long a new supervisor may take to become ready.
	launchTimeout = 10 * time.Second
	// killTimeout limits one attempt to kill a pod's remaining processes.
	killTimeout = 5 * time.Second
	// suspendCheckInterval limits how often List checks whether a supervisor is suspended. List is called after every change of
	// any pod, so it must be cheap.
	suspendCheckInterval = time.Second
	// execGrace is how long to wait for an exec's response beyond the command's timeout.
	execGrace = 3 * time.Second
	// maxIdleExecs limits the idle exec connections per container.
	maxIdleExecs = 4
)

// Config configures a Runtime.
type Config struct {
	// DataDir is the absolute path of the agent's data directory. Pods are stored in DataDir/pods.
	DataDir string
	// SupervisorArgv is the command that runs the supervisor binary, as returned by [SupervisorArgv]. Its path must be absolute.
	SupervisorArgv []string
	// Isolation overrides the isolation of new pods. If it is empty, the strongest available level is used.
	Isolation supervisor.Isolation
	// Note is returned as Info.Note.
	Note string
	// Version is returned as Info.Version.
	Version string
	// Network connects pods to the pod network. If it is nil, pods with OwnNetwork are refused.
	Network Network
	// Images is the image store. If it is nil, containers with an image are refused. Start the store's garbage collection only
	// after New has acquired the images of existing pods.
	Images ImageStore
	// UserNamespaces requires all images to run in a user namespace (see PodConfig.UserNamespace). It applies only with full isolation.
	UserNamespaces bool
	// Cgroups creates the pods' cgroups. If it is nil, containers run in the agent's cgroup without limits.
	Cgroups *cgroup.Manager
	// Fence provides access to the fence page. If it is nil, fenced pods are refused.
	Fence Fence
	// TimerSlack is the containers' timer slack. If it is zero, they inherit the agent's.
	TimerSlack time.Duration
	Log        *slog.Logger
}

// Network connects pods' network namespaces to the pod network.
type Network interface {
	// Attach creates the pod's interface and address in the network namespace at the path netns. It is idempotent.
	Attach(ctx context.Context, ref container.PodRef, netns, ip string) error
	// Detach removes the pod's interface. It returns nil for an unknown pod.
	Detach(ref container.PodRef) error
}

// Fence lets the runtime find out whether a supervisor died because its lease expired.
type Fence interface {
	// Expired reports whether the kill timer of the given slot and epoch is due.
	Expired(slot int, epoch int64) bool
}

// Runtime implements container.Runtime. Only one Runtime may use a data directory at a time.
type Runtime struct {
	cfg       Config
	isolation supervisor.Isolation
	noImages  string // see container.Info
	changes   chan struct{}
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	procs       procCache
	supervisors overhead

	mu   sync.Mutex
	pods map[string]*pod // by UID; a pod has at most one epoch on a node
}

var _ container.Runtime = (*Runtime)(nil)

// pod is a sandbox that exists or is being created.
type pod struct {
	ref    container.PodRef
	dir    string
	client supervisor.Client
	// ready is closed when creation has finished. After that either err is set, or rec and sup are valid.
	ready chan struct{}
	err   error
	rec   supervisor.PodRecord
	sup   supervisor.SupervisorRecord

	mu sync.Mutex
	// These fields cache the supervisor's state, so that listing idle pods needs no requests. See cacheValidLocked.
	cached        []supervisor.ContainerRecord
	cachedChange  int64  // State.Changes of the cached state
	latestChange  int64  // the highest change known to have happened
	invalidations uint64 // counts how often the cache was invalidated
	refreshed     uint64 // the value of invalidations when the last refresh started
	watched       bool
	// seenRunning is when the supervisor was last checked and was not suspended.
	seenRunning time.Time

	dead       bool
	deadReason string
	idle       map[string][]*supervisor.ExecConn // keyed by NAME_INSTANCE
	releases   map[string]func()                 // releases each container's image
	messages   map[string]terminationMessage     // by container
	// removing is a lock that is held while the pod's processes are killed. It is a channel so that waiters can give up, since
	// killing may never finish.
	removing chan struct{}
	writing  sync.Mutex // serializes WriteFiles
}

// New returns a runtime that has adopted all existing pods in the data directory. ctx applies only to this call. The caller must
// close the runtime.
func New(ctx context.Context, cfg Config) (*Runtime, error) {
	if !filepath.IsAbs(cfg.DataDir) {
		return nil, fmt.Errorf("data directory %q: want an absolute path", cfg.DataDir)
	}
	if len(cfg.SupervisorArgv) == 0 || !filepath.IsAbs(cfg.SupervisorArgv[0]) {
		return nil, fmt.Errorf("supervisor argv %q: want an absolute path first", cfg.SupervisorArgv)
	}
	root := filepath.Join(cfg.DataDir, "pods")
	if err := os.MkdirAll(root, 0o711); err != nil {
		return nil, err
	}
	if err := makeTraversable(cfg.DataDir, root); err != nil {
		return nil, err
	}
	iso := cfg.Isolation
	if iso == "" {
		var err error
		if iso, err = detectIsolation(ctx, cfg.SupervisorArgv); err != nil {
			return nil, err
		}
	}
	r := &Runtime{cfg: cfg, isolation: iso, changes: make(chan struct{}, 1), pods: map[string]*pod{}}
	var err error
	if r.noImages, err = r.tryImages(ctx); err != nil {
		return nil, err
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	entries, err := os.ReadDir(root)
	if err != nil {
		r.cancel()
		return nil, err
	}
	for _, e := range entries {
		if err := r.adopt(filepath.Join(root, e.Name())); err != nil {
			r.cancel()
			r.wg.Wait()
			return nil, fmt.Errorf("adopt pod directory %s: %w", e.Name(), err)
		}
	}
	r.sweepCgroups()
	return r, nil
}

// makeTraversable adds search permission to dirs, so that containers of other users can reach their pod's directory. Secret files
// are protected by their own modes.
func makeTraversable(dirs ...string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	for _, d := range dirs {
		fi, err := os.Stat(d)
		if err != nil {
			return err
		}
		if fi.Mode().Perm()&0o011 != 0o011 {
			if err := os.Chmod(d, fi.Mode().Perm()|0o011); err != nil {
				return err
			}
		}
	}
	return nil
}

// Close implements container.Runtime.
func (r *Runtime) Close() error {
	r.cancel()
	r.wg.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.pods {
		p.closeIdle()
	}
	return nil
}

// Info implements container.Runtime.
func (r *Runtime) Info(context.Context) (container.Info, error) {
	info := container.Info{
		Name: "process", Version: r.cfg.Version, Isolation: string(r.isolation), Fence: supervisor.FenceKernel, Note: r.cfg.Note,
		NoImages: r.noImages,
	}
	info.Limits = r.usesCgroups() && r.cfg.Cgroups.Available(cgroup.CPU) == nil && r.cfg.Cgroups.Available(cgroup.Memory) == nil
	if r.isolation == supervisor.IsolationNone {
		info.Fence = supervisor.FenceBestEffort
		info.Note = cmp.Or(info.Note, "the kernel refuses user namespaces, so containers are plain processes and the fence is best-effort")
	}
	return info, nil
}

// Changes implements container.Runtime.
func (r *Runtime) Changes() <-chan struct{} { return r.changes }

// Dirs implements container.Runtime.
func (r *Runtime) Dirs(ref container.PodRef) container.Dirs {
	work := filepath.Join(r.podDir(ref), supervisor.WorkDir)
	return container.Dirs{Pod: work, Home: filepath.Join(work, "home"), Tmp: filepath.Join(work, "tmp")}
}

func (r *Runtime) podDir(ref container.PodRef) string {
	return filepath.Join(r.cfg.DataDir, "pods", ref.UID+"-"+strconv.FormatInt(ref.Epoch, 10))
}

// lookup returns the pod with the given UID, or nil. The pod may still be being created.
func (r *Runtime) lookup(uid string) *pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pods[uid]
}

func (r *Runtime) allPods() []*pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.AppendSeq(make([]*pod, 0, len(r.pods)), maps.Values(r.pods))
}

// waitForPod returns a pod once it has been created. It fails with ErrNotFound if the pod is unknown or its creation failed.
func (r *Runtime) waitForPod(ctx context.Context, ref container.PodRef) (*pod, error) {
	if p := r.lookup(ref.UID); p != nil && p.ref == ref {
		if !wake.Wait(ctx, p.ready) {
			return nil, ctx.Err()
		}
		if p.err == nil {
			return p, nil
		}
	}
	return nil, fmt.Errorf("pod %s epoch %d: %w", ref.UID, ref.Epoch, container.ErrNotFound)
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
		if !(c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-') {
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
	p = newPod(cfg.PodRef, r.podDir(cfg.PodRef))
	r.pods[cfg.UID] = p
	r.mu.Unlock()

	p.err = r.create(ctx, p, cfg)
	if p.err != nil {
		r.mu.Lock()
		delete(r.pods, cfg.UID)
		r.mu.Unlock()
	} else {
		p.watched = true // the empty cache is valid, since there are no containers yet
		r.watch(p)
		wake.Notify(r.changes)
	}
	close(p.ready)
	return p, p.err
}

func newPod(ref container.PodRef, dir string) *pod {
	return &pod{
		ref: ref, dir: dir, client: supervisor.Client{Dir: dir}, ready: make(chan struct{}), idle: map[string][]*supervisor.ExecConn{},
		removing: make(chan struct{}, 1), releases: map[string]func(){}, messages: map[string]terminationMessage{},
	}
}

// create creates the pod's directory and cgroup, starts its supervisor, and attaches it to the network. It cleans up on failure.
func (r *Runtime) create(ctx context.Context, p *pod, cfg container.PodConfig) error {
	p.rec = supervisor.PodRecord{
		UID: cfg.UID, Epoch: cfg.Epoch, Namespace: cfg.Namespace, Name: cfg.Name, Hostname: cfg.Hostname, IP: cfg.IP,
		FenceSlot: cfg.FenceSlot, Grace: cfg.Grace, Created: time.Now(), Isolation: r.isolation, WorkDir: r.Dirs(cfg.PodRef).Pod,
		OwnNetwork: cfg.OwnNetwork, HostIPC: cfg.HostIPC, HostPID: cfg.HostPID, SharePID: cfg.SharePID, UserNamespace: cfg.UserNamespace,
	}
	if err := r.checkSupported(&cfg); err != nil {
		return err
	}
	for _, v := range cfg.Volumes {
		if v.Memory {
			p.rec.Memory = append(p.rec.Memory, supervisor.MemoryDir{Path: filepath.Join(volumesDir, v.Name), Size: v.SizeLimit})
		}
	}
	if err := r.removePodDir(p.dir); err != nil {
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
			for end := time.Now().Add(killTimeout); locked(p.dir) && time.Now().Before(end); {
				time.Sleep(time.Millisecond)
			}
		}
	}
	if err != nil {
		if gerr := r.removeCgroup(p); gerr != nil {
			r.cfg.Log.Warn("cannot remove cgroup", "pod", cfg.Name, "err", gerr)
		}
		if derr := r.removePodDir(p.dir); derr != nil {
			r.cfg.Log.Warn("cannot remove pod directory", "pod", cfg.Name, "path", p.dir, "err", derr)
		}
	}
	return err
}

// checkSupported returns an error that names the first feature of cfg that is unavailable on this machine.
func (r *Runtime) checkSupported(cfg *container.PodConfig) error {
	full := r.isolation == supervisor.IsolationFull
	for _, x := range []struct {
		bad  bool
		what string
	}{
		{cfg.OwnNetwork && (!full || r.cfg.Network == nil), "a pod network namespace"},
		{cfg.SharePID && !full, "a shared PID namespace"},
		{cfg.UserNamespace && (!full || cfg.HostPID), "a pod user namespace"},
		{cfg.HostIPC && !full, "hostIPC"},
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

var errLocked = errors.New("a supervisor has locked")

// removePodDir removes a pod's directory, or fails with errLocked if its supervisor is running. It first deletes the pod record
// under the lock, so that a supervisor that is just starting exits.
func (r *Runtime) removePodDir(dir string) error {
	lock, err := unix.Open(filepath.Join(dir, supervisor.LockFile), unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: filepath.Join(dir, supervisor.LockFile), Err: err}
	}
	defer unix.Close(lock)
	if err := unix.Flock(lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("%w %s", errLocked, dir)
	}
	if err := os.Remove(filepath.Join(dir, supervisor.PodFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return dirtree.RemoveAll(dir)
}

// adopt loads a pod that an earlier agent created, or removes its directory if the creation did not finish.
func (r *Runtime) adopt(dir string) error {
	rec, err := supervisor.ReadPodRecord(dir)
	if err != nil {
		r.cfg.Log.Warn("removing pod directory without a valid record", "path", dir, "err", err)
		return r.removePodDir(dir)
	}
	p := newPod(container.PodRef{UID: rec.UID, Epoch: rec.Epoch}, dir)
	if r.podDir(p.ref) != dir || r.pods[rec.UID] != nil {
		return fmt.Errorf("record of pod %s epoch %d does not belong here", rec.UID, rec.Epoch)
	}
	p.rec = rec
	// If the previous agent had only just started the supervisor, its record may not be written yet.
	for end := time.Now().Add(2 * time.Second); ; {
		p.sup, err = supervisor.ReadSupervisorRecord(dir)
		if err == nil || time.Now().After(end) || !locked(dir) {
			break
		}
		time.Sleep(5 * time.Millisecond)
	}
	if err != nil {
		return r.removePodDir(dir) // no container was ever started
	}
	close(p.ready)
	r.pods[rec.UID] = p
	r.acquireImages(p)
	if rec.OwnNetwork && r.cfg.Network != nil && p.sup.Alive() {
		// The previous agent may have died before it attached the pod.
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

// watch starts a goroutine that keeps the pod's cached state current, and cleans up when the supervisor dies.
func (r *Runtime) watch(p *pod) {
	r.wg.Go(func() {
		pause := 10 * time.Millisecond
		for r.ctx.Err() == nil && p.sup.Alive() {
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
			_ = r.cleanUpDeadPod(r.ctx, p) // fails only if the runtime is closed
		}
	})
}

// changed handles a watch event. Older supervisors send no state, so their events only invalidate the cache.
func (p *pod) changed(st supervisor.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watched = true
	if st.Changes == 0 {
		p.invalidations++
		return
	}
	p.cacheLocked(&st)
}

func (p *pod) unwatched() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watched = false
}

// cacheLocked caches st unless a newer state is already cached.
func (p *pod) cacheLocked(st *supervisor.State) {
	if st.Changes >= p.cachedChange {
		p.cached, p.cachedChange, p.latestChange = st.Containers, st.Changes, max(p.latestChange, st.Changes)
	}
}

// cacheValidLocked reports whether the cached state is current. This requires an active watch, no known newer change, and a
// refresh since the last invalidation.
func (p *pod) cacheValidLocked() bool {
	return p.watched && p.cachedChange >= p.latestChange && p.refreshed == p.invalidations
}

// records returns the pod's containers from the cache, or from the supervisor if the cache is stale.
func (p *pod) records(ctx context.Context) ([]supervisor.ContainerRecord, error) {
	p.mu.Lock()
	last, invalidations, valid := p.cached, p.invalidations, p.cacheValidLocked()
	p.mu.Unlock()
	if valid {
		return last, nil
	}
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	st, err := p.client.State(ctx)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cacheLocked(&st)
	p.refreshed = max(p.refreshed, invalidations)
	return p.cached, nil
}

// invalidate marks the cache as stale after a request that may have changed the pod. The watch event may not have arrived yet.
func (p *pod) invalidate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.invalidations++
}

// expectChange marks the cache as stale until it includes the given change. Older supervisors report change 0, which forces a refresh.
func (p *pod) expectChange(change int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if change == 0 {
		p.invalidations++
	}
	p.latestChange = max(p.latestChange, change)
}

// beginRemoval acquires p.removing, unless ctx is done first. endRemoval releases it.
func (p *pod) beginRemoval(ctx context.Context) error {
	select {
	case p.removing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *pod) endRemoval() { <-p.removing }

// cleanUpDeadPod kills the processes that a dead supervisor left behind, records the containers' exits, and marks the pod dead.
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
	for !supervisor.KillPod(ctx, p.rec, killTimeout) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		r.cfg.Log.Error("processes of a dead pod survived SIGKILL", "pod", p.rec.Name)
	}
	reason := supervisor.ReasonSupervisorDied
	if exists(filepath.Join(p.dir, supervisor.FencedFile)) ||
		p.rec.FenceSlot > 0 && r.cfg.Fence != nil && r.cfg.Fence.Expired(p.rec.FenceSlot, p.ref.Epoch) {
		reason = supervisor.ReasonLeaseExpired
	}
	recs, err := supervisor.ReadContainerRecords(p.dir)
	if err != nil {
		r.cfg.Log.Warn("container records of a dead pod are unreadable", "pod", p.rec.Name, "err", err)
	}
	for _, c := range recs {
		if c.Running {
			c.Running, c.Finished, c.ExitCode, c.Signal, c.Reason = false, time.Now(), 128+int32(unix.SIGKILL), int32(unix.SIGKILL), reason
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

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// RemovePod implements container.Runtime.
func (r *Runtime) RemovePod(ctx context.Context, ref container.PodRef) error {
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
		for p.sup.Alive() {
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
	for { // the kernel may release the lock shortly after the supervisor has exited
		err := r.removePodDir(p.dir)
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

// List implements container.Runtime. If a supervisor is suspended or does not respond within stateTimeout, List uses the records
// on disk and marks the result incomplete.
func (r *Runtime) List(ctx context.Context) (container.List, error) {
	all := r.allPods()
	out := make([]container.Pod, len(all))
	silent := make([]bool, len(all))
	exist := make([]bool, len(all))
	sem := make(chan struct{}, 64)
	var wg sync.WaitGroup
	for i, p := range all {
		if !p.isReady() {
			silent[i] = true // still being created
			continue
		}
		if p.err != nil {
			continue
		}
		exist[i] = true
		describe := func() {
			var answered bool
			out[i], answered = r.describe(ctx, p)
			silent[i] = !answered
		}
		p.mu.Lock()
		valid := p.cacheValidLocked() && !p.dead
		p.mu.Unlock()
		if valid { // served from the cache, so no goroutine is needed
			describe()
			continue
		}
		wg.Go(func() {
			sem <- struct{}{}
			defer func() { <-sem }()
			describe()
		})
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return container.List{}, fmt.Errorf("list pods: %w", err)
	}
	l := container.List{Complete: !slices.Contains(silent, true)}
	for i := range all {
		if exist[i] {
			l.Pods = append(l.Pods, out[i])
		}
	}
	return l, nil
}

// describe returns the pod's state and whether it is known to be current. It falls back to the records on disk if the supervisor
// is dead or does not respond.
func (r *Runtime) describe(ctx context.Context, p *pod) (container.Pod, bool) {
	out := container.Pod{
		PodRef: p.ref, Namespace: p.rec.Namespace, Name: p.rec.Name, IP: p.rec.IP, FenceSlot: p.rec.FenceSlot,
		CreatedAt: p.rec.Created, Fence: p.sup.Fence,
	}
	p.mu.Lock()
	out.Dead, out.DeadReason = p.dead, p.deadReason
	p.mu.Unlock()
	answered := out.Dead
	var recs []supervisor.ContainerRecord
	if !out.Dead && !p.suspended() {
		var err error
		recs, err = p.records(ctx)
		answered = err == nil
		if err != nil {
			r.cfg.Log.Debug("supervisor state request failed", "pod", p.rec.Name, "err", err)
		}
	}
	if !answered || out.Dead {
		var err error
		if recs, err = supervisor.ReadContainerRecords(p.dir); err != nil {
			r.cfg.Log.Warn("container records are unreadable", "pod", p.rec.Name, "err", err)
		}
	}
	for _, c := range recs {
		out.Containers = append(out.Containers, p.container(c))
	}
	return out, answered
}

// suspended reports whether the supervisor is suspended. A negative result is cached for suspendCheckInterval.
func (p *pod) suspended() bool {
	p.mu.Lock()
	went := p.seenRunning
	p.mu.Unlock()
	now := time.Now()
	if now.Sub(went) < suspendCheckInterval {
		return false
	}
	if p.sup.Stopped() {
		return true
	}
	p.mu.Lock()
	p.seenRunning = now
	p.mu.Unlock()
	return false
}

func (p *pod) container(c supervisor.ContainerRecord) container.Container {
	return container.Container{
		ID: containerID(p.ref.UID, c.Name, c.Instance), Name: c.Name, Attempt: c.Attempt, Running: c.Running,
		StartedAt: c.Started, FinishedAt: c.Finished, ExitCode: c.ExitCode, Signal: c.Signal, Reason: c.Reason, Message: p.message(&c),
	}
}

const idScheme = "process://"

func containerID(uid, name, instance string) container.ContainerID {
	return container.ContainerID(idScheme + uid + "/" + name + "/" + instance)
}

// resolve splits a container ID into its pod, container name and instance.
func (r *Runtime) resolve(id container.ContainerID) (p *pod, name, instance string, err error) {
	rest, ok := strings.CutPrefix(string(id), idScheme)
	parts := strings.Split(rest, "/")
	if !ok || len(parts) != 3 {
		return nil, "", "", fmt.Errorf("container id %q: %w", id, container.ErrNotFound)
	}
	if p = r.lookup(parts[0]); p != nil && p.isReady() && p.err == nil {
		return p, parts[1], parts[2], nil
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
	cfg, err := r.startConfig(p, &c)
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

// startConfig converts c to a supervisor request. It also acquires the image and creates the container's cgroup.
func (r *Runtime) startConfig(p *pod, c *container.ContainerConfig) (supervisor.StartConfig, error) {
	cfg := supervisor.StartConfig{
		Name: c.Name, Instance: strconv.Itoa(int(c.Attempt)) + "-" + randomID(), Attempt: c.Attempt, Argv: c.Argv, Env: c.Env,
		WorkingDir: c.WorkingDir, UID: c.UID, GID: c.GID, ReadOnlyRoot: c.ReadOnlyRoot, NoNewPrivileges: c.NoNewPrivileges,
		Hidden: c.Hidden, StopSignal: c.StopSignal, FallbackToLogs: c.FallbackToLogs,
	}
	var err error
	if cfg.Image, err = r.image(p, c); err != nil {
		return cfg, err
	}
	if r.isolation != supervisor.IsolationNone {
		cfg.Mounts = append(r.etcMounts(p, c.Image != ""), r.shmMount(p, c.Image != "")...)
		cfg.TerminationLog = c.TerminationMessagePath
	}
	for _, m := range c.Mounts {
		source := m.Source
		if m.Volume != "" {
			if source = r.volumeDir(p, m.Volume); !exists(source) {
				return cfg, fmt.Errorf("mount %s: the pod has no volume %q", m.Target, m.Volume)
			}
		}
		cfg.Mounts = append(cfg.Mounts, supervisor.Mount{
			Source: source, Within: m.Within, SubPath: m.SubPath, Target: m.Target, ReadOnly: m.ReadOnly, HostPath: m.Volume == "",
		})
	}
	for _, g := range c.Groups {
		cfg.Groups = append(cfg.Groups, int64(g))
		if p.rec.UserNamespace && c.Image == "" && g < container.MappedIDs { // the pod's volumes are owned by the mapped fsGroup
			cfg.Groups = append(cfg.Groups, int64(container.FirstMappedID+g))
		}
	}
	if err := r.setCapabilities(c, &cfg); err != nil {
		return cfg, err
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
		return nil // there are none to drop
	}
	bounding := r.boundingSet(c)
	cfg.DropCapabilities = ^uint64(bounding)
	if c.UID > 0 && r.isolation != supervisor.IsolationUser {
		cfg.AmbientCapabilities = uint64(bounding & spec.EffectiveCapabilities(c.AddCapabilities, []string{"ALL"}))
	}
	return nil
}

// givesCapabilities reports whether the container can have capabilities. Under a non-root agent this is true only for images,
// whose root user has capabilities inside its user namespace.
func (r *Runtime) givesCapabilities(c *container.ContainerConfig) bool {
	return c.Image != "" || os.Geteuid() == 0 && r.isolation != supervisor.IsolationUser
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
	var e *supervisor.Error
	if !errors.As(err, &e) {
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
	return fmt.Errorf("%w: %s", sentinel, e.Text)
}

// StopContainer implements container.Runtime.
func (r *Runtime) StopContainer(ctx context.Context, id container.ContainerID, grace time.Duration) error {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return fmt.Errorf("stop container: %w", err)
	}
	defer p.invalidate()
	lifted := make(chan struct{})
	killed := time.AfterFunc(grace, func() { // at this point the supervisor sends SIGKILL
		r.liftCPULimits(p, name)
		close(lifted)
	})
	err = p.client.Stop(ctx, name, instance, max(grace, 0))
	if !killed.Stop() {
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
	if errors.Is(err, unix.EPIPE) { // the exec server exited while the connection was idle, and the init will restart it
		conn.Close()
		if conn, err = p.client.Attach(bounded, name, instance); err != nil {
			return supervisor.ExecReply{}, p.execError(ctx, err)
		}
		reply, err = conn.Exec(bounded, req)
	}
	var e *supervisor.Error
	if err == nil || errors.As(err, &e) {
		p.releaseConn(name, instance, conn)
		if err != nil {
			err = p.translate(err)
		}
		return reply, err
	}
	conn.Close()
	return supervisor.ExecReply{}, p.execError(ctx, err)
}

// execError converts the error of a failed exec request. A broken connection usually means that the container has exited.
func (p *pod) execError(ctx context.Context, err error) error {
	var e *supervisor.Error
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.As(err, &e):
		return p.translate(err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the container's exec server does not answer: %w", container.ErrTimeout)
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

// releaseConn returns a connection to the idle pool. The first connection of a new instance evicts those of older instances.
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
