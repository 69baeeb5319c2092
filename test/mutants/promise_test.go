package mutants

// The random histories of package promise must detect each of these ways to stay silent, or to send
// too much.
var promiseMutants = []mutant{
	// Each recovery of a flapping target restarts the wait.
	{"promise", "coordinator/alert/rules/badtime.go", `return badTime{target.Spells(bad, horizon, until), window, horizon}`,
		`spells := target.Spells(bad, horizon, until); return badTime{spells[:min(1, len(spells))], window, horizon}`},
	// Each recovery of a flapping target ends its alert.
	{"promise", "coordinator/alert/rules/target.go", `if overdue < 0 &&`, `if good < 0 &&`},
	// Short spells never add up.
	{"promise", "coordinator/alert/rules/badtime.go", `limit + time.Nanosecond - bad`, `1000*limit - bad`},
	// Each new leader starts the waits of the verdicts again.
	{"promise", "coordinator/checks/verdict/target.go", `target.resumeWaits(now)`, ``},
	// A maintenance window clears the bad time.
	{"promise", "coordinator/uptime/badtime.go", `isCurrent := i == len(l.transitions)-1`,
		`if state.Paused { return }; isCurrent := i == len(l.transitions)-1`},
	// A drain does not cover the coordinator of its machine.
	{"promise", "coordinator/alert/rules/cluster.go", `covered: named || drained}`, `covered: named || (drained && false)}`},
	// A step of the clock is a time without a leader.
	{"promise", "coordinator/checks/checks.go", `c.noteGapLocked(reading.Steady())`, `c.noteGapLocked(reading.Wall)`},
	// A failed run waits for a minute, like a server's outage.
	{"promise", "internal/model/check/check.go", `cmp.Or(c.Spec.AlertAfter, new(time.Duration))`,
		`cmp.Or(c.Spec.AlertAfter, new(time.Minute))`},
	// One outpost has a veto.
	{"promise", "coordinator/checks/verdict/decide.go", `failing != nil && passing == 1 &&`, `failing != nil && passing == 0 &&`},
	// A target that dies with its zone is only Unknown.
	{"promise", "coordinator/checks/verdict/decide.go", `case target.has((*voteState).fails):`,
		`case target.has((*voteState).fails) && (target.count((*voteState).fails) < target.quorum() || target.has((*voteState).passes)):`},
	// A failure is only Unknown if lost nodes keep the quorum high.
	{"promise", "coordinator/checks/verdict/decide.go", `case target.has((*voteState).fails):`,
		`case target.count((*voteState).fails) >= target.quorum() || target.has((*voteState).passes):`},
	// One Unknown target hides all later ones.
	{"promise", "coordinator/alert/rules/checks.go", `if decided == begins {`,
		`for other := range c.index.namings { if rule == unknownRule && c.index.names(other, rule) { decided = covered } }
		if decided == begins {`},
	// A dependency without an alert silences its dependents.
	{"promise", "coordinator/alert/rules/target.go", `c.rootCauseIsDown(target) &&`,
		`false &&`},
	// A mild alert covers a critical one.
	{"promise", "coordinator/alert/rules/cover.go", `severityRank(cause.severity) >= severityRank(own.severity)`, `true`},
	// An alert covers another for receivers that it does not reach.
	{"promise", "coordinator/alert/rules/cover.go", ` && containsAll(e.Route(cause.receivers), e.Route([]string{name}))`, ``},
	// A dependency takes an answered failure out of the report.
	{"promise", "coordinator/checks/verdict/decide.go", `!hasAnswered`, `true`},
	// A silence stops no message.
	{"promise", "coordinator/alert/queue.go", `|| r.withholds(q) {`, `{`},
	// A silence also stops the end of a sent alert.
	{"promise", "coordinator/alert/delivery/silence.go", `return !n.Begun && !n.InDoubt`, `return true`},
	// A dependency covers its dependents although a silence has withheld its alert.
	{"promise", "coordinator/alert/rules/index.go", `silences != nil && silences.Withholds(key, alert, id)`, `false`},
	// The rules miss the end of a recovery's wait.
	{"promise", "coordinator/alert/rules/target.go", `c.waitFor(target.ID, min(-overdue, past.untilSpellExpires()))`, ``},
	// The rules miss that a node is lost, or that its drain has ended.
	{"promise", "coordinator/alert/rules/agenda.go", `c.followSharedInputs()`, ``},
	// The table misses the end of a pause.
	{"promise", "coordinator/checks/verdict/schedule.go", `now, t.check.pausedUntil, `, `now, `},
	// The table misses a change of a dependency.
	{"promise", "coordinator/checks/verdict/scope.go", `t.wake(c.targets...)`, ``},
	// The times of a clock that was ahead stay in the record.
	{"promise", "coordinator/checks/verdict/evaluate.go", `target.past.Rewind(t.calendar, now)`, ``},
}
