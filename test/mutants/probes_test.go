package mutants

const (
	healthGo  = "agent/probing/health/health.go"
	machineGo = "agent/pod/machine.go"
	restartGo = "agent/pod/restart.go"
	initGo    = "agent/pod/init.go"
	statusGo  = "agent/pod/status.go"
	proberGo  = "agent/probing/prober/prober.go"
	probeGo   = "agent/probing/attempt/probe.go"
	httpGo    = "agent/probing/attempt/http.go"
	fastGo    = "agent/probing/attempt/fast.go"
	checkGo   = "internal/model/spec/validate.go"
)

var probeAndFenceMutants = []mutant{
	// Validation and defaults of probe fields.
	{"2.1", checkGo, `n := p.SuccessThreshold; kind != Readiness && n != 1 {`, `n := p.SuccessThreshold; kind == Liveness && n != 1 {`},
	{"2.2", "internal/model/spec/default.go", `cmp.Or(p.FailureThreshold, DefaultFailureThreshold)`, `cmp.Or(p.FailureThreshold, 1)`},
	{"2.3", checkGo, `} else if *g <= 0 {`, `} else if *g < 0 {`},
	{"2.4", checkGo, `if count > 1 {`, `if count > 2 {`},
	{"2.6", checkGo, "if k.Probe(kind) != nil {\n\t\t\t\terrs.Add(p", "if false {\n\t\t\t\terrs.Add(p"},
	// Probe handlers.
	{"3.1.2", probeGo, `cmp.Or(host, q.Address)`, `cmp.Or(q.Address, host)`},
	{"3.1.3", "internal/model/spec/probe.go", `if n < 1 || n > 65535 {`, `if n < 1 {`},
	{"3.1.4", fastGo, `c.complete = n == h.size+h.contentLength`, `c.complete = true`},
	{"3.2.2", probeGo, `if res.ExitCode != 0 {`, `if res.ExitCode == 1 {`},
	{"3.2.3", probeGo, `string(res.Stdout) + string(res.Stderr)`, `string(res.Stderr) + string(res.Stdout)`},
	{
		"3.2.4", probeGo, "case err != nil:\n\t\treturn errored(err)\n\t}\n\tresult",
		"case err != nil:\n\t\treturn failed(err.Error())\n\t}\n\tresult",
	},
	{"3.3.2", httpGo, `req.Header.Set("Accept", "*/*")`, `req.Header.Set("Accept", "text/html")`},
	{"3.3.3", httpGo, `InsecureSkipVerify: true}`, `InsecureSkipVerify: false}`},
	{"3.3.4", httpGo, `if a.Protocol == spec.ProtocolHTTP2 {`, `if false {`},
	{"3.3.6", httpGo, `const maxRequests = 10`, `const maxRequests = 11`},
	{"3.3.7", httpGo, `if req.URL.Hostname() != via[0].URL.Hostname() {`, `if false {`},
	{"3.3.8", fastGo, `case h.status >= 200 && h.status < 300:`, `case h.status >= 200:`},
	{"3.3.10", httpGo, `return failed(fmt.Sprintf("Get %q: the body stalled: %v", u, err))`, `return errored(err)`},
	{"3.3.10", fastGo, `c.result = failed(fmt.Sprintf("Get %q: %s%v", `, `c.result = errored(fmt.Errorf("Get %q: %s%v", `},
	{"3.3.12", "agent/probing/attempt/answer.go", `if !q.reachesPod(port) {`, `if false {`},
	{"3.4.1", fastGo, `c.result = failed(err.Error())`, `c.result = errored(err)`},
	{
		"3.5", "agent/probing/attempt/grpc.go", `result.GetStatus() == healthpb.HealthCheckResponse_SERVING:`,
		`result.GetStatus() != healthpb.HealthCheckResponse_NOT_SERVING:`,
	},
	// Retries and unknown results.
	{"4.1", proberGo, `maxAttempts = 3`, `maxAttempts = 2`},
	{"4.3", healthGo, `if r == spec.ResultUnknown || t.paused {`, `if t.paused {`},
	// Scheduling and thresholds.
	{"5.1.3", proberGo, "if w.running {\n\t\tw.again = true", "if false {\n\t\tw.again = true"},
	{"5.1.4", machineGo, ` || (!c.running() && !c.willStart(w, sc)) {`, ` {`},
	{"5.1.5", proberGo, `if r := recover(); r != nil {`, `if r := any(nil); r != nil {`},
	{"5.2.4", healthGo, `t.paused = false`, ``},
	{"5.2.5", healthGo, `if t.paused || !t.container.Running`, `if !t.container.Running`},
	{"5.2.6", healthGo, `if c.Instance != "" && !c.Running && !t.paused {`, `if false {`},
	{"5.2.8", healthGo, `now.Sub(t.container.StartedAt) >= t.delay`, `now.Sub(t.container.StartedAt) >= 0`},
	{"5.2.9", healthGo, `return t.container.Started != (t.kind == spec.Startup)`, `return true`},
	{"5.2.12", healthGo, `t.consecutive >= t.failureThreshold`, `t.consecutive+1 >= t.failureThreshold`},
	{"5.2.13", healthGo, `t.kind == spec.Liveness && r == spec.ResultFailure && !t.container.Deferred`, `false`},
	{"5.3", healthGo, "case spec.Readiness:\n\t\treturn spec.ResultFailure", "case spec.Readiness:\n\t\treturn spec.ResultSuccess"},
	{"5.3.4", machineGo, `c.waitsForHook(sc) || (w.stopping()`, `(w.stopping()`},
	{"5.4.1", healthGo, `t.last, t.consecutive = r, 0`, `t.last = r`},
	{"5.4.2", healthGo, "t.last = spec.ResultUnknown\n\t\tt.consecutive = 0", ``},
	{"5.5.1", machineGo, `if kind != spec.Readiness || !row.Started || c.ready(sc) {`, `if kind != spec.Readiness || !row.Started {`},
	{"5.6.1", proberGo, `if changed || newCause {`, `if true || newCause {`},
	// Container and pod status.
	{"7.1.1", machineGo, `case c.restored.ID == c.Instance.ID && c.restored.Started:`, `case c.restored.Started:`},
	{
		"7.2", machineGo, "case !c.running() || !c.started(sc):\n\t\treturn false\n\tcase sc.Readiness",
		"case !c.running():\n\t\treturn false\n\tcase sc.Readiness",
	},
	{"7.4", statusGo, `case c.Status != spec.ConditionTrue:`, `case false:`},
	{"7.6", statusGo, `old != nil && old.Status == status {`, `old != nil && false {`},
	{"7.7", statusGo, "c.Instance == nil {\n\t\t\treturn spec.PhasePending", "c.Instance == nil {\n\t\t\treturn spec.PhaseRunning"},
	{"7.8", statusGo, "if m.status.Phase.Final() {\n\t\treturn m.status.Phase", "if false {\n\t\treturn m.status.Phase"},
	// Kills and restarts.
	{"8.1", machineGo, `c.MustRestart = c.Instance.ID
		}
		m.stop(now, w, k.sc`, `}
		m.stop(now, w, k.sc`},
	{"8.2", machineGo, ` && (!w.Pod.Deleting() || w.Pod.DeleteGrace > 0)`, ``},
	{"8.3", restartGo, `return max(g, MinGrace)`, `return g`},
	{"8.3", restartGo, `g = *probe.TerminationGrace`, `g = max(g, *probe.TerminationGrace)`},
	{"8.3.1", machineGo, `grace(w, k.sc, 0), "Stopping container "+k.sc.Name`, `grace(w, k.sc, k.kind), "Stopping container "+k.sc.Name`},
	{"8.4", restartGo, `return exitCode != 0`, `return true`},
	{"8.4", restartGo, `if slices.Contains(r.ExitCodes, exitCode) == r.In {`, `if slices.Contains(r.ExitCodes, exitCode) {`},
	{"8.4", initGo, `c.inSandbox(s) && !c.reset()
}`, `c.inSandbox(s)
}`},
	{"8.5", restartGo, `b.Delay = min(2*b.Delay, BackoffMax)`, `b.Delay = 2 * b.Delay`},
	{"8.5", restartGo, `case b.Delay == 0 || ended.Sub(b.Stamp) > BackoffReset:`, `case b.Delay == 0:`},
	// Init containers and sidecars.
	{"9.1", initGo, `if !initialized && !c.started(sc) {`, `if false {`},
	{"9.3", machineGo, `if m.finished(w) {`, `if false {`},
	{"9.4", initGo, `c.Instance.ExitCode != 0 && !c.willStart(w, sc) {`, `sc == nil {`},
	// Pod deletion.
	{"10.1", machineGo, `(w.stopping() && kind != spec.Readiness)`, `(w.stopping() && kind == spec.Startup)`},
	{"10.4", initGo, `slices.Backward(w.Pod.Spec.AllContainers())`, `slices.All(w.Pod.Spec.AllContainers())`},
	// Agent restarts.
	{"11.2", healthGo, `if c.Instance != "" && !c.Adopted {`, `if c.Instance != "" {`},
	{"11.3", machineGo, `return c.restored.ID == c.Instance.ID && c.restored.Ready`, `return false`},
	// Events and metrics.
	{"12", machineGo, `why += ", will be restarted"`, `why += ", to be restarted"`},
	{"12.2", "internal/event/event.go", `SimilarMax    = 10`, `SimilarMax    = 11`},
	{"13", "agent/metrics.go", "if r == spec.ResultSuccess {\n\t\ts.took", "if true {\n\t\ts.took"},
	{"13", proberGo, "if result != spec.ResultUnknown {\n\t\tp.cfg.Metrics", "if true {\n\t\tp.cfg.Metrics"},
	{"13.1", "agent/metrics.go", `*at = gone.next`, ``},
	// The coordinator's fencing rules. These entries use "fence" in place of a rule number.
	{"fence", "coordinator/failover/signals.go", "\treturn GuardSilent\n", "\treturn GuardNothingLeft\n"},
	{
		"fence", "coordinator/agentapi/renew.go", "\t\trevoked, usersRevision := d.revokedUsers()",
		"\t\t_ = stream.Send(&agentv1.RenewResponse{})\n\t\trevoked, usersRevision := d.revokedUsers()",
	},
	{"fence", "coordinator/election/term.go", `s.Store.Commit(ctx, s.term.guard(txn))`, `s.Store.Commit(ctx, txn)`},
	{"fence", "coordinator/election/election.go", `t.Wait = fence.TakeoverWait`, ``},
	{"fence", "coordinator/leader/loop.go", `t.index.Update(v)`, `t.index.Update(t.deps.Cache.View())`},
	{"fence", "coordinator/leader/pods.go", `store.Txn{Then: keepOldBinding(p)}`, `store.Txn{}`},
	{"fence", "coordinator/agentapi/oldbindings.go", ` && b.DataDirID == s.incarnation.DataDirID`, ``},
	// A sealed lease counts as expired at once, as if the leader had already waited for it.
	{"fence", "internal/fence/sealer.go", `s.seen = now`, `s.seen = now - rec.Remaining`},
	{"fence", "coordinator/lease/lease.go", `s.grantor.Missing()`, ``},
	{"fence", "coordinator/backup/restore/restore.go", `w.termStart = s.RecoveryTermStart`, `w.termStart = s.Generation`},
}
