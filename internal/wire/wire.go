// Package wire converts between the plain values of internal/spec and the protobuf messages of the API, the agent session and the store.
// Results share maps, slices and pointers with their input.
//
// The FromProto functions reject input that a plain value cannot represent, such as an unknown enum value or a time out of range. Their
// errors name the field. Validation of objects is left to internal/spec.
//
// Most conversions are generated from the declarations in encode.go and decode.go. To add a field, give it the same name in
// internal/spec and in proto/, and run "make gen". Generation fails if either side lacks the field. The session's batches, such as probe
// results and resource usage, are converted by hand.
package wire

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

// MetaToProto converts an object's metadata.
func MetaToProto(m spec.Meta) *musterv1.ObjectMeta { return enc.meta(m) }

// MetaFromProto is the inverse of MetaToProto.
func MetaFromProto(pb *musterv1.ObjectMeta) (spec.Meta, error) {
	m, err := parse(pb, dec.meta)
	if err != nil {
		err = fmt.Errorf("meta.%w", err)
	}
	return m, err
}

// PodToProto converts a pod's metadata and spec.
func PodToProto(v *spec.Pod) *musterv1.Pod { return enc.pod(v) }

// PodFromProto is the inverse of PodToProto. It ignores the status and the binding.
func PodFromProto(pb *musterv1.Pod) (*spec.Pod, error) { return parse(pb, dec.pod) }

// PodStatusToProto converts a pod's status.
func PodStatusToProto(v *spec.PodStatus) *musterv1.PodStatus { return enc.podStatus(*v) }

// PodStatusFromProto is the inverse of PodStatusToProto.
func PodStatusFromProto(pb *musterv1.PodStatus) (spec.PodStatus, error) {
	reported, err := ReportedStatusFromProto(&musterv1.ReportedStatus{Status: pb})
	return reported.Status, err
}

// ReportedStatusToProto converts the status that an agent reports for a binding.
func ReportedStatusToProto(v *spec.ReportedStatus) *musterv1.ReportedStatus {
	return enc.reportedStatus(v)
}

// ReportedStatusFromProto is the inverse of ReportedStatusToProto.
func ReportedStatusFromProto(pb *musterv1.ReportedStatus) (*spec.ReportedStatus, error) {
	return parse(pb, dec.reportedStatus)
}

// DeploymentToProto converts a Deployment with its status.
func DeploymentToProto(v *spec.Deployment) *musterv1.Deployment { return enc.deployment(v) }

// DeploymentFromProto is the inverse of DeploymentToProto. An unset replica count becomes 1.
func DeploymentFromProto(pb *musterv1.Deployment) (*spec.Deployment, error) {
	return parse(pb, dec.deployment)
}

// DeploymentRevisionToProto converts a revision of a workload.
func DeploymentRevisionToProto(v *spec.ControllerRevision) *musterv1.DeploymentRevision {
	return enc.deploymentRevision(v)
}

// StatefulSetToProto converts a StatefulSet with its status.
func StatefulSetToProto(v *spec.StatefulSet) *musterv1.StatefulSet { return enc.statefulSet(v) }

// StatefulSetFromProto is the inverse of StatefulSetToProto. An unset replica count becomes 1.
func StatefulSetFromProto(pb *musterv1.StatefulSet) (*spec.StatefulSet, error) {
	return parse(pb, dec.statefulSet)
}

// DaemonSetToProto converts a DaemonSet with its status.
func DaemonSetToProto(v *spec.DaemonSet) *musterv1.DaemonSet { return enc.daemonSet(v) }

// DaemonSetFromProto is the inverse of DaemonSetToProto.
func DaemonSetFromProto(pb *musterv1.DaemonSet) (*spec.DaemonSet, error) {
	return parse(pb, dec.daemonSet)
}

// JobToProto converts a Job with its status.
func JobToProto(v *spec.Job) *musterv1.Job { return enc.job(v) }

// JobFromProto is the inverse of JobToProto.
func JobFromProto(pb *musterv1.Job) (*spec.Job, error) { return parse(pb, dec.job) }

// CronJobToProto converts a CronJob with its status.
func CronJobToProto(v *spec.CronJob) *musterv1.CronJob { return enc.cronJob(v) }

// CronJobFromProto is the inverse of CronJobToProto.
func CronJobFromProto(pb *musterv1.CronJob) (*spec.CronJob, error) { return parse(pb, dec.cronJob) }

// ClaimToProto converts a claim with its status.
func ClaimToProto(v *spec.PersistentVolumeClaim) *musterv1.PersistentVolumeClaim { return enc.claim(v) }

// ClaimFromProto is the inverse of ClaimToProto.
func ClaimFromProto(pb *musterv1.PersistentVolumeClaim) (*spec.PersistentVolumeClaim, error) {
	return parse(pb, dec.claim)
}

// AssignedVolumesToProto converts the volumes of an assignment.
func AssignedVolumesToProto(v []spec.AssignedVolume) []*agentv1.AssignedVolume {
	return enc.assignedVolumes(v)
}

// AssignedVolumesFromProto is the inverse of AssignedVolumesToProto.
func AssignedVolumesFromProto(pb []*agentv1.AssignedVolume) []spec.AssignedVolume {
	return dec.assignedVolumes(pb)
}

// PodDisruptionBudgetToProto converts a budget and its status, which may be nil.
func PodDisruptionBudgetToProto(b *spec.PodDisruptionBudget, status *spec.PodDisruptionBudgetStatus) *musterv1.PodDisruptionBudget {
	pb := enc.budget(b)
	pb.Status = enc.budgetStatus(status)
	return pb
}

// PodDisruptionBudgetFromProto is the inverse of PodDisruptionBudgetToProto. It ignores the status.
func PodDisruptionBudgetFromProto(pb *musterv1.PodDisruptionBudget) (*spec.PodDisruptionBudget, error) {
	return parse(pb, dec.budget)
}

// ServiceAccountToProto converts a ServiceAccount.
func ServiceAccountToProto(a *spec.ServiceAccount) *musterv1.ServiceAccount {
	return enc.serviceAccount(a)
}

// ServiceAccountFromProto is the inverse of ServiceAccountToProto.
func ServiceAccountFromProto(pb *musterv1.ServiceAccount) (*spec.ServiceAccount, error) {
	return parse(pb, dec.serviceAccount)
}

// ServiceToProto converts a Service.
func ServiceToProto(v *spec.Service) *musterv1.Service { return enc.service(v) }

// ServiceFromProto is the inverse of ServiceToProto.
func ServiceFromProto(pb *musterv1.Service) (*spec.Service, error) { return parse(pb, dec.service) }

// EndpointsToProto converts the endpoints of a Service.
func EndpointsToProto(v *spec.Endpoints) *musterv1.Endpoints { return enc.endpoints(v) }

// EndpointsFromProto is the inverse of EndpointsToProto.
func EndpointsFromProto(pb *musterv1.Endpoints) (*spec.Endpoints, error) {
	return parse(pb, dec.endpoints)
}

// ConfigMapToProto converts a ConfigMap.
func ConfigMapToProto(v *spec.ConfigMap) *musterv1.ConfigMap { return enc.configMap(v) }

// ConfigMapFromProto is the inverse of ConfigMapToProto.
func ConfigMapFromProto(pb *musterv1.ConfigMap) (*spec.ConfigMap, error) {
	return parse(pb, dec.configMap)
}

// EventToProto converts an event.
func EventToProto(v *spec.Event) *musterv1.Event { return enc.event(v) }

// EventFromProto is the inverse of EventToProto.
func EventFromProto(pb *musterv1.Event) (*spec.Event, error) { return parse(pb, dec.event) }

// FailoverToProto converts the record of a failover.
func FailoverToProto(v *spec.Failover) *musterv1.Failover { return enc.failover(v) }

// FailoverFromProto is the inverse of FailoverToProto.
func FailoverFromProto(pb *musterv1.Failover) (*spec.Failover, error) { return parse(pb, dec.failover) }

// NodeStatusToProto converts the leader's verdict on a node.
func NodeStatusToProto(v *spec.NodeStatus) *musterv1.NodeStatus { return enc.nodeStatus(v) }

// NodeLeaseToProto converts a node's lease.
func NodeLeaseToProto(v *spec.NodeLease) *musterv1.NodeLease { return enc.nodeLease(v) }

// NodeInfoToProto converts the information that an agent reports about its node.
func NodeInfoToProto(v *spec.NodeInfo) *musterv1.NodeInfo { return enc.nodeInfo(v) }

// NodeInfoFromProto is the inverse of NodeInfoToProto. It returns an error if pb lists too many images.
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

// TaintsToProto converts the taints of a node.
func TaintsToProto(taints []spec.Taint) []*musterv1.Taint { return enc.taints(taints) }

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

// NodeToProto converts the fields of a node that users set.
func NodeToProto(n *spec.Node) *musterv1.Node { return enc.node(n) }

// NodeFromProto is the inverse of NodeToProto.
func NodeFromProto(pb *musterv1.Node) (*spec.Node, error) { return parse(pb, dec.node) }

// NodeStatusFromProto is the inverse of NodeStatusToProto.
func NodeStatusFromProto(pb *musterv1.NodeStatus) (*spec.NodeStatus, error) {
	return parse(pb, dec.nodeStatus)
}

// NodeLeaseFromProto is the inverse of NodeLeaseToProto.
func NodeLeaseFromProto(pb *musterv1.NodeLease) (*spec.NodeLease, error) {
	return parse(pb, dec.nodeLease)
}
