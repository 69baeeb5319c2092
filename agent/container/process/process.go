// Package process implements container.Runtime with Linux namespaces and cgroups. It runs both
// images and host programs.
//
// Each pod has a supervisor process (see agent/supervisor) that outlives the agent. This package
// prepares the pod's directory and cgroups, starts the supervisor, sends it requests, and cleans up
// after it exits. After an agent restart, [New] adopts the existing pods by reading their state
// files. These files also show how containers exited while no agent was running.
//
// Start with pod.go for the lifecycle of a sandbox, container.go for starting and stopping
// containers, and state.go for List.
// retain.go keeps a pod's data between two sandboxes.
//
// # Size limits of disk volumes
//
// The runtime does not enforce the size limit of a volume on disk. File system quotas or one file
// system per volume could do that, but neither is available on every machine. Instead, agent/runner
// polls [Runtime.DiskUsage], as the kubelet does.
//
// The runner measures each pod that has a limit every 10 s. It measures earlier if the disk's free
// space has shrunk by more than the pod may still write. It spends at most 5% of its time on one
// pod. A pod can therefore exceed its limit between two measurements. A file with several hard
// links is counted once. A tree that is more than 256 directories deep is treated as exceeding
// every limit.
package process

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// stateTimeout is how long List waits for a supervisor before it reads the state from disk.
	stateTimeout = 500 * time.Millisecond
	// launchTimeout is how long a new supervisor may take to become ready.
	launchTimeout = 10 * time.Second
	// killTimeout limits one attempt to kill a pod's remaining processes.
	killTimeout = 5 * time.Second
	// suspendCheckInterval limits how often List checks whether a pod's supervisor process is
	// suspended (for example, by SIGSTOP). The limit keeps List cheap, because List is called after
	// every change of any pod.
	suspendCheckInterval = time.Second
	// execGrace applies when a command that runs in a container (an exec) reaches its timeout. The
	// runtime then waits this much longer for the supervisor's response.
	execGrace = 3 * time.Second
	// maxIdleExecs limits how many idle connections for running commands (execs) the runtime keeps
	// open for each container.
	maxIdleExecs = 4
)

// Config configures a Runtime.
type Config struct {
	// DataDir is the absolute path of the agent's data directory. Pods are stored in DataDir/pods.
	DataDir string
	// SupervisorArgv is the command that runs the supervisor binary, as returned by
	// [SupervisorArgv]. Its path must be absolute.
	SupervisorArgv []string
	// Isolation overrides the isolation of new pods. If it is empty, the strongest available level
	// is used.
	Isolation supervisor.Isolation
	// Note is an optional sentence that explains a limitation of this node to the user. It is
	// returned as Info.Note.
	Note string
	// Network connects pods to the pod network. If it is nil, pods with OwnNetwork are refused.
	Network Network
	// Images is the image store. If it is nil, containers can run only host programs. New marks the
	// images of existing pods as in use. Start the store's garbage collection only after New has
	// returned, or it could delete those images.
	Images ImageStore
	// UserNamespaces requires all images to run in a user namespace (see PodConfig.UserNamespace).
	// It applies only with full isolation.
	UserNamespaces bool
	// Cgroups creates the pods' cgroups. If it is nil or not usable, containers run in the agent's
	// cgroup without limits.
	Cgroups *cgroup.Manager
	// Fence reads the lease deadlines of fenced pods. These pods must never run twice, so they are
	// killed when the node's lease expires. If Fence is nil, the runtime refuses to create such
	// pods.
	Fence Fence
	// TimerSlack is how long the kernel may delay the timers of container processes. If it is zero,
	// containers inherit the agent's value.
	TimerSlack time.Duration
	Log        *slog.Logger
}

// Network connects pods' network namespaces to the pod network.
type Network interface {
	// Attach creates the pod's interface and address in the network namespace at the path netns. It
	// is idempotent.
	Attach(ctx context.Context, ref container.PodRef, netns, ip string) error
	// Detach removes the pod's interface. It returns nil for an unknown pod.
	Detach(ref container.PodRef) error
}

// Fence lets the runtime find out whether a pod's supervisor process was killed because the node's
// lease expired. That happens only to fenced pods, which are the pods that must never run twice.
type Fence interface {
	// Expired reports whether a pod has reached the time at which it must be killed. The parameter
	// slot is the pod's FenceSlot, the index of its deadline in shared memory. The parameter epoch
	// identifies the pod's placement on this node.
	Expired(slot int, epoch int64) bool
}

// Runtime implements container.Runtime. Only one Runtime may use a data directory at a time.
type Runtime struct {
	cfg       Config
	isolation supervisor.Isolation
	noImages  string // why this node cannot run images, or "" if it can
	changes   chan struct{}
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	dirs        podDirs
	procs       procCache
	supervisors overhead

	mu sync.Mutex
	// pods is keyed by the pod's UID. The UID is enough, because a pod has at most one sandbox on a
	// node at a time.
	pods map[string]*pod
}

var _ container.Runtime = (*Runtime)(nil)

// New returns a runtime that has taken over all existing pods in the data directory. ctx limits
// only this call, not the lifetime of the runtime. The caller must close the runtime.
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
	r.dirs = podDirs{root: root, log: cfg.Log, retained: map[container.PodRef]bool{}}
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

// makeTraversable lets all users enter the given directories. Containers that run as other users
// need this to reach their pod's directory. Secret files are still protected by their own
// permissions.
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
		Isolation: string(r.isolation), Fence: supervisor.FenceKernel, Note: r.cfg.Note,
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
	dir := r.dirs.podDir(ref)
	work, volumes := filepath.Join(dir, supervisor.WorkDir), filepath.Join(dir, supervisor.VolumesDir)
	return container.Dirs{Pod: work, Home: filepath.Join(work, "home"), Tmp: filepath.Join(work, "tmp"), Volumes: volumes}
}

// lookup returns the pod with the given UID, or nil. The creation of the returned pod may not have
// finished yet.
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

// waitForPod returns a pod once it has been created. It fails with ErrNotFound if the pod is
// unknown or its creation failed.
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

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
