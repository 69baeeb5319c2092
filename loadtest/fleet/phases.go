package fleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// maxChanging limits the number of probes whose verdicts the test toggles in order to measure
	// watch latency.
	maxChanging = 100
	// changeInterval is how often the test toggles one probe verdict.
	changeInterval = 100 * time.Millisecond
	// churnPerMille is how many of every 1,000 pods the test replaces each second. The test also
	// disconnects this many of every 1,000 agents.
	churnPerMille = 1
	// maxConcurrentReplaces limits how many pods are replaced in parallel.
	maxConcurrentReplaces = 16
	// settleTimeout limits the wait for the cluster to reach a steady state.
	settleTimeout = time.Minute
	// settleQuiet is the number of consecutive polls that must find no store write before the test
	// treats the cluster as steady. A fixed quiet time would be unreliable: if the machine stalls,
	// that time passes without writes although the cluster still has work to do.
	settleQuiet = 3
	// backgroundWindow is the time spent measuring an external coordinator's existing load: the
	// probe results from its real agents.
	backgroundWindow = 3 * time.Second
	// minFeedInterval and maxFeedInterval limit the interval at which the test generates probe
	// results for the agents.
	// It is normally a tenth of the probe period.
	minFeedInterval, maxFeedInterval = 50 * time.Millisecond, time.Second
	// maxRecovery limits how long the agents may take to recover after the phase that throttles the
	// coordinators' CPU. By then, every agent must have a session and a renewed lease.
	maxRecovery = time.Minute
)

// runPhases runs the warm-up and all later phases of the test.
func (f *fleet) runPhases(ctx context.Context) (err error) {
	j := f.job
	// phase runs a phase if it applies, and if all earlier ones have succeeded.
	phase := func(name string, applies bool, length time.Duration, run func(context.Context) error) {
		if applies && err == nil {
			err = f.phase(ctx, name, length, run)
		}
	}
	phase("warm-up", true, j.Warmup+f.timeToOpenSpares(), f.warmUp)
	for range j.Runs {
		phase("verdict changes", !j.IngestOnly, maxChangeWindow, f.measureChanges)
		phase("steady state", true, j.Duration, f.measureSteady)
	}
	phase("churn", !j.IngestOnly, j.Duration, f.churn)
	phase("rollout", j.restarts(), time.Duration(f.rolloutPods())*timePerObject, f.rollOut)
	phase("node loss", f.nodesToLose() > 0, j.LeaseTTL+time.Duration(f.nodesToLose()*j.Pods)*timePerObject, f.loseNodes)
	if err == nil && !j.IngestOnly {
		err = f.send(agentsMessage{Churned: &f.churned})
	}
	if !j.restarts() {
		return err
	}
	phase(throttlePhase, j.Throttle > 0, j.Throttle, func(ctx context.Context) error { return f.ask(ctx, agentsMessage{Throttle: true}) })
	phase(recoveryPhase, j.Throttle > 0, 0, f.awaitRecovery)
	phase("before the takeover", true, settleTimeout, f.prepareKill)
	phase(takeoverPhase, true, j.LeaseTTL, f.killLeader)
	phase(aftermathPhase, true, j.LeaseTTL+2*j.Period, f.awaitVerdicts)
	if err != nil {
		return err
	}
	err = f.send(agentsMessage{Restarted: f.leasesAfterKill()})
	<-ctx.Done() // keep the nodes connected until the parent process has stopped watching them
	return err
}

// prepare starts the remaining coordinators, if the test has several. It then waits until the
// cluster is steady.
func (f *fleet) prepare(ctx context.Context) error {
	for running := 1; running < f.job.Coordinators; running += followersPerStep {
		if err := f.awaitSpares(ctx, running); err != nil {
			return err
		}
		if err := f.ask(ctx, agentsMessage{AddFollowers: true}); err != nil {
			return err
		}
	}
	if err := f.settle(ctx); err != nil {
		return err
	}
	return f.measureBackground(ctx)
}

// feed generates the probe results of all agents until ctx ends.
func (f *fleet) feed(ctx context.Context, agents []*simulatedAgent) error {
	r := rand.New(rand.NewPCG(f.job.Seed, 0)) //nolint:gosec // must be reproducible
	for _, a := range agents {
		a.attempts = r.Float64() * float64(f.job.Pods*f.job.Probes)
	}
	interval := min(max(f.job.Period/10, minFeedInterval), maxFeedInterval)
	last := time.Now()
	for {
		if !wake.Sleep(ctx, interval) {
			return nil
		}
		elapsed := time.Since(last)
		last = last.Add(elapsed)
		for _, a := range agents {
			f.offered.Add(a.feed(elapsed.Seconds()/f.job.Period.Seconds(), f.changing[a]))
		}
	}
}

// warmUp takes samples for the warm-up time. It then waits until the agents have opened their spare
// connections to the other coordinators. This keeps the TLS handshakes of these connections out of
// the measurements.
func (f *fleet) warmUp(ctx context.Context) error {
	if _, err := f.sampleFor(ctx, f.job.Warmup, true); err != nil {
		return err
	}
	return f.awaitSpares(ctx, f.job.Coordinators)
}

// awaitSpares waits until each agent has a spare connection to all but one of this many
// coordinators.
// With fewer than locator.LargeFleet agents, it returns at once.
func (f *fleet) awaitSpares(ctx context.Context, coordinators int) error {
	if len(f.agents) < locator.LargeFleet {
		return nil
	}
	return f.waitFor(ctx, "agents without spare connections", func() (int, error) {
		return f.count(func(a *simulatedAgent) bool { return a.locator.Spares() < coordinators-1 }), nil
	})
}

// timeToOpenSpares returns the time in which each agent tries once to open its spare connections.
func (f *fleet) timeToOpenSpares() time.Duration {
	return time.Duration(f.job.Agents) * locator.SpareIntervalPerNode
}

// count returns the number of agents that match.
func (f *fleet) count(match func(*simulatedAgent) bool) (n int) {
	for _, a := range f.agents {
		if match(a) {
			n++
		}
	}
	return n
}

// pickChanging selects the probes whose verdicts the test will toggle, at most one per agent. It
// skips agents with only one probe, and agents that loseNodes will kill.
func (f *fleet) pickChanging() {
	f.changing = map[*simulatedAgent]spec.ProbeID{}
	for _, a := range f.agents[:len(f.agents)-f.nodesToLose()] {
		if ids := a.pods.probes(); len(ids) > 1 && len(f.order) < maxChanging {
			f.changing[a] = ids[0]
			f.order = append(f.order, a)
		}
	}
}

// toggleVerdicts switches the probes in f.changing between success and failure, one after another.
// It returns when ctx is canceled, and changes nothing while f.changesStopped is set.
//
// The test measures how long each change takes to reach an API watch. A probe is therefore skipped
// until its previous change has arrived.
func (f *fleet) toggleVerdicts(ctx context.Context) error {
	failing := map[*simulatedAgent]bool{}
	for n := 0; len(f.order) > 0; n++ {
		if !wake.Sleep(ctx, changeInterval) {
			break
		}
		a := f.order[n%len(f.order)]
		verdict := spec.ResultFailure
		if failing[a] {
			verdict = spec.ResultSuccess
		}
		f.toggling.Lock()
		if !f.changesStopped.Load() && !f.watcher.pending(f.changing[a]) {
			failing[a] = !failing[a]
			f.watcher.change(a, f.changing[a], verdict)
		}
		f.toggling.Unlock()
	}
	return nil
}

// stopChanges stops toggling probe verdicts and resets them to success. It then waits until the
// coordinator has stored them.
func (f *fleet) stopChanges(ctx context.Context) error {
	// Call renewalGap only to reset the longest gap between lease renewals. An earlier gap may have
	// caused store writes, but it does not affect the next measurement, because f.settle below
	// waits until the writes have ended.
	f.renewalGap()
	f.toggling.Lock()
	f.changesStopped.Store(true)
	f.toggling.Unlock()
	for _, a := range f.order {
		f.watcher.change(a, f.changing[a], spec.ResultSuccess)
	}
	// The status of an external cluster includes other probes and other writes, so it does not show
	// when the verdicts are stored. Wait for a fixed time instead.
	if f.job.External != nil {
		wake.Sleep(ctx, 2*time.Second)
	}
	return f.settle(ctx)
}

// renewalGap returns the longest time that any agent went without an acknowledged lease
// renewal. It covers the time since the previous call.
func (f *fleet) renewalGap() (longest time.Duration) {
	for _, a := range f.agents {
		longest = max(longest, a.lease.takeGap())
	}
	return longest
}

// maxChangeWindow limits how long measureChanges toggles probe verdicts. With one change every 100
// ms (changeInterval), this time gives 100 samples of the watch latency.
const maxChangeWindow = 10 * time.Second

// measureChanges toggles probe verdicts, and measures how long each change takes to reach an API
// watch. This can't be part of the phase "steady state". That phase requires that the coordinator
// writes nothing to the store, but each change causes a write.
func (f *fleet) measureChanges(ctx context.Context) error {
	f.changesStopped.Store(false)
	f.watcher.reset()
	if _, err := f.sampleFor(ctx, min(f.job.Duration, maxChangeWindow), true); err != nil {
		return err
	}
	f.latency = f.watcher.times()
	return f.stopChanges(ctx)
}

// measureSteady measures one run, and sends it to the parent process.
func (f *fleet) measureSteady(ctx context.Context) error {
	r, err := f.measure(ctx)
	if err != nil {
		return err
	}
	if !f.job.IngestOnly {
		r.Watcher = f.latency
		r.RenewalGap = f.renewalGap()
	}
	return f.send(agentsMessage{Run: r})
}

// measureBackground measures how many probe results per second the coordinator receives without the
// simulated load. It does nothing unless the test runs against an existing cluster.
func (f *fleet) measureBackground(ctx context.Context) error {
	if f.job.External == nil {
		return nil
	}
	_, before, err := f.counters(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	if !wake.Sleep(ctx, backgroundWindow) {
		return ctx.Err()
	}
	_, after, err := f.counters(ctx)
	f.backgroundRate = float64(after-before) / time.Since(began).Seconds()
	return err
}

// counters returns the store's revision and the number of probe results that the coordinator has
// ingested.
func (f *fleet) counters(ctx context.Context) (revision, results int64, err error) {
	r, err := f.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return 0, 0, fmt.Errorf("get the coordinator's status: %w", err)
	}
	return r.GetRevision(), r.GetProbeResults(), nil
}

// settle waits until the probe watch is synced, no probe fails and the store has no writes. This
// keeps pod placement out of the measurements. For an external coordinator, it waits only for the
// watch. After settleTimeout, it stops waiting and returns nil.
func (f *fleet) settle(ctx context.Context) error {
	f.progress("waiting for a steady state")
	last := int64(0)
	quiet := 0
	for end := time.Now().Add(settleTimeout); time.Now().Before(end); quiet++ {
		status, err := f.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
		if err != nil {
			return fmt.Errorf("get the coordinator's status: %w", err)
		}
		if status.GetRevision() != last || status.GetProbes()[spec.ResultFailure.String()] > 0 {
			last = status.GetRevision()
			quiet = 0
		}
		f.watcher.mu.Lock()
		synced := f.watcher.synced
		f.watcher.mu.Unlock()
		steady := f.job.External != nil || quiet >= settleQuiet
		if synced && steady {
			return nil
		}
		if !wake.Sleep(ctx, harness.SampleInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// churn takes one measurement while it replaces pods and cuts connections.
func (f *fleet) churn(ctx context.Context) error {
	f.changesStopped.Store(false)
	out := &f.churned
	during, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, 1)
	go func() { failed <- f.generateChurn(ctx, during, out) }()
	r, err := f.measure(ctx)
	cancel()
	if err := <-failed; err != nil && ctx.Err() == nil {
		return fmt.Errorf("replace pods: %w", err)
	}
	if err != nil {
		return err
	}
	out.Writes = r.writes()
	out.CPUCores = r.busy()
	out.RSS = r.rss()
	out.ChangeToWatcher = latencyOf([]measurement{*r})
	ended := time.Now()
	err = f.waitAssigned(ctx)
	out.Settled = msOf(time.Since(ended))
	if err == nil && out.Cuts > 0 {
		err = f.awaitRecovery(ctx)
	}
	for i := range out.Cuts {
		f.monitor.disrupted.Delete(nodeName(i))
	}
	return err
}

// generateChurn replaces pods and cuts connections once per second, and counts both in *out. It
// stops when the context "during" is canceled. API requests use ctx, so a pod that was just deleted
// still gets its replacement.
func (f *fleet) generateChurn(ctx, during context.Context, out *ChurnResult) error {
	all := f.job.Agents * f.job.Pods
	pods, cuts := max(1, all*churnPerMille/1000), max(1, f.job.Agents*churnPerMille/1000)
	// Do not cut connections in an external cluster. After a cut, the coordinator asks other nodes
	// whether they reach the disconnected node.
	// Real nodes can't reach a simulated node, so the coordinator would declare that node Lost.
	if f.job.External != nil {
		cuts = 0
	}
	kept := map[string]bool{} // pods that must not be replaced, because the test uses them to change probe verdicts
	for _, id := range f.changing {
		kept[id.PodUID] = true
	}
	var left, replaced atomic.Int64 // left is the number of original pods that have not been picked yet
	left.Store(int64(all - f.rolloutPods()))
	first := time.Now().Add(time.Second)
	for next := first; ; next = next.Add(time.Second) {
		// The first round runs even if the measurement has already ended.
		if !wake.Sleep(during, time.Until(next)) && !next.Equal(first) {
			break
		}
		var g errgroup.Group
		g.SetLimit(maxConcurrentReplaces)
		for range min(int64(pods), left.Load()) {
			fresh := all + out.Offered
			out.Offered++
			g.Go(func() error {
				for old := left.Add(-1); old >= 0; old = left.Add(-1) {
					if ok, err := f.replace(ctx, int(old), fresh, kept); err != nil {
						return err
					} else if ok {
						replaced.Add(1)
						break
					}
				}
				return nil
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		out.Replaced = int(replaced.Load())
		for range cuts {
			f.monitor.disrupted.Store(nodeName(out.Cuts%len(f.agents)), true)
			f.agents[out.Cuts%len(f.agents)].cut()
			out.Cuts++
		}
	}
	return nil
}

// replace deletes the pod with the index "old" and creates a pod with the index "fresh". If kept
// contains the old pod's UID, replace does nothing and returns false.
func (f *fleet) replace(ctx context.Context, old, fresh int, kept map[string]bool) (bool, error) {
	name := fmt.Sprintf("pod-%d", old)
	got, err := f.pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: testNamespace, Name: name})
	if err != nil || kept[got.GetPod().GetMeta().GetUid()] {
		return false, err
	}
	f.monitor.disrupted.Store(got.GetPod().GetMeta().GetUid(), true)
	if _, err := f.pods.DeletePod(ctx,
		&musterv1.DeletePodRequest{Namespace: testNamespace, Name: name, Grace: durationpb.New(0)}); err != nil {
		return false, err
	}
	err = f.createPod(ctx, fresh)
	return err == nil, err
}

func (f *fleet) markOutage() {
	for _, a := range f.agents {
		a.lease.markOutage()
	}
}

// awaitRecovery waits until each agent has a session and has renewed its lease, and all nodes are
// Ready.
func (f *fleet) awaitRecovery(ctx context.Context) error {
	f.markOutage()
	return f.waitFor(ctx, "nodes that are not back", func() (int, error) {
		away := f.count(func(a *simulatedAgent) bool {
			renewed, _ := a.lease.back()
			up, _ := a.session.Up()
			return renewed.IsZero() || !up
		})
		if away > 0 {
			return away, nil
		}
		// Ignore the error. After an error, status is nil, so no node counts as Ready and the wait
		// continues.
		status, _ := f.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
		return len(f.agents) - int(status.GetNodes()[string(spec.VerdictReady)]), nil
	})
}

func (f *fleet) prepareKill(ctx context.Context) error {
	if err := f.stopChanges(ctx); err != nil {
		return err
	}
	f.unwatch()
	return f.awaitSpares(ctx, f.job.Coordinators)
}

// killLeader kills or suspends the leader. It then waits until the next leader has renewed each
// agent's lease, and has sent each agent the full list of its pods.
func (f *fleet) killLeader(ctx context.Context) error {
	f.monitor.mu.Lock()
	f.monitor.killed = f.monitor.term
	f.monitor.mu.Unlock()
	leader := f.monitor.leader()
	pid := f.job.PIDs[leader]
	if pid == 0 {
		return fmt.Errorf("unknown leader %q", leader)
	}
	signal := syscall.SIGKILL
	if f.job.SilentLeader {
		signal = syscall.SIGSTOP
	}
	f.killed = time.Now()
	if err := syscall.Kill(pid, signal); err != nil {
		return fmt.Errorf("kill the leader: %w", err)
	}
	f.markOutage()
	err := f.ask(ctx, agentsMessage{Killed: leader})
	away := func(a *simulatedAgent) bool {
		renewed, synced := a.lease.back()
		return renewed.IsZero() || synced.IsZero()
	}
	for err == nil && f.count(away) > 0 {
		_, err = f.sampleFor(ctx, harness.SampleInterval, false)
	}
	if err != nil {
		return fmt.Errorf("wait for %d agents: %w", f.count(away), err)
	}
	return nil
}

// awaitVerdicts waits until the parent process has received all probe verdicts from the new leader,
// but for at most settleTimeout.
// The parent reports that with a message in f.updates. Failures can appear late, so awaitVerdicts
// also waits until both the lease TTL and two probe periods have passed since the leader was
// killed.
func (f *fleet) awaitVerdicts(ctx context.Context) error {
	earliest := f.killed.Add(max(2*f.job.Period, f.job.LeaseTTL+time.Second))
	latest := time.Now().Add(settleTimeout)
	for {
		now := time.Now()
		awaitsParent := len(f.updates) == 0 && now.Before(latest)
		if !now.Before(earliest) && !awaitsParent {
			return nil
		}
		if _, err := f.sampleFor(ctx, harness.SampleInterval, false); err != nil {
			return err
		}
	}
}

// leasesAfterKill summarizes how long the agents needed to reconnect after the leader was killed.
func (f *fleet) leasesAfterKill() *RestartResult {
	r := &RestartResult{RenewalGap: msOf(f.renewalGap())}
	for _, a := range f.agents {
		renewed, synced := a.lease.back()
		r.LastAck = max(r.LastAck, msOf(renewed.Sub(f.killed)))
		r.LastSync = max(r.LastSync, msOf(synced.Sub(f.killed)))
		if renewed.Sub(f.killed) > f.job.LeaseTTL {
			r.LateAcks++
		}
	}
	return r
}
