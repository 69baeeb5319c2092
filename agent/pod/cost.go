package pod

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// CostWindow is the minimum time over which the CPU cost of probes is averaged.
	CostWindow = time.Minute
	// costWarningInterval is the minimum time between ProbesExpensive events for the same container
	// instance.
	costWarningInterval = time.Hour
)

// ProbeUsage counts the measured attempts of a probe and their total CPU time.
type ProbeUsage struct {
	CPU      time.Duration
	Attempts int
}

// ProbeCost tracks how much of a container's CPU limit its probes use. The zero value is ready to
// use.
type ProbeCost struct {
	// instance is the container instance that the other fields refer to.
	instance        string
	since, warnedAt time.Time
	spent           map[spec.ProbeKind]ProbeUsage
}

// Check computes how much CPU an instance's probes have used since the previous check. It returns a
// warning if that is more than the given percentage of the CPU limit, milliCPU. It warns at most
// once per costWarningInterval.
//
// Check does nothing if less than CostWindow has passed since the previous check. If the instance
// has changed, the measurement starts again.
func (p *ProbeCost) Check(now time.Time, instance string, spent map[spec.ProbeKind]ProbeUsage, milliCPU int64, percent int) (Event, bool) {
	over := now.Sub(p.since)
	if instance == p.instance && over < CostWindow {
		return Event{}, false
	}
	before := *p
	p.since = now
	p.spent = spent
	if instance != before.instance {
		p.instance = instance
		p.warnedAt = time.Time{}
		return Event{}, false
	}
	var total time.Duration
	var costliest spec.ProbeKind
	var maxUsage ProbeUsage
	for _, kind := range spec.ProbeKinds {
		took := ProbeUsage{spent[kind].CPU - before.spent[kind].CPU, spent[kind].Attempts - before.spent[kind].Attempts}
		if took.CPU < 0 || took.Attempts < 0 {
			return Event{}, false // the counters were reset
		}
		total += took.CPU
		if took.CPU > maxUsage.CPU {
			costliest, maxUsage = kind, took
		}
	}
	if milliCPU <= 0 || percent <= 0 || instance == "" {
		return Event{}, false
	}
	part := total.Seconds() / over.Seconds() * 1000 / float64(milliCPU) * 100
	warnedRecently := !p.warnedAt.IsZero() && now.Sub(p.warnedAt) < costWarningInterval
	if part <= float64(percent) || warnedRecently {
		return Event{}, false
	}
	p.warnedAt = now
	return Event{Type: spec.EventWarning, Reason: "ProbesExpensive", Message: fmt.Sprintf(
		"Probes take %.1f%% of the CPU limit of %dm (more than %d%%): %v of CPU time in %v, of which the %s probe took %v in %d attempts",
		part, milliCPU, percent, total.Round(time.Millisecond), over.Round(time.Second),
		costliest, maxUsage.CPU.Round(time.Millisecond), maxUsage.Attempts)}, true
}
