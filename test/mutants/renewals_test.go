package mutants

const (
	dispatchRenewGo = "coordinator/agentapi/renew.go"
	forwardedGo     = "coordinator/lease/forwarded.go"
	forwarderGo     = "coordinator/renewals/renewals.go"
	agentRenewGo    = "agent/session/renew.go"
	leaderWaitingGo = "coordinator/agentapi/waiting.go"
	agentWaitingGo  = "agent/session/waiting.go"
)

var renewalMutants = []mutant{
	// The agent of an earlier incarnation renews the lease of its successor.
	{"renewals", dispatchRenewGo, ` || s.incarnation != hello.Incarnation`, ``},
	// A late renewal counts as a sign of life.
	{"renewals", dispatchRenewGo, `!isNew || `, `!isNew && false || `},
	// A node that reaches only a follower stays Ready.
	{"renewals", dispatchRenewGo, `<= maxDirectSilence`, `<= time.Hour`},
	// The revocation of a user waits for the next direct renewal.
	{"renewals", dispatchRenewGo, ` || usersRevision != o.usersRevision`, ``},
	// The reports of a repeated renewal count twice.
	{"renewals", dispatchRenewGo, `number > 0 && number == o.forwarded`, `false`},
	// The last renewal of a dead node resumes its lease.
	{"renewals", dispatchRenewGo, `case forwarded.GetResume():`, `case forwarded.GetResume() || d.session("node-1", 7) == nil:`},
	// A follower may drop the longer TTL of a shutdown.
	{"renewals", dispatchRenewGo, `case stopping:`, `case stopping && false:`},
	// A deleted node resumes its lease through a follower with an old cache.
	{"renewals", dispatchRenewGo, `err != nil || d.checkHello(hello, node) != nil`, `err != nil && node == "-"`},
	// The takeover never ends.
	{"renewals", forwardedGo, `now > l.takeoverEnd || `, ``},
	// A node whose session has broken resumes it through a follower.
	{"renewals", forwardedGo, ` || s.opened`, ``},
	// A late resumption revives an agent that has exited.
	{"renewals", forwardedGo, `s.seen && s.session == 0`, `false`},
	// Agents that can't reach the new leader keep it from handing over.
	{"renewals", "coordinator/lease/lease.go", ` && !s.onlyForwarded && `, ` && `},
	// One node renews the lease of another.
	{"renewals", forwarderGo, `hello.GetNode() != caller.Name`, `false`},
	// A stream outlives the revocation of its certificate.
	{"renewals", forwarderGo, `err := f.checkRevoked(caller); err != nil`, `err := f.checkRevoked(caller); false`},
	// A batch waits for a leader that has been replaced.
	{"renewals", forwarderGo, `defer context.AfterFunc(leader.Context, cancel)()`, ``},
	// The agent goes back to its follower although the leader has not answered.
	{"renewals", agentRenewGo, `last.number < r.direct`, `last.number < 0`},
	// The agent never renews directly.
	{"renewals", agentRenewGo, `time.Now().After(r.directDue)`, `r.directTime.IsZero()`},
	// A slow leader drives the agents away from their followers.
	{"renewals", agentRenewGo, `r.follower != nil && r.leaderIsSlow()`, `false`},
	// A slow leader gets each renewal twice.
	{"renewals", agentRenewGo, `if r.leaderIsSlow() {`, `if false {`},
	{"renewals", agentRenewGo, `leaderIsSilent && `, `(leaderIsSilent || true) && `},
	// A late batch puts the direct renewals of all agents in step.
	{"renewals", agentRenewGo, `r.directTime.After(r.directDue)`, `true`},
	// A new pod waits for a follower.
	{"renewals", agentRenewGo, `urgent = true`, `urgent = false`},
	// The crowd of agents delays the batches of the followers.
	{"renewals", "agent/session/session.go", `isEarly && `, `isEarly && false && `},
	// An agent takes its time although its lease is not renewed.
	{"renewals", "agent/session/follower.go", `len(f.responses) > 0`, `true`},
	{"renewals", "agent/session/follower.go", `time.After(renewEvery + followerTimeout)`, `time.After(time.Hour)`},
	{"renewals", "agent/session/follower.go", `resp.GetTtl() == nil`, `resp == nil`},
	// The lease is not renewed between two sessions.
	{"renewals", "agent/session/session.go", `s.bridge()`, ``},

	// An earlier stream overwrites the verdicts of a later one.
	{"renewals", leaderWaitingGo, `w.compared && d.waiting[w.node] != w`, `false`},
	// A waiting agent overwrites the verdicts of a session.
	{"renewals", leaderWaitingGo, ` || d.sessions[w.node] != nil`, ``},
	// A stored verdict is shown as current although the agent has another one.
	{"renewals", leaderWaitingGo, `len(receipt.GetUnknownDigests()) == 0 && `, ``},
	// The verdicts are current after the first part of a report.
	{"renewals", leaderWaitingGo, ` && !report.GetMore()`, ``},
	// The verdicts stay current after the agent has gone.
	{"renewals", leaderWaitingGo, `delete(d.waiting, w.node)`, ``},
	// The end of an earlier stream makes the verdicts of a later one stale.
	{"renewals", leaderWaitingGo, `if d.waiting[w.node] == w {`, `if true {`},
	// A change without a receipt is lost.
	{"renewals", agentWaitingGo, `w.results.putBack(w.taken)`, ``},
	// The agent never sends the states that differ.
	{"renewals", agentWaitingGo, `w.differing[w.digests[digest]] = true`, `_ = digest`},
	// The agent calls a part of its report complete.
	{"renewals", agentWaitingGo, `{More: w.more}`, `{}`},
	// The verdicts stay stale if the probe that differed has gone.
	{"renewals", agentWaitingGo, `len(w.taken) == 0 && w.reported`, `len(w.taken) == 0`},
}
