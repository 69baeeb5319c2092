package leader

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// putClaim stores a claim whose UID is its name.
func (w *world) putClaim(name string, mode spec.AccessMode, deleted time.Time) {
	c := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: name, UID: name, DeleteTime: deleted}}
	c.Spec.AccessModes = []spec.AccessMode{mode}
	w.put(store.KeyOf(c), c)
	time.Sleep(time.Second)
}

func (w *world) putClaimUser(name string, claims ...string) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: name, UID: fleet.NewUID()}, Spec: &spec.PodSpec{}}
	for _, claim := range claims {
		p.Spec.Volumes = append(p.Spec.Volumes, spec.Volume{Name: claim, Claim: &spec.ClaimVolume{ClaimName: claim}})
	}
	w.put(store.KeyOf(p), p)
}

// nodeOf waits for the leader, and returns the node of a pod.
func (w *world) nodeOf(pod string) string {
	time.Sleep(time.Second)
	return w.getPod(pod).Node()
}

// reportVolumes lets a node report directories. All belong to claims with the name "data".
func (w *world) reportVolumes(node, dataDirID string, uids ...string) {
	volumes := map[string]string{}
	for _, uid := range uids {
		volumes[uid] = "default/data"
	}
	w.put(infoKey(node), &spec.NodeInfo{GuardAddress: node, MaxPods: 10, DataDirID: dataDirID, Volumes: volumes})
	time.Sleep(time.Second)
}

func (w *world) volume(uid string) *spec.PersistentVolume {
	volume, _, _ := store.Get[*spec.PersistentVolume](w.cache.View(), store.VolumeKey(uid))
	return volume
}

func TestPodsThatWaitForOneClaimGetOneNode(t *testing.T) {
	for mode, wantBoth := range map[spec.AccessMode]bool{spec.ReadWriteOnce: true, spec.ReadWriteOncePod: false} {
		lead(t, 3, func(w *world) {
			w.putClaimUser("a", "data")
			w.putClaimUser("b", "data")
			if node := w.nodeOf("a"); node != "" {
				t.Fatalf("bound to %s without its claim", node)
			}
			w.mustHaveEvent("FailedScheduling", `"data" not found`)
			w.putClaim("data", mode, time.Time{})
			if a, b := w.nodeOf("a"), w.nodeOf("b"); a != w.volume("data").Node || wantBoth && b != a || !wantBoth && b != "" {
				t.Errorf("%s: the pods are on %q and %q, and the data is on %q", mode, a, b, w.volume("data").Node)
			}
		})
	}
}

func TestAPodWaitsIfItsClaimsAreOnTwoNodes(t *testing.T) {
	lead(t, 2, func(w *world) {
		for claim, node := range map[string]string{"x": "n0", "y": "n1"} {
			w.putClaim(claim, spec.ReadWriteOnce, time.Time{})
			w.put(store.VolumeKey(claim), &spec.PersistentVolume{Node: node})
		}
		w.putClaimUser("p", "x", "y")
		if w.nodeOf("p") != "" {
			t.Error("it is bound")
		}
		w.mustHaveEvent("FailedScheduling", "another claim of the pod is on node n0")
	})
}

func TestAPodWithAClaimAndItsSuccessorStayWithTheData(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("p", "data")
		home := w.nodeOf("p")
		w.kill(home)
		time.Sleep(time.Minute)
		if err := w.leader.Move(t.Context(), w.getPod("p").Key(), true); !errors.Is(err, ErrPinned) || w.nodeOf("p") != home {
			t.Errorf("Move: %v; the pod is on %q, want %s", err, w.nodeOf("p"), home)
		}
		w.mustHaveEvent("FailoverWaits", "a local volume claim (data)")
		w.putClaimUser("q", "data")
		if w.nodeOf("q") != "" {
			t.Errorf("a second pod is on %s", w.nodeOf("q"))
		}
		w.mustHaveEvent("FailedScheduling", "2 without the data of the pod's volume claims, which is on "+home)
	})
}

func TestAClaimIsLostWhileItsNodeHasANewDataDirectoryWithoutTheData(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.put(store.VolumeKey("data"), &spec.PersistentVolume{Node: "n0", DataDirID: "old"})
		w.reportVolumes("n0", "new")
		w.putClaimUser("p", "data")
		if w.nodeOf("p") != "" {
			t.Error("the pod is bound")
		}
		w.mustHaveEvent("FailedScheduling", "has lost its data on node n0")
		w.reportVolumes("n0", "new", "data")
		if w.nodeOf("p") != "n0" {
			t.Error("the pod still waits after the data has come back")
		}
	})
}

// restore makes all records that exist now look like those of a snapshot.
func (w *world) restore() {
	text, err := json.Marshal(restore.State{Generation: w.cache.View().Revision() + 1})
	if err != nil {
		w.t.Fatal(err)
	}
	w.put(restore.Key, &spec.Blob{Data: text})
}

func TestAfterARestoreANewClaimWaitsForEveryNodeOrForAUser(t *testing.T) {
	for name, endWait := range map[string]func(*world){
		"the node connects":       func(w *world) { w.reportVolumes("n1", "id") },
		"the node is deleted":     func(w *world) { w.put(infoKey("n1"), nil) },
		"a user accepts the risk": func(w *world) { _ = w.leader.Move(w.t.Context(), w.getPod("p").Key(), true) },
	} {
		t.Run(name, func(t *testing.T) {
			lead(t, 2, func(w *world) {
				w.restore()
				w.reportVolumes("n0", "id")
				w.putClaim("data", spec.ReadWriteOnce, time.Time{})
				w.putClaimUser("p", "data")
				w.nodeOf("p")
				if err := w.leader.Move(w.t.Context(), w.getPod("p").Key(), false); err == nil || w.nodeOf("p") != "" {
					w.t.Fatalf("Move: %v; the pod is on %q, although n1 may have its data", err, w.nodeOf("p"))
				}
				if why := w.leader.Explain(w.getPod("p").Pod); !strings.Contains(why, "node n1 has not connected since the restore") {
					w.t.Errorf("the explanation is %q", why)
				}
				endWait(w)
				if w.nodeOf("p") == "" {
					w.t.Error("the pod still waits")
				}
			})
		})
	}
}

func TestAnUnusedClaimFromASnapshotWaitsForANodeWithItsData(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.restore()
		w.putClaimUser("p", "data")
		if w.nodeOf("p") != "" {
			t.Fatal("the pod is bound")
		}
		w.reportVolumes("n2", "id", "data")
		if w.nodeOf("p") != "n2" || w.volume("data").DataDirID != "" {
			t.Errorf("the pod is on %q, and the volume is %+v; want n2, and no right to create it", w.nodeOf("p"), w.volume("data"))
		}
	})
}

func TestANewClaimWaitsWhileANodeHasForgottenDataWithItsName(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.reportVolumes("n2", "id", "earlier")
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("p", "data")
		if w.nodeOf("p") != "" {
			t.Fatal("the pod is bound")
		}
		w.mustHaveEvent("FailedScheduling", "rename volumes/earlier to volumes/data")
		w.reportVolumes("n2", "id", "data")
		if w.nodeOf("p") != "n2" {
			t.Errorf("after the renaming, the pod is on %q", w.nodeOf("p"))
		}
	})
}

func TestANewClaimAvoidsANodeAtItsVolumeLimit(t *testing.T) {
	lead(t, 1, func(w *world) {
		var uids []string
		for range spec.MaxNodeVolumes {
			uids = append(uids, fleet.NewUID())
		}
		w.reportVolumes("n0", "id", uids...)
		w.putClaim("other", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("p", "other")
		w.nodeOf("p")
		w.mustHaveEvent("FailedScheduling", "1 at the volume limit")
	})
}

func TestADeletedClaimIsReleasedAfterItsLastPodAndForgottenAfterItsData(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("p", "data")
		w.reportVolumes("n0", "", "data")
		w.putClaim("data", spec.ReadWriteOnce, time.Now())
		w.putClaimUser("late", "data")
		if w.nodeOf("late") != "" || w.volume("data").Released {
			t.Fatalf("a new pod is on %q, and the volume is %+v", w.nodeOf("late"), w.volume("data"))
		}
		w.delete("p")
		w.reportReady("p", true)
		if _, exists := fleet.LookupClaim(w.cache.View(), "default", "data"); exists || !w.volume("data").Released {
			t.Fatalf("the claim exists: %t; the volume is %+v", exists, w.volume("data"))
		}
		w.reportVolumes("n0", "")
		if w.volume("data") != nil {
			t.Error("the volume's record stays")
		}
	})
}

func TestAStatefulSetsPodOnALostNodeNeverRunsTwice(t *testing.T) {
	for name, volumes := range map[string][]spec.Volume{"fenced": nil, "stay": {{Name: "v", HostPath: "/srv"}}} {
		lead(t, 2, func(w *world) {
			for _, node := range []string{"n0", "n1"} {
				w.put(infoKey(node), &spec.NodeInfo{GuardAddress: node, MaxPods: 10, PrivilegedPods: true})
			}
			s := &spec.StatefulSet{Meta: spec.Meta{Name: "db", UID: "s"}, Spec: spec.StatefulSetSpec{Replicas: 1}}
			s.Spec.Template.Spec = spec.PodSpec{Volumes: volumes, Containers: []spec.Container{{Mounts: []spec.Mount{{Volume: "v", Path: "/srv"}}}}}
			spec.DefaultStatefulSet(s)
			w.put(store.Key{Family: store.StatefulSets, Namespace: "default", Name: "db"}, s)
			home := w.nodeOf("db-0")
			if class := w.getPod("db-0").Binding.Class; string(class) != name {
				t.Fatalf("the class is %s, want %s", class, name)
			}
			w.kill(home)
			w.delete("db-0")
			time.Sleep(time.Minute) // no grantor completes the seal, so the old instance may still run
			if node := w.nodeOf("db-0"); node != "" && node != home {
				t.Errorf("%s: a second instance is on %s", name, node)
			}
		})
	}
}

func TestAFinishedPodLeavesItsClaimToTheNextPod(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.putClaim("data", spec.ReadWriteOncePod, time.Time{})
		w.putClaimUser("a", "data")
		home := w.nodeOf("a")
		w.finish("a", false)
		w.putClaimUser("b", "data")
		if got := w.nodeOf("b"); got != home {
			t.Errorf("the next pod is on %q, want %s", got, home)
		}
	})
}

func TestAnotherNodeDeletesSharedDataIfTheFirstIsLost(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.share(spec.ReadWriteOnce, false, "other", "x", "x")
		w.put(store.VolumeKey("data"), &spec.PersistentVolume{SharedID: "x", Released: true})
		time.Sleep(time.Second)
		w.kill(w.volume("data").Node)
		time.Sleep(5 * time.Second)
		if got, want := *w.volume("data"), (spec.PersistentVolume{Node: "n2", SharedID: "x", Released: true}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		w.put(infoKey("n2"), &spec.NodeInfo{Shared: spec.SharedStorage{ID: "x", Deleted: []string{"data"}}})
		time.Sleep(time.Second)
		if w.volume("data") != nil {
			t.Error("the record outlives the data")
		}
	})
}

func TestAllUsersOfASharedClaimAreStoppedBeforeOneLeavesTheirLostNode(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.share(spec.ReadWriteOnce, false, "x", "x")
		w.putClaimUser("a", "data")
		w.putClaimUser("b", "data")
		home := w.nodeOf("b")
		w.refuseWrites(store.Stops)
		w.lose(home)
		if a, b := w.nodeOf("a"), w.nodeOf("b"); a != home || b != home {
			t.Errorf("the pods are on %q and %q, although %s could start the other one again", a, b, home)
		}
	})
}

func TestEarlierDataThatAppearsLateGetsOneWarning(t *testing.T) {
	for _, node := range []string{"n0", "n1"} { // one of them has the new volume
		lead(t, 2, func(w *world) {
			w.putClaim("data", spec.ReadWriteOnce, time.Time{})
			w.putClaimUser("p", "data")
			w.reportVolumes(w.nodeOf("p"), "", "data")
			w.reportVolumes(node, "", "old")
			time.Sleep(time.Minute)
			w.mustHaveEvent(spec.ReasonDataLeftBehind, "Node "+node, "volumes/old")
			w.reportVolumes(node, "")
			if got := strings.Count(strings.Join(w.events(), ""), spec.ReasonDataLeftBehind); got != 1 {
				t.Errorf("%d warnings, want 1", got)
			}
		})
	}
}

func TestEachWaitForAClaimOnALostNodeNamesTheNextCommand(t *testing.T) {
	lead(t, 3, func(w *world) {
		const forget = `"muster delete pod backup --allow-second-copy -n default"`
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("backup", "data")
		home := w.nodeOf("backup")
		w.delete("backup")
		if why := fleet.Stuck(w.cache.View(), w.getPod("backup")); why != "" {
			t.Errorf("stuck on a Ready node: %s", why)
		}
		w.kill(home)
		time.Sleep(time.Minute)
		w.mustHaveEvent("FailoverWaits", forget)
		w.putClaimUser("db", "data")
		mustName := func(command string) {
			time.Sleep(time.Second)
			w.mustHaveEvent("FailedScheduling", command)
			if why := w.leader.Explain(w.getPod("db").Pod); !strings.Contains(why, command) {
				t.Errorf("%q lacks %s", why, command)
			}
		}
		mustName(`"muster delete pvc data --wait=false -n default"`)
		w.putClaim("data", spec.ReadWriteOnce, time.Now())
		mustName(forget)
		if err := w.leader.Forget(w.t.Context(), w.getPod("backup").Key()); err != nil {
			t.Fatal(err)
		}
		w.mustCount(store.Claims, 0)
	})
}
