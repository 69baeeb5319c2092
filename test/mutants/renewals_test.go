package mutants

const (
	dispatchRenewGo = "coordinator/dispatch/renew.go"
	forwardedGo     = "coordinator/lease/forwarded.go"
	forwarderGo     = "coordinator/cluster/renewals/renewals.go"
	agentRenewGo    = "agent/session/renew.go"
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
	{"renewals", agentRenewGo, `r.acknowledged.Load().number < r.direct`, `false`},
	// The agent never renews directly.
	{"renewals", agentRenewGo, `time.Since(r.directTime) > maxForwarding`, `r.directTime.IsZero()`},
	// A slow leader drives the agents away from their followers.
	{"renewals", agentRenewGo, `r.follower != nil && leaderIsSlow`, `false && leaderIsSlow`},
	// A new pod waits for a follower.
	{"renewals", agentRenewGo, `urgent = true`, `urgent = false`},
	// The lease is not renewed between two sessions.
	{"renewals", "agent/session/session.go", `s.bridge()`, ``},
}
