// Package usage measures the CPU and memory usage of a node's containers, the whole machine and
// muster itself, for "muster top".
//
// A Meter measures every 15 seconds and reports CPU usage as the average since the previous
// measurement. It keeps only the latest result.
package usage

import (
	"context"
	"errors"
	"hash/fnv"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Interval is the time between measurements.
const Interval = 15 * time.Second

// Runtime is the part of container.Runtime that a Meter uses.
type Runtime interface {
	List(ctx context.Context) (container.List, error)
	Usage(ctx context.Context, id container.ContainerID) (container.Usage, error)
	Overhead(ctx context.Context) (time.Duration, error)
}

// Reading is a sample of resource usage. Negative values mean unknown.
type Reading struct {
	// CPU is the cumulative CPU time since a fixed starting point.
	CPU         time.Duration
	MemoryBytes int64
}

// Config configures a Meter.
type Config struct {
	// Node is the node's name. A hash of the name decides when in each interval the node measures,
	// so that nodes do not all report at the same time.
	Node string
	// Machine returns the usage of the whole machine. Self returns the usage of this process.
	Machine, Self func() Reading
	// Probes returns statistics on the probes that ran late. Each call covers the time since the
	// previous call. Probes may be nil.
	Probes func() spec.ProbeLateness
}

// Meter measures resource usage periodically. It is safe for concurrent use.
type Meter struct {
	cfg     Config
	runtime Runtime
	log     *slog.Logger

	// previous contains the samples of the last measurement. Only the method Run accesses it.
	previous readings

	mu     sync.Mutex
	newest spec.NodeUsage
	number uint64
	// measured is closed and replaced when the next measurement is complete.
	measured chan struct{}
}

// readings has the raw samples of one measurement.
type readings struct {
	at                         time.Time
	machine, self, supervisors Reading
	containers                 map[container.ContainerID]container.Usage
}

// New returns a Meter. It measures nothing before Run is called.
func New(cfg Config, r Runtime, log *slog.Logger) *Meter {
	return &Meter{cfg: cfg, runtime: r, log: log, measured: make(chan struct{})}
}

// Run measures immediately and then every Interval, until ctx ends.
func (m *Meter) Run(ctx context.Context) error {
	failed := false
	for {
		err := m.measure(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if (err != nil) != failed {
			failed = err != nil
			if failed {
				m.log.Warn("cannot measure container usage", "err", err)
			} else {
				m.log.Info("measuring container usage works again")
			}
		}
		if !wake.Sleep(ctx, m.pause(time.Now())) {
			return nil
		}
	}
}

// pause returns the time until the next usage measurement. It is at least half an Interval, because
// a CPU average over a shorter time would not be meaningful.
func (m *Meter) pause(now time.Time) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(m.cfg.Node))
	phase := time.Duration(h.Sum64() % uint64(Interval))
	next := (phase - time.Duration(now.UnixNano()%int64(Interval)) + Interval) % Interval
	if next < Interval/2 {
		next += Interval
	}
	return next
}

// Next waits for a measurement whose sequence number is greater than the given number. It returns
// the latest measurement and its sequence number. Sequence numbers start at 1. Next fails only when
// ctx ends.
func (m *Meter) Next(ctx context.Context, after uint64) (spec.NodeUsage, uint64, error) {
	for {
		m.mu.Lock()
		u, n, measured := m.newest, m.number, m.measured
		m.mu.Unlock()
		if n > after {
			return u, n, nil
		}
		if !wake.Wait(ctx, measured) {
			return spec.NodeUsage{}, 0, ctx.Err()
		}
	}
}

// Memory returns a container's memory use in bytes at the latest measurement, and the time of that
// measurement. It returns 0 if the value is unknown.
func (m *Meter) Memory(uid, name string) (memory int64, at time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.newest.Containers {
		if c.PodUID == uid && c.Container == name {
			return max(c.Usage.MemoryBytes, 0), m.newest.At
		}
	}
	return 0, time.Time{}
}

// containerTimeout limits the measurement of one container, so that one pod's stuck supervisor
// process does not block the measurement of the other containers.
const containerTimeout = 500 * time.Millisecond

// measure reads the CPU and memory counters, and publishes the usage since the previous call.
func (m *Meter) measure(ctx context.Context) error {
	now := readings{machine: m.cfg.Machine(), self: m.cfg.Self(), supervisors: Reading{-1, -1}}
	now.at = time.Now()
	now.containers = map[container.ContainerID]container.Usage{}
	spent, err := m.runtime.Overhead(ctx)
	if err == nil {
		now.supervisors.CPU = spent
	}
	list, lerr := m.runtime.List(ctx)
	err = errors.Join(err, lerr)
	u := spec.NodeUsage{At: now.at}
	if m.cfg.Probes != nil {
		u.Probes = m.cfg.Probes()
	}
	if !m.previous.at.IsZero() {
		u.Window = now.at.Sub(m.previous.at)
	}
	u.Machine = rate(m.previous.machine, now.machine, u.Window)
	u.Agent = rate(m.previous.self, now.self, u.Window)
	u.Supervisors = rate(m.previous.supervisors, now.supervisors, u.Window)
	for _, p := range list.Pods {
		for _, c := range p.Containers {
			if !c.Running {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, containerTimeout)
			cur, uerr := m.runtime.Usage(limited, c.ID)
			cancel()
			if errors.Is(uerr, container.ErrNotFound) || errors.Is(uerr, container.ErrNotRunning) {
				continue // the container exited after List returned
			}
			if uerr != nil {
				if err == nil { // Report only the first error.
					err = uerr
				}
				continue
			}
			now.containers[c.ID] = cur
			of := spec.Usage{MicroCPU: -1, MemoryBytes: cur.MemoryBytes}
			if prev, ok := m.previous.containers[c.ID]; ok {
				of = rate(Reading{prev.CPU, prev.MemoryBytes}, Reading{cur.CPU, cur.MemoryBytes}, cur.At.Sub(prev.At))
			}
			u.Containers = append(u.Containers, spec.ContainerUsage{PodUID: p.UID, Container: c.Name, Usage: of})
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	m.previous = now
	m.mu.Lock()
	defer m.mu.Unlock()
	m.newest = u
	m.number++
	close(m.measured)
	m.measured = make(chan struct{})
	return err
}

// rate returns the average CPU usage between two readings, and the memory usage of the second
// reading. The total CPU time of several processes can decrease when a process exits. In that case,
// the CPU usage is reported as zero.
func rate(prev, cur Reading, window time.Duration) spec.Usage {
	u := spec.Usage{MicroCPU: -1, MemoryBytes: cur.MemoryBytes}
	if window > 0 && prev.CPU >= 0 && cur.CPU >= 0 {
		u.MicroCPU = int64(math.Round(float64(max(cur.CPU-prev.CPU, 0)) / float64(window) * 1e6))
	}
	return u
}
