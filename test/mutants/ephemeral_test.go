package mutants

const (
	obstacleGo  = "coordinator/leader/ephemeral/ephemeral.go"
	deletionGo  = "coordinator/leader/ephemeral.go"
	leftoversGo = "coordinator/leader/leftovers.go"
)

var ephemeralMutants = []mutant{
	// A node is deleted although one condition does not hold.
	{"ephemeral", obstacleGo, `case f.Connected:`, `case false:`},
	{"ephemeral", obstacleGo, `case f.Restoring:`, `case false:`},
	{"ephemeral", obstacleGo, `case !f.Lost:`, `case false:`},
	{"ephemeral", deletionGo, `Ephemeral: n.Ephemeral()`, `Ephemeral: true`},
	{"ephemeral", deletionGo, `LeaseExpired: activity.Expired`, `LeaseExpired: true`},
	{"ephemeral", deletionGo, `t.plan.Frozen != ""`, `false`},
	{"ephemeral", deletionGo, `len(remains.Claims) > 0`, `false`},
	{"ephemeral", deletionGo, `KeepsNode); i >= 0`, `KeepsNode); i > 0`},
	{"ephemeral", deletionGo, `t.index.Awaits(old)`, `false`},
	// A node is deleted while its agent can resume its lease.
	{"ephemeral", deletionGo, `expired || n.Lease == nil`, `expired || true`},
	// A node is deleted although it has returned since the decision.
	{"ephemeral", deletionGo, `txn.If = append(txn.If, unchanged(key))`, ``},
	// The record of a valid lease is deleted, or its last renewal is forgotten.
	{"ephemeral", leftoversGo, ` && t.deps.Leases.Activity(rec.Key.Name).Expired`, ``},
	{"ephemeral", "coordinator/lease/forget.go", ` || !s.grantor.Expired(l.cfg.Now())`, ``},
	{"ephemeral", "coordinator/lease/forget.go", `l.opening[node] > 0 || `, ``},
	// The wait for an instance that may still run ends.
	{"ephemeral", leftoversGo, ` && !t.index.Awaits(old)`, ``},
	{"ephemeral", leftoversGo, `merged.DataDirID = ""`, ``},
	// A scale-in freezes failover, or raises an alert.
	{"ephemeral", "coordinator/failover/freeze.go", `s.Retiring && `, `false && `},
	{"ephemeral", "coordinator/failover/reconnect.go", `case s.Retiring:`, ``},
	{"ephemeral", "coordinator/alert/facts/drains.go", `retiring[record.Key.Name] = true`, ``},
}
