package runner_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestPodAboveItsEphemeralStorageIsEvicted(t *testing.T) {
	for want, used := range map[string]struct{ layer, volume int64 }{
		"": {1024, 2048},
		`Container c0 exceeded its local ephemeral storage limit "1Ki".`:               {1025, 0},
		"Pod ephemeral local storage usage exceeds the total limit of containers 4Ki.": {1024, 2049},
	} {
		withImages(t, func(t *testing.T, b *fixture, _ *imageStore) {
			var ids atomic.Pointer[[]container.ContainerID]
			ids.Store(new([]container.ContainerID))
			b.fake.Disk = func(container.PodRef) container.DiskUsage {
				u := container.DiskUsage{Bytes: 2*used.layer + used.volume, Instances: map[container.ContainerID]int64{}}
				for _, id := range *ids.Load() {
					u.Instances[id] = used.layer
				}
				return u
			}
			p := imagePod("app", "app")
			p.Spec.Containers[0].Resources.EphemeralStorageLimit, p.Spec.Containers[1].Resources.EphemeralStorageLimit = 1024, 3072
			p.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
			b.run(p)
			b.settle(5 * time.Second)
			ids.Store(new(b.running()))
			b.settle(15 * time.Second)
			if s := b.mustStatus("a", 1).Status; s.Message != want || (s.Reason == "Evicted") != (want != "") {
				t.Errorf("%s: %q, want %q", s.Reason, s.Message, want)
			}
		})
	}
}
