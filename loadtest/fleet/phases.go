package fleet

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// maxChanging limits the number of probes whose verdicts the test toggles in order to measure watch latency.
	maxChanging = 100
	// changeInterval is how often the test toggles one probe verdict.
	changeInterval = 100 * time.Millisecond
	// churnPerMille is how many of every 1,000 pods the test replaces each second. The test also disconnects this many of every
	// 1,000 agents.
	churnPerMille = 1
	// maxConcurrentReplaces limits how many pods are replaced in parallel.
	maxConcurrentReplaces = 16
	// settleTimeout limits the wait for the cluster to reach a steady state.
	settleTimeout = time.Minute
	// settleQuiet is how many polls in a row must find no write before the cluster counts as steady. A duration could pass in a stall.
	settleQuiet = 3
	// backgroundWindow is the time spent measuring an external coordinator's existing load: the probe results from its real agents.
	backgroundWindow = 3 * time.Second
)

// pickChanging selects the probes whose verdicts the test will toggle, at most one per agent. It skips agents with only one
// probe, and agents that loseNodes will disconnect.
func (f *fleet) pickChanging() {
	f.changing = map[*simulatedAgent]spec.ProbeID{}
	for _, a := range f.agents[:len(f.agents)-f.nodesToLose()] {
		if ids, _ := a.pods.probes(); len(ids) > 1 && len(f.order) < maxChanging {
			f.changing[a] = ids[0]
			f.order = append(f.order, a)
		}
	}
}

// toggleVerdicts switches the probes in f.changing between success and failure, one after another. It returns when ctx is
// canceled, and changes nothing while f.changesStopped is set.
//
// The test measures how long each change takes to reach an API watch. A probe is therefore skipped until its previous change has arrived.
func (f *fleet) toggleVerdicts(ctx context.Context) error {
	failing := map[*simulatedAgent]bool{}
	for n := 0; len(f.order) > 0 && wake.Sleep(ctx, changeInterval); n++ {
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

// stopChanges stops toggling probe verdicts and resets them to success. It then waits until the coordinator has stored them.
func (f *fleet) stopChanges(ctx context.Context) error {
	f.toggling.Lock()
	f.changesStopped.Store(true)
	f.toggling.Unlock()
	for _, a := range f.order {
		f.watcher.change(a, f.changing[a], spec.ResultSuccess)
	}
	if f.job.External != nil { // its status includes other probes and other writes, so it does not show when that is
		wake.Sleep(ctx, 2*time.Second)
	}
	return f.settle(ctx)
}

// renewalGap returns the longest time that an agent has been without a new acknowledged renewal, since the previous call.
func (f *fleet) renewalGap() (longest time.Duration) {
	for _, a := range f.agents {
		longest = max(longest, a.lease.takeGap())
	}
	return longest
}

// maxChangeWindow limits how long measureSteady changes verdicts. It gives 100 samples of the watch latency.
const maxChangeWindow = 10 * time.Second

// measureSteady measures the watch latency, and then the coordinator while no verdict changes. The two are separate, because the
// coordinator stores each change, and a steady cluster must write nothing.
func (f *fleet) measureSteady(ctx context.Context) (*measurement, error) {
	f.changesStopped.Store(false)
	f.watcher.reset()
	if _, err := f.sampleFor(ctx, min(f.job.Duration, maxChangeWindow), true); err != nil {
		return nil, err
	}
	latency := f.watcher.times()
	f.renewalGap() // the writes that follow an earlier gap end while the cluster settles
	if err := f.stopChanges(ctx); err != nil {
		return nil, err
	}
	r, err := f.measure(ctx)
	if err == nil {
		r.Watcher = latency
		r.RenewalGap = f.renewalGap()
	}
	return r, err
}

// measureBackground measures how many probe results per second the coordinator receives without the simulated load. It does
// nothing unless the test runs against an existing cluster.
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

// counters returns the store's revision and the number of probe results that the coordinator has ingested.
func (f *fleet) counters(ctx context.Context) (revision, results int64, err error) {
	r, err := f.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return 0, 0, fmt.Errorf("get the coordinator's status: %w", err)
	}
	return r.GetRevision(), r.GetProbeResults(), nil
}

// settle waits until the probe watch is synced, no probe fails and the store has no writes. This keeps pod placement out of the
// measurements. For an external coordinator, it waits only for the watch. After settleTimeout, it stops waiting and returns nil.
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
		if synced && (f.job.External != nil || quiet >= settleQuiet) {
			return nil
		}
		if !wake.Sleep(ctx, harness.SampleInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// churn takes one measurement while it replaces pods and cuts connections. It then rolls out the Deployment and simulates the
// loss of nodes.
func (f *fleet) churn(ctx context.Context) error {
	f.progress("churn")
	f.changesStopped.Store(false)
	out := &ChurnResult{}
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
	if err := f.waitAssigned(ctx, settleTimeout, 20*time.Millisecond); err != nil {
		return fmt.Errorf("after churn: %w", err)
	}
	out.Settled = msOf(time.Since(ended))
	out.RolloutPods = f.rolloutPods()
	if out.RolloutPods > 0 {
		f.progress("rolling out %d pods", out.RolloutPods)
		if out.RolloutTime, err = f.rollOut(ctx); err != nil {
			return err
		}
	}
	out.Lost = f.nodesToLose()
	if out.Lost > 0 {
		f.progress("losing %d nodes", out.Lost)
		if out.MovedPods, out.MoveTime, err = f.loseNodes(ctx); err != nil {
			return err
		}
	}
	return f.send(agentsMessage{Churned: out})
}

// generateChurn replaces pods and cuts connections once per second, and counts both in *out. It stops when the context "during" is
// canceled. API requests use ctx, so a pod that was just deleted still gets its replacement.
func (f *fleet) generateChurn(ctx, during context.Context, out *ChurnResult) error {
	all := f.job.Agents * f.job.Pods
	pods, cuts := max(1, all*churnPerMille/1000), max(1, f.job.Agents*churnPerMille/1000)
	// Do not cut connections in an external cluster. Its witnesses can't reach a simulated node, which would become Lost.
	if f.job.External != nil {
		cuts = 0
	}
	kept := map[string]bool{} // pods that must not be replaced, because the test uses them to change probe verdicts
	for _, id := range f.changing {
		kept[id.PodUID] = true
	}
	var left, replaced atomic.Int64 // left is the number of original pods that have not been picked yet
	left.Store(int64(all - f.rolloutPods()))
	first := time.Now().Add(time.Second) // this round happens even if the measurement ends before it
	for next := first; wake.Sleep(during, time.Until(next)) || next.Equal(first); next = next.Add(time.Second) {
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
			f.agents[out.Cuts%len(f.agents)].cut()
			out.Cuts++
		}
	}
	return nil
}

// replace deletes the pod with the index "old" and creates a pod with the index "fresh". If kept contains the old pod's UID,
// replace does nothing and returns false.
func (f *fleet) replace(ctx context.Context, old, fresh int, kept map[string]bool) (bool, error) {
	name := fmt.Sprintf("pod-%d", old)
	got, err := f.pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: testNamespace, Name: name})
	if err != nil || kept[got.GetPod().GetMeta().GetUid()] {
		return false, err
	}
	if _, err := f.pods.DeletePod(ctx,
		&musterv1.DeletePodRequest{Namespace: testNamespace, Name: name, Grace: durationpb.New(0)}); err != nil {
		return false, err
	}
	err = f.createPod(ctx, fresh)
	return err == nil, err
}

// restart asks the parent process to kill and restart the coordinator. It then measures how quickly the agents' leases are
// acknowledged again.
func (f *fleet) restart(ctx context.Context) error {
	f.renewalGap() // as in measureSteady
	if err := f.stopChanges(ctx); err != nil {
		return err
	}
	f.progress("killing the coordinator")
	for _, a := range f.agents {
		a.lease.markRestart()
	}
	f.unwatch()
	killed := time.Now()
	next, err := f.ask(ctx, agentsMessage{Kill: true})
	if err != nil {
		return err
	}
	f.job.CoordinatorPID = next.CoordinatorPID
	// Failures can appear late, so wait for at least the lease TTL and at least two probe periods. Wait longer if some agents
	// have not reconnected or some verdicts are still missing.
	minWait := max(2*f.job.Period, f.job.LeaseTTL+time.Second)
	maxWait := minWait + settleTimeout
	first := make([]time.Time, len(f.agents))
	expired := 0
	for seen := false; ; {
		select {
		case <-f.updates: // the parent process reports that the probe verdicts are correct again
			seen = true
		default:
		}
		expired = 0
		for i, a := range f.agents {
			var late bool
			first[i], late = a.lease.firstAck()
			if late {
				expired++
			}
		}
		if since := time.Since(killed); since > maxWait || since > minWait && seen && !slices.ContainsFunc(first, time.Time.IsZero) {
			break
		}
		if _, err := f.sampleFor(ctx, harness.SampleInterval, false); err != nil {
			return err
		}
	}
	last, late := ackStats(first, killed, f.job.LeaseTTL)
	leases := &RestartResult{LastAck: msOf(last), LateAcks: late, ExpiredLeases: expired, RenewalGap: msOf(f.renewalGap())}
	if err := f.send(agentsMessage{Restarted: leases}); err != nil {
		return err
	}
	<-ctx.Done() // keep the nodes connected until the parent process has stopped watching them
	return nil
}

// ackStats summarizes how long the agents waited for a lease acknowledgement after the coordinator was killed. It returns the
// longest wait, and the number of agents that got no acknowledgement within the limit.
func ackStats(first []time.Time, killed time.Time, limit time.Duration) (last time.Duration, late int) {
	for _, at := range first {
		if at.IsZero() || at.Sub(killed) > limit {
			late++
		}
		if !at.IsZero() {
			last = max(last, at.Sub(killed))
		}
	}
	return last, late
}
