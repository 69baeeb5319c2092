package leader

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestStandbyNodeIsChosenAndReplacedAfterLoss(t *testing.T) {
	lead(t, 4, func(w *world) {
		nodes := []string{"n0", "n1", "n2", "n3"}
		for _, n := range nodes {
			w.put(infoKey(n), &spec.NodeInfo{GuardAddress: n, MaxPods: 10, Images: spec.ImagesRun})
		}
		standbys := func(want int) (found []string) {
			w.t.Helper()
			time.Sleep(10 * time.Second)
			for _, n := range nodes {
				if len(w.leader.StandbyImages(n)) > 0 {
					found = append(found, n)
				}
			}
			if len(found) != want || want > 0 && found[0] == w.getPod("web").Node() {
				w.t.Fatalf("standby nodes %v, want %d other than the pod's", found, want)
			}
			return found
		}
		p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "web"}, Spec: &spec.PodSpec{}}
		p.Spec.Containers = []spec.Container{{Name: "a", Image: "app"}, {Name: "b", Image: "local:1", ImagePullPolicy: spec.PullNever}}
		p.Spec.ImagePullSecrets = []string{"login"}
		w.put(store.PodKey(p.Key()), p)
		standbys(0) // the pod has not started yet

		w.report("web", false, spec.PodStatus{Containers: []spec.ContainerStatus{{Name: "a", ImageID: "id"}, {Name: "b", ImageID: "other"}}})
		first := standbys(1)[0]
		want := []spec.StandbyImage{{
			Name: "docker.io/library/app:latest", ImageID: "id",
			PullSecrets: []spec.ConfigKey{{Kind: spec.KindSecret, Namespace: "default", Name: "login"}},
		}}
		if diff := cmp.Diff(want, w.leader.StandbyImages(first)); diff != "" {
			t.Error(diff)
		}
		w.kill(first)
		if standbys(1)[0] == first {
			t.Errorf("the lost node %s is still the standby", first)
		}
		w.finish("web", false)
		standbys(0)
	})
}
