// Package restartlimit limits how many pods of one Deployment are restarted because of liveness failures. If most pods fail
// together, the cause is usually a shared dependency, and restarts would make the outage worse. The package does no I/O. Package
// restarts connects it to the store and the agents, and agent/pod enforces the result.
//
// Of N pods, at most Max = N × share / 100 (rounded down) may be restarted within one window. The Limiter hands out that many
// permits in advance, so a normal restart needs no round trip. A pod is:
//
//   - allowed, if it has a permit. Its agent restarts it immediately, as often as needed.
//   - deferred, if its liveness probe fails and it has no permit. It keeps running and is still probed.
//   - failing, if it is deferred, was restarted within the window, or has not passed liveness since its restart.
//   - counted against Max, if its agent may still have a permit, it is failing after a restart, or its agent has not reported yet.
//
// While at most Max pods are failing, permits move from healthy pods to deferred ones. A permit is reused only after its agent
// has confirmed the revocation.
//
// If more than Max pods are failing, the Limiter revokes all permits. It starts to release deferred pods when at most Max have
// been failing for a whole window, when a user resumes restarts, or after ReleaseAfter. It releases one pod at a time, and waits
// until that pod is live or a window has passed. Limiting ends when no pod is deferred and at most Max are failing.
//
// The limit holds even if messages are late or sessions break. Only a user's resume and ReleaseAfter can exceed it.
package restartlimit
