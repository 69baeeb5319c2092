package process

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
)

// cgroupRemoveTimeout is how long to retry removing a pod's cgroups after its processes have
// exited.
const cgroupRemoveTimeout = 2 * time.Second

func (r *Runtime) createPodCgroup(p *pod, l container.Limits) error {
	if !r.usesCgroups() {
		return nil
	}
	_, err := r.cfg.Cgroups.MakePod(cgroupName(p), r.cfg.Cgroups.Enforceable(cgroup.Limits(l)))
	return err
}

// usesCgroups reports whether the runtime creates cgroups for containers.
func (r *Runtime) usesCgroups() bool {
	return r.cfg.Cgroups != nil && r.isolation == supervisor.IsolationFull && r.cfg.Cgroups.Usable()
}

func cgroupName(p *pod) string { return cgroup.PodName(p.ref.UID, p.ref.Epoch) }

// createContainerCgroup creates the container's cgroup and adds its paths and mounts to cfg.
func (r *Runtime) createContainerCgroup(p *pod, c *container.ContainerConfig, cfg *supervisor.StartConfig) error {
	if !r.usesCgroups() {
		return nil
	}
	g, err := r.cfg.Cgroups.Pod(cgroupName(p)).MakeChild(c.Name, r.cfg.Cgroups.Enforceable(cgroup.Limits(c.Limits)))
	if err == nil {
		err = g.SetOOMGroup()
	}
	if err != nil {
		return err
	}
	cfg.Cgroups, cfg.OOMCount = g.ProcsFiles(), g.OOMFile()
	if c.Image != "" {
		cfg.Mounts = append(cgroupMounts(g), cfg.Mounts...)
	}
	return nil
}

// LimitHits implements container.Runtime. It reads the cgroups, and the state that the supervisor
// has last reported.
func (r *Runtime) LimitHits(ref container.PodRef) map[container.LimitHit]int64 {
	p := r.lookup(ref.UID)
	if p == nil || p.ref != ref {
		return nil
	}
	p.mu.Lock()
	containers := p.cached
	p.mu.Unlock()
	var g cgroup.Group
	if r.usesCgroups() {
		g = r.cfg.Cgroups.Pod(cgroupName(p))
	}
	forks := container.LimitHit{Reason: spec.ReasonPIDLimitReached}
	hits := map[container.LimitHit]int64{forks: g.RefusedForks()}
	for _, c := range containers {
		own := g.Child(c.Name)
		hits[forks] += own.RefusedForks()
		hits[container.LimitHit{Container: c.Name, Reason: spec.ReasonOOMKilled}] = own.OOMKills()
		hits[container.LimitHit{Container: c.Name, Reason: spec.ReasonLogThrottled}] = c.LogThrottled.Unix()
	}
	maps.DeleteFunc(hits, func(_ container.LimitHit, mark int64) bool { return mark <= 0 })
	return hits
}

// cgroupMounts returns read-only mounts of a container's own cgroups. Java, Go and .NET read their
// limits from these.
func cgroupMounts(g cgroup.Group) (all []supervisor.Mount) {
	add := func(dir, name string) {
		all = append(all, supervisor.Mount{Source: dir, Target: filepath.Join(supervisor.CgroupDir, name), ReadOnly: true})
	}
	for controller, dir := range g.Dirs {
		if dir != g.Unified && controller != cgroup.Freezer {
			add(dir, controller)
		}
	}
	if len(all) == 0 {
		if g.Unified != "" {
			add(g.Unified, "")
		}
		return all
	}
	// With cgroup v1, Java ignores all limits unless it also finds cpuset and cpuacct. If the
	// container has no v1 cgroup of its own for one of them, mount the agent's cgroup instead.
	for _, controller := range []string{"cpuset", cgroup.CPUAcct} {
		if own, dir := g.Dirs[controller], agentCgroups()[controller]; (own == "" || own == g.Unified) && exists(dir) {
			add(dir, controller)
		}
	}
	return all
}

// agentCgroups maps each cgroup v1 controller to the directory of the agent's own cgroup. If muster
// does not manage a controller, containers stay in the agent's cgroup for that controller.
var agentCgroups = sync.OnceValue(func() map[string]string {
	dirs := map[string]string{}
	for _, g := range proc.Cgroups() {
		for controller := range strings.SplitSeq(g.Controllers, ",") {
			dirs[controller] = filepath.Join(supervisor.CgroupDir, controller, g.Path)
		}
	}
	return dirs
})

// liftCPULimits removes the CPU limits of the pod and of the named containers, because a throttled
// process is slow to exit after SIGKILL.
// If no names are given, it removes the limits of all containers. A container's limit is restored
// at its next start.
func (r *Runtime) liftCPULimits(p *pod, containers ...string) {
	if !r.usesCgroups() {
		return
	}
	if err := r.cfg.Cgroups.Pod(cgroupName(p)).Unlimit(containers...); err != nil {
		r.cfg.Log.Warn("cannot lift the CPU limit of a killed container", "pod", p.rec.Name, "err", err)
	}
}

// removeCgroup removes the pod's cgroups, and kills any processes that are unexpectedly still in
// them.
func (r *Runtime) removeCgroup(p *pod) error {
	if r.cfg.Cgroups == nil {
		return nil
	}
	g := r.cfg.Cgroups.Pod(cgroupName(p))
	// Fast path: the cgroups are usually empty, so they can be removed immediately.
	if g.Remove(0) == nil {
		return nil
	}
	if err := g.Kill(killTimeout); err != nil {
		return fmt.Errorf("kill the remaining processes in the pod's cgroup: %w", err)
	}
	return g.Remove(cgroupRemoveTimeout)
}

// sweepCgroups removes the cgroups of pods that no longer exist.
func (r *Runtime) sweepCgroups() {
	if r.cfg.Cgroups == nil {
		return
	}
	known := map[string]bool{}
	for _, p := range r.pods {
		known[cgroupName(p)] = true
	}
	gone, err := r.cfg.Cgroups.Sweep(func(name string) bool { return known[name] }, cgroupRemoveTimeout)
	if len(gone) > 0 || err != nil {
		r.cfg.Log.Warn("found orphaned cgroups", "removed", gone, "err", err)
	}
}
