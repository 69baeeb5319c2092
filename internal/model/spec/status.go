package spec

import (
	"slices"
	"time"
)

// Phase is the stage of a pod's lifecycle. Failed and Succeeded are final.
type Phase string

// The pod phases, as in Kubernetes.
const (
	PhasePending   Phase = "Pending"
	PhaseRunning   Phase = "Running"
	PhaseSucceeded Phase = "Succeeded"
	PhaseFailed    Phase = "Failed"
)

// Final reports whether the phase can no longer change.
func (p Phase) Final() bool { return p == PhaseSucceeded || p == PhaseFailed }

// PodStatus is the observed state of a pod, as reported by its agent.
type PodStatus struct {
	Phase Phase `json:"Phase"`
	// Reason and Message explain the phase. They are usually empty.
	Reason  string `json:"Reason"`
	Message string `json:"Message"`
	// Conditions starts with PodScheduled, PodReadyToStartContainers, Initialized, ContainersReady
	// and Ready. The rest are sorted by type.
	Conditions []Condition `json:"Conditions"`
	PodIP      string      `json:"PodIP"`
	HostIP     string      `json:"HostIP"`
	// StartTime is when the agent accepted the pod, or zero.
	StartTime  time.Time         `json:"StartTime"`
	Containers []ContainerStatus `json:"Containers"`
	// InitContainers is in the same order as in the spec.
	InitContainers []ContainerStatus `json:"InitContainers"`
	// Fence says how a pod that must never run twice is killed when its node's lease expires. With
	// "kernel", the kernel kills all processes of the pod. With "best-effort", some processes may
	// survive at first, and muster must find and kill them. Fence is empty for other pods.
	Fence string `json:"Fence"`
}

// Condition returns the condition of type t, or nil.
func (s *PodStatus) Condition(t string) *Condition {
	for i := range s.Conditions {
		if s.Conditions[i].Type == t {
			return &s.Conditions[i]
		}
	}
	return nil
}

// Container returns the status of the named init or regular container, or nil.
func (s *PodStatus) Container(name string) *ContainerStatus {
	for _, list := range [][]ContainerStatus{s.InitContainers, s.Containers} {
		for i := range list {
			if list[i].Name == name {
				return &list[i]
			}
		}
	}
	return nil
}

// Started reports whether a container of the pod has started.
func (s *PodStatus) Started() bool {
	started := func(c ContainerStatus) bool { return c.ID != "" }
	return slices.ContainsFunc(s.InitContainers, started) || slices.ContainsFunc(s.Containers, started)
}

// Ready reports whether the Ready condition is True.
func (s *PodStatus) Ready() bool {
	c := s.Condition(ConditionReady)
	return c != nil && c.Status == ConditionTrue
}

// The types and status values of pod conditions. Nodes also use ConditionReady.
const (
	ConditionPodScheduled                    = "PodScheduled"
	ConditionPodReadyToStart                 = "PodReadyToStartContainers"
	ConditionInitialized                     = "Initialized"
	ConditionContainersReady                 = "ContainersReady"
	ConditionReady                           = "Ready"
	ConditionProbeErrored                    = "ProbeErrored"
	ConditionRestartDeferred                 = "RestartDeferred"
	ConditionTrue            ConditionStatus = "True"
	ConditionFalse           ConditionStatus = "False"
	ConditionUnknown         ConditionStatus = "Unknown"
)

// ReasonProbeBlocksReadiness is the reason of the condition ProbeErrored if a container is not
// ready, and its startup probe or its readiness probe can't run. In all other cases, and with older
// agents, the reason is "ProbeErrored".
const ReasonProbeBlocksReadiness = "ProbeBlocksReadiness"

// ConditionStatus is True, False or Unknown.
type ConditionStatus string

// Condition describes one aspect of an object's state, such as readiness.
type Condition struct {
	Type    string          `json:"Type"`
	Status  ConditionStatus `json:"Status"`
	Reason  string          `json:"Reason"`
	Message string          `json:"Message"`
	// TransitionTime changes only when Status does.
	TransitionTime time.Time `json:"TransitionTime"`
}

// ContainerStatus is the observed state of a container.
type ContainerStatus struct {
	Name string `json:"Name"`
	// ID identifies the latest run of the container, in the form "process://…". It is empty until
	// the container first starts.
	ID    string `json:"ID"`
	Image string `json:"Image"`
	// ImageID identifies the image of the newest instance. It has the form "REPOSITORY@sha256:…".
	// If the image has no registry digest, the form is "sha256:…".
	ImageID  string         `json:"ImageID,omitzero"`
	Started  bool           `json:"Started"`
	Ready    bool           `json:"Ready"`
	Restarts int32          `json:"Restarts"`
	State    ContainerState `json:"State"`
	// Last is the state in which the previous run of the container ended. It is zero until the
	// first restart.
	Last ContainerState `json:"Last"`
}

// ContainerState is the state of a container: waiting, running or terminated. At most one field is
// set. The zero value means that the container is waiting, with no reason given.
type ContainerState struct {
	Waiting    *Waiting    `json:"Waiting"`
	Running    *Running    `json:"Running"`
	Terminated *Terminated `json:"Terminated"`
}

// Waiting is the state of a container that is waiting to start or restart.
type Waiting struct {
	Reason  string `json:"Reason"`
	Message string `json:"Message"`
}

// Running is the state of a running container.
type Running struct {
	StartedAt time.Time `json:"StartedAt"`
}

// Terminated is the state of a container that has exited.
type Terminated struct {
	// ExitCode is 128 + Signal if a signal killed the process.
	ExitCode int32 `json:"ExitCode"`
	// Signal is 0 if the process exited normally.
	Signal     int32     `json:"Signal"`
	Reason     string    `json:"Reason"`
	Message    string    `json:"Message"`
	StartedAt  time.Time `json:"StartedAt"`
	FinishedAt time.Time `json:"FinishedAt"`
	ID         string    `json:"ID"`
}
