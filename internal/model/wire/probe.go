package wire

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxResults limits the number of probe attempts in a ResultBatch message. The same limit applies
// to verdict changes.
const MaxResults = 20000

// ProbeStateToProto converts the state of a probe.
func ProbeStateToProto(s *spec.ProbeState) *musterv1.ProbeState {
	pb := &musterv1.ProbeState{
		Pod:       &musterv1.ObjectReference{Kind: "Pod", Namespace: s.Pod.Namespace, Name: s.Pod.Name, Uid: s.ID.PodUID},
		Container: s.ID.Container, Kind: encodeProbeKind(s.ID.Kind), Handler: Enum[musterv1.ProbeHandler](s.Handler),
		Since: encodeTime(s.Since), RunLength: s.RunLength, Period: durationpb.New(s.Period), ErroredReason: s.ErroredReason,
		Verdict: encodeResult(s.Verdict), Cause: optionalAttempt(s.Cause),
	}
	if s.Last != nil {
		pb.Last = ProbeAttemptToProto(s.ID, s.Last)
	}
	return pb
}

// ProbeAttemptToProto converts one attempt of a probe.
func ProbeAttemptToProto(id spec.ProbeID, a *spec.Attempt) *musterv1.ProbeAttempt {
	return enc.probeAttempt(spec.ProbeAttempt{ID: id, Attempt: *a})
}

// VerdictChangeToProto converts one change of a probe's verdict.
func VerdictChangeToProto(c *spec.VerdictChange) *musterv1.VerdictChange {
	return enc.verdictChange(*c)
}

// HandleAttempt is a probe attempt together with the probe's handle. A handle is a number that
// identifies a probe within an agent's session.
type HandleAttempt struct {
	Handle  uint32
	Attempt spec.Attempt
}

// HandleState is a probe's state together with its handle (see HandleAttempt). The ID, Pod, Handler
// and Period fields of State are not sent, because the coordinator already knows them.
type HandleState struct {
	Handle uint32
	State  spec.ProbeState
}

// Results is a batch of probe attempts and verdict changes that an agent sends.
type Results struct {
	Results []HandleAttempt
	Changes []HandleState
	// Unchanged lists the handles of the probes whose state the coordinator already has. For these
	// probes, the agent sends only the run length, which is the number of consecutive attempts with
	// the same result. RunLengths[i] belongs to Unchanged[i].
	Unchanged  []uint32
	RunLengths []int32
	// Dropped counts the results that were lost before this batch.
	Dropped uint64
}

// micros converts d to microseconds, clamped to [0, MaxUint32-1]. Callers can therefore add 1
// without overflow.
func micros(d time.Duration) uint32 {
	return uint32(min(max(d.Microseconds(), 0), math.MaxUint32-1))
}

// plusOne encodes d as the number of microseconds plus one. A negative duration, which means "not
// measured", is encoded as 0.
func plusOne(d time.Duration) uint32 {
	if d < 0 {
		return 0
	}
	return micros(d) + 1
}

func minusOne(v uint32) time.Duration {
	if v == 0 {
		return -1
	}
	return time.Duration(v-1) * time.Microsecond
}

// ResultsToProto encodes a batch of probe results. The attempts are encoded in columns, with one
// list per field. Their Output, Answer, HTTPStatus and Instance fields are not sent.
//
// An attempt may appear in both r.Results and r.Changes. The receiver detects the duplicate by its
// start time, so start times are truncated to microseconds in both lists.
func ResultsToProto(r *Results) *agentv1.ResultBatch {
	pb := &agentv1.ResultBatch{Dropped: r.Dropped, Unchanged: r.Unchanged, RunLength: r.RunLengths}
	if n := len(r.Results); n > 0 {
		base := int64(math.MaxInt64)
		for i := range r.Results {
			base = min(base, r.Results[i].Attempt.Start.UnixMicro())
		}
		pb.Base = timestamppb.New(time.UnixMicro(base))
		pb.Handle = make([]uint32, n)
		pb.Outcome = make([]uint32, n)
		pb.StartUs = make([]uint64, n)
		pb.DurationUs, pb.CpuUs, pb.LagUs = make([]uint32, n), make([]uint32, n), make([]uint32, n)
		for i := range r.Results {
			a := &r.Results[i].Attempt
			pb.Handle[i] = r.Results[i].Handle
			pb.Outcome[i] = uint32(encodeOutcome(a.Outcome)) | uint32(encodeResult(a.Result))<<4
			pb.StartUs[i] = uint64(a.Start.UnixMicro() - base)
			pb.DurationUs[i] = micros(a.Duration)
			pb.CpuUs[i] = plusOne(a.CPU)
			pb.LagUs[i] = plusOne(a.Lag)
		}
	}
	for i := range r.Changes {
		change := probeChangeToProto(&r.Changes[i].State)
		change.Handle = r.Changes[i].Handle
		pb.Changes = append(pb.Changes, change)
	}
	return pb
}

func probeChangeToProto(s *spec.ProbeState) *agentv1.ProbeChange {
	pb := &agentv1.ProbeChange{
		Verdict: encodeResult(s.Verdict), Since: encodeTime(s.Since), RunLength: s.RunLength, ErroredReason: s.ErroredReason,
		Reason: encodeVerdictReason(s.Reason), Cause: optionalAttempt(s.Cause), Last: optionalAttempt(s.Last),
	}
	if s.Last != nil {
		pb.Last.Time = encodeTime(s.Last.Start.Truncate(time.Microsecond))
	}
	return pb
}

// probeChangeFromProto drops the attempts that it can't read, and keeps the verdict.
func probeChangeFromProto(pb *agentv1.ProbeChange) (spec.ProbeState, error) {
	if state, err := parse(pb, dec.probeChange); err == nil {
		return state, nil
	}
	return parse(withKnownAttempts(pb), dec.probeChange)
}

// MaxReportDigests and MaxReportChanges limit the lists of a VerdictReport. Such a report travels
// with the renewal of a lease, so it must be quick to handle. A change has less than 3 KiB of text,
// so a report stays below 1 MiB.
const MaxReportDigests, MaxReportChanges = 20000, 256

// NamedProbeChangeToProto converts the state of a probe together with its ID and the epoch of its
// pod.
func NamedProbeChangeToProto(s *spec.ProbeState, epoch int64) *agentv1.NamedProbeChange {
	return &agentv1.NamedProbeChange{
		Pod: &agentv1.PodRef{Uid: s.ID.PodUID, Epoch: epoch}, Container: s.ID.Container, Kind: encodeProbeKind(s.ID.Kind),
		State: probeChangeToProto(s),
	}
}

// NamedProbeChangeFromProto is the inverse of NamedProbeChangeToProto. It fails if the kind or the
// verdict is invalid.
func NamedProbeChangeFromProto(pb *agentv1.NamedProbeChange) (s spec.ProbeState, epoch int64, err error) {
	if pb.GetState() == nil {
		return s, 0, errors.New("state: required")
	}
	kind, kindErr := ProbeKindFromProto(pb.GetKind())
	s, err = probeChangeFromProto(pb.GetState())
	s.ID = spec.ProbeID{PodUID: pb.GetPod().GetUid(), Container: pb.GetContainer(), Kind: kind}
	return s, pb.GetPod().GetEpoch(), cmp.Or(kindErr, err)
}

// ReceivedResults is a validated batch of probe results from an agent. Its attempts are decoded on
// demand to avoid allocations.
type ReceivedResults struct {
	Changes []HandleState
	// Unchanged and RunLengths are as in Results. They have the same length.
	Unchanged  []uint32
	RunLengths []int32
	Dropped    uint64

	pb   *agentv1.ResultBatch // nil if the columns of the attempts are invalid
	base time.Time
}

// unpackedOutcome contains the two values that are packed into each entry of ResultBatch.outcome.
type unpackedOutcome struct {
	outcome spec.Outcome
	result  spec.Result
}

func unpackOutcome(p *parser, n uint32) unpackedOutcome {
	return unpackedOutcome{decodeOutcome(p, musterv1.ProbeOutcome(n&15)), decodeResult(p, musterv1.ProbeResult(n>>4))}
}

// outcomeTable returns the precomputed results of unpackOutcome, which is too slow to call for
// every attempt. The entries for invalid inputs are zero.
var outcomeTable = sync.OnceValue(func() *[256]unpackedOutcome {
	var table [256]unpackedOutcome
	for n := range table {
		if o, err := parseEnum(uint32(n), unpackOutcome); err == nil {
			table[n] = o
		}
	}
	return &table
})

func isValidOutcome(table *[256]unpackedOutcome, packed uint32) bool {
	return packed < uint32(len(table)) && table[packed].outcome != 0
}

// Attempts yields each valid attempt in the batch, with the number that identifies its probe within
// the session. The *Attempt is valid only until the next iteration.
func (r *ReceivedResults) Attempts() iter.Seq2[uint32, *spec.Attempt] {
	return func(yield func(uint32, *spec.Attempt) bool) {
		pb := r.pb
		table := outcomeTable()
		var a spec.Attempt
		for i, handle := range pb.GetHandle() {
			packed := pb.GetOutcome()[i]
			if !isValidOutcome(table, packed) {
				continue
			}
			c := table[packed]
			a.Start = r.base.Add(time.Duration(min(pb.GetStartUs()[i], math.MaxInt64/1000)) * time.Microsecond)
			a.Outcome = c.outcome
			a.Result = c.result
			a.Duration = time.Duration(pb.GetDurationUs()[i]) * time.Microsecond
			a.CPU, a.Lag = minusOne(pb.GetCpuUs()[i]), minusOne(pb.GetLagUs()[i])
			if !yield(handle, &a) {
				return
			}
		}
	}
}

// ResultsFromProto is the inverse of ResultsToProto. The result is never nil, and shares memory
// with pb. It lacks each attempt with an unknown outcome, each invalid change, and the lists that
// differ in length or exceed MaxResults. The error names the first such fault.
func ResultsFromProto(pb *agentv1.ResultBatch) (*ReceivedResults, error) {
	out := &ReceivedResults{Dropped: pb.GetDropped()}
	if results, changes := len(pb.GetHandle()), len(pb.GetChanges()); results > MaxResults || changes > MaxResults {
		return out, fmt.Errorf("%d results and %d changes, at most %d each", results, changes, MaxResults)
	}
	attemptsErr := out.readAttempts(pb)
	changesErr := out.readChanges(pb.GetChanges())
	runLengthsErr := out.readRunLengths(pb)
	return out, cmp.Or(attemptsErr, changesErr, runLengthsErr)
}

func (r *ReceivedResults) readAttempts(pb *agentv1.ResultBatch) error {
	n := len(pb.GetHandle())
	for _, column := range []struct {
		name string
		len  int
	}{
		{"outcome", len(pb.GetOutcome())}, {"start_us", len(pb.GetStartUs())}, {"duration_us", len(pb.GetDurationUs())},
		{"cpu_us", len(pb.GetCpuUs())}, {"lag_us", len(pb.GetLagUs())},
	} {
		if column.len != n {
			return fmt.Errorf("%s: %d entries, handle has %d", column.name, column.len, n)
		}
	}
	p := &parser{}
	r.base = decodeTime(p, pb.GetBase())
	if err := p.err(pb); err != nil {
		return err
	}
	r.pb = pb
	table := outcomeTable()
	for _, packed := range pb.GetOutcome() {
		if !isValidOutcome(table, packed) {
			_, err := parseEnum(packed, unpackOutcome)
			return fmt.Errorf("outcome: %w", err)
		}
	}
	return nil
}

func (r *ReceivedResults) readChanges(pbs []*agentv1.ProbeChange) (invalid error) {
	for i, pb := range pbs {
		state, err := probeChangeFromProto(pb)
		if err != nil {
			invalid = cmp.Or(invalid, fmt.Errorf("changes[%d].%w", i, err))
			continue
		}
		r.Changes = append(r.Changes, HandleState{Handle: pb.GetHandle(), State: state})
	}
	return invalid
}

// withKnownAttempts returns a copy of a change without unknown enum values and invalid attempts.
// The verdict counts without them.
func withKnownAttempts(pb *agentv1.ProbeChange) *agentv1.ProbeChange {
	known := WithoutUnknownEnums(pb)
	if isInvalidAttempt(known.GetCause()) {
		known.Cause = nil
	}
	if isInvalidAttempt(known.GetLast()) {
		known.Last = nil
	}
	return known
}

func isInvalidAttempt(pb *musterv1.ProbeAttempt) bool { return isInvalid(pb, dec.attempt) }

func (r *ReceivedResults) readRunLengths(pb *agentv1.ResultBatch) error {
	if runs, unchanged := len(pb.GetRunLength()), len(pb.GetUnchanged()); runs != unchanged {
		return fmt.Errorf("run_length: %d entries, unchanged has %d", runs, unchanged)
	}
	r.Unchanged, r.RunLengths = pb.GetUnchanged(), pb.GetRunLength()
	return nil
}
