package wire

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxVoteReports limits the length of each list in a VoteRequest, the message in which an agent
// reports its results for the targets of checks. A list of this length is smaller than 1 MiB,
// unless its attempts have steps. Steps can double the size.
const MaxVoteReports = 1000

// CheckToProto converts a check with its status, which may be nil.
func CheckToProto(c *check.Check, status *check.Status) *musterv1.Check {
	pb := enc.check(c)
	pb.Status = enc.checkStatus(status)
	return pb
}

// CheckProbeToProto converts the part of a check that the coordinator sends to the nodes, so that
// they can probe the check's targets.
func CheckProbeToProto(p *check.Probe) *musterv1.CheckProbe { return enc.checkProbe(*p) }

// CheckVerdictFromProto converts a verdict. UNSPECIFIED becomes "".
func CheckVerdictFromProto(v musterv1.CheckVerdict) (check.Verdict, error) {
	return parseEnum(v, decodeCheckVerdict)
}

// PathFromProto converts the result of a traceroute. It reports no errors, because pb comes from
// the coordinator, which has already validated the result. pb may be nil.
func PathFromProto(pb *musterv1.Path) *check.Path { return dec.path(&parser{}, pb) }

// TargetRecordSize returns the size of a record in the store, in bytes.
func TargetRecordSize(r *check.TargetRecord) int { return proto.Size(enc.targetRecord(r)) }

func encodeStepResults(steps *[]check.StepResult) (pbs []*musterv1.StepResult) {
	if steps == nil {
		return nil
	}
	for _, step := range *steps {
		pbs = append(pbs, &musterv1.StepResult{Name: step.Name, Duration: durationpb.New(step.Duration), StatusCode: step.StatusCode})
	}
	return pbs
}

func decodeStepResults(pbs []*musterv1.StepResult) *[]check.StepResult {
	if len(pbs) == 0 {
		return nil
	}
	steps := make([]check.StepResult, len(pbs))
	for i, pb := range pbs {
		steps[i] = check.StepResult{Name: pb.GetName(), Duration: pb.GetDuration().AsDuration(), StatusCode: pb.GetStatusCode()}
	}
	return &steps
}

func encodeCheckHandler(h spec.CheckHandler) musterv1.CheckHandler {
	return Enum[musterv1.CheckHandler](h)
}

// decodeCheckHandlers converts the handlers that an agent supports. A newer agent may list handlers
// that this build does not know. They are dropped, because no check that this build accepts can
// need them.
func decodeCheckHandlers(pbs []musterv1.CheckHandler) (handlers []spec.CheckHandler) {
	for _, pb := range pbs {
		if isKnown(pb) {
			handlers = append(handlers, spec.CheckHandler(Text(pb)))
		}
	}
	return handlers
}

// VoteRequestToProto builds the message in which an agent reports its results for the targets of
// checks. The parameter trials has the responses to the coordinator's Trial messages. Each list
// must have at most MaxVoteReports entries.
// The parameter now is the current time on the agent's clock.
func VoteRequestToProto(reports, trials []check.VoteReport, now time.Time) *agentv1.VoteRequest {
	return &agentv1.VoteRequest{SendTime: timestamppb.New(now), Reports: enc.voteReports(reports), Trials: enc.voteReports(trials)}
}

// VoteRequestFromProto is the inverse of VoteRequestToProto. It leaves out each report that
// contradicts itself, and a list that is too long. err then names the first such fault, and the
// results still have all other reports. parseVoteReport has the rules for unknown values.
//
// The reports contain times from the node's clock, which may be wrong. Wrong times would distort a
// target's verdict or uptime, so the function converts them to the coordinator's clock. The
// parameter now is the coordinator's current time. A converted time is never later than that.
func VoteRequestFromProto(pb *agentv1.VoteRequest, now time.Time) (reports, trials []check.VoteReport, err error) {
	shift := func(t time.Time) time.Time { return now.Add(min(0, t.Sub(pb.GetSendTime().AsTime()))) }
	convert := func(field string, pbs []*agentv1.VoteReport) ([]check.VoteReport, error) {
		if len(pbs) > MaxVoteReports {
			return nil, fmt.Errorf("%s: %d, at most %d", field, len(pbs), MaxVoteReports)
		}
		out := make([]check.VoteReport, 0, len(pbs))
		var invalid error
		for i, pb := range pbs {
			r, err := parseVoteReport(pb)
			if err == nil {
				err = validateReport(r, field == "trials")
			}
			if err != nil {
				invalid = cmp.Or(invalid, fmt.Errorf("%s[%d].%w", field, i, err))
				continue
			}
			if r.Path != nil {
				r.Path.Time = shift(r.Path.Time)
			} else {
				r.Since = shift(r.Since)
				r.Attempt.Time = shift(r.Attempt.Time)
			}
			out = append(out, r)
		}
		return out, invalid
	}
	reports, reportsErr := convert("reports", pb.GetReports())
	trials, trialsErr := convert("trials", pb.GetTrials())
	return reports, trials, cmp.Or(reportsErr, trialsErr)
}

// validateReport rejects a report that a correct agent never sends.
//
// A report has the outcome of one attempt, and the node's vote (its overall result for the target).
// The two may disagree in a valid report, because the vote changes only after several attempts with
// the new outcome.
func validateReport(r check.VoteReport, isTrial bool) error {
	a := r.Attempt
	switch {
	case r.Path != nil && (a != nil || !isTrial):
		return errors.New("path: allowed only in the response to a trial, without an attempt")
	case r.Path != nil:
		return validatePath(r.Path)
	case a == nil || len(a.Message) > check.MaxMessage:
		return fmt.Errorf("attempt: required, with a message of at most %d bytes", check.MaxMessage)
	case a.Address != "" && !isAddress(a.Address):
		return errors.New("attempt.address: must be an IP address")
	case len(a.LastURL) > check.MaxLastURL:
		return fmt.Errorf("attempt.last_url: must have at most %d bytes", check.MaxLastURL)
	case strings.ContainsFunc(a.Message, unicode.IsControl), strings.ContainsFunc(a.LastURL, unicode.IsControl):
		return errors.New("attempt: must not contain control characters")
	case a.Outcome == spec.OutcomeErrored && a.Message == "":
		return errors.New("attempt.message: required for an errored attempt")
	case a.FailureRatio < 0 || a.FailureRatio > 1 || math.IsNaN(a.FailureRatio):
		return errors.New("attempt.failure_ratio: must be between 0 and 1")
	case a.Duration < 0:
		return errors.New("attempt.duration: must not be negative")
	case r.Vote != check.VoteMissing && r.Since.IsZero():
		return errors.New("since: required with a vote")
	case a.Steps != nil && !isTrial:
		return errors.New("attempt.steps: allowed only in the response to a trial")
	case a.Steps != nil:
		return validateStepResults(*a.Steps)
	}
	return nil
}

func validateStepResults(steps []check.StepResult) error {
	if len(steps) > check.MaxSteps {
		return fmt.Errorf("attempt.steps: %d, at most %d", len(steps), check.MaxSteps)
	}
	for i, step := range steps {
		if !check.IsStepName(step.Name) || step.Duration < 0 || step.StatusCode < 0 || step.StatusCode > 999 {
			return fmt.Errorf("attempt.steps[%d]: must have a valid name, duration and status code", i)
		}
	}
	return nil
}

// validatePath rejects a path that can't be the result of a traceroute.
func validatePath(p *check.Path) error {
	switch {
	case p.Time.IsZero():
		return errors.New("path.time: required")
	case len(p.Message) > check.MaxMessage || strings.ContainsFunc(p.Message, unicode.IsControl):
		return fmt.Errorf("path.message: must be one line of at most %d bytes", check.MaxMessage)
	case (p.Address != "" || p.Message == "") && !isAddress(p.Address):
		return errors.New("path.address: must be an IP address")
	case len(p.Hops) > check.MaxPathHops || (len(p.Hops) == 0) == (p.Message == ""):
		return fmt.Errorf("path.hops: must be 1 to %d without a message, and none with one", check.MaxPathHops)
	}
	for i, hop := range p.Hops {
		hasInvalidAddress := hop.Address != "" && !isAddress(hop.Address)
		if int(hop.TTL) != i+1 || hasInvalidAddress || hop.RTT < 0 || hop.RTT > time.Minute {
			return fmt.Errorf("path.hops[%d]: must have the ttl %d, an IP address or none, and an rtt of at most 1m", i, i+1)
		}
	}
	return nil
}

// isAddress reports whether text is an IP address. If it has an IPv6 zone, the zone must be short
// enough to be the name of an interface.
func isAddress(text string) bool {
	ip, err := netip.ParseAddr(text)
	return err == nil && len(ip.Zone()) <= 15 && !strings.ContainsFunc(text, unicode.IsControl)
}

// explains reports whether an attempt with this outcome can have the reason.
func explains(reason check.Reason, outcome spec.Outcome) bool {
	switch reason {
	case check.ReasonDenied:
		return outcome == spec.OutcomeErrored
	case check.ReasonPartial, check.ReasonDependency, check.ReasonErrored, check.ReasonNoNodes, check.ReasonUnconfirmed,
		check.ReasonLate, check.ReasonNoPing, check.ReasonGap:
		// These reasons explain the overall verdict on a target. A single attempt never has them.
		return false
	}
	return outcome == spec.OutcomeWarning || outcome == spec.OutcomeFailure
}
