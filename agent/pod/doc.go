// Package pod is the state machine of one pod on its node. It decides when the sandbox is created
// and removed, when containers start, restart and stop, and which probes run. It also computes the
// pod's status and events.
//
// The package does no I/O. [Machine.Decide] takes the time, the desired state and the observed
// state, and returns a [Plan], which agent/runner executes. machine.go has the main logic,
// restart.go the restart policy and back-off, init.go the init containers and sidecars, and
// status.go the phase and conditions.
//
//	         containers started             all exited, none will restart
//	Pending -------------------> Running --------------------------------> Succeeded | Failed
//	                              |   ^
//	                lease expired v   | assigned by a new session
//	                              fenced
//
//	any state -- stop or deletion --> SIGTERM, SIGKILL, remove sandbox --> Stopped (final)
//
// If a container runs from an image rather than a host program, a PullImage action precedes each
// start. A failed pull has a separate back-off and does not count as a restart.
//
// Rule numbers such as 8.3.1 refer to docs/reference/probes.md.
package pod
