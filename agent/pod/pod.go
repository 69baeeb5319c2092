package pod

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Desired is the desired state of a pod.
type Desired struct {
	// Pod must not be nil. Its containers must not change during a Machine's lifetime.
	Pod *spec.Pod
	// HostIP is the node's address.
	HostIP string
	// Stop requests that the pod stop permanently on this node. A deletion time on the pod has the
	// same effect.
	Stop bool
	// Blocked prevents the creation of a sandbox. It is true while an earlier instance of the pod
	// is still stopping on this node.
	Blocked bool
	// Limiter says whether a container may restart now after a liveness failure. The coordinator
	// limits such restarts per Deployment.
	Limiter Limiter
	// RunImages means that this node supports container images, not only host programs. An image
	// pull must then precede each container start.
	RunImages bool
	// Failover means that the pod has moved here from another node.
	Failover bool
	Shutdown Shutdown
}

// Shutdown is the stage of the node's shutdown. It is the zero value during normal operation.
type Shutdown struct {
	// Unready makes the pod's Ready condition false.
	Unready bool
	// MaxGrace, if positive, stops the pod and limits its grace period. Unlike with Desired.Stop,
	// the stop is not permanent: after the reboot, a new Machine resumes from the Checkpoint and
	// starts the pod again.
	MaxGrace time.Duration
}

// leaving reports whether the pod must stop permanently.
func (w *Desired) leaving() bool { return w.Stop || w.Pod.Deleting() }

func (w *Desired) stopping() bool { return w.leaving() || w.Shutdown.MaxGrace > 0 }

// Observed is the state of a pod as reported by the runtime.
type Observed struct {
	// Known is false if the other fields may be outdated. Decide then plans no actions.
	Known bool
	// Exists is set if the pod has a sandbox.
	Exists bool
	// CreatedAt is the sandbox's creation time, which also identifies it.
	CreatedAt time.Time
	// Dead means that the supervisor and all containers have exited.
	Dead bool
	// DeadReason is ReasonLeaseExpired or ReasonSupervisorDied if Dead is true.
	DeadReason string
	// Fence applies to a pod that must never run twice. It says how the pod is killed when the
	// node's lease expires: "kernel" or "best-effort".
	Fence string
	IP    string
	// OwnNetwork is true if IP is an address in the sandbox's own network namespace.
	OwnNetwork bool
	// Instances has the newest instance of each container.
	Instances []Instance
}

// Instance is one run of a container, from start to exit.
type Instance struct {
	// ID identifies the instance. It is empty if the start failed.
	ID      string `json:"ID"`
	Name    string `json:"Name"`
	Attempt int32  `json:"Attempt"`
	Running bool   `json:"Running"`
	// StartedAt and FinishedAt come from the node's wall clock.
	StartedAt  time.Time `json:"StartedAt"`
	FinishedAt time.Time `json:"FinishedAt"`
	// ExitCode is 128 + Signal if a signal killed the instance.
	ExitCode int32 `json:"ExitCode"`
	Signal   int32 `json:"Signal"`
	// Reason is the termination reason: Completed, Error, OOMKilled or one of the Reason constants.
	Reason  string `json:"Reason"`
	Message string `json:"Message"`
}

// Reasons that appear in statuses and events.
const (
	ReasonLeaseExpired   = "LeaseExpired"
	ReasonSupervisorDied = "SupervisorDied"
	// ReasonStartError means that the command could not be executed. The exit code is 128.
	ReasonStartError = "StartError"
	// ReasonEvicted means that the node has terminated the pod.
	ReasonEvicted = "Evicted"
	// ReasonDeadlineExceeded means that the pod was active for longer than its
	// activeDeadlineSeconds.
	ReasonDeadlineExceeded = "DeadlineExceeded"
	// ReasonRestartDeferred is the event reason for a restart after a liveness failure that must
	// wait for the coordinator's permission.
	ReasonRestartDeferred = "RestartDeferred"
	// ReasonNodeShutdown means that the pod is not ready because its node shuts down.
	ReasonNodeShutdown = "NodeShutdown"
	// ReasonTerminated means that a shutdown of the node has ended a pod with restartPolicy Never.
	// The kubelet uses the same reason.
	ReasonTerminated = "Terminated"
	// ReasonUnknown means that the instance has disappeared, for example in a reboot.
	ReasonUnknown = "ContainerStatusUnknown"
)

// ProbeReport is the result of a probe attempt.
type ProbeReport struct {
	Container string
	Kind      spec.ProbeKind
	// Instance is the ID of the probed instance. Reports about older instances are ignored.
	Instance string
	Outcome  spec.Outcome
	// Output is the attempt's output or error message, at most 1 KiB.
	Output string
	// Verdict is the probe's state after successThreshold and failureThreshold are applied. It is
	// ResultUnknown until the instance reaches one of these thresholds, and becomes unknown again
	// when the agent restarts.
	Verdict spec.Result
}

// ActionKind is the type of an Action. Its value appears in logs and events.
type ActionKind string

// These are the kinds of action.
const (
	// EnsureSandbox creates the sandbox.
	EnsureSandbox ActionKind = "ensure sandbox"
	// StartContainer starts a new instance of Action.Container. Action.Attempt is its restart
	// count.
	StartContainer ActionKind = "start container"
	// StopContainer stops the instance Action.ID with the grace period Action.Grace. A second
	// action for the same instance shortens the grace period.
	StopContainer ActionKind = "stop container"
	// RemoveSandbox kills any remaining processes and removes the sandbox.
	RemoveSandbox ActionKind = "remove sandbox"
	// RunPostStart runs the postStart hook of the instance Action.ID. The hook is canceled if the
	// instance exits.
	RunPostStart ActionKind = "run postStart hook"
	// PullImage makes the image of Action.Container available, according to the container's pull
	// policy. The action is canceled if Plan.CancelPulls is set.
	PullImage ActionKind = "pull image"
)

// Action is an operation for the caller to execute. The caller must pass the result to
// Machine.Done. Until then, the Machine does not plan the same action again.
type Action struct {
	// Seq is the action's sequence number. Machine.Done uses it to identify the action.
	Seq       int
	Kind      ActionKind
	Container string
	Attempt   int32
	ID        string
	Grace     time.Duration
	// PreStop, if true, runs the preStop hook before the container is stopped. The hook's duration
	// is subtracted from Grace, but the container always has at least MinGrace left to exit.
	PreStop bool
	// Urgent marks a PullImage for a pod that is recovering, for example after a failover. If the
	// registry is slow or down, an urgent pull may use the image that the node already has.
	Urgent bool
	// Why explains the action in log messages.
	Why string
}

// Failure classifies the error of an action.
type Failure uint8

const (
	// None means that the action succeeded.
	None Failure = iota
	// CannotStart means that the container's command cannot be executed. The container is treated
	// as if it had exited with an error.
	CannotStart
	// Misconfigured means that something the container needs, such as a volume, is missing or not
	// allowed. The action is retried.
	Misconfigured
	// UnusableImage means that the image has no command to run, or that the image's user is not in
	// its /etc/passwd. The action is retried.
	UnusableImage
	// Fenced means that the pod cannot start, because the node's lease has too little time left.
	// This applies only to pods that must never run twice (failover class "fenced"). The action is
	// retried shortly.
	Fenced
	// Other is any other error. The action is retried.
	Other
	// InvalidImage means that the image reference cannot be parsed.
	InvalidImage
	// ImageAbsent means that the node lacks the image and the pull policy is Never.
	ImageAbsent
	// Canceled means that an image pull was canceled because Plan.CancelPulls was set.
	Canceled
)

// Result is the result of an action.
type Result struct {
	Failure Failure
	// Text is the error message for users.
	Text string
	// Instance is the instance that StartContainer created.
	Instance Instance
	// FailureHint is optional advice from StartContainer. The user sees it only if the new instance
	// later exits with an error.
	FailureHint string
	// ImageID is set after a successful PullImage.
	ImageID string
	// HookFailed means that the preStop hook failed. The instance was stopped anyway.
	HookFailed bool
}

// Event is an event about the pod or one of its containers.
type Event struct {
	// Type is Normal or Warning.
	Type            string
	Reason, Message string
	// Container is empty for an event about the whole pod.
	Container string
}

// Probe describes a probe that the prober should run.
type Probe struct {
	Container string
	Kind      spec.ProbeKind
	// Instance, StartedAt and Running describe the container's newest instance.
	Instance  string
	StartedAt time.Time
	Running   bool
	// Started has the same meaning as in a container's status. Once it is true, the startup probe
	// stops, and liveness and readiness probes run (rule 5.2.9 of docs/reference/probes.md).
	Started bool
	// Adopted means that the instance was started before the agent restarted. The probe's verdict
	// then starts as unknown (rule 11.2 of docs/reference/probes.md).
	Adopted bool
	// ReportFirst makes the prober report the first verdict for an instance, even if it equals the
	// probe's initial state. For a liveness probe, the initial state is success.
	ReportFirst bool
	// Deferred is true if the container has failed its liveness probe, but must wait for the
	// coordinator's permission to restart. The probe keeps running during the wait.
	Deferred bool
}

// Plan is the result of Machine.Decide.
type Plan struct {
	// Actions may be executed immediately and in parallel.
	Actions []Action
	Status  spec.PodStatus
	// StatusChanged is true if Status differs from the status in the previous Plan.
	StatusChanged bool
	// Stopped means that the pod has no processes and will never start any.
	Stopped bool
	// Fenced means that the pod was killed because the node's lease expired. It starts again only
	// after the agent has reconnected and the coordinator has assigned it again.
	Fenced bool
	// CancelPulls tells the caller to cancel the pod's image pulls, because no more containers will
	// start.
	CancelPulls bool
	Events      []Event
	// Probes lists all probes that should run.
	Probes []Probe
	// Trigger lists the probes that should also run immediately, without waiting for their period.
	Trigger []Probe
	// DetailRequests asks for data that explains why containers terminate, such as their last probe
	// attempts. The caller must answer each request immediately with Machine.AddDetails.
	DetailRequests []DetailRequest
	// Recheck is the time at which Decide must be called again, even if nothing has changed. If it
	// is zero, no such call is needed.
	Recheck time.Time
}

// Checkpoint is the state that survives an agent restart. It is stored as JSON, so its JSON names
// must not change.
type Checkpoint struct {
	Status        spec.PodStatus `json:"Status"`
	Stopped       bool           `json:"Stopped"`
	Fenced        bool           `json:"Fenced"`
	FencedSandbox time.Time      `json:"FencedSandbox"`
	// Evicted is set if the node has terminated the pod permanently. It contains the message for
	// the pod's status.
	Evicted string `json:"Evicted,omitempty"`
	// EvictedReason is the pod's status reason if Evicted is set. It defaults to ReasonEvicted.
	EvictedReason string `json:"EvictedReason,omitempty"`
	// MayHaveStarted is set while a container is starting, and stays set if the result of the start
	// is unknown. With restartPolicy Never, it must be saved to disk before StartContainer runs.
	MayHaveStarted bool                           `json:"MayHaveStarted,omitempty"`
	Containers     map[string]ContainerCheckpoint `json:"Containers"`
}

// ContainerCheckpoint is the part of a Checkpoint for one container.
type ContainerCheckpoint struct {
	// Instance is the newest instance, or nil before the first start.
	Instance *Instance `json:"Instance"`
	// ImageID identifies the image that the newest instance runs from.
	ImageID string `json:"ImageID,omitempty"`
	// FailureHint is advice to show the user if the newest instance exits with an error.
	FailureHint string `json:"FailureHint,omitempty"`
	// Sandbox identifies the sandbox in which the newest instance was last seen. The value is the
	// sandbox's creation time.
	Sandbox time.Time `json:"Sandbox"`
	// Last is the termination state of the previous instance.
	Last *spec.Terminated `json:"Last"`
	// First is the container's initial restart count on this node. A pod that has moved keeps the
	// count from its previous node.
	First int32 `json:"First"`
	// PostStartDone is the ID of the instance whose postStart hook has finished.
	PostStartDone string `json:"PostStartDone,omitempty"`
	// HookFailed is true if the postStart hook failed. It applies to the instance named in
	// PostStartDone.
	HookFailed bool `json:"HookFailed,omitempty"`
	// LivenessKill is when a failed liveness probe last killed the container. It is recorded only
	// while the restart limiter is on.
	LivenessKill time.Time `json:"LivenessKill,omitzero"`
	// Recovered is true if the liveness probe has passed since it last caused the container to be
	// killed.
	Recovered bool `json:"Recovered,omitzero"`
	// MustRestart is the ID of an instance that muster has stopped, for example after a failed
	// probe. The container restarts regardless of that instance's exit code (rule 8.1).
	MustRestart string `json:"MustRestart"`
	// Reset identifies the container's last instance that had to restart because of a restart rule
	// with the action RestartAllContainers. The value is that instance's Attempt + 1, or 0 if there
	// was no such instance.
	Reset int32 `json:"Reset,omitempty"`
	// CausedReset is true if this container's exit triggered RestartAllContainers.
	CausedReset bool    `json:"CausedReset,omitempty"`
	Backoff     Backoff `json:"Backoff"`
	// Terminations records how the latest instances ended, oldest first.
	Terminations []spec.TerminationRecord `json:"Terminations,omitempty"`
	// Stop is the request to stop the newest instance, or nil.
	Stop *StopRequest `json:"Stop,omitempty"`
}
