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

// groupLimit is how long the groups of a pod whose processes have ended may take to be gone.
const groupLimit = 2 * time.Second

// held is what of the limits this machine can hold its processes to.
func (r *Runtime) held(l container.Limits) cgroup.Limits {
	out := cgroup.Limits(l)
	for controller, value := range map[string]*int64{cgroup.CPU: &out.MilliCPU, cgroup.Memory: &out.MemoryBytes, cgroup.PIDs: &out.PIDs} {
		if r.cfg.Cgroups.Available(controller) != nil {
			*value = 0
		}
	}
	return out
}

// podGroup makes the pod's control group.
func (r *Runtime) podGroup(p *pod, l container.Limits) error {
	if !r.grouped() {
		return nil
	}
	_, err := r.cfg.Cgroups.MakePod(groupName(p), r.held(l))
	return err
}

// grouped tells whether containers run in control groups.
func (r *Runtime) grouped() bool {
	return r.cfg.Cgroups != nil && r.isolation == supervisor.IsolationFull
}

func groupName(p *pod) string { return cgroup.PodName(p.ref.UID, p.ref.Epoch) }

// containerGroup makes the container's group, and fills in how the supervisor uses it.
func (r *Runtime) containerGroup(p *pod, c *container.ContainerConfig, cfg *supervisor.StartConfig) error {
	if !r.grouped() {
		return nil
	}
	g, err := r.cfg.Cgroups.Pod(groupName(p)).MakeChild(c.Name, r.held(c.Limits))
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
		cfg.Mounts = append(groupMounts(g), cfg.Mounts...)
	}
	if memory := g.Dirs[cgroup.Memory]; memory != "" {
		cfg.OOMCount = filepath.Join(memory, "memory.oom_control")
		if memory == g.Unified {
			cfg.OOMCount = filepath.Join(memory, "memory.events")
		}
	}
	return nil
}

// groupMounts show a container its own control groups. Java, Go and .NET read their limits there.
func groupMounts(g cgroup.Group) (all []supervisor.Mount) {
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
		if own, dir := g.Dirs[controller], agentGroups()[controller]; (own == "" || own == g.Unified) && exists(dir) {
			add(dir, controller)
		}
	}
	return all
}

// agentGroups has this process's groups of version 1 by controller. A container stays in them where it has none of its own.
var agentGroups = sync.OnceValue(func() map[string]string {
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

// hurry lets the killed containers of a pod end without their CPU limits, all of them if none is named. A container's next start limits
// it again; then it holds the pod to the sum of its containers' limits.
func (r *Runtime) hurry(p *pod, containers ...string) {
	if !r.grouped() {
		return
	}
	if err := r.cfg.Cgroups.Pod(groupName(p)).Unlimit(containers...); err != nil {
		r.cfg.Log.Warn("CPU limit of a killed container not lifted", "pod", p.rec.Name, "err", err)
	}
}

// dropGroup takes the pod's groups away. No process of the pod is left that the runtime knows of; what is in its groups
// all the same is killed.
func (r *Runtime) dropGroup(p *pod) error {
	if r.cfg.Cgroups == nil {
		return nil
	}
	g := r.cfg.Cgroups.Pod(groupName(p))
	if g.Remove(0) == nil { // the usual case: the groups are empty
		return nil
	}
	if err := g.Kill(killLimit); err != nil {
		return fmt.Errorf("kill what is left in its control group: %w", err)
	}
	return g.Remove(groupLimit)
}

// sweepGroups takes away the groups of pods that are not there.
func (r *Runtime) sweepGroups() {
	if r.cfg.Cgroups == nil {
		return
	}
	known := map[string]bool{}
	for _, p := range r.pods {
		known[groupName(p)] = true
	}
	gone, err := r.cfg.Cgroups.Sweep(func(name string) bool { return known[name] }, groupLimit)
	if len(gone) > 0 || err != nil {
		r.cfg.Log.Warn("control groups without a pod", "taken_away", gone, "err", err)
	}
}
