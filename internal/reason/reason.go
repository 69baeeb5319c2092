// Package reason defines the machine-readable error reasons that travel in the ErrorInfo of a gRPC
// status. Clients match on them, so they are part of the API and must not change.
package reason

import (
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"
)

// These reasons for gRPC errors are used by more than one component.
const (
	NotFound        = "NOT_FOUND"
	Internal        = "INTERNAL"
	Invalid         = "INVALID"
	NotLeader       = "NOT_LEADER"
	NodeTaken       = "NODE_NAME_TAKEN"
	NodeQuarantined = "NODE_QUARANTINED"
	LeaseSealed     = "LEASE_SEALED"
	SessionStale    = "SESSION_STALE"
	// NodeExists means that a join token was rejected because the node already exists.
	NodeExists = "NODE_EXISTS"
	// TokenFull means that nodes occupy all uses of an ephemeral token, until one is deleted.
	TokenFull = "TOKEN_FULL"
	// Revoked means that a certificate was rejected because its node was deleted, or its user was
	// revoked.
	Revoked = "CERTIFICATE_REVOKED"
	// NotRunning means that the requested pod or container is not running.
	NotRunning = "NOT_RUNNING"
	// CannotStart means that the command of an exec request could not be started.
	CannotStart = "CANNOT_START"
	// CannotConnect means that port forwarding could not connect to the pod's port.
	CannotConnect = "CANNOT_CONNECT"
	Unsupported   = "UNSUPPORTED"
	// DisruptionBudget means that a disruption budget forbids the pod's eviction.
	DisruptionBudget = "DISRUPTION_BUDGET"
	// NoOtherNode means that a pod cannot be evicted, because no other node can run it.
	NoOtherNode = "NO_OTHER_NODE"
	// Finished means that a pod cannot be evicted, because it has already finished.
	Finished = "FINISHED"
	// RunsOnce means that a pod cannot be moved, because it has already started and its
	// restartPolicy is Never.
	RunsOnce = "RUNS_ONCE"
	// ImageFailed is any error of a node's image store other than ImageNotFound and ImageInUse.
	ImageFailed   = "IMAGE_FAILED"
	ImageNotFound = "IMAGE_NOT_FOUND"
	ImageInUse    = "IMAGE_IN_USE"
)

// Domain is the value of ErrorInfo.Domain in muster's gRPC errors.
const Domain = "muster.dev"

// Of returns the reason in err's gRPC status, or "" if there is none.
func Of(err error) string {
	s, ok := status.FromError(err)
	if !ok {
		return ""
	}
	for _, d := range s.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == Domain {
			return info.GetReason()
		}
	}
	return ""
}
