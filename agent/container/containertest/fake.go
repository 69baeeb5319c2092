package containertest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/wake"
)

// Behaviour describes what a fake container does. With the zero value, the container runs until it
// is stopped, and then exits immediately with code 143.
type Behaviour struct {
	// StartErr makes StartContainer fail. It should wrap an error from package container.
	StartErr error
	// StartTakes is how long StartContainer takes.
	StartTakes time.Duration
	// RunFor is the time after which the container exits with ExitCode. Zero means never, and a
	// negative value means immediately.
	RunFor   time.Duration
	ExitCode int32
	// TermTakes is how long the container takes to exit after SIGTERM. If it is negative, SIGTERM
	// is ignored.
	TermTakes time.Duration
	// TermCode is the exit code after SIGTERM. The default is 143.
	TermCode int32
	// TermClean makes the default exit code after SIGTERM 0 instead of 143.
	TermClean bool
	// Command, if set, is called as the container's command and returns its exit code. It overrides
	// RunFor.
	Command func(*Inside) int32
	// Allocates is the memory in bytes that the container needs to start. If it exceeds an enforced
	// limit, the container is OOM-killed.
	Allocates int64
	// Output lists the lines that the container writes to stdout when it starts.
	Output []string
	// MilliCPU is the constant CPU usage of the running container, in thousandths of a core.
	// MemoryBytes is its constant memory usage.
	MilliCPU, MemoryBytes int64
}

// Fake is an in-memory container.Runtime. It uses only timers, so it works in a synctest bubble.
// Its methods are safe for concurrent use. Set the exported fields before the first call.
type Fake struct {
	// Behave returns the behaviour of a new instance. If it is nil, the zero Behaviour is used.
	Behave func(pod container.PodRef, c container.ContainerConfig) Behaviour
	// OnExec handles Exec for a running container. If it blocks, it must honor ctx. If it is nil,
	// commands exit with 0.
	OnExec func(ctx context.Context, id container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error)
	// OnInteract handles Interact for a running container. If it blocks, it must honor ctx. If it
	// is nil, commands exit with 0.
	OnInteract func(ctx context.Context, id container.ContainerID, cmd container.Interaction) (int32, error)
	// Disk returns the disk usage of a pod that has a sandbox or retained data. If it is nil, only
	// the files in volumes count.
	Disk func(pod container.PodRef) container.DiskUsage
	// Hits handles LimitHits. If it is nil, no pod hits a limit.
	Hits func(pod container.PodRef) map[container.LimitHit]int64
	// Store is returned by Images.
	Store container.Images
	// RuntimeInfo is returned by Info. NewFake sets defaults.
	RuntimeInfo container.Info

	mu         sync.Mutex
	changes    chan struct{}
	pods       map[string]*fakePod
	retained   map[container.PodRef]*fakePod
	ids        map[container.ContainerID]*fakeContainer
	fail       map[string][]error
	calls      []string
	host       map[string]string
	incomplete bool
	seq        int
}

type fakePod struct {
	container.Pod
	cfg    container.PodConfig
	files  map[string]map[string]string // file contents, keyed by volume name and then by path
	newest map[string]*fakeContainer
}

type fakeContainer struct {
	container.Container
	pod       container.PodRef
	cfg       container.ContainerConfig
	behaviour Behaviour
	log       []fakeLine
	ended     chan struct{}
	timers    []*time.Timer
	termed    bool
	execs     time.Duration // total CPU time of execs
}

type fakeLine struct {
	at   time.Time
	text string
}

var _ container.Runtime = (*Fake)(nil)

// NewFake returns a fake without pods.
func NewFake() *Fake {
	return &Fake{
		RuntimeInfo: container.Info{Isolation: "full", Fence: "kernel"},
		changes:     make(chan struct{}, 1), pods: map[string]*fakePod{}, ids: map[container.ContainerID]*fakeContainer{},
		fail: map[string][]error{}, host: map[string]string{}, retained: map[container.PodRef]*fakePod{},
	}
}

// Images implements container.Runtime.
func (f *Fake) Images() container.Images { return f.Store }

// Dirs implements container.Runtime.
func (f *Fake) Dirs(ref container.PodRef) container.Dirs {
	dir := fmt.Sprintf("/pods/%s-%d", ref.UID, ref.Epoch)
	return container.Dirs{Pod: dir, Home: dir + "/home", Tmp: dir + "/tmp"}
}

// FailNext makes the next call of the named method, such as "StartContainer", fail with err.
// Repeated calls queue further errors.
func (f *Fake) FailNext(method string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail[method] = append(f.fail[method], err)
}

// SetIncomplete sets whether List reports its result as incomplete.
func (f *Fake) SetIncomplete(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.incomplete = on
	wake.Notify(f.changes)
}

// Calls returns the recorded method calls, such as "StartContainer UID/web 0". Read-only methods
// are not recorded.
func (f *Fake) Calls() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.calls)
}

// Exit makes a running container exit with the given code.
func (f *Fake) Exit(id container.ContainerID, code int32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c := f.ids[id]; c != nil {
		f.endLocked(c, code, 0, "")
	}
}

// Die simulates the death of a pod's supervisor, which kills its containers. reason is LeaseExpired
// or SupervisorDied.
func (f *Fake) Die(uid, reason string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.pods[uid]
	if p == nil || p.Dead {
		return
	}
	for _, c := range p.newest {
		f.endLocked(c, 137, 9, reason)
	}
	p.Dead, p.DeadReason = true, reason
	wake.Notify(f.changes)
}

// enterLocked records a call and returns the error that FailNext queued for it, if any.
func (f *Fake) enterLocked(method, detail string) error {
	f.calls = append(f.calls, method+" "+detail)
	if q := f.fail[method]; len(q) > 0 {
		f.fail[method] = q[1:]
		return q[0]
	}
	return nil
}

func (f *Fake) endLocked(c *fakeContainer, code, signal int32, reason string) {
	if !c.Running {
		return
	}
	for _, t := range c.timers {
		t.Stop()
	}
	c.Running = false
	c.FinishedAt = time.Now()
	c.ExitCode = code
	c.Signal = signal
	c.Reason = reason
	if reason == "" {
		c.Reason = "Completed"
		if code != 0 {
			c.Reason = "Error"
		}
	}
	close(c.ended)
	wake.Notify(f.changes)
}

// Info implements container.Runtime.
func (f *Fake) Info(context.Context) (container.Info, error) { return f.RuntimeInfo, nil }

// Changes implements container.Runtime.
func (f *Fake) Changes() <-chan struct{} { return f.changes }

// Close implements container.Runtime.
func (f *Fake) Close() error { return nil }

// EnsurePod implements container.Runtime.
func (f *Fake) EnsurePod(_ context.Context, cfg container.PodConfig) (container.Pod, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.enterLocked("EnsurePod", cfg.UID+" "+strconv.FormatInt(cfg.Epoch, 10)); err != nil {
		return container.Pod{}, err
	}
	p := f.pods[cfg.UID]
	if p != nil && p.PodRef != cfg.PodRef {
		return container.Pod{}, fmt.Errorf("a sandbox for epoch %d still exists", p.Epoch)
	}
	if p == nil {
		if err := supported(f.RuntimeInfo.Isolation, &cfg); err != nil {
			return container.Pod{}, err
		}
		files := map[string]map[string]string{}
		old := f.takeRetainedLocked(&cfg)
		for _, v := range cfg.Volumes {
			files[v.Name] = old[v.Name]
			if v.Files || old[v.Name] == nil {
				files[v.Name] = map[string]string{}
			}
		}
		p = &fakePod{newest: map[string]*fakeContainer{}, cfg: cfg, files: files, Pod: container.Pod{
			PodRef: cfg.PodRef, Namespace: cfg.Namespace, Name: cfg.Name, IP: cfg.IP, FenceSlot: cfg.FenceSlot, CreatedAt: time.Now(),
			OwnNetwork: cfg.OwnNetwork,
		}}
		if cfg.FenceSlot > 0 {
			p.Fence = f.RuntimeInfo.Fence
		}
		f.pods[cfg.UID] = p
		wake.Notify(f.changes)
	}
	return p.view(), nil
}

// takeRetainedLocked returns the retained volumes that a new sandbox takes over, or nil. It also
// moves the retained logs to that sandbox.
func (f *Fake) takeRetainedLocked(cfg *container.PodConfig) map[string]map[string]string {
	for ref, old := range f.retained {
		inheritable := cfg.Inherit && ref.UID == cfg.UID
		if ref == cfg.PodRef || inheritable {
			delete(f.retained, ref)
			for _, c := range f.ids {
				if c.pod == ref {
					c.pod = cfg.PodRef
				}
			}
			return old.files
		}
	}
	return nil
}

func (p *fakePod) view() container.Pod {
	v := p.Pod
	for _, c := range p.newest {
		v.Containers = append(v.Containers, c.Container)
	}
	slices.SortFunc(v.Containers, func(a, b container.Container) int { return cmp.Compare(a.Name, b.Name) })
	return v
}

// StartContainer implements container.Runtime.
func (f *Fake) StartContainer(ctx context.Context, ref container.PodRef, cfg container.ContainerConfig) (container.Container, error) {
	var behaviour Behaviour
	if f.Behave != nil {
		behaviour = f.Behave(ref, cfg)
	}
	f.mu.Lock()
	err := f.enterLocked("StartContainer", ref.UID+"/"+cfg.Name+" "+strconv.Itoa(int(cfg.Attempt)))
	f.mu.Unlock()
	if err == nil {
		err = behaviour.StartErr
	}
	if err == nil && behaviour.StartTakes > 0 && !wake.Sleep(ctx, behaviour.StartTakes) {
		err = ctx.Err()
	}
	if err != nil {
		return container.Container{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.pods[ref.UID]
	if p == nil || p.PodRef != ref {
		return container.Container{}, fmt.Errorf("pod %s: %w", ref.UID, container.ErrNotFound)
	}
	if p.Dead {
		return container.Container{}, fmt.Errorf("pod is dead (%s): %w", p.DeadReason, container.ErrNotRunning)
	}
	if old := p.newest[cfg.Name]; old != nil && old.Running {
		return container.Container{}, fmt.Errorf("container %s is already running", cfg.Name)
	}
	for _, m := range cfg.Mounts {
		if m.Volume != "" && p.files[m.Volume] == nil {
			return container.Container{}, fmt.Errorf("mount %s: the pod has no volume %q", m.Target, m.Volume)
		}
	}
	f.seq++
	id := container.ContainerID(fmt.Sprintf("process://%s/%s/%d-%08x", ref.UID, cfg.Name, cfg.Attempt, f.seq))
	c := &fakeContainer{
		Container: container.Container{ID: id, Name: cfg.Name, Attempt: cfg.Attempt, Running: true, StartedAt: time.Now()},
		pod:       ref, cfg: cfg, behaviour: behaviour, ended: make(chan struct{}),
	}
	for _, text := range behaviour.Output {
		c.log = append(c.log, fakeLine{time.Now(), text})
	}
	p.newest[cfg.Name] = c
	f.ids[id] = c
	wake.Notify(f.changes)
	running := c.Container
	limit := cfg.Limits.MemoryBytes
	switch {
	case f.RuntimeInfo.Limits && limit > 0 && behaviour.Allocates > limit:
		f.endLocked(c, 137, 9, "OOMKilled")
	case behaviour.Command != nil:
		in := p.inside(f, &cfg)
		code := behaviour.Command(in)
		for _, line := range in.output {
			c.log = append(c.log, fakeLine{time.Now(), line})
		}
		f.endLocked(c, code, 0, "")
	case behaviour.RunFor > 0:
		f.exitAfterLocked(c, behaviour.RunFor, behaviour.ExitCode, 0)
	case behaviour.RunFor < 0:
		f.endLocked(c, behaviour.ExitCode, 0, "")
	}
	return running, nil
}

func (p *fakePod) inside(f *Fake, cfg *container.ContainerConfig) *Inside {
	in := &Inside{Hostname: p.cfg.Hostname, UID: max(cfg.UID, 0), Processes: 1, mounts: cfg.Mounts, pod: p, host: f.host}
	if p.cfg.SharePID {
		in.Processes = 0
		for _, c := range p.newest {
			if c.Running {
				in.Processes++
			}
		}
	}
	return in
}

func (f *Fake) exitAfterLocked(c *fakeContainer, after time.Duration, code, signal int32) {
	c.timers = append(c.timers, time.AfterFunc(after, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.endLocked(c, code, signal, "")
	}))
}

// StopContainer implements container.Runtime.
func (f *Fake) StopContainer(ctx context.Context, id container.ContainerID, grace time.Duration) error {
	f.mu.Lock()
	if err := f.enterLocked("StopContainer", string(id)+" "+grace.String()); err != nil {
		f.mu.Unlock()
		return err
	}
	c := f.ids[id]
	if c == nil {
		f.mu.Unlock()
		return fmt.Errorf("container %s: %w", id, container.ErrNotFound)
	}
	if c.Running {
		if !c.termed && grace > 0 && c.behaviour.TermTakes >= 0 {
			code := c.behaviour.TermCode
			signal := int32(0)
			if code == 0 && !c.behaviour.TermClean {
				code, signal = 143, 15
			}
			if c.behaviour.TermTakes == 0 {
				f.endLocked(c, code, signal, "")
			} else {
				f.exitAfterLocked(c, c.behaviour.TermTakes, code, signal)
			}
		}
		c.termed = true
		if c.Running {
			if grace <= 0 {
				f.endLocked(c, 137, 9, "")
			} else {
				f.exitAfterLocked(c, grace, 137, 9)
			}
		}
	}
	f.mu.Unlock()
	select {
	case <-c.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// RemovePod implements container.Runtime.
func (f *Fake) RemovePod(_ context.Context, ref container.PodRef) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.enterLocked("RemovePod", ref.UID+" "+strconv.FormatInt(ref.Epoch, 10)); err != nil {
		return err
	}
	f.stopLocked(ref)
	delete(f.retained, ref)
	maps.DeleteFunc(f.ids, func(_ container.ContainerID, c *fakeContainer) bool { return c.pod == ref })
	return nil
}

// StopPod implements container.Runtime.
func (f *Fake) StopPod(_ context.Context, ref container.PodRef) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.enterLocked("StopPod", ref.UID+" "+strconv.FormatInt(ref.Epoch, 10)); err != nil {
		return err
	}
	f.stopLocked(ref)
	return nil
}

func (f *Fake) stopLocked(ref container.PodRef) {
	p := f.pods[ref.UID]
	if p == nil || p.PodRef != ref {
		return
	}
	for _, c := range p.newest {
		f.endLocked(c, 137, 9, "")
	}
	maps.DeleteFunc(f.ids, func(_ container.ContainerID, c *fakeContainer) bool {
		return c.pod == ref && p.newest[c.Name] != nil && p.newest[c.Name] != c
	})
	delete(f.pods, ref.UID)
	f.retained[ref] = p
	wake.Notify(f.changes)
}

// execTarget records an Exec or Interact call and returns its container, which must be running.
func (f *Fake) execTarget(method string, id container.ContainerID, argv []string) (*fakeContainer, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.enterLocked(method, string(id)+" "+strings.Join(argv, " ")); err != nil {
		return nil, err
	}
	return f.runningLocked(id)
}

func (f *Fake) runningLocked(id container.ContainerID) (*fakeContainer, error) {
	switch c := f.ids[id]; {
	case c == nil:
		return nil, fmt.Errorf("container %s: %w", id, container.ErrNotFound)
	case !c.Running:
		return nil, fmt.Errorf("container %s: %w", id, container.ErrNotRunning)
	default:
		return c, nil
	}
}

// Exec implements container.Runtime.
func (f *Fake) Exec(ctx context.Context, id container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error) {
	c, err := f.execTarget("Exec", id, cmd.Argv)
	if err != nil || f.OnExec == nil {
		return container.ExecResult{}, err
	}
	res, err := f.OnExec(ctx, id, cmd)
	f.mu.Lock()
	defer f.mu.Unlock()
	c.execs += max(res.CPU, 0)
	return res, err
}

// Interact implements container.Runtime.
func (f *Fake) Interact(ctx context.Context, id container.ContainerID, cmd container.Interaction) (int32, error) {
	if _, err := f.execTarget("Interact", id, cmd.Argv); err != nil || f.OnInteract == nil {
		return 0, err
	}
	return f.OnInteract(ctx, id, cmd)
}

// Usage implements container.Runtime.
func (f *Fake) Usage(_ context.Context, id container.ContainerID) (container.Usage, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c, err := f.runningLocked(id)
	if err != nil {
		return container.Usage{}, err
	}
	now := time.Now()
	own := now.Sub(c.StartedAt) * time.Duration(c.behaviour.MilliCPU) / 1000
	return container.Usage{At: now, CPU: own + c.execs, MemoryBytes: c.behaviour.MemoryBytes}, nil
}

// LimitHits implements container.Runtime.
func (f *Fake) LimitHits(ref container.PodRef) map[container.LimitHit]int64 {
	if f.Hits == nil {
		return nil
	}
	return f.Hits(ref)
}

// Overhead implements container.Runtime. It always returns 0.
func (f *Fake) Overhead(context.Context) (time.Duration, error) { return 0, nil }

// Dial implements container.Runtime. It always fails, because fake containers have no ports.
func (f *Fake) Dial(_ context.Context, ref container.PodRef, port int) (container.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.pods[ref.UID]
	if p == nil || p.PodRef != ref {
		return nil, fmt.Errorf("pod %s: %w", ref.UID, container.ErrNotFound)
	}
	return nil, fmt.Errorf("pod %s, port %d: %w: nothing listens there", ref.UID, port, container.ErrCannotConnect)
}

// List implements container.Runtime.
func (f *Fake) List(context.Context) (container.List, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if q := f.fail["List"]; len(q) > 0 {
		f.fail["List"] = q[1:]
		return container.List{}, q[0]
	}
	l := container.List{Complete: !f.incomplete, Retained: slices.Collect(maps.Keys(f.retained))}
	for _, p := range f.pods {
		l.Pods = append(l.Pods, p.view())
	}
	slices.SortFunc(l.Pods, func(a, b container.Pod) int { return cmp.Compare(a.UID, b.UID) })
	return l, nil
}

// DiskUsage implements container.Runtime.
func (f *Fake) DiskUsage(_ context.Context, ref container.PodRef) (container.DiskUsage, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.pods[ref.UID]
	if p == nil || p.PodRef != ref {
		p = f.retained[ref]
	}
	if p == nil {
		return container.DiskUsage{}, fmt.Errorf("pod %s: %w", ref.UID, container.ErrNotFound)
	}
	if f.Disk != nil {
		return f.Disk(ref), nil
	}
	u := container.DiskUsage{Volumes: map[string]int64{}}
	for volume, files := range p.files {
		for _, text := range files {
			u.Volumes[volume] += int64(len(text))
			u.Bytes += int64(len(text))
			u.Inodes++
		}
	}
	return u, nil
}

// Config returns the configuration of a container's newest instance, and whether such an instance
// exists.
func (f *Fake) Config(uid, name string) (container.ContainerConfig, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.pods[uid]; p != nil && p.newest[name] != nil {
		return p.newest[name].cfg, true
	}
	return container.ContainerConfig{}, false
}

// PodConfig returns the configuration of a pod, which must exist.
func (f *Fake) PodConfig(uid string) container.PodConfig {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.pods[uid].cfg
}

// Files returns the contents of a volume by path, or nil if the pod does not exist.
func (f *Fake) Files(ref container.PodRef, volume string) map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.pods[ref.UID]; p != nil && p.PodRef == ref {
		return maps.Clone(p.files[volume])
	}
	return nil
}

// WriteFiles implements container.Runtime.
func (f *Fake) WriteFiles(_ context.Context, ref container.PodRef, volume string, files []container.File) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.pods[ref.UID]
	if p == nil || p.PodRef != ref || !slices.ContainsFunc(p.cfg.Volumes, func(v container.PodVolume) bool { return v.Name == volume }) {
		return fmt.Errorf("volume %s of pod %s: %w", volume, ref.UID, container.ErrNotFound)
	}
	if err := f.enterLocked("WriteFiles", ref.UID+" "+volume); err != nil {
		return err
	}
	contents := map[string]string{}
	for i := range files {
		if !filepath.IsLocal(files[i].Path) || strings.HasPrefix(files[i].Path, "..") {
			return fmt.Errorf("volume %s: invalid file path %q", volume, files[i].Path)
		}
		contents[files[i].Path] = string(files[i].Data)
	}
	p.files[volume] = contents
	return nil
}

// Logs implements container.Runtime.
func (f *Fake) Logs(ctx context.Context, id container.ContainerID, opts container.LogOptions, w io.Writer) error {
	f.mu.Lock()
	c := f.ids[id]
	if c == nil {
		f.mu.Unlock()
		return fmt.Errorf("container %s: %w", id, container.ErrNotFound)
	}
	var b bytes.Buffer
	lines := slices.DeleteFunc(slices.Clone(c.log), func(l fakeLine) bool { return !opts.Since.IsZero() && l.at.Before(opts.Since) })
	if opts.Tail >= 0 {
		lines = lines[max(len(lines)-opts.Tail, 0):]
	}
	for _, l := range lines {
		if opts.Timestamps {
			b.WriteString(l.at.UTC().Format(time.RFC3339Nano) + " ")
		}
		b.WriteString(l.text + "\n")
	}
	f.mu.Unlock()
	if _, err := w.Write(b.Bytes()); err != nil {
		return err
	}
	if opts.Follow {
		wake.Wait(ctx, c.ended)
	}
	return nil
}
