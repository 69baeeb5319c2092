package wire

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxRestartBatch is the maximum number of pods in one message between an agent and the restart
// limiter. The restart limiter runs in the coordinator, and limits how many pods of a Deployment
// are restarted by liveness probes at the same time.
const MaxRestartBatch = 5000

// RestartPermitsToProto converts the coordinator's decisions on whether failed liveness probes may
// restart the pods of a node.
func RestartPermitsToProto(all []spec.RestartPermit) *agentv1.RestartPermits {
	return &agentv1.RestartPermits{Pods: enc.restartPermits(all)}
}

// RestartPermitsFromProto is the inverse of RestartPermitsToProto. It returns an error if there are
// more than MaxRestartBatch entries. It leaves out each entry whose ReleaseAfter is out of range,
// and returns the others together with an error.
func RestartPermitsFromProto(pb *agentv1.RestartPermits) (_ []spec.RestartPermit, invalid error) {
	if n := len(pb.GetPods()); n > MaxRestartBatch {
		return nil, fmt.Errorf("pods: %d, at most %d", n, MaxRestartBatch)
	}
	all := make([]spec.RestartPermit, 0, len(pb.GetPods()))
	for _, g := range pb.GetPods() {
		after := g.GetReleaseAfter().AsDuration()
		if after < time.Second || after > 24*time.Hour {
			invalid = fmt.Errorf("release_after: %v, must be 1s to 24h", after)
			continue
		}
		all = append(all, spec.RestartPermit{
			UID: g.GetUid(), Epoch: g.GetEpoch(), Allowed: g.GetAllowed(), Version: g.GetVersion(), Limiting: g.GetLimiting(), ReleaseAfter: after,
		})
	}
	return all, invalid
}

// RestartReportsToProto converts an agent's reports about restarts by liveness probes. The
// coordinator uses the reports to limit how many pods of a Deployment restart at the same time.
func RestartReportsToProto(reports []spec.RestartReport) *agentv1.RestartBatch {
	pb := &agentv1.RestartBatch{}
	for i := range reports {
		w := &reports[i]
		report := &agentv1.RestartReport{Uid: w.UID, Epoch: w.Epoch, Version: w.Version, Allowed: w.Allowed, Deferred: w.Deferred, Live: w.Live}
		if w.Restarted {
			report.RestartedAgo = durationpb.New(w.Ago)
		}
		pb.Reports = append(pb.Reports, report)
	}
	return pb
}

// RestartReportsFromProto is the inverse of RestartReportsToProto. It returns an error if there are
// more than MaxRestartBatch entries. It leaves out each entry with a negative duration, and returns
// the others together with an error.
func RestartReportsFromProto(pb *agentv1.RestartBatch) (_ []spec.RestartReport, invalid error) {
	if n := len(pb.GetReports()); n > MaxRestartBatch {
		return nil, fmt.Errorf("words: %d, at most %d", n, MaxRestartBatch)
	}
	reports := make([]spec.RestartReport, 0, len(pb.GetReports()))
	for _, w := range pb.GetReports() {
		report := spec.RestartReport{
			UID: w.GetUid(), Epoch: w.GetEpoch(), Version: w.GetVersion(), Allowed: w.GetAllowed(), Deferred: w.GetDeferred(), Live: w.GetLive(),
		}
		if w.GetRestartedAgo() != nil {
			report.Restarted = true
			report.Ago = w.GetRestartedAgo().AsDuration()
			if report.Ago < 0 {
				invalid = fmt.Errorf("restarted_ago: %v, must not be negative", report.Ago)
				continue
			}
		}
		reports = append(reports, report)
	}
	return reports, invalid
}
