package spec

import "time"

// Deployment keeps a number of identical pods running.
type Deployment struct {
	Meta
	Spec   DeploymentSpec
	Status DeploymentStatus
}

// Template implements Workload.
func (d *Deployment) Template() *PodTemplate { return &d.Spec.Template }

// Replicas implements Workload.
func (d *Deployment) Replicas() *int32 { return &d.Spec.Replicas }

// WithStatus implements Workload.
func (d *Deployment) WithStatus(status any) Workload {
	out := *d
	if s, ok := status.(*DeploymentStatus); ok {
		out.Status = *s
	}
	return &out
}

// DeploymentSpec is the desired state of a Deployment.
type DeploymentSpec struct {
	// Replicas is the desired number of pods, between 0 and 10,000. The default is 1.
	Replicas int32
	// Selector must match the template's labels and cannot be changed.
	Selector Selector
	Template PodTemplate
	Strategy Strategy
	// MinReady is how long a pod must be ready before it counts as available. It must not be
	// negative.
	MinReady time.Duration
	// RevisionHistoryLimit is the number of old templates to keep, from 0 to 100. Nil means 10.
	RevisionHistoryLimit *int32
	// ProgressDeadline is how long a rollout may stall before it is reported as failed. It must
	// exceed MinReady. Zero means 10 min.
	ProgressDeadline time.Duration
	// Paused suspends the rollout of a new template.
	Paused bool
}

// PodTemplate describes the pods that a workload creates.
type PodTemplate struct {
	Labels      map[string]string `json:"Labels"`
	Annotations map[string]string `json:"Annotations"`
	Spec        PodSpec           `json:"Spec"`
}

// DeploymentStatus is the observed state of a Deployment. The leader writes it.
type DeploymentStatus struct {
	ObservedGeneration                          int64
	Replicas, UpdatedReplicas, Ready, Available int32
	Conditions                                  []Condition
	// Revision is the number of the latest ControllerRevision, or 0 if there is none yet.
	Revision int64
	// ProgressTime is when the rollout last made progress.
	ProgressTime time.Time
	// Waiting tells the user why the Deployment can't make progress, and how to fix that. It is
	// empty if nothing blocks the Deployment.
	Waiting string
}

// Event records something that happened to an object.
type Event struct {
	Meta
	// Type is Normal or Warning.
	Type            string
	Reason, Message string
	Involved        ObjectRef
	// Count is the number of occurrences, at least 1.
	Count     int32
	FirstTime time.Time
	LastTime  time.Time
	// Source is the reporting component, "agent" or "coordinator".
	Source string
	// Node is the node on which the event occurred.
	Node string
}

// The event types.
const (
	EventNormal  = "Normal"
	EventWarning = "Warning"
)

// ObjectRef identifies an object. FieldPath optionally selects a part of it, such as
// spec.containers{web}.
type ObjectRef struct {
	Kind, Namespace, Name, UID string
	FieldPath                  string
}
