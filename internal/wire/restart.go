package wire

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
)

// MaxRestartBatch bounds the pods in one message about restart guards.
const MaxRestartBatch = 5000

// RestartPermitsToProto makes the message.
func RestartPermitsToProto(all []spec.RestartPermit) *agentv1.RestartGuards {
	return &agentv1.RestartGuards{Pods: enc.restartPermits(all)}
}

// RestartPermitsFromProto reads the message; it fails when it is too long, or a time is out of bounds.
func RestartPermitsFromProto(pb *agentv1.RestartGuards) ([]spec.RestartPermit, error) {
	if n := len(pb.GetPods()); n > MaxRestartBatch {
		return nil, fmt.Errorf("pods: %d, at most %d", n, MaxRestartBatch)
	}
	all := make([]spec.RestartPermit, 0, len(pb.GetPods()))
	for _, g := range pb.GetPods() {
		after := spec.DefaultRestartLimit().ReleaseAfter
		if g.GetReleaseAfter() != nil {
			after = g.GetReleaseAfter().AsDuration()
		}
		if after < time.Second || after > 24*time.Hour {
			return nil, fmt.Errorf("release_after: %v, must be 1s to 24h", after)
		}
		all = append(all, spec.RestartPermit{
			UID: g.GetUid(), Epoch: g.GetEpoch(), Allowed: g.GetAllowed(), Version: g.GetVersion(), Limiting: g.GetHolding(), ReleaseAfter: after,
		})
	}
	return all, nil
}

// RestartReportsToProto makes the message.
func RestartReportsToProto(words []spec.RestartReport) *agentv1.RestartBatch {
	pb := &agentv1.RestartBatch{}
	for i := range words {
		w := &words[i]
		word := &agentv1.RestartWord{Uid: w.UID, Epoch: w.Epoch, Version: w.Version, Allowed: w.Allowed, Held: w.Deferred, Live: w.Live}
		if w.Restarted {
			word.RestartedAgo = durationpb.New(w.Ago)
		}
		pb.Words = append(pb.Words, word)
	}
	return pb
}

// RestartReportsFromProto reads the message; it fails when it is too long, or a time is negative.
func RestartReportsFromProto(pb *agentv1.RestartBatch) ([]spec.RestartReport, error) {
	if n := len(pb.GetWords()); n > MaxRestartBatch {
		return nil, fmt.Errorf("words: %d, at most %d", n, MaxRestartBatch)
	}
	words := make([]spec.RestartReport, 0, len(pb.GetWords()))
	for _, w := range pb.GetWords() {
		word := spec.RestartReport{UID: w.GetUid(), Epoch: w.GetEpoch(), Version: w.GetVersion(), Allowed: w.GetAllowed(), Deferred: w.GetHeld(), Live: w.GetLive()}
		if w.GetRestartedAgo() != nil {
			if word.Restarted, word.Ago = true, w.GetRestartedAgo().AsDuration(); word.Ago < 0 {
				return nil, fmt.Errorf("restarted_ago: %v, must not be negative", word.Ago)
			}
		}
		words = append(words, word)
	}
	return words, nil
}
