package wire

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxUsages limits the containers in a UsageBatch.
const MaxUsages = 64000

// UsageToProto converts a measurement and leaves unknown values unset.
func UsageToProto(u spec.Usage) *musterv1.Usage {
	pb := &musterv1.Usage{}
	if u.MicroCPU >= 0 {
		pb.MicroCpu = &u.MicroCPU
	}
	if u.MemoryBytes >= 0 {
		pb.MemoryBytes = &u.MemoryBytes
	}
	return pb
}

func usageFromProto(pb *musterv1.Usage) spec.Usage {
	u := spec.UnknownUsage
	if pb.GetMicroCpu() >= 0 && pb != nil && pb.MicroCpu != nil {
		u.MicroCPU = pb.GetMicroCpu()
	}
	if pb.GetMemoryBytes() >= 0 && pb != nil && pb.MemoryBytes != nil {
		u.MemoryBytes = pb.GetMemoryBytes()
	}
	return u
}

// HandleUsage is the resource usage of a container. Handle identifies the container. Within an
// agent's session, each probe has a number (its handle), and a container uses the number of its
// liveness probe. The number exists even if the container has no liveness probe.
type HandleUsage struct {
	Handle uint32
	Usage  spec.Usage
}

// UsageBatchToProto encodes a node's resource usage. age is the time since the measurement. The
// usage of the containers comes from the last argument, not from u.Containers.
func UsageBatchToProto(u *spec.NodeUsage, age time.Duration, containers []HandleUsage) *agentv1.UsageBatch {
	n := len(containers)
	pb := &agentv1.UsageBatch{
		Age: durationpb.New(age), Window: durationpb.New(u.Window),
		Machine: UsageToProto(u.Machine), Agent: UsageToProto(u.Agent), Supervisors: UsageToProto(u.Supervisors),
		Handle: make([]uint32, n), MicroCpu: make([]uint64, n), MemoryBytes: make([]uint64, n),
	}
	pb.Probes = LatenessToProto(u.Probes)
	for i, c := range containers {
		pb.Handle[i] = c.Handle
		pb.MicroCpu[i] = knownPlusOne(c.Usage.MicroCPU)
		pb.MemoryBytes[i] = knownPlusOne(c.Usage.MemoryBytes)
	}
	return pb
}

// UsageBatchFromProto is the inverse of UsageBatchToProto. It sets NodeUsage.At to now minus
// pb.Age. It returns an error if pb's parallel lists differ in length, or if there are more than
// MaxUsages containers.
func UsageBatchFromProto(pb *agentv1.UsageBatch, now time.Time) (*spec.NodeUsage, []HandleUsage, error) {
	n := len(pb.GetHandle())
	switch {
	case len(pb.GetMicroCpu()) != n:
		return nil, nil, fmt.Errorf("micro_cpu: %d entries, handle has %d", len(pb.GetMicroCpu()), n)
	case len(pb.GetMemoryBytes()) != n:
		return nil, nil, fmt.Errorf("memory_bytes: %d entries, handle has %d", len(pb.GetMemoryBytes()), n)
	case n > MaxUsages:
		return nil, nil, fmt.Errorf("%d containers, at most %d", n, MaxUsages)
	}
	p := &parser{}
	u := &spec.NodeUsage{
		At: now.Add(-max(decodeDuration(p, pb.GetAge()), 0)), Window: decodeDuration(p, pb.GetWindow()),
		Machine: usageFromProto(pb.GetMachine()), Agent: usageFromProto(pb.GetAgent()), Supervisors: usageFromProto(pb.GetSupervisors()),
		Probes: spec.ProbeLateness{
			Started: max(pb.GetProbes().GetStarted(), 0), Late: max(pb.GetProbes().GetLate(), 0),
			Max: max(decodeDuration(p, pb.GetProbes().GetMax()), 0), Overloaded: pb.GetProbes().GetOverloaded(),
		},
	}
	containers := make([]HandleUsage, n)
	for i := range containers {
		containers[i] = HandleUsage{Handle: pb.GetHandle()[i], Usage: spec.Usage{
			MicroCPU: knownMinusOne(pb.GetMicroCpu()[i]), MemoryBytes: knownMinusOne(pb.GetMemoryBytes()[i]),
		}}
	}
	return u, containers, p.err(pb)
}

// LatenessToProto converts a node's statistics of probe delays.
func LatenessToProto(l spec.ProbeLateness) *musterv1.ProbeLateness {
	return &musterv1.ProbeLateness{Started: l.Started, Late: l.Late, Max: durationpb.New(l.Max), Overloaded: l.Overloaded}
}

// knownPlusOne encodes v as v+1. A negative value, which means "unknown", is encoded as 0.
func knownPlusOne(v int64) uint64 {
	if v < 0 {
		return 0
	}
	return uint64(v) + 1
}

func knownMinusOne(v uint64) int64 {
	return int64(min(v, math.MaxInt64)) - 1
}
