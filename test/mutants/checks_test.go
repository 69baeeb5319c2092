package mutants

var checkMutants = []mutant{
	// A check with a Secret shares its pool of nodes with a check that outposts may probe.
	{"verdicts", "coordinator/checks/voters/pool.go", `check.NeededVersion(), allowsOutposts(check), check.Spec.From.NodeSelector)`,
		`check.NeededVersion(), true, check.Spec.From.NodeSelector)`},
	// A new leader blames a job for the pings that only the previous one knew.
	{"push", "coordinator/checks/push/job.go", `lostPingGrace: writePause`, `lostPingGrace: 0`},
	// A short restart extends no deadline.
	{"verdicts", "coordinator/checks/records.go", ` || len(c.synced) == 0`, ``},
	// A step of the clock looks like a time without a leader.
	{"verdicts", "coordinator/checks/checks.go", `c.noteGapLocked(reading.Steady())`, `c.noteGapLocked(reading.Wall)`},
	// Restarts hide a dead job for ever.
	{"push", "coordinator/checks/push/job.go", ` || j.record.Gaps >= maxGaps`, ``},
	// The end of a stored start stays in memory.
	{"push", "coordinator/checks/push/storage.go", `runChanged := `, `runChanged := false && `},
	// The ping that meets the schedule stays in memory.
	{"push", "coordinator/checks/push/job.go", `j.meetsSchedule(stored) || `, ``},
	// A failure after a redirect is traced, although its port is unknown.
	{"paths", "coordinator/checks/paths/vote.go", ` && !attempt.Redirected`, ``},
	// A node's trace is shared by the targets of all networks.
	{"paths", "coordinator/checks/paths/tracker.go", `other.network == network && `, `(other.network == network || true) && `},
	// A record is forgotten if its write fails.
	{"verdicts", "coordinator/store/backlog/backlog.go", `range b.writes {`, `range map[K]bool{} {`},
	// An outpost that was just deleted gets a status.
	{"verdicts", "coordinator/checks/outposts.go", `[]store.Cond{{Key: info.Key, Revision: info.Revision}}`, `nil`},
	// A late report on a replaced stream overwrites the node's newer vote.
	{"verdicts", "coordinator/checks/votes.go", `if c.streams[stream.node] != stream {`, `if c.streams[stream.node] == nil {`},
	// A target keeps the votes of silent nodes for too long.
	{"verdicts", "coordinator/checks/verdict/schedule.go", `if vote.counted != nil {`, `if false {`},
	// A correction changes the uptime, but not the list of outages.
	{"verdicts", "coordinator/uptime/write.go", `p.subtractOutage(cal, end)`, ``},
	// A node becomes suspect although it agrees about most targets.
	{"verdicts", "coordinator/checks/verdict/suspect.go", `s.agreed += sign`, ``},
	// A lost node gives an alert about its pairs.
	{"alerts", "coordinator/alert/rules/cover.go", `return []reach{nodeReach}, nil`, `return nil, nil`},
	// A drain holds back only the alerts about missing votes.
	{"cover", "coordinator/alert/rules/target.go", `case c.isDrained(target):`, `case rule == unknownRule && c.isDrained(target):`},
	// A dependency does not cover a target that is Down.
	{"cover", "coordinator/alert/rules/cover.go", `case rule.isOutage() &&`, `case rule.name == ChecksUnconfirmed &&`},
	// A target gets no time to recover after its dependency.
	{"cover", "coordinator/alert/rules/cover.go", `dependency.Recovered.Add(catchUp)`, `dependency.Recovered`},
	// The pairs of a suspect node lose their only vote.
	{"verdicts", "coordinator/checks/verdict/vote.go", `v.node.Suspect() && !v.ofPair`, `v.node.Suspect()`},
	// A failure counts as the first success toward successThreshold.
	{"verdicts", "agent/checks/tally.go", `t.passed = 0`, `t.passed = 1`},

	// The end of an alert is lost if it comes while the start is being delivered.
	{"alerts", "coordinator/alert/send.go", `differs(n.source.Alert, n.Alert)`, `false`},
	// The alerts about two nodes share one record.
	{"alerts", "coordinator/alert/records.go", `key.Subject, key.Target.Node))`, `"", key.Target.Node))`},
	// An alert is stored before its verdict.
	{"alerts", "coordinator/alert/records.go", `a.deps.Flush(ctx)`, `defer a.deps.Flush(ctx)`},
	// A restored alert counts as delivered.
	{"alerts", "coordinator/alert/records.go", `s.Generation != a.deps.Generation &&`, `false &&`},
	// An alert with new labels overwrites the end of the old one.
	{"alerts", "coordinator/alert/records.go", `maps.Equal(r.Alert.Labels, state.Labels)`, `true`},
	// A stored time in the future delays the heartbeat's stop.
	{"alerts", "coordinator/alert/records.go", `d.Since = spec.Earlier(d.Since, a.now())`, ``},
	// The same refused alert is tried first each time.
	{"alerts", "coordinator/alert/send.go", `q.refusals[batch[0].Alert]++`, ``},
	// A receiver that refuses everything gets a storm of requests.
	{"alerts", "coordinator/alert/delivery/retry.go", `p.Refusals >= firstRefusals`, `p.Refusals >= maxRefusals`},
	// Retry-After is ignored.
	{"alerts", "coordinator/alert/delivery/retry.go", `max(p.Backoff, f.RetryAfter)`, `p.Backoff`},
	// The heartbeat continues while notifications wait.
	{"alerts", "coordinator/alert/health.go", `(since) >= maxWait`, `(since) >= 1000*maxWait`},

	// Each connection of an outpost has a budget of its own.
	{"outposts", "coordinator/agentapi/accounts.go", `= owner.budget`, `= rate.NewLimiter(outpostRate, outpostRate)`},
	// An outpost has any number of connections.
	{"outposts", "coordinator/agentapi/accounts.go", `owner.conns[0].abort()`, ``},
	// A deleted outpost joins again with its used token.
	{"outposts", "coordinator/trust/nodes.go", `Deleted: series, `, ``},
	// Each stream of an outpost has a rate of its own.
	{"outposts", "coordinator/checks/outposts.go", `c.streamRates[node] == nil`, `true`},
	// An outpost backdates its vote with a second report.
	{"outposts", "coordinator/checks/verdict/vote.go", `return v.since`, `return time.Time{}`},
	// Each flip of an outpost's vote triggers the other nodes.
	{"outposts", "coordinator/checks/verdict/vote.go", `spec.Later(v.triggersPaid, now).Add(period / 2)`, `now.Add(period)`},
	// The neighbors of an address from DHCPv6 are open.
	{"outposts", "agent/checks/handler/access.go", `min(p.Bits(), 64)`, `p.Bits()`},

	// The containers of a pod share one log.
	{"page", "ui/views.go", `"pod "+id+v.Container`, `"pod "+id`},
	// New details don't show until the next snapshot.
	{"page", "ui/server.go", `query.Encode(), v.Details.Time.UnixNano())`, `query.Encode())`},
	// A slow list of targets overwrites a newer event of the watch.
	{"page", "ui/mirror.go", ` && before[k] == m.targets[k]`, ``},
	// A log with long lines has no limit.
	{"page", "ui/details.go", `end[max(0, len(end)-maxLogBytes):]`, `end[0:]`},
	// The details disappear when the coordinator stops answering.
	{"page", "ui/details.go", `anySucceeded || v.current.Time.IsZero()`, `anySucceeded || !d.Time.IsZero()`},
}
