package mutants

const partitionGo = "coordinator/leader/connectivity/partition.go"

// partitionMutants must be detected by the histories in test/partition.
var partitionMutants = []mutant{
	// Gossip's signal is taken out: the leader ignores its member list, or the probes that agents
	// have missed.
	{"partition", "coordinator/leader/nodes.go", `Member: s.Member,`, `Member: "alive",`},
	{"partition", "coordinator/leader/paths.go", `t.network.tracker.Suspect(reporter, suspect)`, `_, _ = reporter, suspect`},
	// One survey is enough for the verdict.
	{"partition", partitionGo, `p.badFor >= PartitionAfter`, `true`},
	// Pods move together with the verdict.
	{"partition", partitionGo, `s.started-p.since >= MoveAfter`, `true`},
	// One answer ends the verdict.
	{"partition", partitionGo, `now-p.goodSince >= RecoverAfter`, `true`},
	// One answer erases the failures before the verdict.
	{"partition", partitionGo, ` || p.badFor > 0`, ``},
	// More than a third of the nodes lose their traffic.
	{"partition", partitionGo, `s.limitBlame(result)`, ``},
	// A witness that is away for a moment ends the verdict.
	{"partition", partitionGo, `!largest.mayBeMajority()`, `true`},
	// The leader's node is no witness among three machines.
	{"partition", "coordinator/leader/connectivity/connectivity.go", `t.liveLocal.len() == 1`, `false`},
	// A node that was never reached is never surveyed.
	{"partition", "coordinator/leader/connectivity/mesh.go", `m = t.largest`, ``},
	// A broken pod network counts only together with all other paths.
	{"partition", "coordinator/leader/connectivity/survey.go", `return podsMissed`, `return reached`},
	// A failure of DNS alone counts.
	{"partition", "coordinator/leader/nodes.go", `= n.Info.ForwardingFails`, `= facts.Unavailable`},
	// Pods with hostNetwork lose their traffic together with the others.
	{"partition", "coordinator/store/fleet/partition.go", `&& p.Spec.HostNetwork`, `&& false`},
	// Each leader waits again before it moves the pods.
	{"partition", partitionGo, `since: now - age`, `since: now - 0*age`},
	// Pods stop although no other node has room.
	{"partition", "coordinator/leader/stop.go", `if r.Node != "" {`, `if r.Node != "" || true {`},
	// A pod of the class stay moves.
	{"partition", "coordinator/leader/partition.go", `p.PartitionStayReason(n.Status) != "", `, ``},
	// Partitioned nodes count as witnesses of a mass loss, which they can't confirm.
	{"partition", "coordinator/failover/freeze.go", `return !s.CutOffFromNodes`, `return true`},
	// The silence of a blocked guard counts.
	{"partition", "coordinator/failover/verdict.go", ` && !s.SilenceIsVoid`, ``},
	// The firewall of a witness gives every other node a condition.
	{"partition", "coordinator/leader/connectivity/paths.go", `works && slices.Contains(s.witness.tests.unreached, path)`, `false`},
	// Witnesses are asked only by gossip, which needs UDP.
	{"partition", "coordinator/leader/polls.go", `if w.InSession {`, `if false {`},
	// Sites that have never reached each other count as one cluster.
	{"partition", "coordinator/leader/connectivity/mesh.go", `t.storedMeshes[stored.Mesh] == nil {`,
		"stored = (&spec.NodePaths{Mesh: \"one\"}); t.storedMeshes[stored.Mesh] == nil {"},
}
