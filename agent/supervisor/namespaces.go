package supervisor

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// enterNamespaces moves the main thread into new namespaces that the pod's containers share.
// Processes forked from this thread inherit them. The supervisor's other threads and its PID
// namespace are unaffected.
func enterNamespaces(rec *PodRecord) error {
	if rec.Isolation != IsolationFull {
		return nil
	}
	flags := unix.CLONE_NEWUTS
	if !rec.HostIPC {
		flags |= unix.CLONE_NEWIPC
	}
	if rec.OwnNetwork {
		flags |= unix.CLONE_NEWNET
	}
	if len(rec.Memory) > 0 {
		flags |= unix.CLONE_NEWNS
	}
	if err := unix.Unshare(flags); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if rec.Hostname != "" {
		if err := unix.Sethostname([]byte(rec.Hostname)); err != nil {
			return errors.New("set host name " + rec.Hostname + ": " + err.Error())
		}
	}
	if rec.OwnNetwork {
		if err := errors.Join(loopbackUp(), allowLowPortsAndPing()); err != nil {
			return err
		}
	}
	if err := setSysctls(rec.Sysctls, flags); err != nil {
		return err
	}
	return mountMemoryDirs(rec.Memory)
}

// setSysctls sets the parameters of PodRecord.Sysctls. flags lists the namespaces that the calling
// thread has just created. Each parameter must belong to one of these namespaces. Any other
// parameter is an error, because setting it would change the node.
func setSysctls(all []string, flags int) error {
	for _, s := range all {
		name, value, _ := strings.Cut(s, "=")
		path := strings.ReplaceAll(name, ".", "/")
		inOwnNetwork := flags&unix.CLONE_NEWNET != 0 && strings.HasPrefix(path, "net/ipv4/")
		inOwnIPC := flags&unix.CLONE_NEWIPC != 0 && path == "kernel/shm_rmid_forced"
		if !inOwnNetwork && !inOwnIPC {
			return errors.New("sysctl " + name + ": the pod shares this parameter with the node")
		}
		if err := os.WriteFile("/proc/sys/"+path, []byte(value), 0); err != nil {
			return errors.New("set sysctl " + name + " to " + strconv.Quote(value) + ": " + err.Error())
		}
	}
	return nil
}

// allowLowPortsAndPing lets all users in the pod's network namespace bind ports below 1024 and use
// ping, as containerd 2 does.
// Even the root user needs these settings if it runs in a user namespace. The function ignores
// read-only sysctls, which are normal if the agent itself runs in a container.
func allowLowPortsAndPing() error {
	for name, value := range map[string]string{"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647"} {
		err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0)
		if err != nil && !errors.Is(err, unix.EROFS) && !errors.Is(err, unix.EINVAL) {
			return err
		}
	}
	return nil
}

func loopbackUp() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	return os.NewSyscallError("set up lo", unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo))
}

// mountMemoryDirs mounts a tmpfs on each directory. The mounts are visible only to the pod.
func mountMemoryDirs(dirs []MemoryDir) error {
	if len(dirs) == 0 {
		return nil
	}
	if err := stopPropagation(); err != nil {
		return err
	}
	for _, d := range dirs {
		if err := MountMemory(d.Path, d.Size); err != nil {
			return err
		}
	}
	return nil
}

// MountMemory mounts a tmpfs on a directory, with the directory's owner and mode. size is in bytes,
// as in [MemoryDir].
func MountMemory(dir string, size int64) error {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return errors.New("stat " + dir + ": " + err.Error())
	}
	options := "mode=" + strconv.FormatUint(uint64(st.Mode&0o7777), 8) +
		",uid=" + strconv.Itoa(int(st.Uid)) + ",gid=" + strconv.Itoa(int(st.Gid))
	if size > 0 {
		options += ",size=" + strconv.FormatInt(size, 10)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NODEV, options); err != nil {
		return errors.New("mount tmpfs at " + dir + ": " + err.Error())
	}
	return nil
}

// UnmountVolumes unmounts the memory volumes in a pod's directory, which frees their content. It
// ignores errors, because most volumes are not mounted. A real failure is noticed later, because
// the pod's directory then can't be removed.
func UnmountVolumes(podDir string) {
	volumes, _ := os.ReadDir(filepath.Join(podDir, VolumesDir))
	for _, v := range volumes {
		unix.Unmount(filepath.Join(podDir, VolumesDir, v.Name()), unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	}
}
