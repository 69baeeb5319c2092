package mutants

// deadlineMutants show only if a state begins a second time, or is interrupted.
var deadlineMutants = []mutant{
	// A check that is created again stays deleted, so its months are pruned.
	{"reports", "coordinator/uptime/report/archive.go", ` && e.DeleteTime.IsZero()`, ``},
	// The second acknowledgement of an alert sends no message.
	{"silences", "coordinator/alert/withhold.go", `a.UID != earlier.UID`, `earlier.UID == ""`},
	// A new alert inherits the acknowledgement of the previous one.
	{"silences", "coordinator/alert/withhold.go", `r.Silenced = silenced{}`, ``},
	// The time without results counts towards the verdict Partitioned.
	{"connectivity", partitionGo, ` && s.started-p.lastConfirmed <= maxEvidenceGap`, ``},
	// The second split is named without a wait.
	{"connectivity", partitionGo, `if !t.splits.has(m) {`, `if m.split.since == 0 {`},
	// The second loss of a Node gets no Event about its wait.
	{"operator", "integrations/operator/failover/notes.go", `write.Step == plan.RemoveTaint`, `false`},
}
