// Package proc reads what the kernel reports about processes, mounts and the current boot, mostly from /proc (see proc(5)).
//
// It is part of the small supervisor binary, so it imports only the standard library and x/sys.
package proc

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ReadFile reads a whole file. Unlike os.ReadFile it does not initialize Go's network poller, which saves time in a short-lived process.
func ReadFile(path string) (string, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	for b := make([]byte, 0, 4096); ; b = slices.Grow(b, 1) {
		n, err := unix.Read(fd, b[len(b):cap(b)])
		if n <= 0 {
			return string(b), err
		}
		b = b[:len(b)+n]
	}
}

// Numbered returns the entries of dir that are numbers, such as the descriptors in /proc/self/fd. It returns nil if dir
// cannot be read.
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

// Cmdline returns the arguments of a process. It returns nil for a zombie, a kernel thread, and a process that does not exist.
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

// Boottime returns the time since boot from CLOCK_BOOTTIME, which includes time spent in suspend. All lease deadlines on a node
// use this clock. Boottime panics if the kernel lacks it, which no supported kernel does.
func Boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("CLOCK_BOOTTIME: " + err.Error())
	}
	return time.Duration(ts.Nano())
}
