package supervisor

import (
	"errors"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// CgroupDir is the path at which a container that runs from an image sees its own cgroups.
const CgroupDir = "/sys/fs/cgroup"

// joinCgroups prepares the system calls that move a forked process into the container's cgroups. It
// appends them to the given list.
func (c *initConfig) joinCgroups(child *syscallList) error {
	for _, f := range c.Cgroups {
		fd, err := unix.Open(f, unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return errors.New("join cgroup " + f + ": " + err.Error())
		}
		child.add("join cgroup "+f, unix.SYS_WRITE, fd, "0", 1)
	}
	return nil
}

// oomKills returns the oom_kill counter from a cgroup file, or 0 if it is unavailable.
func oomKills(file string) int64 {
	if file == "" {
		return 0
	}
	text, _ := proc.ReadFile(file)
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, "oom_kill "); ok {
			kills, _ := strconv.ParseInt(strings.TrimSpace(rest), 10, 64)
			return kills
		}
	}
	return 0
}
