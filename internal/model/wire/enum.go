package wire

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// These functions convert between string types and enums. The proto files define the text of each
// value; see Text.
var (
	encodeFailoverClass, decodeFailoverClass         = byText[musterv1.FailoverClass, spec.FailoverClass](required)
	encodeLeaseState, decodeLeaseState               = byText[musterv1.LeaseState, spec.LeaseState](required)
	encodeVerdict, decodeVerdict                     = byText[musterv1.NodeVerdict, spec.Verdict](optional)
	encodeUnreachableReason, decodeUnreachableReason = byText[musterv1.UnreachableReason, spec.UnreachableReason](optional)
	encodeMemberState, decodeMemberState             = byText[musterv1.MemberState, string](optional)
	encodeIsolation, decodeIsolation                 = byText[musterv1.Isolation, string](optional)
	encodeImageMode, decodeImageMode                 = byText[musterv1.ImageMode, string](optional)
	encodeNetworkMode, decodeNetworkMode             = byText[musterv1.NetworkMode, string](optional)
	encodeStopReason, decodeStopReason               = byText[musterv1.StopReason, string](optional)
	encodeFailoverCause, decodeFailoverCause         = byText[musterv1.FailoverCause, string](optional)
	encodeEventType, decodeEventType                 = byText[musterv1.EventType, string](optional)
	encodeEventSource, decodeEventSource             = byText[musterv1.EventSource, string](optional)

	encodeNodePath, decodeNodePath           = byText[musterv1.NodePath, spec.NodePath](required)
	encodePathOutcome, decodePathOutcome     = byText[musterv1.PathOutcome, spec.NodePathOutcome](optional)
	encodePathDirection, decodePathDirection = byText[musterv1.PathDirection, spec.NodePathDirection](required)
	encodePathTestMode, decodePathTestMode   = byText[agentv1.PathTestMode, spec.NodePathTestMode](required)

	encodePhase, decodePhase                         = byText[musterv1.PodPhase, spec.Phase](optional)
	encodeConditionStatus, decodeConditionStatus     = byText[musterv1.ConditionStatus, spec.ConditionStatus](optional)
	encodeFenceMode, decodeFenceMode                 = byText[musterv1.FenceMode, string](optional)
	encodeRestartPolicy, decodeRestartPolicy         = byText[musterv1.RestartPolicy, spec.RestartPolicy](optional)
	encodeRestartAction, decodeRestartAction         = byText[musterv1.RestartAction, string](optional)
	encodePullPolicy, decodePullPolicy               = byText[musterv1.PullPolicy, spec.PullPolicy](optional)
	encodeMessagePolicy, decodeMessagePolicy         = byText[musterv1.TerminationMessagePolicy, string](optional)
	encodeDNSPolicy, decodeDNSPolicy                 = byText[musterv1.DnsPolicy, string](optional)
	encodeSeccompProfile, decodeSeccompProfile       = byText[musterv1.SeccompProfile, string](optional)
	encodeConfigKind, decodeConfigKind               = byText[musterv1.ConfigKind, string](optional)
	encodeContainerResource, decodeContainerResource = byText[musterv1.ContainerResource, string](optional)
	encodeHostPathType, decodeHostPathType           = byText[musterv1.HostPathType, string](optional)
	encodeFilesKind, decodeFilesKind                 = byText[musterv1.FilesKind, string](optional)
	encodeHTTPScheme, decodeHTTPScheme               = byText[musterv1.HttpScheme, string](optional)
	encodeHTTPProtocol, decodeHTTPProtocol           = byText[musterv1.HttpProtocol, string](optional)
	encodeGRPCMode, decodeGRPCMode                   = byText[musterv1.GrpcMode, string](optional)

	encodeProtocol, decodeProtocol               = byText[musterv1.Protocol, string](optional)
	encodeServiceType, decodeServiceType         = byText[musterv1.ServiceType, string](optional)
	encodeSessionAffinity, decodeSessionAffinity = byText[musterv1.SessionAffinity, string](optional)
	encodeTrafficPolicy, decodeTrafficPolicy     = byText[musterv1.TrafficPolicy, string](optional)
	encodeStrategyType, decodeStrategyType       = byText[musterv1.DeploymentStrategy_Type, spec.StrategyType](optional)
	encodeUnhealthyPolicy, decodeUnhealthyPolicy = byText[musterv1.UnhealthyPodEvictionPolicy, spec.UnhealthyPodPolicy](optional)

	encodeUpdateType, decodeUpdateType       = byText[musterv1.StatefulSetUpdateStrategy_Type, spec.StrategyType](optional)
	encodePodManagement, decodePodManagement = byText[musterv1.PodManagementPolicy, spec.PodManagementPolicy](optional)
	encodeDaemonUpdate, decodeDaemonUpdate   = byText[musterv1.DaemonSetUpdateStrategy_Type, spec.StrategyType](optional)
	encodeConcurrency, decodeConcurrency     = byText[musterv1.ConcurrencyPolicy, spec.ConcurrencyPolicy](optional)
	encodeAccessMode, decodeAccessMode       = byText[musterv1.AccessMode, spec.AccessMode](required)
	encodeClaimPhase, decodeClaimPhase       = byText[musterv1.ClaimPhase, spec.ClaimPhase](optional)

	encodeSelectorOperator, decodeSelectorOperator     = byText[musterv1.LabelExpression_Operator, spec.SelectorOperator](required)
	encodeNodeOperator, decodeNodeOperator             = byText[musterv1.NodeRequirement_Operator, spec.NodeOperator](optional)
	encodeTolerationOperator, decodeTolerationOperator = byText[musterv1.Toleration_Operator, spec.TolerationOperator](optional)
	encodeTaintEffect, decodeTaintEffect               = byText[musterv1.TaintEffect, spec.TaintEffect](optional)
	encodeNodePolicy, decodeNodePolicy                 = byText[musterv1.NodePolicy, spec.NodePolicy](optional)

	encodeCheckVerdict, decodeCheckVerdict = byText[musterv1.CheckVerdict, check.Verdict](optional)
	encodeCheckReason, decodeCheckReason   = byText[musterv1.CheckReason, check.Reason](optional)
	encodeFailedPhase, decodeFailedPhase   = byText[musterv1.CheckFailedPhase, check.FailedPhase](optional)
	encodeVote, decodeVote                 = byText[musterv1.Vote, check.Vote](required)
	encodeAddresses, decodeAddresses       = byText[musterv1.CheckAddresses, check.Addresses](optional)
	encodeAuthStyle, decodeAuthStyle       = byText[musterv1.AuthStyle, check.AuthStyle](optional)
	encodeExitCodes, decodeExitCodes       = byText[musterv1.ExitCodes, check.ExitCodes](optional)
	encodeIPFamily, decodeIPFamily         = byText[musterv1.IpFamily, check.IPFamily](optional)
	encodeNoticeType, decodeNoticeType     = byText[musterv1.NoticeType, check.NoticeType](optional)
	encodeMatchType, decodeMatchType       = byText[musterv1.MatchType, silence.MatchType](optional)

	encodeUnsatisfiable, decodeUnsatisfiable = byText[musterv1.TopologySpreadConstraint_WhenUnsatisfiable, spec.WhenUnsatisfiable](optional)
)

// These functions convert the other enums. The order of the arguments must match the proto file:
// the first value has the number 1, the second has the number 2, and so on.
var (
	encodeProbeKind, decodeProbeKind = byOrder[musterv1.ProbeKind](required, spec.Liveness, spec.Readiness, spec.Startup)
	encodeResult, decodeResult       = byOrder[musterv1.ProbeResult](required, spec.ResultUnknown, spec.ResultSuccess, spec.ResultFailure)
	encodeOutcome, decodeOutcome     = byOrder[musterv1.ProbeOutcome](required,
		spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeFailure, spec.OutcomeErrored, spec.OutcomeInconclusive)
	encodeVerdictReason, decodeVerdictReason = byOrder[musterv1.VerdictChange_Reason](optional,
		spec.ReasonThreshold, spec.ReasonContainerStarted, spec.ReasonContainerExited, spec.ReasonAgentRestarted)
)

// These constants are the values of the parameter allowUnspecified of byText and byOrder. With
// "required", decoding the enum value UNSPECIFIED fails. With "optional", UNSPECIFIED becomes the
// zero value. Package spec later replaces that zero value with a default, or rejects it.
const optional, required = true, false

type protoEnum interface {
	~int32
	protoreflect.Enum
}

// enumTexts caches the results of textsOf by enum descriptor.
var enumTexts sync.Map

// textsOf returns the texts of an enum's values, indexed by number. The numbers of an enum have no
// gaps.
func textsOf(enum protoreflect.EnumDescriptor) []string {
	if texts, ok := enumTexts.Load(enum); ok {
		return texts.([]string)
	}
	texts := make([]string, enum.Values().Len())
	prefix := strings.TrimSuffix(string(enum.Values().Get(0).Name()), "UNSPECIFIED")
	for i := 1; i < len(texts); i++ {
		v := enum.Values().Get(i)
		texts[i] = cmp.Or(proto.GetExtension(v.Options(), musterv1.E_Text).(string), strings.ToLower(string(v.Name()[len(prefix):])))
	}
	enumTexts.Store(enum, texts)
	return texts
}

// Text returns an enum value as manifests and the command line spell it. This is the option "text"
// in the proto file, or else the value's name in lower case and without prefix. The text of
// UNSPECIFIED is "". The text of an unknown value is its number, so it never equals a default or a
// known value.
func Text(e protoreflect.Enum) string {
	if texts, n := textsOf(e.Descriptor()), int(e.Number()); n >= 0 && n < len(texts) {
		return texts[n]
	}
	return fmt.Sprint(e.Number())
}

// Enum is the inverse of Text. It returns -1 for an unknown text, and every decoder rejects that
// number.
func Enum[E protoEnum, T ~string](text T) E {
	return E(slices.Index(textsOf(E(0).Descriptor()), string(text)))
}

// byText returns an encoder and a decoder that convert with Enum and Text.
func byText[E protoEnum, T ~string](allowUnspecified bool) (func(T) E, func(p *parser, e E) T) {
	return Enum[E, T], func(p *parser, e E) T {
		p.checkEnum(e, allowUnspecified)
		return T(Text(e))
	}
}

// byOrder returns an encoder and a decoder for a protobuf enum. values[i] corresponds to the enum
// number i+1. Any other value is encoded as UNSPECIFIED.
func byOrder[E protoEnum, T comparable](allowUnspecified bool, values ...T) (func(T) E, func(p *parser, e E) T) {
	toProto := func(v T) E { return E(slices.Index(values, v) + 1) }
	fromProto := func(p *parser, e E) (zero T) {
		if e >= 1 && int(e) <= len(values) {
			return values[e-1]
		}
		p.checkEnum(e, allowUnspecified)
		return zero
	}
	return toProto, fromProto
}

// checkEnum rejects a number that the enum does not declare.
func (p *parser) checkEnum(e protoreflect.Enum, allowUnspecified bool) {
	n := e.Number()
	isMissing := n == 0 && !allowUnspecified
	if !isKnown(e) || isMissing {
		p.reject(e, fmt.Errorf("unknown %s value %d", e.Descriptor().Name(), n))
	}
}

// parseEnum converts a single enum value that is not part of a message. Its error therefore has no
// field path.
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
