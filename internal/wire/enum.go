package wire

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

// These functions convert enum values to and from protobuf. The order of the arguments must match the proto file: the first value
// has the number 1, the second has the number 2, and so on.
var (
	encodeFailoverClass, decodeFailoverClass = enum[musterv1.FailoverClass](required, spec.Fast, spec.Fenced, spec.Stay)
	encodeLeaseState, decodeLeaseState       = enum[musterv1.LeaseState](required, spec.LeaseOpen, spec.LeaseSealing, spec.LeaseSealed)
	encodeVerdict, decodeVerdict             = enum[musterv1.NodeVerdict](optional,
		spec.VerdictReady, spec.VerdictUnreachable, spec.VerdictAgentDown, spec.VerdictLost)
	encodePhase, decodePhase = enum[musterv1.PodPhase](optional, spec.PhasePending, spec.PhaseRunning, spec.PhaseSucceeded, spec.PhaseFailed)

	encodeProbeKind, decodeProbeKind = enum[musterv1.ProbeKind](required, spec.Liveness, spec.Readiness, spec.Startup)
	encodeResult, decodeResult       = enum[musterv1.ProbeResult](required, spec.ResultUnknown, spec.ResultSuccess, spec.ResultFailure)
	encodeOutcome, decodeOutcome     = enum[musterv1.ProbeOutcome](required,
		spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeFailure, spec.OutcomeErrored, spec.OutcomeInconclusive)
	encodeVerdictReason, decodeVerdictReason = enum[musterv1.VerdictChange_Reason](optional,
		spec.ReasonThreshold, spec.ReasonContainerStarted, spec.ReasonContainerExited, spec.ReasonAgentRestarted)

	encodeRestartPolicy, decodeRestartPolicy = enum[musterv1.RestartPolicy](optional,
		spec.RestartAlways, spec.RestartOnFailure, spec.RestartNever)
	encodeStrategyType, decodeStrategyType       = enum[musterv1.DeploymentStrategy_Type](optional, spec.RollingUpdate, spec.Recreate)
	encodeUnhealthyPolicy, decodeUnhealthyPolicy = enum[musterv1.UnhealthyPodEvictionPolicy](optional, spec.IfHealthyBudget, spec.AlwaysAllow)

	encodeSelectorOperator, decodeSelectorOperator = enum[musterv1.LabelExpression_Operator](required,
		spec.In, spec.NotIn, spec.Exists, spec.DoesNotExist)
	encodeNodeOperator, decodeNodeOperator = enum[musterv1.NodeRequirement_Operator](optional,
		spec.NodeIn, spec.NodeNotIn, spec.NodeExists, spec.NodeDoesNotExist, spec.NodeGt, spec.NodeLt)
	encodeTolerationOperator, decodeTolerationOperator = enum[musterv1.Toleration_Operator](optional,
		spec.TolerationEqual, spec.TolerationExists)
	encodeWhenUnsatisfiable, decodeWhenUnsatisfiable = enum[musterv1.TopologySpreadConstraint_WhenUnsatisfiable](optional,
		spec.DoNotSchedule, spec.ScheduleAnyway)
	encodeTaintEffect, decodeTaintEffect = enum[musterv1.TaintEffect](optional, spec.NoSchedule, spec.PreferNoSchedule, spec.NoExecute)
	encodeNodePolicy, decodeNodePolicy   = enum[musterv1.NodePolicy](optional, spec.PolicyHonor, spec.PolicyIgnore)
)

// An enum is either optional or required. Decoding UNSPECIFIED fails for a required enum. For an optional enum, the result is the
// zero value, which package spec later defaults or rejects.
const optional, required = true, false

type protoEnum interface {
	~int32
	protoreflect.Enum
}

// enum returns an encoder and a decoder for a protobuf enum. values[i] corresponds to the enum number i+1. Any other value is
// encoded as UNSPECIFIED.
func enum[E protoEnum, T comparable](allowUnspecified bool, values ...T) (func(T) E, func(p *parser, e E) T) {
	toProto := func(v T) E { return E(slices.Index(values, v) + 1) }
	fromProto := func(p *parser, e E) (zero T) {
		if e >= 1 && int(e) <= len(values) {
			return values[e-1]
		}
		if e != 0 || !allowUnspecified {
			p.reject(e, fmt.Errorf("unknown %s value %d", e.Descriptor().Name(), e))
		}
		return zero
	}
	return toProto, fromProto
}

// parseEnum converts a single enum value that is not part of a message. Its error therefore has no field path.
func parseEnum[E, T any](e E, convert func(*parser, E) T) (T, error) {
	var p parser
	v := convert(&p, e)
	if p.invalid != nil {
		return v, p.invalid.err
	}
	return v, nil
}

// FailoverClassToProto converts a failover class. The empty class becomes UNSPECIFIED.
func FailoverClassToProto(c spec.FailoverClass) musterv1.FailoverClass { return encodeFailoverClass(c) }

// FailoverClassFromProto converts a failover class. It rejects UNSPECIFIED.
func FailoverClassFromProto(c musterv1.FailoverClass) (spec.FailoverClass, error) {
	return parseEnum(c, decodeFailoverClass)
}

// ProbeKindToProto converts a probe kind. Zero becomes UNSPECIFIED.
func ProbeKindToProto(k spec.ProbeKind) musterv1.ProbeKind { return encodeProbeKind(k) }

// ProbeKindFromProto converts a probe kind. It rejects UNSPECIFIED.
func ProbeKindFromProto(k musterv1.ProbeKind) (spec.ProbeKind, error) {
	return parseEnum(k, decodeProbeKind)
}

// ProbeResultFromProto converts a probe result. It rejects UNSPECIFIED.
func ProbeResultFromProto(r musterv1.ProbeResult) (spec.Result, error) {
	return parseEnum(r, decodeResult)
}
