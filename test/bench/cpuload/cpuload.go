// Package cpuload measures how busy the CPUs of a benchmark are.
package cpuload

import (
	"fmt"
	"time"

	"github.com/prometheus/procfs"

	"github.com/musterhq/muster/loadtest/harness"
)

// BusyTime returns the non-idle time of a CPU since boot.
func BusyTime(cpu int) (time.Duration, error) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	stat, err := fs.Stat()
	if err != nil {
		return 0, err
	}
	c, listed := stat.CPU[int64(cpu)]
	if !listed {
		return 0, fmt.Errorf("/proc/stat has no cpu%d", cpu)
	}
	seconds := c.User + c.Nice + c.System + c.IRQ + c.SoftIRQ + c.Steal
	return time.Duration(seconds * float64(time.Second)), nil
}

// Track starts to measure the CPUs that this process may use. The returned function
// reports how busy these CPUs have been since the start, from 0 to 1. The value includes the work
// of other processes.
func Track() (busy func() (float64, error), err error) {
	cpus, err := harness.AllowedCPUs(0)
	if err != nil {
		return nil, err
	}
	used := func() (sum time.Duration, err error) {
		for _, c := range cpus {
			one, err := BusyTime(c)
			if err != nil {
				return 0, err
			}
			sum += one
		}
		return sum, nil
	}
	before, err := used()
	began := time.Now()
	return func() (float64, error) {
		after, err := used()
		return min(1, float64(after-before)/float64(time.Since(began))/float64(len(cpus))), err
	}, err
}
