package troubles

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	"github.com/musterhq/muster/internal/model/spec"
)

var web = spec.ObjectName{Namespace: "default", Name: "web"}

// fixture is a store with one pod. It counts the commits of its Table.
type fixture struct {
	store.Store
	t       *testing.T
	cache   *store.Cache
	table   *Table
	stop    func()
	epoch   int64
	commits atomic.Int32
}

func (f *fixture) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	f.commits.Add(1)
	return f.Store.Commit(ctx, txn)
}

func metaOf(uid string, owner *spec.OwnerRef) spec.Meta {
	return spec.Meta{Namespace: web.Namespace, Name: web.Name, UID: uid, Owner: owner}
}

// newFixture returns a fixture whose pod belongs to a workload with the UID "owner".
func newFixture(t *testing.T, kind string) *fixture {
	f := &fixture{Store: memory.New(), t: t}
	f.cache = store.NewCache(f.Store, slog.New(slog.DiscardHandler))
	f.spawn(f.cache.Run)
	<-f.cache.Ready()
	f.lead()
	pod := &spec.Pod{Meta: metaOf("pod", &spec.OwnerRef{Kind: kind, UID: "owner"})}
	pod.Spec = &spec.PodSpec{Containers: []spec.Container{{Name: "app"}}}
	f.put(store.PodKey(web), pod)
	f.epoch = f.put(store.BindingKey(web), &spec.Binding{UID: "pod", Node: "n1"})
	f.recover()
	return f
}

func (f *fixture) spawn(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = run(ctx) })
	f.t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

func (f *fixture) lead() {
	f.table = New(Deps{Store: f, Cache: f.cache, Clock: clock.New(clock.Runtime(), 0), Log: slog.New(slog.DiscardHandler)})
	f.stop = f.spawn(f.table.Run)
	time.Sleep(time.Second)
}

// put writes a record, and waits for a second.
func (f *fixture) put(key store.Key, value store.Value) int64 {
	revision, err := f.Store.Commit(f.t.Context(), store.Txn{Then: []store.Write{{Key: key, Value: value}}})
	if err != nil {
		f.t.Fatal(err)
	}
	time.Sleep(time.Second)
	return revision
}

func (f *fixture) deploy(uid string) {
	f.put(store.Deployments.Key(web), &spec.Deployment{Meta: metaOf(uid, nil), Spec: spec.DeploymentSpec{Replicas: 1}})
}

func (f *fixture) report(status spec.PodStatus) {
	f.put(store.StatusKey(web), &spec.ReportedStatus{UID: "pod", Epoch: f.epoch, Status: status})
}

func (f *fixture) recover() {
	f.report(spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}})
}

func (f *fixture) exit(phase spec.Phase, code int32) {
	state := spec.ContainerState{Terminated: &spec.Terminated{ExitCode: code, FinishedAt: time.Now()}}
	f.report(spec.PodStatus{Phase: phase, Containers: []spec.ContainerStatus{{Name: "app", State: state}}})
}

// record returns the record of the only workload.
func (f *fixture) record() trouble.Record {
	changes, err := f.table.Sync(f.t.Context(), map[string]*Entry{})
	entries := changes.Added
	if err != nil || len(entries) != 1 {
		f.t.Fatalf("got %+v, %v", entries, err)
	}
	return entries[0].Record
}

func TestCrashLoopIsOneTroubleWithBoundedWritesAndSteadyStateHasNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, spec.KindDeployment)
		f.deploy("owner")
		time.Sleep(time.Hour)
		if n := f.commits.Load(); n != 0 {
			t.Errorf("%d writes before any trouble", n)
		}
		for i := range 300 {
			f.exit(spec.PhaseRunning, 1)
			f.recover()
			// The record is written at whole seconds after the first exit. A report at the same
			// moment would be seen minPause late.
			if i == 0 {
				time.Sleep(time.Second / 2)
			}
		}
		time.Sleep(writeInterval)
		if n := f.commits.Swap(0); n > writeBurst+61 {
			t.Errorf("%d writes in 10 minutes", n)
		}
		f.stop()
		f.lead()
		time.Sleep(48 * time.Hour)
		r := f.record()
		if len(r.Troubles) != 1 || r.Troubles[0].Count != 300 || len(r.Ended) != 1 || r.Ended[0].Duration != 300*time.Second {
			t.Errorf("the next leader has %+v", r)
		}
		if n := f.commits.Load(); n != 0 {
			t.Errorf("%d writes after the trouble", n)
		}
	})
}

func TestDaemonSetHasNoTroubleFromARetiringNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, spec.KindDaemonSet)
		owner := &spec.OwnerRef{Kind: spec.KindDaemonSet, UID: "owner"}
		f.put(store.PodKey(web), &spec.Pod{Meta: metaOf("pod", owner), Spec: &spec.PodSpec{NodeName: "n1"}})
		f.put(store.DaemonSets.Key(web), &spec.DaemonSet{Meta: metaOf("owner", nil)})
		f.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{Ephemeral: true, ShuttingDown: true})
		f.exit(spec.PhaseRunning, 0)
		if r := f.record(); len(r.Troubles) != 0 {
			t.Errorf("got %+v", r)
		}
	})
}

func TestRecordEndsWithItsWorkload(t *testing.T) {
	for _, olderLeader := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, spec.KindDeployment)
			f.deploy("owner")
			f.exit(spec.PhaseRunning, 1)
			if olderLeader {
				f.stop()
			}
			f.deploy("another of the same name")
			if olderLeader {
				f.lead()
			}
			if left := f.cache.View().Len(store.Config); left != 0 || len(f.record().Troubles) != 0 || f.commits.Load() != 2 {
				t.Errorf("%d records are left after %d writes, and the new workload has %+v", left, f.commits.Load(), f.record())
			}
		})
	}
}

func TestCronJobKeepsTheFailureOfADeletedJob(t *testing.T) {
	for code, phase := range []spec.Phase{spec.PhaseSucceeded, spec.PhaseFailed} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, spec.KindJob)
			f.put(store.CronJobs.Key(web), &spec.CronJob{Meta: metaOf("cron", nil)})
			f.put(store.Jobs.Key(web), &spec.Job{Meta: metaOf("owner", &spec.OwnerRef{Kind: spec.KindCronJob, UID: "cron"})})
			f.exit(phase, int32(code))
			f.put(store.PodKey(web), nil)
			f.put(store.Jobs.Key(web), nil)
			if r := f.record(); len(r.Troubles) != code || len(r.Outages(time.Now())) != 0 {
				t.Errorf("%s: got %+v", phase, r)
			}
		})
	}
}
