package supervisor

import (
	"errors"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// CgroupDir is where a container with an image sees its own control groups.
const CgroupDir = "/sys/fs/cgroup"

// joinCgroups moves the child into the container's control groups.
func (c *initConfig) joinCgroups(child *syscallList) error {
	for _, f := range c.Cgroups {
		fd, err := unix.Open(f, unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return errors.New("enter control group " + f + ": " + err.Error())
		}
		child.add("enter control group "+f, unix.SYS_WRITE, fd, "0", 1)
	}
	return nil
}

// oomKills reads how many processes of a group the kernel has killed for want of memory; 0 where nothing tells.
func oomKills(file string) int64 {
	if file == "" {
		return 0
	}
	var b [1024]byte
	n, err := readSmall(file, b[:])
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(b[:n])) {
		if rest, ok := strings.CutPrefix(line, "oom_kill "); ok {
			kills, _ := strconv.ParseInt(strings.TrimSpace(rest), 10, 64)
			return kills
		}
	}
	return 0
}
