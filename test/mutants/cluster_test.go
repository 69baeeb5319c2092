package mutants

var clusterAlertMutants = []mutant{
	// A takeover restarts each wait.
	{"cluster-alerts", "coordinator/alert/facts/facts.go", `rules.NewCluster(waits)`, `rules.NewCluster(nil)`},
	// A Job that is deleted at once gets no alert.
	{"cluster-alerts", "coordinator/alert/facts/facts.go", `c.failures[job] = time.Now()`, ``},
	// Each leader repeats a gap.
	{"cluster-alerts", "coordinator/alert/facts/facts.go", `alerts[rules.GapKey(gap)] != nil`, `false`},
	// A hanging diagnosis blocks an alert.
	{"cluster-alerts", "coordinator/alert/facts/facts.go", `time.Since(known.asked) >= whyTimeout`, `false`},
	// The pods of a lost node are not read.
	{"cluster-alerts", "coordinator/alert/facts/objects.go", `if maps.Equal(before, `, `if before != nil || maps.Equal(before, `},
	// Several rollouts count as flapping.
	{"cluster-alerts", "coordinator/alert/facts/objects.go", `meta.UID, meta.Generation`, `meta.UID`},
	// A drain never ends.
	{"cluster-alerts", "coordinator/alert/facts/drains.go", `!now.Before(node.DrainEndTime)`, `false`},
	// A series of takeovers loses the progress of the waits.
	{"cluster-alerts", "coordinator/alert/facts/facts.go", `interval = quickSaveInterval`, ``},
	// An orderly hand-over counts for LeaderFlapping.
	{"cluster-alerts", "coordinator/alert/facts/terms.go", `terms.EndsInOrder = written != nil`, ``},
}
