package mutants

var checkMutants = []mutant{
	// A check with a Secret shares its pool of nodes with a check that outposts may probe.
	{"verdicts", "coordinator/checks/verdict/assign.go", `check.Handler(), allowsOutposts(check), check.Spec.From.NodeSelector)`,
		`check.Handler(), true, check.Spec.From.NodeSelector)`},
	// A record is forgotten if its write fails.
	{"verdicts", "coordinator/store/backlog/backlog.go", `w.MarkLocked(key)`, `_ = key`},
	// An outpost that was just deleted gets a status.
	{"verdicts", "coordinator/checks/outposts.go", `[]store.Cond{{Key: info.Key, Revision: info.Revision}}`, `nil`},
	// A late report on a replaced stream overwrites the node's newer vote.
	{"verdicts", "coordinator/checks/votes.go", `if c.streams[stream.node] != stream {`, `if c.streams[stream.node] == nil {`},
	// A failure counts as the first success toward successThreshold.
	{"verdicts", "agent/checks/tally.go", `t.passed = 0`, `t.passed = 1`},

	// The end of an alert is lost if it comes while the start is being delivered.
	{"alerts", "coordinator/alert/receivers.go", `if receiver.pending[k] == state {`, `if state != nil {`},
	// The alerts about two nodes share one record.
	{"alerts", "coordinator/alert/records.go", `fmt.Sprintf("%q", k)`, `fmt.Sprintf("%q", key{Name: k.Name, Target: k.Target})`},
	// An alert is stored before its verdict.
	{"alerts", "coordinator/alert/records.go", `a.deps.Flush(ctx)`, `defer a.deps.Flush(ctx)`},
	// An alert takes any number of labels from its check.
	{"alerts", "coordinator/alert/rules.go", ` && len(labels) < maxLabels`, ``},
	// A new leader ends the alerts about nodes before it has any evidence.
	{"alerts", "coordinator/alert/rules.go", `starting && !k.hasTarget()`, `false`},

	// The containers of a pod share one log.
	{"page", "cmd/muster/ui/views.go", `"pod "+id+v.Container`, `"pod "+id`},
	// New details don't show until the next snapshot.
	{"page", "cmd/muster/ui/server.go", `query.Encode(), v.Details.Time.UnixNano())`, `query.Encode())`},
	// A slow list of targets overwrites a newer event of the watch.
	{"page", "cmd/muster/ui/mirror.go", ` && before[k] == m.targets[k]`, ``},
	// A log with long lines has no limit.
	{"page", "cmd/muster/ui/details.go", `end[max(0, len(end)-maxLogBytes):]`, `end[0:]`},
	// The details disappear when the coordinator stops answering.
	{"page", "cmd/muster/ui/details.go", `anySucceeded || v.current.Time.IsZero()`, `anySucceeded || !d.Time.IsZero()`},
}
