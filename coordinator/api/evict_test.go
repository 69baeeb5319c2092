package api

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func percentOf(n int32) *musterv1.IntOrPercent {
	return &musterv1.IntOrPercent{Kind: &musterv1.IntOrPercent_Percent{Percent: n}}
}

func numberOf(n int32) *musterv1.IntOrPercent {
	return &musterv1.IntOrPercent{Kind: &musterv1.IntOrPercent_Value{Value: n}}
}

// budget creates a PodDisruptionBudget for the pods with the label app=web.
func (w *fixture) budget(name string, minAvailable, maxUnavailable *musterv1.IntOrPercent) *musterv1.PodDisruptionBudget {
	w.t.Helper()
	r, err := w.budgets.CreatePodDisruptionBudget(w.t.Context(),
		&musterv1.CreatePodDisruptionBudgetRequest{PodDisruptionBudget: &musterv1.PodDisruptionBudget{
			Meta: &musterv1.ObjectMeta{Name: name},
			Spec: &musterv1.PodDisruptionBudgetSpec{
				MinAvailable: minAvailable, MaxUnavailable: maxUnavailable,
				Selector: &musterv1.LabelSelector{MatchLabels: map[string]string{"app": "web"}},
			},
		}})
	if err != nil {
		w.t.Fatal(err)
	}
	return r.GetPodDisruptionBudget()
}

// running stores n ready pods, named web-0, web-1 and so on. It binds them alternately to the nodes
// n0 and n1. If bare is true, the pods have no owner. Otherwise, a Deployment owns them.
func (w *fixture) running(n int, bare bool) {
	owner := &spec.OwnerRef{Kind: "Deployment", Name: "web", UID: "d"}
	if bare {
		owner = nil
	} else {
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"},
			&spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "d"}, Spec: spec.DeploymentSpec{Replicas: int32(n)}})
	}
	for i := range n {
		name := spec.ObjectName{Namespace: "default", Name: fmt.Sprint("web-", i)}
		p := &spec.Pod{
			Meta: spec.Meta{Namespace: name.Namespace, Name: name.Name, UID: name.Name, Labels: map[string]string{"app": "web"}, Owner: owner},
			Spec: &spec.PodSpec{},
		}
		p.Spec.Containers = []spec.Container{{Name: "c"}}
		p.Spec.TerminationGrace = 30 * time.Second
		w.put(store.PodKey(name), p)
		w.put(store.BindingKey(name), &spec.Binding{UID: p.UID, Node: fmt.Sprint("n", i%2), Class: spec.Fast})
		w.ready(name.Name, true)
	}
}

func (w *fixture) ready(name string, ready bool) {
	p, _ := fleet.LookupPod(w.cache.View(), spec.ObjectName{Namespace: "default", Name: name})
	truth := spec.ConditionFalse
	if ready {
		truth = spec.ConditionTrue
	}
	w.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Status: spec.PodStatus{
		Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: truth}},
	}})
}

func (w *fixture) evict(name string) (musterv1.Eviction, error) {
	r, err := w.pods.EvictPod(w.t.Context(), &musterv1.EvictPodRequest{Name: name})
	return r.GetEviction(), err
}

func TestEvictionRespectsBudget(t *testing.T) {
	w := serve(t)
	w.running(3, false)
	w.budget("most", nil, numberOf(1))
	r, err := w.pods.EvictPod(t.Context(), &musterv1.EvictPodRequest{
		Name: "web-0", Grace: durationpb.New(3 * time.Second), ValidateOnly: true,
	})
	if err != nil || r.GetEviction() != musterv1.Eviction_EVICTION_DELETE || r.GetPod().GetMeta().GetDeleteTime() != nil {
		t.Fatalf("dry run: %v, %v", r, err)
	}
	r, err = w.pods.EvictPod(t.Context(), &musterv1.EvictPodRequest{
		Name: "web-0", Uid: "web-0", Node: "n0", Grace: durationpb.New(3 * time.Second),
	})
	if err != nil || r.GetPod().GetMeta().GetDeleteTime() == nil || r.GetPod().GetMeta().GetDeleteGrace().AsDuration() != 3*time.Second {
		t.Fatalf("evicted: %v, %v", r, err)
	}
	if done, err := w.evict("web-0"); err != nil || done != musterv1.Eviction_EVICTION_UNDER_WAY {
		t.Errorf("again: %v, %v", done, err)
	}
	_, err = w.evict("web-1")
	wantStatus(t, "second eviction", err, codes.FailedPrecondition, "DISRUPTION_BUDGET")
	const want = `cannot evict pod default/web-1: it would violate the disruption budget "most": 2 of 3 expected pods are healthy, 2 must be`
	if got := status.Convert(err).Message(); got != want {
		t.Errorf("message %q, want %q", got, want)
	}
	// Even an unready pod can be evicted only if enough other pods are healthy.
	w.ready("web-1", false)
	_, err = w.evict("web-1")
	wantStatus(t, "unready pod with too few healthy pods", err, codes.FailedPrecondition, "DISRUPTION_BUDGET")
	_, err = w.pods.EvictPod(t.Context(), &musterv1.EvictPodRequest{Name: "web-2", Node: "n7"})
	wantStatus(t, "wrong node", err, codes.Aborted, "REVISION_CONFLICT")
	_, err = w.evict("nope")
	wantStatus(t, "missing pod", err, codes.NotFound, "NOT_FOUND")
}

func TestEvictionOfAPodWithLocalDataNeedsForce(t *testing.T) {
	w := serve(t)
	w.running(1, false)
	found, _ := fleet.LookupPod(w.cache.View(), spec.ObjectName{Namespace: "default", Name: "web-0"})
	p := found.Clone()
	p.Annotations = map[string]string{spec.AnnotationFailover: "stay"}
	p.Spec.Volumes, p.Spec.Containers[0].Mounts = []spec.Volume{{Name: "v", HostPath: "/srv/db"}}, []spec.Mount{{Volume: "v", Path: "/data"}}
	w.put(store.PodKey(p.Key()), p)
	_, err := w.evict("web-0")
	wantStatus(t, "without force", err, codes.FailedPrecondition, "LOCAL_DATA")
	if _, err := w.pods.EvictPod(t.Context(), &musterv1.EvictPodRequest{Name: "web-0", Force: true}); err != nil {
		t.Errorf("with force: %v", err)
	}
}

func TestEvictionChecksEveryBudget(t *testing.T) {
	w := serve(t)
	w.running(2, false)
	w.budget("a", nil, numberOf(2))
	w.budget("b", percentOf(100), nil)
	_, err := w.evict("web-0")
	wantStatus(t, "evicted", err, codes.FailedPrecondition, "DISRUPTION_BUDGET")
	if _, err := w.budgets.DeletePodDisruptionBudget(t.Context(), &musterv1.DeletePodDisruptionBudgetRequest{Name: "b"}); err != nil {
		t.Fatal(err)
	}
	for i := range 2 {
		if _, err := w.evict(fmt.Sprint("web-", i)); err != nil {
			t.Error(err)
		}
	}
	st, _, _ := store.Get[*spec.BudgetState](w.cache.View(), store.Key{Family: store.BudgetStates, Namespace: "default", Name: "a"})
	if st == nil || st.Evictions != 2 {
		t.Errorf("state %+v, want 2 evictions", st)
	}
}

func TestEvictedBarePodMovesIfAnotherNodeFits(t *testing.T) {
	w := serve(t)
	w.running(2, true)
	w.budget("most", nil, numberOf(1))
	w.explainMove = "0/2 nodes fit: 2 cordoned"
	_, err := w.evict("web-0")
	wantStatus(t, "no node fits", err, codes.FailedPrecondition, "NO_OTHER_NODE")
	w.explainMove = ""
	if done, err := w.evict("web-0"); err != nil || done != musterv1.Eviction_EVICTION_MOVE {
		t.Fatalf("%v, %v", done, err)
	}
	p, _ := fleet.LookupPod(w.cache.View(), spec.ObjectName{Namespace: "default", Name: "web-0"})
	if p.Stop == nil || p.Deleting() {
		t.Errorf("stop %v, deleting %v; want a stop request and no deletion", p.Stop, p.Deleting())
	}
	_, err = w.evict("web-1")
	wantStatus(t, "the second pod", err, codes.FailedPrecondition, "DISRUPTION_BUDGET")
	// Evicting a finished pod is an error, because the pod would run again on the new node.
	w.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Status: spec.PodStatus{Phase: spec.PhaseSucceeded}})
	w.put(store.StopKey(p.Key()), nil)
	_, err = w.evict("web-0")
	wantStatus(t, "finished", err, codes.FailedPrecondition, "FINISHED")
	w.put(store.BindingKey(p.Key()), nil)
	_, err = w.evict("web-0")
	wantStatus(t, "unbound", err, codes.FailedPrecondition, "NOT_BOUND")
}

// Four goroutines try to evict all pods at the same time.
func TestConcurrentDrainsRespectBudget(t *testing.T) {
	for _, bare := range []bool{false, true} {
		w := serve(t)
		const pods, must = 12, 7
		w.running(pods, bare)
		w.budget("least", numberOf(must), nil)
		w.budget("share", percentOf(50), nil)
		var mu sync.Mutex
		evicted := map[string]bool{}
		var drains sync.WaitGroup
		for drain := range 4 {
			drains.Go(func() {
				for i := range pods {
					name := fmt.Sprint("web-", (i+3*drain)%pods)
					done, err := w.evict(name)
					if err == nil && done != musterv1.Eviction_EVICTION_UNDER_WAY {
						mu.Lock()
						evicted[name] = true
						mu.Unlock()
					}
				}
			})
		}
		drains.Wait()
		left := 0
		for _, p := range fleettest.Pods(w.cache.View()) {
			if !p.Deleting() && p.Stop == nil {
				left++
			}
		}
		if len(evicted) != pods-must || left != must {
			t.Errorf("bare %v: %d evicted, %d left; want %d, %d", bare, len(evicted), left, pods-must, must)
		}
	}
}

// The test evicts random pods while their readiness and the state of their nodes change.
func TestNoEvictionTakesTheHealthyPodsBelowTheBudget(t *testing.T) {
	w := serve(t)
	rapid.Check(t, func(rt *rapid.T) {
		const pods = 5
		w.running(pods, rapid.Bool().Draw(rt, "bare"))
		b := &spec.PodDisruptionBudget{Meta: spec.Meta{Namespace: "default", Name: "b", UID: "b"}, Spec: spec.PodDisruptionBudgetSpec{
			Selector:           &spec.Selector{Labels: map[string]string{"app": "web"}},
			UnhealthyPodPolicy: rapid.SampledFrom([]spec.UnhealthyPodPolicy{spec.IfHealthyBudget, spec.AlwaysAllow}).Draw(rt, "policy"),
		}}
		bound := &spec.IntOrPercent{Value: rapid.Int32Range(0, 6).Draw(rt, "bound")}
		if rapid.Bool().Draw(rt, "share") {
			bound = &spec.IntOrPercent{Value: rapid.Int32Range(0, 100).Draw(rt, "percent"), Percent: true}
		}
		if rapid.Bool().Draw(rt, "least") {
			b.Spec.MinAvailable = bound
		} else {
			b.Spec.MaxUnavailable = bound
		}
		w.put(store.Budgets.Key(b.Key()), b)
		for range rapid.IntRange(1, 15).Draw(rt, "steps") {
			i := rapid.IntRange(0, pods-1).Draw(rt, "pod")
			name := fmt.Sprint("web-", i)
			switch rapid.IntRange(0, 5).Draw(rt, "step") {
			case 0:
				w.ready(name, rapid.Bool().Draw(rt, "ready"))
			case 1:
				lost := rapid.Bool().Draw(rt, "lost")
				w.put(store.Key{Family: store.NodeStatus, Name: fmt.Sprint("n", i%2)}, &spec.NodeStatus{
					Verdict: spec.VerdictUnreachable, PodsNotReady: lost,
				})
			default:
				before := budgetStatus(w.cache.View(), b)
				p, _ := fleet.LookupPod(w.cache.View(), spec.ObjectName{Namespace: "default", Name: name})
				seen := budgetPod(w.cache.View(), &p)
				done, err := w.evict(name)
				after := budgetStatus(w.cache.View(), b)
				switch {
				case err != nil && after != before:
					rt.Fatalf("the eviction failed with %v, but the status changed from %+v to %+v", err, before, after)
				case err == nil && seen.Ready && !seen.Leaving && after.CurrentHealthy < before.DesiredHealthy:
					rt.Fatalf("%v of a ready pod: %+v became %+v", done, before, after)
				case err == nil && !seen.Ready && after.CurrentHealthy != before.CurrentHealthy:
					rt.Fatalf("%v of an unready pod: %+v became %+v", done, before, after)
				}
			}
		}
		for i := range 2 {
			w.put(store.Key{Family: store.NodeStatus, Name: fmt.Sprint("n", i)}, nil)
		}
		for i := range pods {
			w.put(store.StopKey(spec.ObjectName{Namespace: "default", Name: fmt.Sprint("web-", i)}), nil)
		}
	})
}

func TestABudgetIsCreatedReadWatchedChangedAndDeleted(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	w.running(3, false)
	b := w.budget("most", nil, numberOf(1))
	if st := b.GetStatus(); b.GetMeta().GetUid() == "" || st.GetExpectedPods() != 3 || st.GetCurrentHealthy() != 3 ||
		st.GetDesiredHealthy() != 2 || st.GetDisruptionsAllowed() != 1 {
		t.Errorf("created %v", b)
	}
	p := b.GetSpec().GetUnhealthyPodEvictionPolicy()
	if p != musterv1.UnhealthyPodEvictionPolicy_UNHEALTHY_POD_EVICTION_POLICY_IF_HEALTHY_BUDGET {
		t.Errorf("policy %v", p)
	}
	stream, err := w.budgets.WatchPodDisruptionBudgets(ctx, &musterv1.WatchPodDisruptionBudgetsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	next := func() *musterv1.WatchPodDisruptionBudgetsResponse {
		t.Helper()
		m, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	if m := next(); m.GetType() != musterv1.ChangeType_CHANGE_TYPE_ADDED {
		t.Errorf("first %v", m)
	}
	next() // skip SYNCED
	w.ready("web-1", false)
	if m := next(); m.GetType() != musterv1.ChangeType_CHANGE_TYPE_MODIFIED ||
		m.GetPodDisruptionBudget().GetStatus().GetDisruptionsAllowed() != 0 {
		t.Errorf("once a pod is not ready: %v", m)
	}
	_, err = w.budgets.CreatePodDisruptionBudget(ctx,
		&musterv1.CreatePodDisruptionBudgetRequest{PodDisruptionBudget: &musterv1.PodDisruptionBudget{
			Meta: &musterv1.ObjectMeta{Name: "most"}, Spec: b.GetSpec(),
		}})
	wantStatus(t, "created again", err, codes.AlreadyExists, "ALREADY_EXISTS")
	list, err := w.budgets.ListPodDisruptionBudgets(ctx, &musterv1.ListPodDisruptionBudgetsRequest{})
	if err != nil || len(list.GetPodDisruptionBudgets()) != 1 || list.GetPodDisruptionBudgets()[0].GetStatus().GetCurrentHealthy() != 2 {
		t.Errorf("list %v, %v", list, err)
	}
	update := func() (musterv1.WriteResult, error) {
		r, err := w.budgets.UpdatePodDisruptionBudget(ctx, &musterv1.UpdatePodDisruptionBudgetRequest{PodDisruptionBudget: b, AllowMissing: true})
		return r.GetResult(), err
	}
	if r, err := update(); err != nil || r != musterv1.WriteResult_WRITE_RESULT_UNCHANGED {
		t.Errorf("identical update: %v, %v", r, err)
	}
	b.Spec.MaxUnavailable = numberOf(2)
	if r, err := update(); err != nil || r != musterv1.WriteResult_WRITE_RESULT_CONFIGURED {
		t.Errorf("changed: %v, %v", r, err)
	}
	got, err := w.budgets.GetPodDisruptionBudget(ctx, &musterv1.GetPodDisruptionBudgetRequest{Name: "most"})
	if err != nil || got.GetPodDisruptionBudget().GetMeta().GetGeneration() != 2 ||
		got.GetPodDisruptionBudget().GetStatus().GetDesiredHealthy() != 1 {
		t.Errorf("read %v, %v", got, err)
	}
	b.Spec.MinAvailable = percentOf(101)
	_, err = update()
	wantStatus(t, "both bounds", err, codes.InvalidArgument, "INVALID")
	if diff := violations(err); !slices.Equal(diff, []string{"spec", "spec.minAvailable"}) {
		t.Errorf("invalid fields %v", diff)
	}
	if _, err := w.budgets.DeletePodDisruptionBudget(ctx, &musterv1.DeletePodDisruptionBudgetRequest{Name: "most"}); err != nil {
		t.Fatal(err)
	}
	_, err = w.budgets.GetPodDisruptionBudget(ctx, &musterv1.GetPodDisruptionBudgetRequest{Name: "most"})
	wantStatus(t, "get after deletion", err, codes.NotFound, "NOT_FOUND")
}

func TestRevisionsAreListedOldestFirstAndAnApplyKeepsTheLastRestart(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	name := spec.ObjectName{Namespace: "default", Name: "web"}
	sent := func(annotations map[string]string) *musterv1.Deployment {
		return &musterv1.Deployment{Meta: &musterv1.ObjectMeta{Name: "web"}, Spec: &musterv1.DeploymentSpec{
			Selector: &musterv1.LabelSelector{MatchLabels: map[string]string{"app": "web"}},
			Template: &musterv1.PodTemplate{Labels: map[string]string{"app": "web"}, Annotations: annotations, Spec: pod("x").GetSpec()},
		}}
	}
	r, err := w.deployments.CreateDeployment(ctx, &musterv1.CreateDeploymentRequest{
		Deployment: sent(map[string]string{spec.AnnotationRestartedAt: "now"}),
	})
	if err != nil {
		t.Fatal(err)
	}
	s := r.GetDeployment().GetSpec()
	if s.GetStrategy().GetMaxSurge().GetPercent() != 25 || s.GetStrategy().GetMaxUnavailable().GetPercent() != 25 ||
		s.GetRevisionHistoryLimit() != 10 || s.GetProgressDeadline().AsDuration() != 10*time.Minute {
		t.Errorf("defaults are %v", s)
	}
	for _, n := range []int64{10, 2, 1} {
		w.put(store.Key{Family: store.DeployRevisions, Namespace: name.Namespace, Name: fmt.Sprint("web@", n)},
			&spec.ControllerRevision{Owner: r.GetDeployment().GetMeta().GetUid(), Revision: n, Hash: fmt.Sprint(n)})
	}
	w.put(store.Key{Family: store.DeployRevisions, Namespace: name.Namespace, Name: "other@1"},
		&spec.ControllerRevision{Owner: "other", Revision: 9})
	list, err := w.deployments.ListDeploymentRevisions(ctx, &musterv1.ListDeploymentRevisionsRequest{Name: "web", PageSize: 2})
	if got := list.GetRevisions(); err != nil || len(got) != 2 || got[0].GetRevision() != 1 || got[1].GetRevision() != 2 {
		t.Errorf("revisions %v, %v", got, err)
	}
	list, err = w.deployments.ListDeploymentRevisions(ctx,
		&musterv1.ListDeploymentRevisionsRequest{Name: "web", PageToken: list.GetNextPageToken()})
	if got := list.GetRevisions(); err != nil || len(got) != 1 || got[0].GetRevision() != 10 || list.GetNextPageToken() != "" {
		t.Errorf("the second page is %v, %v", list, err)
	}
	u, err := w.deployments.UpdateDeployment(ctx, &musterv1.UpdateDeploymentRequest{Deployment: sent(nil), AllowMissing: true})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_UNCHANGED {
		t.Errorf("applied again: %v, %v", u.GetResult(), err)
	}
	u, err = w.deployments.UpdateDeployment(ctx, &musterv1.UpdateDeploymentRequest{Deployment: sent(nil)})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_CONFIGURED {
		t.Errorf("update that removes the restart annotation: %v, %v", u.GetResult(), err)
	}
}
