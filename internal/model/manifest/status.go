package manifest

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// This file encodes the data that only servers write: statuses, nodes and events. Fields that
// Kubernetes lacks go into status.muster.

// PodState is the part of a pod that the coordinator and the agent write.
type PodState struct {
	Status spec.PodStatus
	Node   string
	Epoch  int64
	Class  spec.FailoverClass
}

// EncodePod returns the Kubernetes form of a pod with its node and status.
func EncodePod(p *spec.Pod, state *PodState) JSON {
	s := &state.Status
	own := WithOptional(JSON{"failover": state.Class}, JSON{"epoch": state.Epoch, "fence": state.Status.Fence})
	if p.Spec.NodeName == "" {
		// Record that the scheduler chose the node, and not the user. If the user applies this
		// output again, takeServerFields reads this field and removes spec.nodeName. Otherwise the
		// pod would become pinned to the node.
		WithOptional(own, JSON{"chosenNode": state.Node})
	}
	status := nonEmpty(JSON{
		"phase": cmp.Or(s.Phase, spec.PhasePending), "reason": s.Reason, "message": s.Message,
		"podIP": s.PodIP, "hostIP": s.HostIP, "startTime": timestamp(s.StartTime), "qosClass": p.Spec.QOSClass(),
		"conditions":            each(s.Conditions, encodeCondition),
		"initContainerStatuses": each(s.InitContainers, encodeContainerStatus),
		"containerStatuses":     each(s.Containers, encodeContainerStatus),
		"muster":                own,
	})
	for name, ip := range map[string]string{"podIPs": s.PodIP, "hostIPs": s.HostIP} {
		if ip != "" {
			status[name] = []JSON{{"ip": ip}}
		}
	}
	pod := PodForm.Encode(p)
	pod["spec"] = WithOptional(pod["spec"].(JSON), JSON{"nodeName": state.Node})
	pod["status"] = status
	return pod
}

func encodeCondition(c *spec.Condition) JSON {
	return WithOptional(JSON{"type": c.Type, "status": c.Status},
		JSON{"reason": c.Reason, "message": c.Message, "lastTransitionTime": timestamp(c.TransitionTime)})
}

func encodeContainerStatus(c *spec.ContainerStatus) JSON {
	return JSON{
		"name": c.Name, "containerID": c.ID, "image": c.Image, "imageID": c.ImageID,
		"ready": c.Ready, "started": c.Started, "restartCount": c.Restarts,
		"state":     encodeContainerState(cmp.Or(c.State, spec.ContainerState{Waiting: &spec.Waiting{}})),
		"lastState": encodeContainerState(c.Last),
	}
}

func encodeContainerState(s spec.ContainerState) JSON {
	switch {
	case s.Running != nil:
		return JSON{"running": JSON{"startedAt": timestamp(s.Running.StartedAt)}}
	case s.Terminated != nil:
		return JSON{"terminated": EncodeTerminated(s.Terminated)}
	case s.Waiting != nil:
		return JSON{"waiting": nonEmpty(JSON{"reason": s.Waiting.Reason, "message": s.Waiting.Message})}
	}
	return JSON{}
}

// EncodeTerminated returns the Kubernetes form of a terminated container's state.
func EncodeTerminated(t *spec.Terminated) JSON {
	return WithOptional(JSON{"exitCode": t.ExitCode}, JSON{
		"signal": t.Signal, "reason": t.Reason, "message": t.Message, "containerID": t.ID,
		"startedAt": timestamp(t.StartedAt), "finishedAt": timestamp(t.FinishedAt),
	})
}

func encodeDeploymentStatus(d *spec.Deployment) JSON {
	s := &d.Status
	return WithOptional(JSON{
		"observedGeneration": s.ObservedGeneration, "replicas": s.Replicas, "updatedReplicas": s.UpdatedReplicas,
		"readyReplicas": s.Ready, "availableReplicas": s.Available, "unavailableReplicas": max(0, d.Spec.Replicas-s.Available),
	}, JSON{"conditions": each(s.Conditions, encodeCondition), "muster": nonEmpty(JSON{"revision": s.Revision})})
}

// EncodeBudget returns the Kubernetes form of a disruption budget with its status.
func EncodeBudget(b *spec.PodDisruptionBudget, s spec.PodDisruptionBudgetStatus) JSON {
	budget := BudgetForm.Encode(b)
	budget["status"] = JSON{
		"observedGeneration": b.Generation, "currentHealthy": s.CurrentHealthy, "desiredHealthy": s.DesiredHealthy,
		"disruptionsAllowed": s.DisruptionsAllowed, "expectedPods": s.ExpectedPods,
	}
	return budget
}

// NodeState is the part of a node that the coordinator and the agent write.
type NodeState struct {
	Info      spec.NodeInfo
	Status    spec.NodeStatus
	Lease     spec.NodeLease
	SessionUp bool
	PodCIDR   string
	Pods      int32
}

// EncodeNode returns the Kubernetes form of a node.
func EncodeNode(n *spec.Node, state *NodeState) JSON {
	info, podCIDR := &state.Info, state.PodCIDR
	if podCIDR == "" && info.PodNet != "" {
		podCIDR = info.PodNet + "/24"
	}
	taints := each(n.Taints, func(t *spec.Taint) JSON { return nonEmpty(JSON{"key": t.Key, "value": t.Value, "effect": t.Effect}) })
	plain := &pass{}
	pods := JSON{"pods": plain.quantity(int64(info.MaxPods), 0)}
	allocatable := WithOptional(plain.resourceList(info.Allocatable), pods)
	capacity := WithOptional(plain.resourceList(cmp.Or(info.Capacity, info.Allocatable)), pods)
	addresses := []JSON{{"type": "InternalIP", "address": info.Address}, {"type": "Hostname", "address": n.Name}}
	if info.Address == "" {
		addresses = addresses[1:]
	}
	return JSON{
		"apiVersion": "v1", "kind": "Node", "metadata": encode(&n.Meta, mapMeta),
		"spec": WithOptional(JSON{"unschedulable": n.Unschedulable}, JSON{"podCIDR": podCIDR, "taints": taints}),
		"status": nonEmpty(JSON{
			"conditions": each(state.conditions(), encodeCondition), "addresses": addresses, "allocatable": allocatable, "capacity": capacity,
			"images":   each(info.StoredImages, func(i *spec.NodeImage) JSON { return JSON{"names": i.Names, "sizeBytes": i.SizeBytes} }),
			"nodeInfo": nonEmpty(JSON{"architecture": info.Arch, "operatingSystem": info.OS, "kernelVersion": info.Kernel, "bootID": info.BootID}),
			"muster":   state.musterStatus(n.DrainEndTime),
		}),
	}
}

func (n *NodeState) verdict() string { return cmp.Or(string(n.Status.Verdict), "Unknown") }

func (n *NodeState) conditions() []spec.Condition {
	all := []spec.Condition{
		{Type: "Ready", Status: spec.ConditionUnknown, Reason: n.verdict(), Message: n.Status.Cause, TransitionTime: n.Status.Since},
	}
	switch n.Status.Verdict {
	case spec.VerdictReady:
		all[0].Status = spec.ConditionTrue
	case spec.VerdictPartitioned:
		// Other nodes can't reach this node, but its agent still reports to the coordinator. So
		// Ready is False, and not Unknown.
		all[0].Status = spec.ConditionFalse
	}
	if n.Info.ShuttingDown {
		all[0].Status = spec.ConditionFalse
		all[0].Reason = "NodeShutdown"
		all[0].Message = "node is shutting down"
	}
	if n.Info.CannotStart != "" {
		message := "The node can't start pods: " + n.Info.CannotStart
		all = append(all, spec.Condition{Type: "DiskPressure", Status: spec.ConditionTrue, Reason: "CannotStartPods", Message: message})
	}
	if why := n.Info.NetworkUnavailable; why != "" {
		all = append(all, spec.Condition{Type: "NetworkUnavailable", Status: spec.ConditionTrue, Reason: "NetworkNotReady", Message: why})
	}
	if paths := n.Status.Paths; paths.Cause() != "" {
		all = append(all, spec.Condition{Type: "NetworkBlocked", Status: spec.ConditionTrue, Reason: "PathTestFailed", Message: paths.Message})
	}
	return all
}

func (n *NodeState) musterStatus(drainEnd time.Time) JSON {
	info := &n.Info
	session := "down"
	if n.SessionUp {
		session = "up"
	}
	return WithOptional(JSON{
		"verdict": n.verdict(), "member": n.Status.Member, "session": session, "lease": n.Lease.State,
		"isolation": info.Isolation, "pods": n.Pods,
	}, JSON{
		"since": timestamp(n.Status.Since), "cause": n.Status.Cause, "lease_ttl_ms": n.Lease.TTL.Milliseconds(),
		"images": info.Images, "no_images": info.NoImages, "no_space_for": info.NoSpaceFor,
		"network": info.Network, "version": info.Version, "guard": info.GuardAddress, "gossip": info.GossipAddress, "http": info.HTTPAddress,
		"drain_end": timestamp(drainEnd), "ephemeral": info.Ephemeral,
	})
}

// EncodeEvent returns the Kubernetes form of an event.
func EncodeEvent(e *spec.Event) JSON {
	o := &e.Involved
	involved := WithOptional(JSON{"kind": o.Kind, "name": o.Name}, JSON{"namespace": o.Namespace, "uid": o.UID, "fieldPath": o.FieldPath})
	return JSON{
		"apiVersion": "v1", "kind": "Event", "metadata": encode(&e.Meta, mapMeta),
		"type": e.Type, "reason": e.Reason, "message": e.Message, "count": e.Count,
		"firstTimestamp": timestamp(e.FirstTime), "lastTimestamp": timestamp(e.LastTime),
		"involvedObject": involved, "source": WithOptional(JSON{"component": e.Source}, JSON{"host": e.Node}),
	}
}
