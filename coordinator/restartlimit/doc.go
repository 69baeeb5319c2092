// Package restartlimit limits how many pods of one Deployment are restarted because of liveness failures. If most pods fail
// together, the cause is usually a shared dependency, and restarts would make the outage worse. The package does no I/O. Package
// restarts connects it to the store and the agents, and agent/pod enforces the result.
//
// Of N pods, at most Max = N × share / 100 (rounded down) may be restarted within one time window. The Limiter hands out Max
// restart permits in advance, so an agent normally restarts a pod without asking the coordinator. A pod is:
//
//   - allowed, if it has a permit. Its agent restarts it immediately, as often as needed.
//   - deferred, if its liveness probe fails and it has no permit. It keeps running and is still probed.
//   - failing, if it is deferred, was restarted within the window, or has not passed liveness since its restart.
//   - counted against Max, if its agent may still have a permit, it is failing after a restart, or its agent has not reported yet.
//
// While at most Max pods are failing, the Limiter moves permits from healthy pods to deferred pods. It reuses a permit only after
// the agent that had the permit has confirmed the revocation.
//
// If more than Max pods are failing, the Limiter revokes all permits. Later it releases the deferred pods, which means that it
// lets them restart. This begins when at most Max pods have been failing for a whole window, when a user resumes restarts, or
// when ReleaseAfter has passed. The Limiter releases one pod at a time. It then waits until that pod passes its liveness probe,
// or for one window. Limiting ends when no pod is deferred and at most Max pods are failing.
//
// The limit holds even if messages are late or sessions break. It can be exceeded only after a user resumes restarts or
// ReleaseAfter has passed.
package restartlimit
