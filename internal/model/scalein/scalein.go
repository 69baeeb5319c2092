// Package scalein has the words for an ephemeral node that leaves the cluster. That is routine in
// an autoscaling group, so neither servers nor clients show it as a failure.
package scalein

const (
	// Status is shown for the node, its DaemonSet pods and its targets. It is never stored.
	Status = "Shutdown"
	// Cause is shown instead of the cause of the node's verdict.
	//
	// Clients recognize a retired node by this text, so it must stay the same between versions.
	Cause = "it is ephemeral and has shut down, so it will be deleted unless a pod or a claim needs it"
	// TargetMessage is the message of a target that has nothing to observe. The page recognizes
	// such a target by this text, so it must stay the same between versions.
	TargetMessage = "its ephemeral node is gone"
)

// ReturnNote tells a user who deletes an ephemeral node how to keep its machine out.
func ReturnNote(tokenID string) string {
	return `The machine can join again until you run "muster token revoke ` + tokenID + `". ` +
		"That token serves its whole group, so new machines then need another one"
}
