package guard

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
)

// openPage opens the shared memory that contains the lease deadlines. If a running supervisor
// already has this memory open, openPage reuses it. Otherwise openPage creates the memory.
func openPage(sups []supervisor.ProcessRecord) (fd int, err error) {
	for _, s := range sups {
		if fd := pageOf(s); fd >= 0 {
			return fd, nil
		}
	}
	fd, err = unix.MemfdCreate(supervisor.PageName, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return -1, os.NewSyscallError("memfd_create", err)
	}
	if err := unix.Ftruncate(fd, supervisor.PageBytes); err != nil {
		unix.Close(fd)
		return -1, os.NewSyscallError("ftruncate", err)
	}
	// Forbid changes of the size, because truncation would crash every process that has mapped this
	// memory.
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL); err != nil {
		unix.Close(fd)
		return -1, os.NewSyscallError("seal page", err)
	}
	return fd, nil
}

// pageOf opens the shared memory from which a supervisor reads its lease deadline. It returns a
// file descriptor, or -1 if the supervisor has no such memory. It uses /proc/PID/fd, so it works
// even if the supervisor is suspended.
func pageOf(s supervisor.ProcessRecord) int {
	dir := "/proc/" + strconv.Itoa(s.PID) + "/fd"
	d, err := os.Open(dir)
	if err != nil {
		return -1
	}
	names, _ := d.Readdirnames(-1)
	d.Close()
	for _, n := range names {
		path := filepath.Join(dir, n)
		if link, err := os.Readlink(path); err != nil || !strings.HasPrefix(link, "/memfd:"+supervisor.PageName) {
			continue
		}
		fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		// Check Alive after opening the file. If the supervisor has died, the file may belong to
		// another process that has reused its PID.
		if s.Alive() && supervisor.CheckPage(fd) == nil {
			return fd
		}
		unix.Close(fd)
	}
	return -1
}
