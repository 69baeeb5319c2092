package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/proc"
)

const (
	// procSnapshotTTL is how long a scan of /proc is reused, so that measuring all containers needs
	// only one scan.
	procSnapshotTTL = 500 * time.Millisecond
	// maxPSSBytes is the largest resident size for which memoryOf reads a process's proportional
	// set size (PSS). Reading it is slow for larger processes, because the kernel must visit every
	// memory page.
	maxPSSBytes = 1 << 30
)

// procSnapshot is the result of one scan of /proc.
type procSnapshot struct {
	at       time.Time
	stats    map[int]proc.Stat
	children map[int][]int // by parent PID
}

// procCache caches the latest procSnapshot.
type procCache struct {
	mu     sync.Mutex
	latest *procSnapshot
}

func (p *procCache) snapshot() *procSnapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.latest != nil && time.Since(p.latest.at) < procSnapshotTTL {
		return p.latest
	}
	l := &procSnapshot{at: time.Now(), stats: map[int]proc.Stat{}, children: map[int][]int{}}
	for _, s := range proc.Stats() {
		l.stats[s.PID] = s
		l.children[s.PPID] = append(l.children[s.PPID], s.PID)
	}
	p.latest = l
	return l
}

// tree returns a process and all its descendants.
func (l *procSnapshot) tree(root int) []proc.Stat {
	var all []proc.Stat
	for todo := []int{root}; len(todo) > 0; {
		pid := todo[len(todo)-1]
		todo = append(todo[:len(todo)-1], l.children[pid]...)
		if s, ok := l.stats[pid]; ok {
			all = append(all, s)
		}
	}
	return all
}

// usage sums the CPU time and memory of a container's init process and its descendants. The CPU
// time includes processes that have exited, because the kernel adds their time to the parent's
// WaitedCPU. The kernel does not do that if the parent ignores SIGCHLD.
func (l *procSnapshot) usage(init int) container.Usage {
	u := container.Usage{At: l.at, CPU: -1, MemoryBytes: -1}
	if _, ok := l.stats[init]; !ok || init == 0 {
		return u
	}
	u.CPU, u.MemoryBytes = 0, 0
	for _, s := range l.tree(init) {
		u.CPU += s.CPU + s.WaitedCPU
		if !s.Dead() {
			u.MemoryBytes += memoryOf(s.PID)
		}
	}
	return u
}

// memoryOf returns the proportional set size of a process. This measure divides each shared page
// among the processes that use the page. If it is unavailable or too costly to read, memoryOf
// returns the resident size. It returns 0 if the process has exited.
func memoryOf(pid int) int64 {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	statm, err := os.ReadFile(filepath.Join(dir, "statm"))
	if err != nil {
		return 0
	}
	f := bytes.Fields(statm)
	if len(f) < 2 {
		return 0
	}
	pages, err := strconv.ParseInt(string(f[1]), 10, 64)
	if err != nil {
		return 0
	}
	resident := pages * int64(os.Getpagesize())
	if resident == 0 || resident > maxPSSBytes {
		return resident
	}
	rollup, err := os.ReadFile(filepath.Join(dir, "smaps_rollup"))
	if err != nil {
		return resident
	}
	for line := range bytes.Lines(rollup) {
		if rest, ok := bytes.CutPrefix(line, []byte("Pss:")); ok {
			if kib, err := strconv.ParseInt(string(bytes.TrimSpace(bytes.TrimSuffix(bytes.TrimSpace(rest), []byte("kB")))), 10, 64); err == nil {
				return kib << 10
			}
		}
	}
	return resident
}

// Usage implements container.Runtime. It reads the container's cgroup, and falls back to /proc if a
// controller is unavailable.
func (r *Runtime) Usage(ctx context.Context, id container.ContainerID) (container.Usage, error) {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return container.Usage{}, fmt.Errorf("usage: %w", err)
	}
	rec, err := p.runningInstance(ctx, name, instance)
	if err != nil {
		return container.Usage{}, fmt.Errorf("usage of container %s: %w", name, err)
	}
	u := container.Usage{At: time.Now(), CPU: -1, MemoryBytes: -1}
	if r.usesCgroups() {
		cpu, memory, err := r.cfg.Cgroups.Pod(cgroupName(p)).Child(name).Usage()
		// Ignore the errors of a missing cgroup, because the pod may be removed during the read.
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			return container.Usage{}, fmt.Errorf("usage of container %s: %w", name, err)
		}
		// If the read failed, both values are -1, and the code below gets them from /proc instead.
		u.CPU, u.MemoryBytes = cpu, memory
	}
	if u.CPU >= 0 && u.MemoryBytes >= 0 {
		return u, nil
	}
	seen := r.procs.snapshot().usage(rec.PID)
	if u.CPU < 0 {
		u.CPU, u.At = seen.CPU, seen.At
	}
	if u.MemoryBytes < 0 {
		u.MemoryBytes = seen.MemoryBytes
	}
	return u, nil
}

// runningInstance returns the state of a running container instance. It fails with ErrNotRunning or
// ErrNotFound. If the supervisor is suspended, it uses the cached state.
func (p *pod) runningInstance(ctx context.Context, name, instance string) (supervisor.ContainerRecord, error) {
	p.mu.Lock()
	dead, recs := p.dead, p.cached
	p.mu.Unlock()
	if !dead && !p.suspended() {
		reply, err := p.records(ctx)
		if err != nil {
			return supervisor.ContainerRecord{}, p.translate(err)
		}
		recs = reply
	}
	i := slices.IndexFunc(recs, func(c supervisor.ContainerRecord) bool { return c.Name == name && c.Instance == instance })
	switch {
	case dead, i >= 0 && !recs[i].Running:
		return supervisor.ContainerRecord{}, container.ErrNotRunning
	case i < 0:
		return supervisor.ContainerRecord{}, container.ErrNotFound
	}
	return recs[i], nil
}

// overhead accumulates the CPU time of all supervisors, including those that have exited.
type overhead struct {
	mu    sync.Mutex
	total time.Duration
	spent map[*pod]time.Duration // each supervisor's CPU time at the previous call of Overhead
}

// Overhead implements container.Runtime.
func (r *Runtime) Overhead(context.Context) (time.Duration, error) {
	all := r.allPods()
	o := &r.supervisors
	o.mu.Lock()
	defer o.mu.Unlock()
	now := make(map[*pod]time.Duration, len(all))
	for _, p := range all {
		if !p.isReady() {
			continue
		}
		spent := o.spent[p]
		if s, err := proc.ReadStat(p.sup.PID); p.err == nil && err == nil && s.StartTime == p.sup.StartTime {
			spent = max(spent, s.CPU)
		}
		o.total += spent - o.spent[p]
		now[p] = spent
	}
	o.spent = now
	return o.total, nil
}
