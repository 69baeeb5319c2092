package leader

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// scaling is a world with three fixed nodes and the ephemeral node e. Its leases expire, and it
// confirms their seals.
type scaling struct {
	*world
	store.Store
	leasesLast, sealsHang atomic.Bool
}

var leaseOfE = store.Key{Family: store.NodeLeases, Name: "e"}

func scale(t *testing.T, name string, test func(s *scaling)) {
	t.Run(name, func(t *testing.T) {
		lead(t, 3, func(w *world) {
			s := &scaling{world: w, Store: w.store}
			w.endTerm()
			w.leader.deps.Leases, w.leader.deps.Store = s, s
			w.nextTerm()
			w.addNode("e")
			s.setInfo("e", func(*spec.NodeInfo) {})
			test(s)
		})
	})
}

func (s *scaling) Activity(node string) lease.Activity {
	a := s.world.Activity(node)
	a.Expired = a.Ago > 6*time.Second && !s.leasesLast.Load()
	return a
}

func (s *scaling) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if l, ok := txn.Then[0].Value.(*spec.NodeLease); ok && !s.sealsHang.Load() {
		l.State = spec.LeaseSealed
	}
	return s.Store.Commit(ctx, txn)
}

func (s *scaling) setInfo(node string, change func(*spec.NodeInfo)) {
	info := &spec.NodeInfo{GuardAddress: node, DataDirID: node, Network: spec.NetworkHostGW, Ephemeral: true}
	change(info)
	s.put(infoKey(node), info)
	time.Sleep(time.Second)
}

func (s *scaling) shutDown(node string) {
	s.setInfo(node, func(info *spec.NodeInfo) { info.ShuttingDown = true })
	s.kill(node)
}

func (s *scaling) expectAfter(d time.Duration, key store.Key, want bool) {
	s.t.Helper()
	time.Sleep(d)
	if exists := s.cache.View().Lookup(key) != nil; exists != want {
		s.t.Fatalf("after %v more, %s exists: %v; problems: %v", d, key, exists, s.leader.Problems())
	}
}

// release kills e, and asks for its name when its lease has expired.
func (s *scaling) release() error {
	s.kill("e")
	time.Sleep(10 * time.Second)
	return s.leader.ReleaseName(s.t.Context(), "e")
}

// strand stores a pod that never leaves its node.
func (s *scaling) strand(node string) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "db", UID: "db"}, Spec: &spec.PodSpec{NodeName: node}}
	s.put(store.BindingKey(p.Key()), &spec.Binding{UID: p.UID, Node: node, Class: spec.Stay, DataDirID: node})
	s.put(store.PodKey(p.Key()), p)
}

// putClaim stores a local claim with data in a data directory of the node e.
func (s *scaling) putClaim(dataDirID string) {
	claim := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: "data", UID: "data"}}
	s.put(store.ClaimKey(claim.Key()), claim)
	s.put(store.VolumeKey("data"), &spec.PersistentVolume{Node: "e", DataDirID: dataDirID})
}

// leaveInstance stores an old binding on e.
func (s *scaling) leaveInstance(pod, owner string, epoch int64) store.Key {
	key := store.OldBindingKey(spec.ObjectName{Namespace: "default", Name: pod}, epoch)
	s.put(key, &spec.Binding{UID: pod, Node: "e", Class: spec.Fast, DataDirID: "e", Owner: owner})
	return key
}

// putRecreated stores a Deployment without replicas whose pods would wait for earlier instances.
func (s *scaling) putRecreated() {
	d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "web", Generation: 1}}
	d.Spec.Strategy.Type = spec.Recreate
	d.Spec.Template.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Fenced)}
	spec.DefaultDeployment(d)
	s.put(store.Deployments.Key(d.Key()), d)
}

func TestAnEphemeralNodeIsDeletedAfterItsWaitDespiteATakeover(t *testing.T) {
	for name, c := range map[string]struct {
		leave       func(*scaling, string)
		drain, want time.Duration
	}{
		"shutdown":                 {(*scaling).shutDown, 0, 10 * time.Minute},
		"loss":                     {(*scaling).kill, 0, 30 * time.Minute},
		"shutdown in a long drain": {(*scaling).shutDown, 15 * time.Minute, 15 * time.Minute},
		"loss in a short drain":    {(*scaling).kill, time.Minute, 30 * time.Minute},
	} {
		scale(t, name, func(s *scaling) {
			if c.drain > 0 {
				s.put(store.Key{Family: store.Nodes, Name: "e"}, &spec.Node{Unschedulable: true, DrainEndTime: time.Now().Add(c.drain)})
			}
			c.leave(s, "e")
			s.kill("n0")
			time.Sleep(c.want / 2)
			s.nextTerm()
			s.expectAfter(c.want/2-5*time.Second, infoKey("e"), true)
			s.expectAfter(10*time.Second, infoKey("e"), false)
			s.expectAfter(0, store.Key{Family: store.Config, Name: "node.e"}, true)
			s.expectAfter(0, infoKey("n0"), true)
		})
	}
	scale(t, "a reboot ends the wait", func(s *scaling) {
		s.shutDown("e")
		time.Sleep(9 * time.Minute)
		s.mu.Lock()
		delete(s.dead, "e")
		s.mu.Unlock()
		time.Sleep(5 * time.Second)
		s.shutDown("e")
		s.expectAfter(9*time.Minute, infoKey("e"), true)
	})
}

func TestAnEphemeralNodeWithAnObstacleStaysAndIsReported(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	for reason, obstruct := range map[string]func(*scaling){
		"lease has not expired": func(s *scaling) { s.leasesLast.Store(true) },
		"pod default/db":        func(s *scaling) { s.strand("e") },
		"claim default/data":    func(s *scaling) { s.putClaim("e") },
		"claim default/unrecorded": func(s *scaling) {
			s.setInfo("e", func(info *spec.NodeInfo) { info.Volumes = map[string]string{"uid": "default/unrecorded"} })
		},
		"default/web-1 may still run": func(s *scaling) {
			s.putRecreated()
			s.leaveInstance("web-1", "web", 1)
		},
		"frozen": func(s *scaling) {
			s.strand("n0")
			s.kill("n0")
			s.kill("n1")
		},
	} {
		scale(t, reason, func(s *scaling) {
			obstruct(s)
			if err := s.release(); !errors.Is(err, ErrNodeStays) || !strings.Contains(err.Error(), reason) {
				s.t.Errorf("ReleaseName: %v", err)
			}
			if got := s.leader.Problems(); len(got) > 0 {
				s.t.Errorf("problems during the wait: %v", got)
			}
			s.expectAfter(31*time.Minute, infoKey("e"), true)
			if got := s.leader.Problems(); len(got) != 1 || !strings.Contains(got[0].Summary, reason) {
				s.t.Errorf("problems: %v", got)
			}
		})
	}
}

func TestAClaimThatWasLostWithAnEarlierMachineKeepsNoEphemeralNode(t *testing.T) {
	scale(t, "of the same name", func(s *scaling) {
		s.putClaim("earlier")
		if err := s.release(); err != nil {
			s.t.Error(err)
		}
	})
}

func TestOnlyAnEphemeralNodeWithASealedLeaseGivesUpItsName(t *testing.T) {
	for name, change := range map[string]func(*scaling){
		"fixed":    func(s *scaling) { s.setInfo("e", func(info *spec.NodeInfo) { info.Ephemeral = false }) },
		"outpost":  func(s *scaling) { s.setInfo("e", func(info *spec.NodeInfo) { info.Outpost = true }) },
		"unsealed": func(s *scaling) { s.sealsHang.Store(true) },
		"free":     func(*scaling) {},
	} {
		scale(t, name, func(s *scaling) {
			change(s)
			stays := name != "free"
			if err := s.release(); errors.Is(err, ErrNodeStays) != stays {
				s.t.Errorf("ReleaseName: %v", err)
			}
			s.expectAfter(0, infoKey("e"), stays)
		})
	}
}

func TestTheDeletionOfAnEphemeralNodeFailsAfterAChangeOfItsRecords(t *testing.T) {
	changes := map[store.Key]store.Value{
		{Family: store.Config, Name: "node.e"}: &spec.Blob{Data: []byte("{}")}, {Family: store.Nodes, Name: "e"}: &spec.Node{},
		infoKey("e"): &spec.NodeInfo{}, statusKey("e"): &spec.NodeStatus{}, leaseOfE: &spec.NodeLease{},
	}
	for key, value := range changes {
		scale(t, key.String(), func(s *scaling) {
			s.endTerm()
			txn, _ := deletionTxn(s.cache.View(), "e")
			s.put(key, value)
			if _, err := s.store.Commit(s.t.Context(), txn); !errors.Is(err, store.ErrConflict) {
				s.t.Errorf("got %v, want a conflict", err)
			}
		})
	}
}

func TestAnEphemeralNodeLeavesOnlyTheRecordsThatProtectAPod(t *testing.T) {
	scale(t, "lease", func(s *scaling) {
		_ = s.release()
		s.expectAfter(140*time.Second, leaseOfE, true)
		s.leasesLast.Store(true)
		s.expectAfter(time.Minute, leaseOfE, true)
		s.leasesLast.Store(false)
		s.expectAfter(30*time.Second, leaseOfE, false)
	})
	scale(t, "lease of a fixed node that a user has deleted", func(s *scaling) {
		s.kill("n0")
		time.Sleep(time.Minute)
		for _, family := range []store.Family{store.Nodes, store.NodeInfo, store.NodeStatus} {
			s.put(store.Key{Family: family, Name: "n0"}, nil)
		}
		key := store.Key{Family: store.NodeLeases, Name: "n0"}
		s.expectAfter(140*time.Second, key, true)
		s.expectAfter(time.Minute, key, false)
	})
	scale(t, "pod of a Deployment", func(s *scaling) {
		key := s.leaveInstance("web-1", "web", 1)
		s.expectAfter(30*time.Second, key, true)
		_ = s.release()
		s.expectAfter(30*time.Second, key, false)
		s.putRecreated()
		s.expectAfter(30*time.Second, s.leaveInstance("web-1", "web", 1), true)
	})
	scale(t, "pod with a lasting name", func(s *scaling) {
		oldest := s.leaveInstance("db", "", 1)
		for i := range int64(maxLeftoverBindings + 2) {
			s.leaveInstance("db", "", 2+i)
		}
		s.pod("db", spec.Fenced)
		_ = s.release()
		s.expectAfter(2*time.Minute, oldest, true)
		merged, _, _ := store.Get[*spec.Binding](s.cache.View(), oldest)
		if n := s.cache.View().Len(store.Bindings); n != maxLeftoverBindings || merged.DataDirID != "" || s.getPod("db").Node() != "" {
			s.t.Errorf("%d bindings, the oldest is %+v, and the pod is on %q", n, merged, s.getPod("db").Node())
		}
	})
}

func TestThePodCIDROfAnEphemeralNodeIsReusedLast(t *testing.T) {
	scale(t, "with a takeover", func(s *scaling) {
		s.setInfo("f", func(*spec.NodeInfo) {})
		s.shutDown("f")
		time.Sleep(11 * time.Minute)
		_ = s.release()
		s.nextTerm()
		for _, third := range []int{2, 3, 1, 0} {
			name := fmt.Sprint("new", third)
			s.setInfo(name, func(*spec.NodeInfo) {})
			if got, want := cidrs(s.cache.View())[name], fmt.Sprintf("10.77.%d.0/24", third); got != want {
				s.t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}

func TestADaemonSetNeitherCountsNorKeepsAnEphemeralNodeThatHasShutDown(t *testing.T) {
	scale(t, "one pod", func(s *scaling) {
		runsPods := func(info *spec.NodeInfo) { info.MaxPods, info.Images = 10, "ignore" }
		s.setInfo("e", runsPods)
		d := &spec.DaemonSet{Meta: spec.Meta{Namespace: "default", Name: "logs", UID: "logs", Generation: 1}}
		d.Spec.Template.Labels = map[string]string{"app": "logs"}
		d.Spec.Template.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		spec.DefaultDaemonSet(d)
		s.put(store.DaemonSets.Key(d.Key()), d)
		time.Sleep(5 * time.Second)
		pod := store.PodKey(indexOf(s.cache.View()).ByNode["e"][0].Key())
		s.setInfo("e", func(info *spec.NodeInfo) {
			runsPods(info)
			info.ShuttingDown = true
		})
		s.kill("e")
		s.expectAfter(9*time.Minute, pod, true)
		status, _, _ := store.Get[*spec.DaemonSetStatus](s.cache.View(), fleet.WorkloadKindOf(spec.KindDaemonSet).StatusKey(d.Key()))
		if status.DesiredNumberScheduled != 3 {
			s.t.Errorf("status %+v, want 3 nodes", status)
		}
		s.expectAfter(2*time.Minute, pod, false)
	})
}
