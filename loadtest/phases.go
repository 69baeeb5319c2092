package loadtest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxChanging bounds the probes whose verdicts change, changeInterval is how often one does.
	maxChanging, changeInterval = 100, 100 * time.Millisecond
	// churnPerMille of the pods are replaced, and of the agents cut off, each second of churn.
	churnPerMille = 1
	// maxConcurrentReplaces is how many of them are being replaced at a time.
	maxConcurrentReplaces = 16
	// settleTimeout is how long they may take afterwards, and a fleet to be steady; settleQuiet is how long that has to last.
	settleTimeout, settleQuiet = time.Minute, 3 * time.Second
	// backgroundWindow is how long the results of others are counted.
	backgroundWindow = 3 * time.Second
)

// churnStats is what came of churn.
type churnStats struct {
	Run ingestRun
	// Offered pods to replace and Replaced ones, Cuts of agents' connections; Settled is how long after the end all pods had their
	// place.
	Offered, Replaced, Cuts int
	Settled                 time.Duration
	// RolloutPods pods of a Deployment were replaced in a rollout of RolloutTime; Lost nodes had Left pods, which were all elsewhere after MoveTime.
	// All are 0 for a given coordinator.
	RolloutPods, Lost, MovedPods int
	RolloutTime, MoveTime        time.Duration
}

// restartStats is what the agents met after the coordinator's end by force. Times are since the kill.
type restartStats struct {
	LastAck  time.Duration
	LateAcks int
}

// pickChanging chooses the first probe of some agents that stay, where that leaves others.
func (f *fleet) pickChanging() {
	f.changing = map[*simulatedAgent]spec.ProbeID{}
	for _, a := range f.agents[:len(f.agents)-f.nodesToLose()] {
		if ids, _ := a.pods.probes(); len(ids) > 1 && len(f.order) < maxChanging {
			f.changing[a] = ids[0]
			f.order = append(f.order, a)
		}
	}
}

// toggleVerdicts changes one verdict after the other, and back when it is their turn again, until ctx ends; not while quiet. One of which the
// watcher was not told yet is left as it is: the next change would hide how long that took.
func (f *fleet) toggleVerdicts(ctx context.Context) error {
	failing := map[*simulatedAgent]bool{}
	for n := 0; len(f.order) > 0 && sleep(ctx, changeInterval); n++ {
		a := f.order[n%len(f.order)]
		if f.changesStopped.Load() || f.watcher.pending(f.changing[a]) {
			continue
		}
		verdict := spec.ResultFailure
		if failing[a] {
			verdict = spec.ResultSuccess
		}
		failing[a] = !failing[a]
		f.watcher.change(a, f.changing[a], verdict)
	}
	return nil
}

// stopChanges ends the changes, with all verdicts success, and waits until all have been told.
func (f *fleet) stopChanges(ctx context.Context) error {
	f.changesStopped.Store(true)
	if !sleep(ctx, 2*changeInterval) {
		return ctx.Err()
	}
	for _, a := range f.order {
		f.watcher.change(a, f.changing[a], spec.ResultSuccess)
	}
	if !sleep(ctx, 2*time.Second) {
		return ctx.Err()
	}
	return nil
}

// measureBackground finds out how many results a second the agents of others bring to a given coordinator: they are not the test's.
func (f *fleet) measureBackground(ctx context.Context) error {
	if f.job.External == nil {
		return nil
	}
	_, before, err := f.counters(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	if !sleep(ctx, backgroundWindow) {
		return ctx.Err()
	}
	_, after, err := f.counters(ctx)
	f.backgroundRate = float64(after-before) / time.Since(began).Seconds()
	return err
}

// counters is the store's revision, which rises with each write, and how many results of probes the coordinator has taken in.
func (f *fleet) counters(ctx context.Context) (revision, results int64, err error) {
	r, err := musterv1.NewClusterServiceClient(f.conn).GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return 0, 0, fmt.Errorf("ask the coordinator how it is: %w", err)
	}
	return r.GetRevision(), r.GetProbeResults(), nil
}

// settle waits, for settleTimeout at most, until the watch of all probes has been told what is there, and until nothing has been
// written to the store for settleQuiet: what placing the pods leaves behind is not of a steady fleet.
func (f *fleet) settle(ctx context.Context) error {
	if err := f.send(fleetMessage{Activity: "waiting for the fleet to be steady"}); err != nil {
		return err
	}
	last, quiet := int64(0), time.Now()
	for end := time.Now().Add(settleTimeout); time.Now().Before(end); {
		revision, _, err := f.counters(ctx)
		if err != nil {
			return err
		}
		if revision != last {
			last, quiet = revision, time.Now()
		}
		f.watcher.mu.Lock()
		synced := f.watcher.synced
		f.watcher.mu.Unlock()
		if synced && (f.job.External != nil || time.Since(quiet) >= settleQuiet) {
			return nil
		}
		if !sleep(ctx, sampleInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// churn replaces pods and cuts agents off while it measures, and then rolls a Deployment out and loses nodes.
func (f *fleet) churn(ctx context.Context) error {
	if err := f.send(fleetMessage{Activity: "churn"}); err != nil {
		return err
	}
	out := &churnStats{}
	all := f.job.Agents * f.job.Pods
	pods, cuts := max(1, all*churnPerMille/1000), max(1, f.job.Agents*churnPerMille/1000)
	client := musterv1.NewPodServiceClient(f.conn)
	during, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, 1)
	var replaced atomic.Int64
	go func() {
		failed <- func() error {
			// The probes that change stay, and their pods with them, wherever they are.
			kept := map[string]bool{}
			for _, id := range f.changing {
				kept[id.PodUID] = true
			}
			var left atomic.Int64 // those that were not looked at yet, the last ones first
			left.Store(int64(all - f.rolloutPods()))
			next := time.Now()
			for cut := 0; ; {
				next = next.Add(time.Second)
				if !sleep(during, time.Until(next)) {
					return nil
				}
				var g errgroup.Group // it goes on when the time is over: no pod is to be left deleted and not replaced
				g.SetLimit(maxConcurrentReplaces)
				for range min(int64(pods), left.Load()) {
					fresh := all + out.Offered
					out.Offered++
					g.Go(func() error {
						for old := left.Add(-1); old >= 0; old = left.Add(-1) {
							ok, err := f.replace(ctx, client, int(old), fresh, kept)
							if err != nil {
								return err
							}
							if ok {
								replaced.Add(1)
								return nil
							}
						}
						return nil
					})
				}
				if err := g.Wait(); err != nil {
					return err
				}
				if f.job.External != nil { // its agents would hear nothing of the node, and it would be lost
					continue
				}
				for range cuts {
					f.agents[cut%(len(f.agents)-f.nodesToLose())].cut() // those that are to be lost would be
					cut++
					out.Cuts++
				}
			}
		}()
	}()
	r, err := f.measure(ctx)
	cancel()
	changed := <-failed
	out.Replaced = int(replaced.Load())
	if changed != nil && ctx.Err() == nil {
		return fmt.Errorf("replace pods: %w", changed)
	}
	if err != nil {
		return err
	}
	out.Run = *r
	ended := time.Now()
	for f.assigned() != all {
		if time.Since(ended) > settleTimeout {
			return fmt.Errorf("place the pods again after churn: %d of %d are assigned", f.assigned(), all)
		}
		if !sleep(ctx, 20*time.Millisecond) {
			return ctx.Err()
		}
	}
	out.Settled = time.Since(ended)
	if out.RolloutPods = f.rolloutPods(); out.RolloutPods > 0 {
		if err := f.send(fleetMessage{Activity: fmt.Sprintf("rolling out %d pods", out.RolloutPods)}); err != nil {
			return err
		}
		if out.RolloutTime, err = f.rollOut(ctx); err != nil {
			return err
		}
	}
	if out.Lost = f.nodesToLose(); out.Lost > 0 {
		if err := f.send(fleetMessage{Activity: fmt.Sprintf("losing %d nodes", out.Lost)}); err != nil {
			return err
		}
		if out.MovedPods, out.MoveTime, err = f.loseNodes(ctx); err != nil {
			return err
		}
	}
	return f.send(fleetMessage{Churned: out})
}

// replace deletes one pod and creates another, unless it is one of those to be kept.
func (f *fleet) replace(ctx context.Context, client musterv1.PodServiceClient, old, fresh int, kept map[string]bool) (bool, error) {
	name := fmt.Sprintf("pod-%d", old)
	got, err := client.GetPod(ctx, &musterv1.GetPodRequest{Namespace: testNamespace, Name: name})
	if err != nil || kept[got.GetPod().GetMeta().GetUid()] {
		return false, err
	}
	if _, err := client.DeletePod(ctx, &musterv1.DeletePodRequest{Namespace: testNamespace, Name: name, Grace: durationpb.New(0)}); err != nil {
		return false, err
	}
	err = f.createPod(ctx, fresh)
	return err == nil, err
}

// restart has the coordinator killed and started anew, and judges what becomes of verdicts and acknowledgements.
func (f *fleet) restart(ctx context.Context) error {
	if err := f.send(fleetMessage{Activity: "killing the coordinator"}); err != nil {
		return err
	}
	if err := f.stopChanges(ctx); err != nil {
		return err
	}
	for _, a := range f.agents {
		a.lease.markRestart()
	}
	f.unwatch()
	killed := time.Now()
	if err := f.send(fleetMessage{Kill: true}); err != nil {
		return err
	}
	var line []byte
	select {
	case <-ctx.Done():
		return ctx.Err()
	case line = <-f.updates:
	}
	var next fleetUpdate
	if err := json.Unmarshal(line, &next); err != nil {
		return fmt.Errorf("hear of the new coordinator: %w", err)
	}
	f.job.CoordinatorPID = next.CoordinatorPID
	// What goes wrong when leases expire or a second period has passed is to show; what is late then is waited for, to be told.
	minWait := max(2*f.job.Period, f.job.LeaseTTL+time.Second)
	maxWait := minWait + settleTimeout
	first := make([]time.Time, len(f.agents))
	for seen := false; ; {
		select {
		case <-f.updates: // fleetUpdate.Seen
			seen = true
		default:
		}
		for i, a := range f.agents {
			first[i] = a.lease.firstAck()
		}
		if since := time.Since(killed); since > maxWait || since > minWait && seen && !slices.ContainsFunc(first, time.Time.IsZero) {
			break
		}
		if _, err := f.sampleFor(ctx, sampleInterval, false); err != nil {
			return err
		}
	}
	last, late := ackStats(first, killed, f.job.LeaseTTL)
	if err := f.send(fleetMessage{Restarted: &restartStats{last, late}}); err != nil {
		return err
	}
	<-ctx.Done() // the nodes are there for as long as somebody watches them
	return nil
}

// ackStats is when the last of the agents had its first acknowledgement after killed, and how many had none or one that
// came later than limit.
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
