package wire

import (
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// decoder declares the conversions from protobuf messages to plain Go values. It is the inverse of
// encoder and follows the same rules. Invalid input does not stop a conversion. Instead, the error
// is recorded in the *parser argument.
//
// goverter:converter
// goverter:name decoding
// goverter:output:file convert_gen.go
// goverter:output:raw var dec = &decoding{}
// goverter:matchIgnoreCase
// goverter:skipCopySameType
// goverter:useZeroValueOnPointerInconsistency
// goverter:arg:context:regex ^p$
// goverter:extend decode[A-Z].*
type decoder interface {
	meta(p *parser, pb *musterv1.ObjectMeta) spec.Meta
	// goverter:map MatchLabels Labels
	// goverter:map MatchExpressions Expressions
	selector(p *parser, pb *musterv1.LabelSelector) spec.Selector
	event(p *parser, pb *musterv1.Event) *spec.Event

	pod(p *parser, pb *musterv1.Pod) *spec.Pod
	// goverter:default unsetPodSpec
	// goverter:map TerminationGrace | negativeIfUnset
	// goverter:map DnsConfig DNS
	podSpec(p *parser, pb *musterv1.PodSpec) spec.PodSpec
	// goverter:map . Resources | containerResources
	// goverter:map Lifecycle.PostStart PostStart
	// goverter:map Lifecycle.PreStop PreStop
	// goverter:map Lifecycle.StopSignal StopSignal
	container(p *parser, pb *musterv1.Container) spec.Container
	// goverter:map EphemeralStorageLimitBytes EphemeralStorageLimit
	resources(*musterv1.Container) spec.Resources
	// goverter:map SizeLimitBytes SizeLimit
	emptyDir(*musterv1.EmptyDir) *spec.EmptyDir

	// goverter:map . Handler | probeHandler
	probe(p *parser, pb *musterv1.Probe) *spec.Probe
	// goverter:map GetExec Exec
	// goverter:map GetHttpGet HTTP
	// goverter:map GetTcpSocket TCP
	// goverter:map GetGrpc GRPC
	handler(p *parser, pb *musterv1.Probe) spec.Handler
	// goverter:map GetExec Exec
	// goverter:map GetHttpGet HTTP
	// goverter:map GetSleep Sleep
	hook(p *parser, pb *musterv1.Hook) *spec.Hook
	// goverter:map GetName Name
	// goverter:map GetNumber Number
	portRef(*musterv1.PortReference) spec.PortRef

	// goverter:map MatchExpressions Labels
	// goverter:map MatchFields Fields
	nodeTerm(p *parser, pb *musterv1.NodeTerm) spec.NodeTerm
	// goverter:map LabelSelector Selector
	podTerm(p *parser, pb *musterv1.PodTerm) spec.PodTerm
	// goverter:map TolerationSeconds Seconds
	toleration(p *parser, pb *musterv1.Toleration) spec.Toleration
	// goverter:map LabelSelector Selector
	spreadConstraint(p *parser, pb *musterv1.TopologySpreadConstraint) spec.SpreadConstraint

	stop(p *parser, pb *musterv1.Stop) *spec.Stop
	budgetState(p *parser, pb *musterv1.BudgetState) *spec.BudgetState
	leadership(p *parser, pb *musterv1.Leadership) *spec.Leadership
	blob(p *parser, pb *musterv1.Blob) *spec.Blob

	binding(p *parser, pb *musterv1.Binding) *spec.Binding
	reportedStatus(p *parser, pb *musterv1.ReportedStatus) *spec.ReportedStatus
	// goverter:map GetWaiting Waiting
	// goverter:map GetRunning Running
	// goverter:map GetTerminated Terminated
	containerState(p *parser, pb *musterv1.ContainerState) spec.ContainerState
	// goverter:map . Pod | failoverPod
	// goverter:map Uid PodUID
	failover(p *parser, pb *musterv1.Failover) *spec.Failover

	node(p *parser, pb *musterv1.Node) *spec.Node
	nodeInfo(p *parser, pb *musterv1.NodeInfo) *spec.NodeInfo
	nodeStatus(p *parser, pb *musterv1.NodeStatus) *spec.NodeStatus
	pathTest(p *parser, pb *agentv1.PathTest) *spec.NodePathTest
	pathReport(p *parser, pb *agentv1.PathReport) *spec.NodePathReport
	nodeLease(p *parser, pb *musterv1.NodeLease) *spec.NodeLease

	deployment(p *parser, pb *musterv1.Deployment) *spec.Deployment
	// goverter:default unsetDeploymentSpec
	deploymentSpec(p *parser, pb *musterv1.DeploymentSpec) spec.DeploymentSpec
	// goverter:default unsetTemplate
	template(p *parser, pb *musterv1.PodTemplate) spec.PodTemplate
	// goverter:map ReadyReplicas Ready
	// goverter:map AvailableReplicas Available
	deploymentStatus(p *parser, pb *musterv1.DeploymentStatus) spec.DeploymentStatus
	// goverter:map OwnerUid Owner
	// goverter:map TemplateHash Hash
	controllerRevision(p *parser, pb *musterv1.ControllerRevision) *spec.ControllerRevision

	statefulSet(p *parser, pb *musterv1.StatefulSet) *spec.StatefulSet
	// goverter:default unsetStatefulSetSpec
	statefulSetSpec(p *parser, pb *musterv1.StatefulSetSpec) spec.StatefulSetSpec
	statefulSetStatus(p *parser, pb *musterv1.StatefulSetStatus) *spec.StatefulSetStatus
	daemonSet(p *parser, pb *musterv1.DaemonSet) *spec.DaemonSet
	daemonSetStatus(p *parser, pb *musterv1.DaemonSetStatus) *spec.DaemonSetStatus
	job(p *parser, pb *musterv1.Job) *spec.Job
	jobStatus(p *parser, pb *musterv1.JobStatus) *spec.JobStatus
	cronJob(p *parser, pb *musterv1.CronJob) *spec.CronJob
	cronJobStatus(p *parser, pb *musterv1.CronJobStatus) *spec.CronJobStatus
	claim(p *parser, pb *musterv1.PersistentVolumeClaim) *spec.PersistentVolumeClaim
	persistentVolume(p *parser, pb *musterv1.PersistentVolume) *spec.PersistentVolume
	assignedVolumes([]*agentv1.AssignedVolume) []spec.AssignedVolume

	serviceAccount(p *parser, pb *musterv1.ServiceAccount) *spec.ServiceAccount

	budget(p *parser, pb *musterv1.PodDisruptionBudget) *spec.PodDisruptionBudget
	// goverter:map UnhealthyPodEvictionPolicy UnhealthyPodPolicy
	budgetSpec(p *parser, pb *musterv1.PodDisruptionBudgetSpec) spec.PodDisruptionBudgetSpec

	service(p *parser, pb *musterv1.Service) *spec.Service
	// goverter:map PublishNotReadyAddresses PublishNotReady
	// goverter:map SessionAffinity Affinity
	// goverter:map SessionAffinitySeconds AffinitySeconds
	// goverter:map InternalTrafficPolicy InternalPolicy
	// goverter:map ExternalTrafficPolicy ExternalPolicy
	serviceSpec(p *parser, pb *musterv1.ServiceSpec) spec.ServiceSpec
	// goverter:map TargetPort Target
	servicePort(p *parser, pb *musterv1.ServicePort) spec.ServicePort
	endpoints(p *parser, pb *musterv1.Endpoints) *spec.Endpoints
	endpointList(p *parser, pb []*musterv1.Endpoint) []spec.Endpoint

	// goverter:map BinaryData Binary
	configMap(p *parser, pb *musterv1.ConfigMap) *spec.ConfigMap
	// goverter:ignore Unreadable
	secret(p *parser, pb *musterv1.Secret) *spec.Secret

	// goverter:map Time Start
	// goverter:map Cpu CPU | negativeIfUnset
	// goverter:map Lag | negativeIfUnset
	attempt(p *parser, pb *musterv1.ProbeAttempt) spec.Attempt
	path(p *parser, pb *musterv1.Path) *check.Path
	// goverter:map GapTime OriginalDeadline
	pingRecord(p *parser, pb *musterv1.PingRecord) *check.PingRecord
	// goverter:ignore ID Pod Handler Period
	probeChange(p *parser, pb *agentv1.ProbeChange) spec.ProbeState
	probeRecord(p *parser, pb *musterv1.ProbeRecord) *spec.ProbeRecord
	// goverter:ignore Results
	containerHistory(p *parser, pb *agentv1.ContainerHistory) *spec.ContainerHistory
	// goverter:map Probe | optionalProbeKind
	terminationRecord(p *parser, pb *agentv1.TerminationRecord) spec.TerminationRecord

	check(p *parser, pb *musterv1.Check) *check.Check
	checkStatus(p *parser, pb *musterv1.CheckStatus) *check.Status
	checkProbe(p *parser, pb *musterv1.CheckProbe) check.Probe
	targetRecord(p *parser, pb *musterv1.TargetRecord) *check.TargetRecord
	voteReport(p *parser, pb *agentv1.VoteReport) check.VoteReport

	notice(p *parser, pb *musterv1.Notice) *check.Notice
	noticeStatus(p *parser, pb *musterv1.NoticeStatus) *check.NoticeStatus

	silence(p *parser, pb *musterv1.Silence) *silence.Silence
}

var _ decoder = dec

func unsetPodSpec() spec.PodSpec { return spec.PodSpec{TerminationGrace: spec.UnsetGrace} }

// decodePodSpec never returns nil, even if a client has sent a pod without a spec.
func decodePodSpec(p *parser, pb *musterv1.PodSpec) *spec.PodSpec { return new(dec.podSpec(p, pb)) }

func unsetTemplate() spec.PodTemplate { return spec.PodTemplate{Spec: unsetPodSpec()} }

func unsetDeploymentSpec() spec.DeploymentSpec {
	return spec.DeploymentSpec{Replicas: 1, Template: unsetTemplate()}
}

func unsetStatefulSetSpec() spec.StatefulSetSpec {
	return spec.StatefulSetSpec{Replicas: 1, Template: unsetTemplate()}
}

func containerResources(pb *musterv1.Container) spec.Resources { return dec.resources(pb) }

func probeHandler(p *parser, pb *musterv1.Probe) spec.Handler { return dec.handler(p, pb) }

func failoverPod(pb *musterv1.Failover) spec.ObjectName {
	return spec.ObjectName{Namespace: pb.GetNamespace(), Name: pb.GetPod()}
}

func decodeFailoverPhases(p *parser, pb *musterv1.FailoverPhases) spec.FailoverPhases {
	phase := func(d *durationpb.Duration) time.Duration { return negativeIfUnset(p, d) }
	return spec.FailoverPhases{
		Detect: phase(pb.GetDetect()), Confirm: phase(pb.GetConfirm()), Fence: phase(pb.GetFence()), Place: phase(pb.GetPlace()),
		Deliver: phase(pb.GetDeliver()), Start: phase(pb.GetStart()), Ready: phase(pb.GetReady()),
	}
}

func decodeOptionalSelector(p *parser, pb *musterv1.LabelSelector) *spec.Selector {
	if pb == nil {
		return nil
	}
	return new(dec.selector(p, pb))
}

func decodeOptionalAttempt(p *parser, pb *musterv1.ProbeAttempt) *spec.Attempt {
	if pb == nil {
		return nil
	}
	return new(dec.attempt(p, pb))
}

func optionalProbeKind(p *parser, k musterv1.ProbeKind) spec.ProbeKind {
	if k == musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED {
		return 0
	}
	return decodeProbeKind(p, k)
}

// decodePodExec converts the command of a pod's probe or hook. Checks use the same message, and
// only they can choose the meaning of exit codes.
func decodePodExec(p *parser, pb *musterv1.ExecAction) *spec.ExecAction {
	if pb == nil {
		return nil
	}
	if codes := pb.GetExitCodes(); codes != musterv1.ExitCodes_EXIT_CODES_UNSPECIFIED {
		p.checkEnum(codes, optional)
		p.reject(codes, errors.New("only a check has this field: in a pod, every exit status but 0 fails"))
	}
	return &spec.ExecAction{Command: pb.GetCommand()}
}

func decodeTime(p *parser, t *timestamppb.Timestamp) time.Time {
	if t.IsValid() {
		return t.AsTime()
	}
	if t != nil {
		p.reject(t, t.CheckValid())
	}
	return time.Time{}
}

func decodeDuration(p *parser, d *durationpb.Duration) time.Duration {
	const limit = math.MaxInt64 / int64(time.Second)
	switch s := d.GetSeconds(); {
	case d == nil:
	case !d.IsValid():
		p.reject(d, d.CheckValid())
	case s >= limit || s <= -limit:
		p.reject(d, fmt.Errorf("%d s is out of range", s))
	default:
		return d.AsDuration()
	}
	return 0
}

func decodeOptionalDuration(p *parser, d *durationpb.Duration) *time.Duration {
	if d == nil {
		return nil
	}
	return new(decodeDuration(p, d))
}

// negativeIfUnset converts a duration, and returns -1 if d is nil. Package spec uses -1 for a
// missing measurement and for an unset grace period.
func negativeIfUnset(p *parser, d *durationpb.Duration) time.Duration {
	if d == nil {
		return -1
	}
	return decodeDuration(p, d)
}

func decodeIntOrPercent(pb *musterv1.IntOrPercent) *spec.IntOrPercent {
	switch k := pb.GetKind().(type) {
	case *musterv1.IntOrPercent_Percent:
		return &spec.IntOrPercent{Value: k.Percent, Percent: true}
	case *musterv1.IntOrPercent_Value:
		return &spec.IntOrPercent{Value: k.Value}
	}
	return nil
}
