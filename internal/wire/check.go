package wire

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

// MaxVoteReports limits each list of reports in a VoteRequest. A full list has less than 1 MiB.
const MaxVoteReports = 1000

// CheckToProto converts a check with its status, which may be nil.
func CheckToProto(c *spec.Check, status *spec.CheckStatus) *musterv1.Check {
	pb := enc.check(c)
	pb.Status = enc.checkStatus(status)
	return pb
}

// CheckProbeToProto converts the part of a check that nodes get.
func CheckProbeToProto(p *spec.CheckProbe) *musterv1.CheckProbe { return enc.checkProbe(*p) }

// CheckVerdictFromProto converts a verdict. UNSPECIFIED becomes "".
func CheckVerdictFromProto(v musterv1.CheckVerdict) (spec.CheckVerdict, error) {
	return parseEnum(v, decodeCheckVerdict)
}

// TargetRecordSize returns the size of a record in the store, in bytes.
func TargetRecordSize(r *spec.TargetRecord) int { return proto.Size(enc.targetRecord(r)) }

func encodeCheckHandler(h spec.CheckHandler) musterv1.CheckHandler {
	return Enum[musterv1.CheckHandler](h)
}

// decodeCheckHandlers drops the handlers that only a newer agent knows. No check of this build can need them.
func decodeCheckHandlers(pbs []musterv1.CheckHandler) (handlers []spec.CheckHandler) {
	for _, pb := range pbs {
		if pb.Descriptor().Values().ByNumber(pb.Number()) != nil {
			handlers = append(handlers, spec.CheckHandler(Text(pb)))
		}
	}
	return handlers
}

// VoteRequestToProto converts an agent's reports and trial results, with at most MaxVoteReports of each. now is the agent's clock.
func VoteRequestToProto(reports, trials []spec.VoteReport, now time.Time) *agentv1.VoteRequest {
	return &agentv1.VoteRequest{SendTime: timestamppb.New(now), Reports: enc.voteReports(reports), Trials: enc.voteReports(trials)}
}

// VoteRequestFromProto is the inverse of VoteRequestToProto. now is the coordinator's clock. The times of attempts and votes are shifted
// to it, and are never after it, so a node's wrong clock can't distort a verdict or an uptime.
func VoteRequestFromProto(pb *agentv1.VoteRequest, now time.Time) (reports, trials []spec.VoteReport, err error) {
	shift := func(t time.Time) time.Time { return now.Add(min(0, t.Sub(pb.GetSendTime().AsTime()))) }
	convert := func(field string, pbs []*agentv1.VoteReport) ([]spec.VoteReport, error) {
		if len(pbs) > MaxVoteReports {
			return nil, fmt.Errorf("%s: %d, at most %d", field, len(pbs), MaxVoteReports)
		}
		out := make([]spec.VoteReport, len(pbs))
		for i, pb := range pbs {
			r, err := parse(pb, dec.voteReport)
			if err == nil {
				err = checkAttemptError(r.Attempt)
			}
			if err != nil {
				return nil, fmt.Errorf("%s[%d].%w", field, i, err)
			}
			r.Since, r.Attempt.Time = shift(r.Since), shift(r.Attempt.Time)
			out[i] = r
		}
		return out, nil
	}
	if reports, err = convert("reports", pb.GetReports()); err == nil {
		trials, err = convert("trials", pb.GetTrials())
	}
	return reports, trials, err
}

func checkAttemptError(a *spec.CheckAttempt) error {
	if a == nil || len(a.Message) > spec.MaxCheckMessage {
		return fmt.Errorf("attempt: required, with a message of at most %d bytes", spec.MaxCheckMessage)
	}
	if ip, err := netip.ParseAddr(a.Address); a.Address != "" && (err != nil || len(ip.Zone()) > 15) {
		return errors.New("attempt.address: must be an IP address")
	}
	return nil
}
