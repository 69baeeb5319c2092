package client

import (
	"errors"
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// This file converts API messages to their Kubernetes form, through internal/wire and internal/manifest.

// unreadable replaces a message that cannot be converted. It returns the error when it is marshaled.
type unreadable struct{ err error }

func (u unreadable) MarshalJSON() ([]byte, error) {
	return nil, fmt.Errorf("%w: the coordinator may be newer than this client", u.err)
}

// encoder returns the conversion for a kind whose plain value has all the data of its message.
func encoder[M any, T spec.Object](fromProto func(M) (T, error), form *manifest.Form) func(M) any {
	return func(pb M) any {
		object, err := fromProto(pb)
		if err != nil {
			return unreadable{err}
		}
		return form.Encode(object)
	}
}

var (
	deploymentValue = encoder(wire.DeploymentFromProto, manifest.DeploymentForm)
	serviceValue    = encoder(wire.ServiceFromProto, manifest.ServiceForm)
	endpointsValue  = encoder(wire.EndpointsFromProto, manifest.EndpointsForm)
	configMapValue  = encoder(wire.ConfigMapFromProto, manifest.ConfigMapForm)
	secretValue     = encoder(wire.SecretFromProto, manifest.SecretForm)
)

func podValue(pb *musterv1.Pod) any {
	pod, podErr := wire.PodFromProto(pb)
	status, statusErr := wire.PodStatusFromProto(pb.GetStatus())
	if err := errors.Join(podErr, statusErr); err != nil {
		return unreadable{err}
	}
	class := spec.FailoverClass(enumWord(pb.GetFailoverClass().String(), "FAILOVER_CLASS_"))
	return manifest.EncodePod(pod, &manifest.PodState{Status: status, Node: pb.GetNode(), Epoch: pb.GetEpoch(), Class: class})
}

func budgetValue(pb *musterv1.PodDisruptionBudget) any {
	budget, err := wire.PodDisruptionBudgetFromProto(pb)
	if err != nil {
		return unreadable{err}
	}
	s := pb.GetStatus()
	return manifest.EncodeBudget(budget, spec.PodDisruptionBudgetStatus{
		CurrentHealthy: s.GetCurrentHealthy(), DesiredHealthy: s.GetDesiredHealthy(),
		DisruptionsAllowed: s.GetDisruptionsAllowed(), ExpectedPods: s.GetExpectedPods(),
	})
}

func nodeValue(pb *musterv1.Node) any {
	node, nodeErr := wire.NodeFromProto(pb)
	info, infoErr := wire.NodeInfoFromProto(pb.GetFacts())
	status, statusErr := wire.NodeStatusFromProto(pb.GetStatus())
	lease, leaseErr := wire.NodeLeaseFromProto(pb.GetLease())
	if err := errors.Join(nodeErr, infoErr, statusErr, leaseErr); err != nil {
		return unreadable{err}
	}
	return manifest.EncodeNode(node, &manifest.NodeState{
		Info: *info, Status: *status, Lease: *lease, SessionUp: pb.GetSessionUp(), PodCIDR: pb.GetPodCidr(), Pods: pb.GetPods(),
	})
}

func eventValue(pb *musterv1.Event) any {
	event, err := wire.EventFromProto(pb)
	if err != nil {
		return unreadable{err}
	}
	return manifest.EncodeEvent(event)
}

func terminatedValue(pb *musterv1.ContainerTerminated) any {
	state := &musterv1.ContainerState{State: &musterv1.ContainerState_Terminated{Terminated: pb}}
	status, err := wire.PodStatusFromProto(&musterv1.PodStatus{Containers: []*musterv1.ContainerStatus{{State: state}}})
	if err != nil {
		return unreadable{err}
	}
	return manifest.EncodeTerminated(status.Containers[0].State.Terminated)
}

// each makes a list; nil of none.
func each[T, U any](in []T, of func(T) U) []U {
	var out []U
	for _, x := range in {
		out = append(out, of(x))
	}
	return out
}

// portValue is a number or a name.
func portValue(p *musterv1.PortReference) any {
	if p.GetName() != "" {
		return p.GetName()
	}
	return p.GetNumber()
}

func strategyType(t musterv1.DeploymentStrategy_Type) string {
	if t == musterv1.DeploymentStrategy_TYPE_RECREATE {
		return "Recreate"
	}
	return "RollingUpdate"
}

// diskPressure is Kubernetes' name for the condition of a node whose disk keeps pods from starting.
const diskPressure = "DiskPressure"
