package fleet

import (
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

var infoOfN1 = store.Key{Family: store.NodeInfo, Name: "n1"}

func TestADirectoryIsUnrecordedUntilItsVolumeIsStored(t *testing.T) {
	w := newFixture(t)
	var index Index
	expect := func(want Directory) {
		t.Helper()
		index.Update(w.cache.View())
		for _, key := range []string{"uid", "default/data"} {
			if got := index.Unrecorded(key); got != want {
				t.Errorf("%s: got %v, want %v", key, got, want)
			}
		}
	}
	expect(Directory{})
	w.put(infoOfN1, &spec.NodeInfo{Volumes: map[string]string{"uid": "default/data", "other": "team/data"}})
	expect(Directory{"n1", "uid"})
	w.put(store.VolumeKey("uid"), &spec.PersistentVolume{Node: "n1", Released: true})
	expect(Directory{})
}

func TestOnlyBoundPodsOfItsNamespaceUseAClaim(t *testing.T) {
	w := newFixture(t)
	var index Index
	for _, namespace := range []string{"a", "b"} {
		expect := func(want int) {
			t.Helper()
			index.Update(w.cache.View())
			if got := index.ClaimUsers(spec.ObjectName{Namespace: namespace, Name: "data"}); len(got) != want {
				t.Errorf("namespace %s: %d users, want %d", namespace, len(got), want)
			}
		}
		p := &spec.Pod{Meta: spec.Meta{Namespace: namespace, Name: "p", UID: namespace}, Spec: &spec.PodSpec{}}
		p.Spec.Volumes = []spec.Volume{{Claim: &spec.ClaimVolume{ClaimName: "first"}}, {Claim: &spec.ClaimVolume{ClaimName: "data"}}}
		w.put(store.KeyOf(p), p)
		expect(0)
		w.put(store.BindingKey(p.Key()), &spec.Binding{UID: p.UID, Node: "n1"})
		expect(1)
	}
}

func TestAClaimIsLostIfItsNodeNeitherHasNorMayCreateTheData(t *testing.T) {
	w := newFixture(t)
	w.put(infoOfN1, &spec.NodeInfo{DataDirID: "new", Volumes: map[string]string{"copied": "default/data"}})
	for uid, tt := range map[string]struct {
		volume spec.PersistentVolume
		lost   bool
	}{
		"shared":  {spec.PersistentVolume{SharedID: "x"}, false},
		"unused":  {spec.PersistentVolume{Node: "n1", DataDirID: "new"}, false},
		"copied":  {spec.PersistentVolume{Node: "n1", DataDirID: "old"}, false},
		"wiped":   {spec.PersistentVolume{Node: "n1", DataDirID: "old"}, true},
		"no node": {spec.PersistentVolume{Node: "n2"}, true},
	} {
		w.put(store.VolumeKey(uid), &tt.volume)
		if got := ClaimStatus(w.cache.View(), uid); (got.Phase == spec.ClaimLost) != tt.lost || got.Node != tt.volume.Node {
			t.Errorf("%s: got %+v", uid, got)
		}
	}
}
