package spec

import "time"

// Usage is a measurement of CPU and memory usage. A negative value means unknown.
type Usage struct {
	// MicroCPU is the average CPU usage over NodeUsage.Window, in millionths of a core.
	MicroCPU int64
	// MemoryBytes is the working set.
	MemoryBytes int64
}

// UnknownUsage is the Usage of something that has not been measured.
var UnknownUsage = Usage{MicroCPU: -1, MemoryBytes: -1}

// Plus returns the sum of u and v. If a field is unknown in u or in v, it is also unknown in the
// sum.
func (u Usage) Plus(v Usage) Usage {
	add := func(a, b int64) int64 {
		if a < 0 || b < 0 {
			return -1
		}
		return a + b
	}
	return Usage{MicroCPU: add(u.MicroCPU, v.MicroCPU), MemoryBytes: add(u.MemoryBytes, v.MemoryBytes)}
}

// ContainerUsage is the resource usage of a container.
type ContainerUsage struct {
	PodUID, Container string
	Usage
}

// ProbeLateness summarizes how far a node's probe attempts are behind schedule.
type ProbeLateness struct {
	// Started counts all probe attempts that started, on time or late.
	Started int64
	// Late counts the attempts whose start was delayed by more than 500 ms and by more than a tenth
	// of the probe's period.
	Late int64
	// Max is the longest delay between the scheduled and the actual start of a probe attempt.
	Max time.Duration
	// Overloaded means that the agent cannot keep up with its probes.
	Overloaded bool
}

// NodeUsage is the resource usage of a node and its containers.
type NodeUsage struct {
	// At is the time of the measurement.
	At time.Time
	// Window is the interval over which CPU usage is averaged. It is 0 in the first measurement,
	// which has no CPU usage.
	Window time.Duration
	// Machine is the usage of all processes on the node.
	Machine Usage
	// Agent is the usage of the agent process.
	Agent Usage
	// Supervisors is the total usage of all supervisors. A supervisor is the small parent process
	// of one pod's containers.
	Supervisors Usage
	// Probes summarizes the delays of the probe attempts since the previous measurement.
	Probes ProbeLateness
	// Containers lists the running containers.
	Containers []ContainerUsage
}
