package api

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// withNode runs a test on fake time, with the Ready node n1.
func withNode(t *testing.T, name string, test func(*fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := serve(t)
			w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{})
			w.setVerdict(spec.VerdictReady)
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			running.Go(func() { _ = w.api.BeginDrains(ctx) })
			test(w)
		})
	})
}

func (w *fixture) setVerdict(verdict spec.Verdict) {
	w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: verdict, Since: time.Now()})
}

// putPod binds the pod "a" to n1. An empty owner gives a bare pod.
func (w *fixture) putPod(owner string, phase spec.Phase) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "a"}, Spec: &spec.PodSpec{}}
	if owner != "" {
		p.Owner = &spec.OwnerRef{Kind: owner, Name: "owner", UID: "owner"}
	}
	w.put(store.PodKey(p.Key()), p)
	epoch := w.put(store.BindingKey(p.Key()), &spec.Binding{UID: "a", Node: "n1"})
	w.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: "a", Epoch: epoch, Status: spec.PodStatus{Phase: phase}})
}

// movePod moves the pod "a" to n2. As in a real failover, the record of the move follows a moment
// later.
func (w *fixture) movePod(cause string) {
	w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: "a"}), &spec.Binding{UID: "a", Node: "n2"})
	time.Sleep(drainInterval - time.Millisecond)
	w.put(store.Key{Family: store.Failovers, Name: "a"}, &spec.Failover{
		Cause: cause, Pod: spec.ObjectName{Namespace: "default", Name: "a"}, PodUID: "a", From: "n1", To: "n2", Time: time.Now(),
	})
}

// setCordon writes n1 with a drain_end_time that the API must ignore.
func (w *fixture) setCordon(cordoned bool) {
	w.t.Helper()
	node := &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: "n1"}, Unschedulable: cordoned, DrainEndTime: timestamppb.New(time.Unix(1<<32, 0))}
	if _, err := w.nodes.UpdateNode(w.t.Context(), &musterv1.UpdateNodeRequest{Node: node}); err != nil {
		w.t.Fatal(err)
	}
}

// wantDrainLeft checks how long the drain of n1 still lasts, within 5 s. 0 means that it has no
// end.
func (w *fixture) wantDrainLeft(want time.Duration) {
	w.t.Helper()
	r, err := w.nodes.GetNode(w.t.Context(), &musterv1.GetNodeRequest{Name: "n1"})
	var got time.Duration
	if end := r.GetNode().GetDrainEndTime(); end != nil {
		got = time.Until(end.AsTime())
	}
	if err != nil || (got-want).Abs() > 5*time.Second {
		w.t.Errorf("the drain ends in %v, want %v; error: %v", got, want, err)
	}
}

func TestTheCordonOfAnEmptyNodeIsADrainThatNeverRenewsItself(t *testing.T) {
	for name, prepare := range map[string]func(*fixture){
		"no pod":       func(*fixture) {},
		"DaemonSet":    func(w *fixture) { w.putPod(spec.KindDaemonSet, spec.PhaseRunning) },
		"finished pod": func(w *fixture) { w.putPod(spec.KindJob, spec.PhaseFailed) },
		"outpost":      func(w *fixture) { w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{Outpost: true}) },
	} {
		withNode(t, name, func(w *fixture) {
			prepare(w)
			w.setCordon(true)
			w.wantDrainLeft(30 * time.Minute)
			time.Sleep(31 * time.Minute)
			w.setCordon(true)
			w.wantDrainLeft(-time.Minute)
			w.setCordon(false)
			time.Sleep(3 * drainInterval)
			w.wantDrainLeft(0)
		})
	}
}

func TestACordonedNodeGetsADrainOnlyIfItBecomesEmptyByPlan(t *testing.T) {
	for name, tt := range map[string]struct {
		then func(*fixture)
		want time.Duration
	}{
		"its pod stays":      {func(*fixture) {}, 0},
		"its pod is evicted": {func(w *fixture) { w.movePod("drain") }, 30 * time.Minute},
		"it is switched off after the eviction": {func(w *fixture) {
			w.movePod("drain")
			w.setVerdict(spec.VerdictLost)
		}, 30 * time.Minute},
		"its pod is evicted while another node is lost": {func(w *fixture) {
			w.movePod("drain")
			w.put(store.Key{Family: store.Failovers, Name: "b"}, &spec.Failover{Cause: "Lost", From: "n3", To: "n2", Time: time.Now()})
		}, 30 * time.Minute},
		"it shuts down with its pod": {func(w *fixture) { w.movePod("shutdown") }, 0},
		"it is lost, and its pod moves": {func(w *fixture) {
			w.setVerdict(spec.VerdictLost)
			w.movePod("Lost")
			time.Sleep(5 * time.Minute)
		}, 0},
		"it is lost, and its pod fails": {func(w *fixture) {
			w.setVerdict(spec.VerdictLost)
			w.putPod("", spec.PhaseFailed)
		}, 0},
	} {
		withNode(t, name, func(w *fixture) {
			w.putPod("", spec.PhaseRunning)
			w.setCordon(true)
			time.Sleep(time.Minute + drainInterval/2)
			w.wantDrainLeft(0)
			tt.then(w)
			time.Sleep(3 * drainInterval)
			w.wantDrainLeft(tt.want)
		})
	}
	withNode(t, "another client has drained it, and it is off", func(w *fixture) {
		w.setVerdict(spec.VerdictLost)
		w.put(store.Key{Family: store.Nodes, Name: "n1"}, &spec.Node{Meta: spec.Meta{Name: "n1"}, Unschedulable: true})
		time.Sleep(3 * drainInterval)
		w.wantDrainLeft(30 * time.Minute)
	})
}

func TestSetDrainEndReplacesTheEndOfACordonedNode(t *testing.T) {
	withNode(t, "", func(w *fixture) {
		setEnd := func(name string, d *durationpb.Duration) error {
			_, err := w.nodes.SetDrainEnd(w.t.Context(), &musterv1.SetDrainEndRequest{Name: name, Duration: d})
			return err
		}
		wantStatus(w.t, "unknown node", setEnd("n9", nil), codes.NotFound, "NOT_FOUND")
		wantStatus(w.t, "schedulable node", setEnd("n1", nil), codes.FailedPrecondition, "NOT_CORDONED")
		w.setCordon(false) // this creates the node's record
		wantStatus(w.t, "uncordoned node", setEnd("n1", nil), codes.FailedPrecondition, "NOT_CORDONED")
		w.putPod("", spec.PhaseRunning)
		w.setCordon(true)
		for _, d := range []time.Duration{0, -time.Hour, spec.MaxDrainTime + time.Second} {
			if err := setEnd("n1", durationpb.New(d)); !slices.Equal(violations(err), []string{"duration"}) {
				w.t.Errorf("%v: got %v, want an invalid duration", d, err)
			}
		}
		for _, d := range []time.Duration{4 * time.Hour, time.Minute} {
			wantStatus(w.t, d.String(), setEnd("n1", durationpb.New(d)), codes.OK, "")
			w.wantDrainLeft(d)
		}
		wantStatus(w.t, "default", setEnd("n1", nil), codes.OK, "")
		w.wantDrainLeft(30 * time.Minute)

		r, err := w.pods.GetPodDiagnosis(w.t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
		if notes := strings.Join(r.GetDiagnosis().GetNotes(), "\n"); !strings.Contains(notes, "no new alert until 2000-01-01T00:30:00Z") {
			w.t.Errorf("the diagnosis has the notes %q; error: %v", notes, err)
		}
	})
}

func TestStatusCountsARetiredNodeAndItsDaemonsAsShutdown(t *testing.T) {
	withNode(t, "lost", func(w *fixture) {
		w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{Ephemeral: true, ShuttingDown: true})
		w.setVerdict(spec.VerdictLost)
		meta := spec.Meta{Namespace: "default", Name: "a", Owner: &spec.OwnerRef{Kind: spec.KindDaemonSet}}
		w.put(store.PodKey(meta.Key()), &spec.Pod{Meta: meta, Spec: &spec.PodSpec{NodeName: "n1"}})
		got, err := w.cluster.GetStatus(w.t.Context(), &musterv1.GetStatusRequest{})
		if got.GetNodes()["Shutdown"] != 1 || got.GetPodStates()["Shutdown"] != 1 {
			w.t.Errorf("got %v, %v", got, err)
		}
	})
}

func TestRefusedDeletionNamesTheFreezeAndTheTokenOfTheGroup(t *testing.T) {
	withNode(t, "frozen", func(w *fixture) {
		w.putPod("", spec.PhaseRunning)
		w.put(store.Key{Family: store.Config, Name: "node.n1"}, store.EncodeJSON(map[string]string{"token": "id"}))
		w.frozen = "too many"
		for _, force := range []bool{false, true} {
			_, err := w.nodes.DeleteNode(w.t.Context(), &musterv1.DeleteNodeRequest{Name: "n1", Force: force})
			if err == nil || !strings.Contains(err.Error(), "muster resume") || strings.Contains(err.Error(), "whole group") != force {
				w.t.Errorf("force is %t: %v", force, err)
			}
		}
	})
}
