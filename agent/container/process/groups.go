package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/cgroup"
	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

// cgroupRemoveTimeout is how long the groups of a pod whose processes have ended may take to be gone.
const cgroupRemoveTimeout = 2 * time.Second

// enforceable is what of the limits this machine can hold its processes to.
func (r *Runtime) enforceable(l container.Limits) cgroup.Limits {
	out := cgroup.Limits(l)
	for controller, value := range map[string]*int64{cgroup.CPU: &out.MilliCPU, cgroup.Memory: &out.MemoryBytes, cgroup.PIDs: &out.PIDs} {
		if r.cfg.Cgroups.Available(controller) != nil {
			*value = 0
		}
	}
	return out
}

// createPodCgroup makes the pod's control group.
func (r *Runtime) createPodCgroup(p *pod, l container.Limits) error {
	if !r.usesCgroups() {
		return nil
	}
	_, err := r.cfg.Cgroups.MakePod(cgroupName(p), r.enforceable(l))
	return err
}

// usesCgroups tells whether containers run in control groups.
func (r *Runtime) usesCgroups() bool {
	return r.cfg.Cgroups != nil && r.isolation == supervisor.IsolationFull
}

func cgroupName(p *pod) string { return cgroup.PodName(p.ref.UID, p.ref.Epoch) }

// createContainerCgroup makes the container's group, and fills in how the supervisor uses it.
func (r *Runtime) createContainerCgroup(p *pod, c *container.ContainerConfig, cfg *supervisor.StartConfig) error {
	if !r.usesCgroups() {
		return nil
	}
	g, err := r.cfg.Cgroups.Pod(cgroupName(p)).MakeChild(c.Name, r.enforceable(c.Limits))
	if err != nil {
		return err
	}
	seen := map[string]bool{}
	add := func(dir string) {
		if dir != "" && !seen[dir] {
			seen[dir] = true
			cfg.Cgroups = append(cfg.Cgroups, filepath.Join(dir, "cgroup.procs"))
		}
	}
	for _, dir := range g.Dirs {
		add(dir)
	}
	add(g.Unified)
	if c.Image != "" {
		cfg.Mounts = append(cgroupMounts(g), cfg.Mounts...)
	}
	if memory := g.Dirs[cgroup.Memory]; memory != "" {
		cfg.OOMCount = filepath.Join(memory, "memory.oom_control")
		if memory == g.Unified {
			cfg.OOMCount = filepath.Join(memory, "memory.events")
		}
	}
	return nil
}

// cgroupMounts show a container its own control groups. Java, Go and .NET read their limits there.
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
	// With version 1, Java ignores all limits unless it finds these controllers too.
	for _, controller := range []string{"cpuset", cgroup.CPUAcct} {
		if own, dir := g.Dirs[controller], agentCgroups()[controller]; (own == "" || own == g.Unified) && exists(dir) {
			add(dir, controller)
		}
	}
	return all
}

// agentCgroups has this process's groups of version 1 by controller. A container stays in them where it has none of its own.
var agentCgroups = sync.OnceValue(func() map[string]string {
	text, _ := os.ReadFile("/proc/self/cgroup")
	dirs := map[string]string{}
	for line := range strings.Lines(string(text)) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 {
			for controller := range strings.SplitSeq(f[1], ",") {
				dirs[controller] = filepath.Join(supervisor.CgroupDir, controller, f[2])
			}
		}
	}
	return dirs
})

// liftCPULimits lets the killed containers of a pod end without their CPU limits, all of them if none is named. A container's next start limits
// it again; then it holds the pod to the sum of its containers' limits.
func (r *Runtime) liftCPULimits(p *pod, containers ...string) {
	if !r.usesCgroups() {
		return
	}
	if err := r.cfg.Cgroups.Pod(cgroupName(p)).Unlimit(containers...); err != nil {
		r.cfg.Log.Warn("CPU limit of a killed container not lifted", "pod", p.rec.Name, "err", err)
	}
}

// removeCgroup takes the pod's groups away. No process of the pod is left that the runtime knows of; what is in its groups
// all the same is killed.
func (r *Runtime) removeCgroup(p *pod) error {
	if r.cfg.Cgroups == nil {
		return nil
	}
	g := r.cfg.Cgroups.Pod(cgroupName(p))
	if g.Remove(0) == nil { // the usual case: the groups are empty
		return nil
	}
	if err := g.Kill(killTimeout); err != nil {
		return fmt.Errorf("kill what is left in its control group: %w", err)
	}
	return g.Remove(cgroupRemoveTimeout)
}

// sweepCgroups takes away the groups of pods that are not there.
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
		r.cfg.Log.Warn("control groups without a pod", "taken_away", gone, "err", err)
	}
}
