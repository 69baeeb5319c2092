package simhost

// CgroupPrefix exports cgroupPrefix for tests.
const CgroupPrefix = cgroupPrefix

// Hierarchy has the mount point of a cgroup hierarchy and the directory of this process's cgroup.
type Hierarchy struct{ Mount, Own string }

// Hierarchies lists the mounted cgroup hierarchies.
func Hierarchies() (all []Hierarchy, err error) {
	found, err := hierarchies()
	for _, h := range found {
		all = append(all, Hierarchy{h.mount, h.own})
	}
	return all, err
}

// InitPID returns the PID of a host's init process.
func (n *Net) InitPID(name string) int { return n.host(name).init.Process.Pid }
