package spec

// The reasons of the warning events that report that a pod has hit a limit. docs/pods.md lists the limits.
const (
	ReasonOOMKilled       = "OOMKilled"
	ReasonPIDLimitReached = "PIDLimitReached"
	ReasonLogThrottled    = "LogThrottled"
	ReasonDNSThrottled    = "DNSThrottled"
)

// IsLimitHit reports whether the event says that a pod has hit a limit.
func (e *Event) IsLimitHit() bool {
	return e.Reason == ReasonOOMKilled || e.Reason == ReasonPIDLimitReached || e.Reason == ReasonLogThrottled || e.Reason == ReasonDNSThrottled
}

// The reasons of the warning events that report that a node denies something to a container, which starts anyway.
const (
	ReasonHostPathDenied = "HostPathDenied"
	ReasonClaimDenied    = "ClaimDenied"
	// ReasonImageOwnerUnmapped means that a file of the image has an owner that the pod's user namespace lacks.
	ReasonImageOwnerUnmapped = "ImageOwnerUnmapped"
	ReasonRightNotGiven      = "RightNotGiven"
)

// ReasonDataLeftBehind is the reason of a warning event about a pod that no longer has access to its earlier data. The event names the node
// and the directory in which that data remains.
const ReasonDataLeftBehind = "DataLeftBehind"

// ReasonSandboxFailed is the reason of the warning event that reports that a node can't create a pod's sandbox, as in Kubernetes.
const ReasonSandboxFailed = "FailedCreatePodSandBox"

// ReasonPullSecretMissing is the reason of the event that names the pull secrets that an agent lacks.
const ReasonPullSecretMissing = "FailedToRetrieveImagePullSecret"

// IsDenial reports whether the event says that the node denies something to a container.
func (e *Event) IsDenial() bool {
	return e.Reason == ReasonHostPathDenied || e.Reason == ReasonRightNotGiven || e.Reason == ReasonImageOwnerUnmapped ||
		e.Reason == ReasonClaimDenied
}
