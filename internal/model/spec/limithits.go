package spec

// These are the reasons of warning events. Each reason means that a pod has hit one of its limits,
// which docs/reference/pods.md lists.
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

// These are the reasons of warning events. Each reason means that a container does not get an
// access or a permission that it needs. The container starts anyway.
const (
	ReasonHostPathDenied = "HostPathDenied"
	ReasonClaimDenied    = "ClaimDenied"
	// ReasonImageOwnerUnmapped means that a file in the image belongs to an ID that does not exist
	// in the pod's user namespace.
	ReasonImageOwnerUnmapped = "ImageOwnerUnmapped"
	ReasonRightNotGiven      = "RightNotGiven"
)

// ReasonDataLeftBehind is the reason of a warning event about a pod that no longer has access to
// its earlier data. The event names the node and the directory in which that data remains.
const ReasonDataLeftBehind = "DataLeftBehind"

// ReasonSandboxFailed is the reason of the warning event that reports that a node can't create a
// pod's sandbox, as in Kubernetes.
const ReasonSandboxFailed = "FailedCreatePodSandBox"

// ReasonPullSecretMissing is the reason of an event about a pod whose agent lacks some of the pod's
// image pull secrets. The event names the missing Secrets.
const ReasonPullSecretMissing = "FailedToRetrieveImagePullSecret"

// IsDenial reports whether the event says that a container does not get an access or a permission,
// such as access to a host path.
func (e *Event) IsDenial() bool {
	return e.Reason == ReasonHostPathDenied || e.Reason == ReasonRightNotGiven || e.Reason == ReasonImageOwnerUnmapped ||
		e.Reason == ReasonClaimDenied
}
