package usage

import (
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Machine returns the usage of the whole machine. CPU time excludes idle and steal time, and memory
// excludes reclaimable caches.
func Machine() Reading { return readMachine(procfs.DefaultMountPoint) }

func readMachine(dir string) Reading {
	r := Reading{-1, -1}
	proc, err := procfs.NewFS(dir)
	if err != nil {
		return r
	}
	if stat, err := proc.Stat(); err == nil && stat.CPUTotal != (procfs.CPUStat{}) {
		c := stat.CPUTotal
		r.CPU = time.Duration((c.User + c.Nice + c.System + c.IRQ + c.SoftIRQ) * float64(time.Second)).Round(time.Millisecond)
	}
	if m, err := proc.Meminfo(); err == nil && m.MemTotalBytes != nil && m.MemAvailableBytes != nil {
		r.MemoryBytes = int64(*m.MemTotalBytes - *m.MemAvailableBytes)
	}
	return r
}

// Self returns the CPU time and resident memory of this process.
func Self() Reading {
	r := Reading{-1, -1}
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) == nil {
		r.CPU = time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	if self, err := procfs.Self(); err == nil {
		if statm, err := self.Statm(); err == nil {
			r.MemoryBytes = int64(statm.ResidentBytes())
		}
	}
	return r
}
