package mutants

// The rules of test/workloads must detect each of these faults, without the help of any other test.
var workloadMutants = []mutant{
	// A DaemonSet does not count the nodes that it may have killed.
	{"workloads", "coordinator/workload/daemonset.go", `room -= len(c.failed)`, ``},
	// A new pod that has killed its node moves on to the next one.
	{"workloads", "coordinator/workload/rollout.go", `c.out.Hold = append(c.out.Hold, p.Pod)`, ``},
	// A pod counts as failed when its deletion begins.
	{"workloads", "coordinator/workload/job.go", `p.Deleting() && p.Node == ""`, `p.Deleting()`},
	// A changed schedule applies to the past.
	{"workloads", "coordinator/workload/cronjob.go", `st.SkippedUntil = c.Now.UTC()`, ``},
	// A restore repeats a run.
	{"workloads", "coordinator/workload/cronjob.go", `c.skipBefore(c.RestoreTime,`, `c.skipBefore(time.Time{},`},
	// A StatefulSet does not know the node that has a pod's hostPath.
	{"workloads", "coordinator/workload/hostpath.go", `nodes[p.Name] = p.Node`, ``},
	// Only a bare pod gets a warning about its hostPath.
	{"workloads", "internal/model/spec/validate.go", `return warnings`, `return nil`},
	// Earlier data matters only while a claim has no node.
	{"workloads", "coordinator/leader/claims/claims.go", `c.Volume == nil || c.Earlier.Node == ""`,
		`c.Volume != nil || c.Earlier.Node == ""`},
	// A run waits for an earlier Job without an event.
	{"workloads", "coordinator/workload/cronjob.go", `if job.Status.Waiting != "" {`,
		`if true { return }; if job.Status.Waiting != "" {`},
	// A CronJob names a command that does not end its wait for a lost node.
	{"workloads", "coordinator/workload/job.go", `c.waitFor(spec.EventWarning, "PodStuck", p.Stuck)`, `_ = p`},
	// A ready pod goes before an unready one.
	{"workloads", "coordinator/workload/deletionorder.go", `cmp.Compare(a.readiness, b.readiness),`, ``},
	// Old pods decide which new pod goes.
	{"workloads", "coordinator/workload/deletionorder.go", `cmp.Compare(b.replicas.current, a.replicas.current),`, ``},
	// Unready replicas count as much as ready ones.
	{"workloads", "coordinator/workload/deletionorder.go", `cmp.Compare(b.replicas.ready, a.replicas.ready),`, ``},
	// Unready replicas do not count.
	{"workloads", "coordinator/workload/deletionorder.go", `cmp.Compare(b.replicas.all, a.replicas.all),`, ``},
	// The replicas are counted once for several deletions.
	{"workloads", "coordinator/workload/deletionorder.go", `add(*c.Pod, -1)`, ``},
	// Scaling down takes any pod.
	{"workloads", "coordinator/workload/deployment.go", `fresh = r.inDeletionOrder(fresh)`, ``},
	// A rollout takes any old pod.
	{"workloads", "coordinator/workload/deployment.go", `r.inDeletionOrder(stale)`, `stale`},
	// A paused Deployment takes any pod.
	{"workloads", "coordinator/workload/deployment.go", `r.inDeletionOrder(pods)`, `pods`},
	// Placement counts terminating pods.
	{"workloads", "coordinator/placement/scheduler.go", `case b.Terminating:`, `case false:`},
	// Placement counts the pods that a rollout replaces.
	{"workloads", "coordinator/placement/replicas.go", `return p.TemplateHash()`, `return ""`},
	// Placement ignores a StatefulSet's old pods.
	{"workloads", "coordinator/placement/replicas.go", `p.Owner.Kind != spec.KindDeployment`, `p.Owner.Kind == spec.KindJob`},
	// Other templates break no tie.
	{"workloads", "coordinator/placement/replicas.go", `otherTemplates += r.pods`, ``},
}
