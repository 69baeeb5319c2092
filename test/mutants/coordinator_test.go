package mutants

const (
	workloadsGo = "coordinator/leader/workloads.go"
	tokensGo    = "coordinator/trust/tokens.go"
	usersGo     = "coordinator/trust/users.go"
)

var coordinatorMutants = []mutant{
	// The leader creates a pod although the workload's status has changed since the decision.
	{"workloads", workloadsGo, `, store.Cond{Key: w.kind.StatusKey(w.key.ObjectName()), Revision: w.status}))`, `))`},
	// A CronJob does not notice that its Job has finished.
	{"workloads", workloadsGo, `owner.dependents + w.object + w.status`, `owner.dependents+w.object`},
	// The delay after a Job's failed pods has no limit.
	{"workloads", "coordinator/workload/job.go", `min(minBackoff<<min(st.ConsecutiveFailures-1, 10), maxBackoff)`,
		`minBackoff<<min(st.ConsecutiveFailures-1, 10)`},
	// A StatefulSet forgets the template of the pods below its partition.
	{"workloads", "coordinator/workload/statefulset.go", `{ return h == c.current }`, `{ return h == c.newest }`},
	// A DaemonSet with maxSurge deletes a working pod before its successor works.
	{"workloads", "coordinator/workload/daemonset.go", `(updated(n) || `, `(n.fresh.Ready || `},

	// A pod is bound although its claim was deleted since the decision.
	{"claims", "coordinator/leader/claims.go", `txn.If = append(txn.If, store.Cond{Key: key, Revision: v.Lookup(key).Revision})`, `_ = key`},
	// One round binds two users of a shared ReadWriteOnce claim to different nodes.
	{"claims", "coordinator/leader/claims/bind.go", ` || c.sharedByOneNode()`, ``},
	// A node with another shared directory is told to delete a claim's data.
	{"claims", "coordinator/leader/claims/release.go", `n.Info.Shared.ID == volume.SharedID`, `n.Info.Shared.ID != ""`},
	// A pod's new claim hides the node of its earlier claim.
	{"claims", "coordinator/leader/claims/claims.go", `s.Node = cmp.Or(s.Node, node)`,
		`s.Node = cmp.Or(s.Node, node); defer func() { s.Node = node }()`},
	// The record of a claim's data counts as absent, so a new claim waits for the data of a deleted
	// one.
	{"claims", "coordinator/store/fleet/claim.go", `s.View.Lookup(store.VolumeKey(uid)) == nil`,
		`s.View.Lookup(store.VolumeKey(name)) == nil`},

	// A login overwrites a concurrent revocation.
	{"trust", usersGo, `t.If = append(t.If, store.Cond{Key: usersKey, Revision: table.revision})`, ``},
	// A used token admits more nodes if they have the same key.
	{"trust", tokensGo, `role, "/", node, `, `role, `},
	// A damaged record of a node is deleted, and its revoked certificates are valid again.
	{"trust", "coordinator/trust/sweep.go", `case err == nil && r.isRevocation()`, `case err != nil || r.isRevocation()`},
	// A join takes the name of a node that registers during the call.
	{"trust", "coordinator/trust/nodes.go", `t.If = append(t.If, nodeIsAbsent(j.name)...)`, ``},
	// An API token of a revoked user stays valid.
	{"trust", "coordinator/trust/apitokens.go", `case t.Series < revoked[t.Name]:`, `case false:`},
	// An API token outlives the CA that was current at its creation.
	{"trust", "coordinator/trust/apitokens.go", `oldestCA: stored.step / 2, `, ``},
	// A node may call in the name of an admin.
	{"trust", "coordinator/trust/access.go", `if p.Kind != identity.KindCoordinator {`, `if p.Kind == "" || p.Kind == identity.KindUser {`},

	// A confirmed read comes from a cache that lacks the latest writes.
	{"coordinators", "coordinator/election/term.go", `t.elector.cache.Wait(ctx, revision)`,
		`t.elector.cache.Wait(ctx, min(revision, t.Revision))`},
	// A deposed leader can still write batches.
	{"coordinators", "coordinator/election/term.go", `guarded[i] = s.term.guard(txn)`, `guarded[i] = txn`},
	// A late heartbeat of a deposed leader replaces the current leader.
	{"coordinators", "coordinator/peers/peers.go", `, l != nil && req.GetRevision() < l.revision:`, `:`},
	// The coordinator that is being removed counts for the quorum that remains.
	{"coordinators", "coordinator/peers/members.go", `f.count(slices.Delete(all, i, i+1))`, `f.count(all)`},
	// A follower repeats a write whose response is lost.
	{"coordinators", "coordinator/router/forward.go", `lost && c.repeatable()`, `lost`},
}
