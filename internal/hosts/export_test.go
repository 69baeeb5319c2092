package hosts

// CgroupPrefix is for the tests, as the rest here.
const CgroupPrefix = cgroupPrefix

// Hierarchy is where one of cgroups is mounted, and this process's own in it.
type Hierarchy struct{ Mount, Own string }

// Hierarchies lists the mounted ones.
func Hierarchies() (all []Hierarchy, err error) {
	found, err := hierarchies()
	for _, h := range found {
		all = append(all, Hierarchy{h.mount, h.own})
	}
	return all, err
}

// InitPID is the pid of a host's first process.
func (n *Net) InitPID(name string) int { return n.host(name).init.Process.Pid }
