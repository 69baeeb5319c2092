package agentapi

import (
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAnAgentLearnsOfAClaimsNewSizeAtOnce(t *testing.T) {
	for class, volume := range map[string]*spec.PersistentVolume{spec.StorageLocal: {Node: "node-1"}, spec.StorageShared: {SharedID: "x"}} {
		t.Run(class, func(t *testing.T) {
			w := serve(t)
			resize := func(bytes int64) {
				c := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: "data", UID: "data"}}
				c.Spec = spec.PersistentVolumeClaimSpec{StorageClassName: class, StorageBytes: bytes}
				w.put(store.KeyOf(c), c)
			}
			resize(1 << 20)
			w.put(store.VolumeKey("data"), volume)
			p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "db", UID: "db"}, Spec: &spec.PodSpec{}}
			p.Spec.Volumes = []spec.Volume{{Name: "v", Claim: &spec.ClaimVolume{ClaimName: "data"}}}
			w.put(store.KeyOf(p), p)
			w.put(store.BindingKey(p.Key()), &spec.Binding{UID: "db", Node: "node-1", Class: spec.Stay})
			a := w.connect(1)
			a.open()
			for _, bytes := range []int64{2 << 20, 3 << 20} { // the first change may profit from an earlier wake-up
				resize(bytes)
				set := a.recv().GetAssignments().GetAssignments()
				if len(set) != 1 || set[0].GetVolumes()[0].GetStorageBytes() != bytes {
					t.Fatalf("assignments %v, want the size %d", set, bytes)
				}
			}
		})
	}
}

func TestAnAgentsUnchangedInfoIsStoredAgainOnlyAfterARestore(t *testing.T) {
	w := serve(t)
	register := func(generation int64) int64 {
		d := New(Config{Generation: generation}, w.d.deps)
		if err := d.Register(t.Context(), "node-1", &spec.NodeInfo{Address: "127.0.0.1"}); err != nil {
			t.Fatal(err)
		}
		rec, err := w.store.Get(t.Context(), store.Key{Family: store.NodeInfo, Name: "node-1"})
		if err != nil {
			t.Fatal(err)
		}
		return rec.Revision
	}
	first := register(1)
	if again := register(1); again != first {
		t.Errorf("revision %d, want %d", again, first)
	}
	if restored := register(first + 1); restored == first {
		t.Error("the record is still the one from the snapshot")
	}
}
