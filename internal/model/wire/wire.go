// Package wire converts between the plain values of internal/model and the protobuf messages of the
// API, the agent session and the store.
// Results share maps, slices and pointers with their input.
//
// The FromProto functions reject input that a plain value cannot represent, such as an unknown enum
// value or a time out of range. Their errors name the field. Validation of objects is left to
// internal/model/spec. Reports from other versions of muster are read with Tolerant, and a function
// for a batch returns its valid entries together with the error about an invalid one.
//
// Most conversions are generated from the declarations in encode.go and decode.go. To add a field,
// give it the same name in internal/model and in proto/, and run "make gen". Generation fails if
// either side lacks the field. The session's batches, such as probe results and resource usage, are
// converted by hand.
package wire

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// These generated functions convert a plain value to its message.
var (
	AssignedVolumesToProto    = enc.assignedVolumes
	CheckPointsToProto        = enc.checkPoints
	OutageToProto             = enc.outage
	OutcomeToProto            = encodeOutcome
	CheckResultsToProto       = enc.checkResults
	CheckTargetToProto        = enc.checkTarget
	ClaimToProto              = enc.claim
	ConfigMapToProto          = enc.configMap
	ControllerRevisionToProto = enc.controllerRevision
	CronJobToProto            = enc.cronJob
	DaemonSetToProto          = enc.daemonSet
	DeploymentToProto         = enc.deployment
	EndpointsToProto          = enc.endpoints
	EventToProto              = enc.event
	FailoverToProto           = enc.failover
	JobToProto                = enc.job
	MetaToProto               = enc.meta
	NodeInfoToProto           = enc.nodeInfo
	NodeLeaseToProto          = enc.nodeLease
	NodeStatusToProto         = enc.nodeStatus
	PathTestToProto           = enc.pathTest
	PathReportToProto         = enc.pathReport
	MatchersToProto           = enc.matchers
	NodeToProto               = enc.node
	NoticeStatusToProto       = enc.noticeStatus
	NoticeToProto             = enc.notice
	PodToProto                = enc.pod
	ReportedStatusToProto     = enc.reportedStatus
	ServiceAccountToProto     = enc.serviceAccount
	ServiceToProto            = enc.service
	SilenceToProto            = enc.silence
	StatefulSetToProto        = enc.statefulSet
	TaintsToProto             = enc.taints
	TargetRecordToProto       = enc.targetRecord
)

// These generated functions convert a message to its plain value. They ignore the fields that the
// plain value lacks, such as the status of a pod. An unset replica count becomes 1.
var (
	AssignedVolumesFromProto     = dec.assignedVolumes
	CheckFromProto               = parseWith(dec.check)
	CheckProbeFromProto          = parseWith(dec.checkProbe)
	CheckStatusFromProto         = parseWith(dec.checkStatus)
	ClaimFromProto               = parseWith(dec.claim)
	ConfigMapFromProto           = parseWith(dec.configMap)
	CronJobFromProto             = parseWith(dec.cronJob)
	DaemonSetFromProto           = parseWith(dec.daemonSet)
	DeploymentFromProto          = parseWith(dec.deployment)
	EndpointsFromProto           = parseWith(dec.endpoints)
	EventFromProto               = parseWith(dec.event)
	FailoverFromProto            = parseWith(dec.failover)
	JobFromProto                 = parseWith(dec.job)
	TargetRecordFromProto        = parseWith(dec.targetRecord)
	NodeFromProto                = parseWith(dec.node)
	NodeLeaseFromProto           = parseWith(dec.nodeLease)
	NodeStatusFromProto          = parseWith(dec.nodeStatus)
	PathTestFromProto            = parseWith(dec.pathTest)
	PathReportFromProto          = Tolerant(parseWith(dec.pathReport))
	NoticeFromProto              = parseWith(dec.notice)
	NoticeStatusFromProto        = parseWith(dec.noticeStatus)
	PodDisruptionBudgetFromProto = parseWith(dec.budget)
	PodFromProto                 = parseWith(dec.pod)
	ReportedStatusFromProto      = parseWith(dec.reportedStatus)
	SecretFromProto              = parseWith(dec.secret)
	ServiceAccountFromProto      = parseWith(dec.serviceAccount)
	ServiceFromProto             = parseWith(dec.service)
	SilenceFromProto             = parseWith(dec.silence)
	StatefulSetFromProto         = parseWith(dec.statefulSet)
)

// MetaFromProto is the inverse of MetaToProto.
func MetaFromProto(pb *musterv1.ObjectMeta) (spec.Meta, error) {
	m, err := parse(pb, dec.meta)
	if err != nil {
		err = fmt.Errorf("meta.%w", err)
	}
	return m, err
}

// PodStatusToProto converts a pod's status.
func PodStatusToProto(v *spec.PodStatus) *musterv1.PodStatus { return enc.podStatus(*v) }

// PodStatusFromProto is the inverse of PodStatusToProto.
func PodStatusFromProto(pb *musterv1.PodStatus) (spec.PodStatus, error) {
	reported, err := ReportedStatusFromProto(&musterv1.ReportedStatus{Status: pb})
	return reported.Status, err
}

// PodDisruptionBudgetToProto converts a budget and its status, which may be nil.
func PodDisruptionBudgetToProto(b *spec.PodDisruptionBudget, status *spec.PodDisruptionBudgetStatus) *musterv1.PodDisruptionBudget {
	pb := enc.budget(b)
	pb.Status = enc.budgetStatus(status)
	return pb
}

// NodeInfoFromProto is the inverse of NodeInfoToProto. It returns an error if pb lists too many
// images.
func NodeInfoFromProto(pb *musterv1.NodeInfo) (*spec.NodeInfo, error) {
	if n := len(pb.GetStoredImages()); n > spec.MaxNodeImages {
		return nil, fmt.Errorf("stored_images: %d, at most %d", n, spec.MaxNodeImages)
	}
	if n := len(pb.GetNoSpaceFor()); n > spec.MaxNoSpaceFor {
		return nil, fmt.Errorf("no_space_for: %d, at most %d", n, spec.MaxNoSpaceFor)
	}
	if n := max(len(pb.GetVolumes()), len(pb.GetShared().GetDeleted())); n > spec.MaxNodeVolumes {
		return nil, fmt.Errorf("volumes: %d, at most %d", n, spec.MaxNodeVolumes)
	}
	ports, policy := pb.GetReservedPorts(), pb.GetHostPolicy()
	if n := max(len(ports.GetMuster()), len(ports.GetTcp()), len(ports.GetUdp())); n > spec.MaxReservedPorts {
		return nil, fmt.Errorf("reserved_ports: a list of %d, at most %d", n, spec.MaxReservedPorts)
	}
	if n := max(len(policy.GetUsers()), len(policy.GetGroups())); n > spec.MaxHostIDs {
		return nil, fmt.Errorf("host_policy: a list of %d, at most %d", n, spec.MaxHostIDs)
	}
	if names := pb.GetMissingCapabilities(); len(names) > 64 || len(strings.Join(names, "")) > 1<<10 {
		return nil, errors.New("missing_capabilities: at most 64 names and 1 KiB")
	}
	return parse(pb, dec.nodeInfo)
}

// TaintsFromProto is the inverse of TaintsToProto.
func TaintsFromProto(pb []*musterv1.Taint) ([]spec.Taint, error) {
	n, err := parse(&musterv1.Node{Taints: pb}, dec.node)
	return n.Taints, err
}

func nodeNetworkToProto(n *spec.NodeNetwork) *musterv1.NodeNetwork {
	return &musterv1.NodeNetwork{PodCidr: n.PodCIDR.String()}
}

func nodeNetworkFromProto(pb *musterv1.NodeNetwork) (*spec.NodeNetwork, error) {
	cidr, err := netip.ParsePrefix(pb.GetPodCidr())
	if err != nil {
		return nil, fmt.Errorf("pod_cidr: %w", err)
	}
	return &spec.NodeNetwork{PodCIDR: cidr}, nil
}
