// Package proc reads what the kernel reports about processes, mounts and the current boot, mostly
// from /proc (see proc(5)).
//
// It is part of the small supervisor binary, so it imports only the standard library and x/sys.
package proc

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxText limits ReadFile, in bytes. The largest file is the mount table, and the kernel allows
// 100,000 mounts by default.
const maxText = 64 << 20

// ReadFile returns the text of a file in /proc or a similar file system. It returns the same errors
// as Read, and fails if the file has 64 MiB or more.
func ReadFile(path string) (string, error) {
	var room [4096]byte
	text, err := Read(path, room[:], maxText)
	return string(text), err
}

// Read reads a whole file into buf, and allocates only if buf is too small. It fails with EFBIG if
// the file has limit bytes or more.
// Errors are of the type *fs.PathError.
func Read(path string, buf []byte, limit int) ([]byte, error) {
	fd, err := Open(path, unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	for buf = buf[:0]; len(buf) < limit; {
		buf = slices.Grow(buf, 1)
		switch n, err := unix.Read(fd, buf[len(buf):cap(buf)]); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return nil, &fs.PathError{Op: "read", Path: path, Err: err}
		case n == 0:
			return buf, nil
		default:
			buf = buf[:len(buf)+n]
		}
	}
	return nil, &fs.PathError{Op: "read", Path: path, Err: unix.EFBIG}
}

// Open calls open(2) with the given flags plus O_CLOEXEC. Package os would also start Go's network
// poller and register the file with the poller. Open avoids these steps, because they would double
// the cost of a small read or write.
func Open(path string, flags int) (int, error) {
	for {
		fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return -1, &fs.PathError{Op: "open", Path: path, Err: err}
		}
		return fd, nil
	}
}

// Numbered returns the entries of dir that are numbers, such as the descriptors in /proc/self/fd.
// It returns nil if dir cannot be read.
func Numbered(dir string) []int {
	d, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer d.Close()
	names, _ := d.Readdirnames(-1)
	out := make([]int, 0, len(names))
	for _, n := range names {
		if number, err := strconv.Atoi(n); err == nil {
			out = append(out, number)
		}
	}
	return out
}

// PIDs returns the IDs of all processes, including zombies.
func PIDs() []int { return Numbered("/proc") }

// Cmdline returns the arguments of a process. It returns nil for a zombie, a kernel thread, and a
// process that does not exist.
func Cmdline(pid int) []string {
	text, _ := ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
	if text == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(text, "\x00"), "\x00")
}

// UnknownBoot is the result of BootID if the ID cannot be read.
const UnknownBoot = "unknown"

// BootID returns the kernel's boot ID, a UUID with dashes, or UnknownBoot.
var BootID = sync.OnceValue(func() string {
	text, _ := ReadFile("/proc/sys/kernel/random/boot_id")
	return cmp.Or(strings.TrimSpace(text), UnknownBoot)
})

// Boottime returns the time since boot from CLOCK_BOOTTIME, which includes time spent in suspend.
// All lease deadlines on a node use this clock. Boottime panics if the clock is missing, but every
// supported kernel has it.
func Boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("CLOCK_BOOTTIME: " + err.Error())
	}
	return time.Duration(ts.Nano())
}

// Capabilities returns the permitted capabilities of the calling thread, as a mask in which bit n
// is capability n.
func Capabilities() uint64 {
	var sets [2]unix.CapUserData
	_ = unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]) // fails only for bad arguments
	return uint64(sets[1].Permitted)<<32 | uint64(sets[0].Permitted)
}
