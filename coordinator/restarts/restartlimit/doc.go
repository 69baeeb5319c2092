// Package restartlimit limits how many pods of one Deployment are restarted because of liveness
// failures. If most pods fail together, the cause is usually a shared dependency, and restarts
// would make the outage worse. The package does no I/O.
// coordinator/restarts connects it to the store and the agents, and agent/pod enforces the result.
//
// At most Max pods may be restarted within one time window. Max is a percentage of the Deployment's
// pods, rounded down. The Limiter gives Max pods a permit to restart in advance, so an agent
// normally does not need to ask the coordinator. A pod is:
//
//   - allowed, if it has a permit. Its agent restarts it immediately, as often as needed.
//   - deferred, if its liveness probe fails and it has no permit. It keeps running and is still
//     probed.
//   - failing, if it is deferred, was restarted within the window, or has not passed liveness since
//     its restart.
//   - counted against Max, if its agent may still have a permit, it is failing after a restart, or
//     its agent has not reported yet.
//
// While at most Max pods are failing, the Limiter moves permits from healthy pods to deferred pods.
// The healthy pod's agent must first confirm that it has given up the permit.
//
// If more than Max pods are failing, the Limiter revokes all permits. The deferred pods then wait
// for one of these events:
//
//   - The number of failing pods stays at or below Max for a whole window.
//   - A user resumes restarts.
//   - The timeout ReleaseAfter expires.
//
// The Limiter then releases the deferred pods: it lets them restart, one at a time. It waits up to
// one window for each pod to pass its liveness probe. Limiting ends when no pod is deferred and at
// most Max pods are failing.
//
// The limit holds even if messages are late or sessions break. It can be exceeded only after a user
// resumes restarts or ReleaseAfter expires. model_test.go checks this with broken sessions, late
// messages and restarts of the coordinator.
//
// # Why it works this way
//
// In Kubernetes, a liveness probe that checks a dependency restarts every replica when that
// dependency fails (kubernetes/kubernetes#66230 and #123204). These other ways to prevent that were
// rejected:
//
//   - A quota of restarts for each agent. One pod could use up the quota of the others, and counts
//     are hard to reconcile after lost messages.
//   - Releasing all deferred restarts together. This restarted pods that would have passed their
//     next probe.
//   - No limit while the coordinator is down. Disconnected nodes could then restart everything. The
//     price of the limit is that a hung pod may wait for ReleaseAfter.
//   - Settings in the pod template. Changing them would cause a rollout.
package restartlimit
