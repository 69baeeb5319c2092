package volume

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file limits the size of a directory with a project quota. ext4 and XFS support project
// quotas if they are mounted with the option prjquota. The constants and structs are from
// linux/fs.h and linux/quota.h.
const (
	getXattr, setXattr = 0x801c581f, 0x401c5820
	inheritProject     = 0x200
	// The commands of quotactl, for the quota type PRJQUOTA.
	getQuota, setQuota = 0x800007<<8 | 2, 0x800008<<8 | 2
	blockLimits        = 1
	quotaBlock         = 1024
	// ownProjects is a bit that marks the project IDs that muster has assigned. The lower bits of
	// such an ID come from the directory's inode number.
	ownProjects = 1 << 30
)

type fsxattr struct {
	flags, _, _, project uint32
	_                    [12]byte
}

type dqblk struct {
	hardLimit uint64
	_         [7]uint64
	valid     uint32
}

func ioctl(dir *os.File, request uintptr, attr *fsxattr) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), request, uintptr(unsafe.Pointer(attr))); errno != 0 {
		return errno
	}
	return nil
}

func quotactl(dir *os.File, command uintptr, project uint32, quota *dqblk) error {
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, dir.Fd(), command, uintptr(project), uintptr(unsafe.Pointer(quota)), 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// startProject assigns a new project ID to an empty directory, so that limitSize can set a quota
// for it. It does nothing if the file system has no project quotas.
func startProject(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	var attr fsxattr
	var stat unix.Stat_t
	if !hasQuotas(dir) {
		return nil
	}
	if err := errors.Join(unix.Fstat(int(dir.Fd()), &stat), ioctl(dir, getXattr, &attr)); err != nil {
		return err
	}
	attr.flags = attr.flags | inheritProject
	attr.project = ownProjects | uint32(stat.Ino)%ownProjects
	return ioctl(dir, setXattr, &attr)
}

// limitSize sets the quota of a directory to which startProject has assigned a project ID. It does
// nothing for other directories, or if quotas are turned off.
func limitSize(path string, bytes int64) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	var attr fsxattr
	if ioctl(dir, getXattr, &attr) != nil || attr.project&ownProjects == 0 || !hasQuotas(dir) {
		return nil //nolint:nilerr // the file system has no projects
	}
	return quotactl(dir, setQuota, attr.project, &dqblk{hardLimit: uint64(bytes+quotaBlock-1) / quotaBlock, valid: blockLimits})
}

// hasQuotas reports whether the agent can set project quotas. XFS reports ENOENT for a project that
// has no quota yet.
func hasQuotas(dir *os.File) bool {
	err := quotactl(dir, getQuota, 0, &dqblk{})
	return err == nil || errors.Is(err, unix.ENOENT)
}
