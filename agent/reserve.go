package agent

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/internal/model/spec"
)

// resources is an amount of each resource that Config.SystemReserved divides between the system and
// the pods.
type resources struct {
	spec.ResourceList
	// PIDs counts processes and threads.
	PIDs int64
}

// reservedMemoryBytes and reservedPIDs are the fixed parts of the default reserve, which is kept
// from pods for the rest of the system. They are enough for a small system with an agent and a
// coordinator. The default reserve adds 5% of the node's capacity, because a larger machine runs
// more supervisors (one process per pod). The default reserve is at most half of the capacity.
const reservedMemoryBytes, reservedPIDs = 256 << 20, 2048

// allocatable returns what is left of the capacity after the system's reserve. It fails if nothing
// is left of a resource.
func allocatable(capacity resources, reserved map[string]int64) (left resources, err error) {
	subtract := func(name string, total, fallback int64) int64 {
		amount, ok := reserved[name]
		if !ok {
			amount = min(fallback, total/2)
		}
		if amount >= total {
			err = fmt.Errorf("--system-reserved: %s leaves nothing for pods: the node has %dm of cpu, %dMi of memory and %d pids",
				name, capacity.MilliCPU, capacity.MemoryBytes>>20, capacity.PIDs)
		}
		return total - amount
	}
	left.MilliCPU = subtract("cpu", capacity.MilliCPU, 0)
	left.MemoryBytes = subtract("memory", capacity.MemoryBytes, (reservedMemoryBytes+capacity.MemoryBytes/20)&^(1<<20-1))
	left.PIDs = subtract("pid", capacity.PIDs, reservedPIDs+capacity.PIDs/20)
	return left, err
}

// limitPods determines the node's capacity, and limits all pods together to its allocatable part.
func (a *Agent) limitPods(groups *cgroup.Manager) (err error) {
	a.capacity.MilliCPU = int64(runtime.NumCPU()) * 1000
	a.capacity.MemoryBytes, a.capacity.PIDs = groups.Capacity()
	if a.allocatable, err = allocatable(a.capacity, a.cfg.SystemReserved); err != nil {
		return err
	}
	// Setting the limit can fail if the running pods already use more. The agent must start anyway,
	// because only the agent can remove these pods.
	all := cgroup.Limits{CPURequest: a.allocatable.MilliCPU, MemoryBytes: a.allocatable.MemoryBytes, PIDs: a.allocatable.PIDs}
	if err := groups.LimitPods(all); err != nil {
		a.log.Warn("cannot limit all pods together: they may already use more than is allocatable", "err", err)
	}
	return nil
}

// lowerOOMScore makes the kernel kill this process last when memory runs out. The kubelet uses the
// same score, -999. The agent's helper processes (the guard and the pods' supervisors) inherit the
// score, but containers get their own scores.
func (a *Agent) lowerOOMScore(context.Context) error {
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-999"), 0); err != nil {
		a.log.Info("cannot lower the agent's oom_score_adj without CAP_SYS_RESOURCE: containers still get higher values", "err", err)
	}
	return nil
}
