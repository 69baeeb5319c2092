package wire

import (
	"reflect"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// encoder declares the conversions from plain values to messages, and goverter implements it in
// convert_gen.go. Fields are matched by name, ignoring case. A nested type needs a method only if
// its field names differ or hand-written code converts it.
//
// If the name of a function starts with "encode", goverter uses that function for every value of
// its argument's type.
// Several of these functions return nil instead of an empty message. Do not change that: nil and an
// empty message are encoded differently, and stored records are compared by their bytes.
//
// goverter:converter
// goverter:name encoding
// goverter:output:file convert_gen.go
// goverter:output:raw var enc = &encoding{}
// goverter:matchIgnoreCase
// goverter:ignoreUnexported
// goverter:skipCopySameType
// goverter:extend encode[A-Z].* google.golang.org/protobuf/types/known/durationpb:New
type encoder interface {
	// goverter:map . DeleteGrace | deleteGrace
	meta(spec.Meta) *musterv1.ObjectMeta
	// goverter:map Labels MatchLabels
	// goverter:map Expressions MatchExpressions
	selector(*spec.Selector) *musterv1.LabelSelector
	event(*spec.Event) *musterv1.Event

	// goverter:ignore Status Node Epoch FailoverClass
	pod(*spec.Pod) *musterv1.Pod
	// goverter:map DNS DnsConfig
	// goverter:map ActiveDeadline | unsetIfZero
	podSpec(*spec.PodSpec) *musterv1.PodSpec
	// goverter:autoMap Resources
	// goverter:map Resources.EphemeralStorageLimit EphemeralStorageLimitBytes
	// goverter:map . Lifecycle | lifecycle
	container(spec.Container) *musterv1.Container
	lifecycle(*spec.Container) *musterv1.Lifecycle
	// goverter:map SizeLimit SizeLimitBytes
	emptyDir(*spec.EmptyDir) *musterv1.EmptyDir
	resourceList(*spec.ResourceList) *musterv1.ResourceList
	podSecurity(*spec.PodSecurity) *musterv1.PodSecurity
	containerSecurity(*spec.ContainerSecurity) *musterv1.ContainerSecurity

	// goverter:ignore Handler
	probe(spec.Probe) *musterv1.Probe
	// goverter:ignore ExitCodes
	exec(*spec.ExecAction) *musterv1.ExecAction
	http(*spec.HTTPAction) *musterv1.HttpGetAction
	tcp(*spec.TCPAction) *musterv1.TcpSocketAction
	grpc(*spec.GRPCAction) *musterv1.GrpcAction
	sleep(*spec.SleepAction) *musterv1.SleepAction

	affinity(*spec.Affinity) *musterv1.Affinity
	nodeAffinity(*spec.NodeAffinity) *musterv1.NodeAffinity
	podAffinity(*spec.PodAffinity) *musterv1.PodAffinity
	// goverter:map Labels MatchExpressions
	// goverter:map Fields MatchFields
	nodeTerm(spec.NodeTerm) *musterv1.NodeTerm
	// goverter:map Selector LabelSelector
	podTerm(spec.PodTerm) *musterv1.PodTerm
	// goverter:map Seconds TolerationSeconds
	toleration(spec.Toleration) *musterv1.Toleration
	// goverter:map Selector LabelSelector
	spreadConstraint(spec.SpreadConstraint) *musterv1.TopologySpreadConstraint

	stop(*spec.Stop) *musterv1.Stop
	budgetState(*spec.BudgetState) *musterv1.BudgetState
	leadership(*spec.Leadership) *musterv1.Leadership
	blob(*spec.Blob) *musterv1.Blob

	binding(*spec.Binding) *musterv1.Binding
	reportedStatus(*spec.ReportedStatus) *musterv1.ReportedStatus
	podStatus(spec.PodStatus) *musterv1.PodStatus
	waiting(*spec.Waiting) *musterv1.ContainerWaiting
	running(*spec.Running) *musterv1.ContainerRunning
	terminated(*spec.Terminated) *musterv1.ContainerTerminated
	// goverter:map Pod.Namespace Namespace
	// goverter:map Pod.Name Pod
	// goverter:map PodUID Uid
	failover(*spec.Failover) *musterv1.Failover
	// goverter:map Detect | unsetIfNegative
	// goverter:map Confirm | unsetIfNegative
	// goverter:map Fence | unsetIfNegative
	// goverter:map Place | unsetIfNegative
	// goverter:map Deliver | unsetIfNegative
	// goverter:map Start | unsetIfNegative
	// goverter:map Ready | unsetIfNegative
	failoverPhases(spec.FailoverPhases) *musterv1.FailoverPhases

	// goverter:ignore Info Status Lease SessionUp Pods PodCidr
	node(*spec.Node) *musterv1.Node
	taints([]spec.Taint) []*musterv1.Taint
	// goverter:map GossipAddress TestsPaths | hasGossipPort
	nodeInfo(*spec.NodeInfo) *musterv1.NodeInfo
	nodeStatus(*spec.NodeStatus) *musterv1.NodeStatus
	// goverter:map GossipAddress Echoes | hasGossipPort
	pathTest(*spec.NodePathTest) *agentv1.PathTest
	pathReport(*spec.NodePathReport) *agentv1.PathReport
	nodeLease(*spec.NodeLease) *musterv1.NodeLease

	deployment(*spec.Deployment) *musterv1.Deployment
	// goverter:map MinReady | unsetIfZero
	// goverter:map ProgressDeadline | unsetIfZero
	deploymentSpec(spec.DeploymentSpec) *musterv1.DeploymentSpec
	// goverter:map Ready ReadyReplicas
	// goverter:map Available AvailableReplicas
	deploymentStatus(spec.DeploymentStatus) *musterv1.DeploymentStatus
	// goverter:map Owner OwnerUid
	// goverter:map Hash TemplateHash
	controllerRevision(*spec.ControllerRevision) *musterv1.ControllerRevision

	statefulSet(*spec.StatefulSet) *musterv1.StatefulSet
	// goverter:map MinReady | unsetIfZero
	statefulSetSpec(spec.StatefulSetSpec) *musterv1.StatefulSetSpec
	statefulSetStatus(*spec.StatefulSetStatus) *musterv1.StatefulSetStatus
	daemonSet(*spec.DaemonSet) *musterv1.DaemonSet
	// goverter:map MinReady | unsetIfZero
	daemonSetSpec(spec.DaemonSetSpec) *musterv1.DaemonSetSpec
	daemonSetStatus(*spec.DaemonSetStatus) *musterv1.DaemonSetStatus
	job(*spec.Job) *musterv1.Job
	jobStatus(*spec.JobStatus) *musterv1.JobStatus
	cronJob(*spec.CronJob) *musterv1.CronJob
	cronJobStatus(*spec.CronJobStatus) *musterv1.CronJobStatus
	sharedStorage(*spec.SharedStorage) *musterv1.SharedStorage
	claim(*spec.PersistentVolumeClaim) *musterv1.PersistentVolumeClaim
	persistentVolume(*spec.PersistentVolume) *musterv1.PersistentVolume
	assignedVolumes([]spec.AssignedVolume) []*agentv1.AssignedVolume

	serviceAccount(*spec.ServiceAccount) *musterv1.ServiceAccount

	// goverter:ignore Status
	budget(*spec.PodDisruptionBudget) *musterv1.PodDisruptionBudget
	// goverter:map UnhealthyPodPolicy UnhealthyPodEvictionPolicy
	budgetSpec(spec.PodDisruptionBudgetSpec) *musterv1.PodDisruptionBudgetSpec
	budgetStatus(*spec.PodDisruptionBudgetStatus) *musterv1.PodDisruptionBudgetStatus

	service(*spec.Service) *musterv1.Service
	// goverter:map PublishNotReady PublishNotReadyAddresses
	// goverter:map Affinity SessionAffinity
	// goverter:map AffinitySeconds SessionAffinitySeconds
	// goverter:map InternalPolicy InternalTrafficPolicy
	// goverter:map ExternalPolicy ExternalTrafficPolicy
	serviceSpec(spec.ServiceSpec) *musterv1.ServiceSpec
	// goverter:map Target TargetPort | targetPort
	servicePort(spec.ServicePort) *musterv1.ServicePort
	endpoints(*spec.Endpoints) *musterv1.Endpoints
	endpointList([]spec.Endpoint) []*musterv1.Endpoint

	// goverter:map Binary BinaryData
	configMap(*spec.ConfigMap) *musterv1.ConfigMap
	secret(*spec.Secret) *musterv1.Secret

	// goverter:autoMap ID
	// goverter:autoMap Attempt
	// goverter:map Attempt.Start Time
	// goverter:map Attempt.CPU Cpu | unsetIfNegative
	// goverter:map Attempt.Lag Lag | unsetIfNegative
	probeAttempt(spec.ProbeAttempt) *musterv1.ProbeAttempt
	probeRecord(*spec.ProbeRecord) *musterv1.ProbeRecord
	// goverter:map Cause | optionalAttempt
	verdictChange(spec.VerdictChange) *musterv1.VerdictChange
	containerHistory(*spec.ContainerHistory) *agentv1.ContainerHistory
	// goverter:ignore Attempts
	terminationRecord(spec.TerminationRecord) *agentv1.TerminationRecord
	restartPermits([]spec.RestartPermit) []*agentv1.RestartPermit
	restartPermit(spec.RestartPermit) *agentv1.RestartPermit

	// goverter:ignore Status
	check(*check.Check) *musterv1.Check
	// goverter:map WarnAfter | unsetIfZero
	checkProbe(check.Probe) *musterv1.CheckProbe
	// goverter:map Duration | unsetIfZero
	checkStatus(*check.Status) *musterv1.CheckStatus
	// goverter:map RTT Rtt | unsetIfZero
	pathHop(check.PathHop) *musterv1.PathHop
	// goverter:map OriginalDeadline GapTime
	pingRecord(*check.PingRecord) *musterv1.PingRecord
	// goverter:map Resolve | unsetIfZero
	// goverter:map Connect | unsetIfZero
	// goverter:map TLS Tls | unsetIfZero
	// goverter:map Processing | unsetIfZero
	// goverter:map Transfer | unsetIfZero
	checkPhases(check.Phases) *musterv1.CheckPhases
	// goverter:map Check.Namespace Namespace
	// goverter:map Check.Name Check
	// goverter:ignore History HistoryTime RecentOutcomes RecentSince
	checkTarget(*check.TargetStatus) *musterv1.CheckTarget
	targetRecord(*check.TargetRecord) *musterv1.TargetRecord
	// goverter:map DependencyDown | unsetIfZero
	checkMonth(check.MonthSummary) *musterv1.CheckMonth
	// goverter:ignore Namespace Check Target Node Workload
	outage(check.Outage) *musterv1.Outage
	checkPoints([]check.Point) []*musterv1.CheckPoint
	// goverter:map Mean | unsetIfZero
	// goverter:map Max | unsetIfZero
	checkPoint(check.Point) *musterv1.CheckPoint
	checkResults([]check.Result) []*musterv1.CheckResult
	checkAttempt(*check.Attempt) *musterv1.CheckAttempt
	voteReports([]check.VoteReport) []*agentv1.VoteReport

	// goverter:ignore Status
	notice(*check.Notice) *musterv1.Notice
	// goverter:map Duration | unsetIfZero
	noticeSpec(check.NoticeSpec) *musterv1.NoticeSpec
	noticeStatus(*check.NoticeStatus) *musterv1.NoticeStatus

	// goverter:ignore Status
	silence(*silence.Silence) *musterv1.Silence
	// goverter:map Duration | unsetIfZero
	silenceSpec(silence.Spec) *musterv1.SilenceSpec
	matchers([]silence.Matcher) []*musterv1.Matcher
}

var _ encoder = enc

// nonZero returns v, or nil if v points to a zero value.
func nonZero[T any](v *T) *T {
	if reflect.ValueOf(v).Elem().IsZero() {
		return nil
	}
	return v
}

func encodeSelector(s spec.Selector) *musterv1.LabelSelector { return enc.selector(&s) }

func encodeResourceList(r spec.ResourceList) *musterv1.ResourceList {
	return enc.resourceList(nonZero(&r))
}

func encodePodSecurity(s spec.PodSecurity) *musterv1.PodSecurity { return enc.podSecurity(nonZero(&s)) }

func encodeContainerSecurity(s spec.ContainerSecurity) *musterv1.ContainerSecurity {
	return enc.containerSecurity(nonZero(&s))
}

func encodeSharedStorage(s spec.SharedStorage) *musterv1.SharedStorage {
	return enc.sharedStorage(nonZero(&s))
}

func encodePodSpec(s spec.PodSpec) *musterv1.PodSpec { return enc.podSpec(&s) }

func encodeAffinity(a spec.Affinity) *musterv1.Affinity { return enc.affinity(nonZero(&a)) }

func encodeNodeAffinity(a spec.NodeAffinity) *musterv1.NodeAffinity {
	if a.Required == nil && len(a.Preferred) == 0 {
		return nil
	}
	return enc.nodeAffinity(&a)
}

func encodePodAffinity(a spec.PodAffinity) *musterv1.PodAffinity {
	if len(a.Required)+len(a.Preferred) == 0 {
		return nil
	}
	return enc.podAffinity(&a)
}

func lifecycle(c spec.Container) *musterv1.Lifecycle {
	if c.PostStart == nil && c.PreStop == nil && c.StopSignal == "" {
		return nil
	}
	return enc.lifecycle(&c)
}

func targetPort(r spec.PortRef) *musterv1.PortReference {
	if r == (spec.PortRef{}) {
		return nil
	}
	return encodePortRef(r)
}

func deleteGrace(m spec.Meta) *durationpb.Duration {
	if !m.Deleting() {
		return nil
	}
	return durationpb.New(m.DeleteGrace)
}

// optionalAttempt converts an attempt that may be nil. The result does not identify the probe,
// because the enclosing message does that.
func optionalAttempt(a *spec.Attempt) *musterv1.ProbeAttempt {
	if a == nil {
		return nil
	}
	return ProbeAttemptToProto(spec.ProbeID{}, a)
}

func encodeTime(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

func encodeOptionalDuration(d *time.Duration) *durationpb.Duration {
	if d == nil {
		return nil
	}
	return durationpb.New(*d)
}

// hasGossipPort gives the flags tests_paths and echoes, which only version 0.1.0 reads. Without
// them, it would test fewer paths.
func hasGossipPort(address string) bool { return address != "" }

func unsetIfZero(d time.Duration) *durationpb.Duration { return encodeOptionalDuration(nonZero(&d)) }

// unsetIfNegative converts a duration. It returns nil for a negative duration, which means "not
// measured".
func unsetIfNegative(d time.Duration) *durationpb.Duration {
	if d < 0 {
		return nil
	}
	return durationpb.New(d)
}

// The remaining functions fill in oneof fields, which goverter does not support.

func encodeProbe(p *spec.Probe) *musterv1.Probe {
	if p == nil {
		return nil
	}
	pb := enc.probe(*p)
	switch {
	case p.Exec != nil:
		pb.Handler = &musterv1.Probe_Exec{Exec: enc.exec(p.Exec)}
	case p.HTTP != nil:
		pb.Handler = &musterv1.Probe_HttpGet{HttpGet: enc.http(p.HTTP)}
	case p.TCP != nil:
		pb.Handler = &musterv1.Probe_TcpSocket{TcpSocket: enc.tcp(p.TCP)}
	case p.GRPC != nil:
		pb.Handler = &musterv1.Probe_Grpc{Grpc: enc.grpc(p.GRPC)}
	}
	return pb
}

func encodeHook(h *spec.Hook) *musterv1.Hook {
	switch {
	case h == nil:
		return nil
	case h.Exec != nil:
		return &musterv1.Hook{Handler: &musterv1.Hook_Exec{Exec: enc.exec(h.Exec)}}
	case h.HTTP != nil:
		return &musterv1.Hook{Handler: &musterv1.Hook_HttpGet{HttpGet: enc.http(h.HTTP)}}
	case h.Sleep != nil:
		return &musterv1.Hook{Handler: &musterv1.Hook_Sleep{Sleep: enc.sleep(h.Sleep)}}
	}
	return &musterv1.Hook{}
}

func encodeContainerState(s spec.ContainerState) *musterv1.ContainerState {
	switch {
	case s.Waiting != nil:
		return &musterv1.ContainerState{State: &musterv1.ContainerState_Waiting{Waiting: enc.waiting(s.Waiting)}}
	case s.Running != nil:
		return &musterv1.ContainerState{State: &musterv1.ContainerState_Running{Running: enc.running(s.Running)}}
	case s.Terminated != nil:
		return &musterv1.ContainerState{State: &musterv1.ContainerState_Terminated{Terminated: enc.terminated(s.Terminated)}}
	}
	return nil
}

func encodePortRef(r spec.PortRef) *musterv1.PortReference {
	if r.Name != "" {
		return &musterv1.PortReference{Port: &musterv1.PortReference_Name{Name: r.Name}}
	}
	return &musterv1.PortReference{Port: &musterv1.PortReference_Number{Number: r.Number}}
}

func encodeIntOrPercent(v *spec.IntOrPercent) *musterv1.IntOrPercent {
	switch {
	case v == nil:
		return nil
	case v.Percent:
		return &musterv1.IntOrPercent{Kind: &musterv1.IntOrPercent_Percent{Percent: v.Value}}
	}
	return &musterv1.IntOrPercent{Kind: &musterv1.IntOrPercent_Value{Value: v.Value}}
}
