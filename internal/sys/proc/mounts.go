package proc

import (
	"strconv"
	"strings"
)

// Mountinfo is the path of this process's mount table.
const Mountinfo = "/proc/self/mountinfo"

// Mount is one line of a mount table. See proc_pid_mountinfo(5).
type Mount struct {
	ID uint64
	// Device identifies the file system, as MAJOR:MINOR. Type is its type, such as "ext4".
	Device, Type string
	// Root is the mounted directory, relative to the root of its own file system. Point is the
	// mount point.
	Root, Point string
	// Options are the options of the file system, not those of the mount. For cgroup v1, they
	// include the controllers.
	Options []string
}

// ReadMounts reads a mount table, usually Mountinfo. It skips malformed lines.
func ReadMounts(path string) (all []Mount, err error) {
	text, err := ReadFile(path)
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace
	for line := range strings.SplitSeq(text, "\n") {
		left, right, _ := strings.Cut(line, " - ")
		// Split at each space, because a path may contain other white space, and the source may be
		// empty.
		m, fs := strings.Split(left, " "), strings.Split(right, " ")
		if id, err := strconv.ParseUint(m[0], 10, 64); err == nil && len(m) >= 5 && len(fs) >= 3 {
			all = append(all, Mount{id, m[2], fs[0], unescape(m[3]), unescape(m[4]), strings.Split(fs[2], ",")})
		}
	}
	return all, err
}

// Cgroup is a process's place in one cgroup hierarchy. See cgroups(7).
type Cgroup struct {
	// Controllers is the comma-separated list of a v1 hierarchy's controllers. It is empty for v2.
	Controllers string
	// Path is relative to the root of the process's cgroup namespace.
	Path string
}

// Cgroups returns this process's cgroups. It returns nil if the kernel has none.
func Cgroups() (all []Cgroup) {
	text, _ := ReadFile("/proc/self/cgroup")
	for line := range strings.SplitSeq(text, "\n") {
		if f := strings.SplitN(line, ":", 3); len(f) == 3 {
			all = append(all, Cgroup{f[1], f[2]})
		}
	}
	return all
}
