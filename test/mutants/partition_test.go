package mutants

const partitionGo = "coordinator/leader/connectivity/partition.go"

// partitionMutants must be detected by the histories in test/partition.
var partitionMutants = []mutant{
	// Gossip's signal is taken out: the leader ignores its member list, or the probes that agents have missed.
	{"partition", "coordinator/leader/nodes.go", `Member: s.Member,`, `Member: "alive",`},
	{"partition", "coordinator/leader/paths.go", `t.network.tracker.Suspect(reporter, suspect)`, `_, _ = reporter, suspect`},
	// One survey is enough for the verdict.
	{"partition", partitionGo, `now-p.firstConfirmed >= PartitionAfter`, `true`},
	// Pods move together with the verdict.
	{"partition", partitionGo, `started-p.since >= MoveAfter`, `true`},
	// Each leader waits again before it moves the pods.
	{"partition", partitionGo, `since: now - age`, `since: now - 0*age`},
	// Pods stop although no other node has room.
	{"partition", "coordinator/leader/stop.go", `if r.Node != "" {`, `if r.Node != "" || true {`},
	// A pod of the class stay moves.
	{"partition", "coordinator/leader/partition.go", `p.PartitionStayReason() != "", `, ``},
	// Partitioned nodes count as witnesses of a mass loss, which they can't confirm.
	{"partition", "coordinator/leader/failover/freeze.go", `return !s.CutOffFromNodes`, `return true`},
	// The silence of a blocked guard counts.
	{"partition", "coordinator/leader/failover/verdict.go", ` && !s.SilenceIsVoid`, ``},
	// The firewall of a witness gives every other node a condition.
	{"partition", "coordinator/leader/connectivity/paths.go", `works && slices.Contains(s.witness.tests.unreached, path)`, `false`},
	// Witnesses are asked only by gossip, which needs UDP.
	{"partition", "coordinator/leader/polls.go", `if w.InSession {`, `if false {`},
	// Sites that have never reached each other count as one cluster.
	{"partition", "coordinator/leader/connectivity/mesh.go", `t.storedMeshes[stored.Mesh] == nil {`,
		"stored = (&spec.NodePaths{Mesh: \"one\"}); t.storedMeshes[stored.Mesh] == nil {"},
}
