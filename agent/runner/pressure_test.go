package runner_test

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// disk simulates a file system of 1,000 units. A unit is 1 MiB, or 100 inodes.
type disk struct {
	fake   *containertest.Fake
	inodes bool

	mu       sync.Mutex
	used     map[string]int64 // by pod UID, "images", "pull" or "other"
	measured int
}

func (b *fixture) useDisk(inodes bool) *disk {
	d := &disk{fake: b.fake, inodes: inodes, used: map[string]int64{}}
	b.fake.Disk = func(ref container.PodRef) container.DiskUsage {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.measured++
		if inodes {
			return container.DiskUsage{Inodes: d.used[ref.UID] * 100}
		}
		return container.DiskUsage{Bytes: d.used[ref.UID] << 20}
	}
	b.disk.Store(d)
	return d
}

func (d *disk) set(user string, units int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.used[user] = units
}

func (d *disk) collect() (postponed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.used["pull"] > 0 {
		return true
	}
	d.used["images"] = 0
	return false
}

func (d *disk) space() datadir.Space {
	if d == nil {
		return datadir.Space{}
	}
	calls := d.fake.Calls()
	d.mu.Lock()
	defer d.mu.Unlock()
	free := int64(1000)
	for user, units := range d.used {
		if !slices.ContainsFunc(calls, func(call string) bool { return strings.HasPrefix(call, "RemovePod "+user) }) {
			free -= units
		}
	}
	if d.inodes {
		return datadir.Space{Bytes: 1 << 30, FreeBytes: 1 << 30, Inodes: 100_000, FreeInodes: uint64(free * 100)}
	}
	return datadir.Space{Bytes: 1000 << 20, FreeBytes: free << 20}
}

func TestDiskPressureEvictsOnlyPodsWhoseEvictionHelps(t *testing.T) {
	type usage = map[string]int64
	for name, tc := range map[string]struct {
		inodes bool
		steps  []usage
		want   string // the pod "s" has the class stay
	}{
		"at the threshold":                {steps: []usage{{"a": 900}}},
		"during a pull":                   {steps: []usage{{"a": 600, "images": 200, "pull": 150}}},
		"the largest pod":                 {steps: []usage{{"a": 300, "b": 601}}, want: "b"},
		"inodes at the threshold":         {inodes: true, steps: []usage{{"a": 950}}},
		"inodes":                          {inodes: true, steps: []usage{{"a": 651, "b": 300}}, want: "a"},
		"images go first":                 {steps: []usage{{"a": 800, "images": 150}}},
		"images are not enough":           {steps: []usage{{"a": 950, "images": 10}}, want: "a"},
		"a pod that stays goes last":      {steps: []usage{{"a": 100, "s": 810}}, want: "a"},
		"small pods do not save it":       {steps: []usage{{"a": 5, "b": 5, "s": 895}}, want: "s"},
		"two pods are needed":             {steps: []usage{{"a": 60, "b": 50, "other": 890}}, want: "ab"},
		"something else fills it at once": {steps: []usage{{"a": 40}, {"other": 960}}},
		"something else fills it slowly":  {steps: []usage{{"a": 40}, {"other": 861}, {"a": 41, "other": 920}, {"a": 42, "other": 958}}},
		"a pod takes the rest":            {steps: []usage{{"a": 20, "other": 950}, {"b": 19}}, want: "b"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				d := b.useDisk(tc.inodes)
				b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 1), runner.Assignment{Pod: pod("s"), Epoch: 1, Class: spec.Stay})
				b.settle(time.Second + time.Millisecond)
				for _, step := range tc.steps {
					for user, units := range step {
						d.set(user, units)
					}
					b.settle(time.Minute)
				}
				evicted := ""
				for _, uid := range []string{"a", "b", "s"} {
					if s := b.mustStatus(uid, 1).Status; s.Reason == "Evicted" && strings.HasPrefix(s.Message, "The node was low on resource: ") {
						evicted += uid
					}
				}
				if removed := b.calls("RemovePod"); evicted != tc.want || removed != len(tc.want) || len(b.running()) != 3-removed {
					t.Errorf("evicted %q and deleted the data of %d pods, want %q; running: %v", evicted, removed, tc.want, b.running())
				}
			})
		})
	}
}

func TestAQuietPodIsNotEvictedForAWriterThatWouldTakeItsSpace(t *testing.T) {
	for writer, want := range map[string]int{"other": 0, "s": 1} {
		withFixture(t, func(t *testing.T, b *fixture) {
			d := b.useDisk(false)
			b.fullSync(1, fast(pod("a"), 1), runner.Assignment{Pod: pod("s"), Epoch: 1, Class: spec.Stay})
			d.set("a", 80)
			for units := int64(700); units <= 920; units += 5 {
				d.set(writer, units)
				b.settle(100 * time.Millisecond)
			}
			if b.calls("RemovePod a") != 0 || b.calls("RemovePod s") != want {
				t.Errorf("with the writer %q: %v", writer, b.fake.Calls())
			}
		})
	}
}

func TestNoPodIsEvictedIfTheShortageEndsDuringTheMeasurement(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		d := b.useDisk(false)
		measure, calls := b.fake.Disk, 0
		b.fake.Disk = func(ref container.PodRef) container.DiskUsage {
			calls++
			if calls == 3 { // the second measurement begins
				d.set("b", 0)
			}
			return measure(ref)
		}
		b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 1))
		b.settle(time.Second)
		d.set("a", 100)
		d.set("b", 850)
		b.settle(time.Minute)
		if calls != 4 || b.calls("RemovePod") != 0 {
			t.Errorf("%d measurements, calls %v", calls, b.fake.Calls())
		}
	})
}

func TestAFinishedPodLosesTheDataThatFillsTheDisk(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		d, p := b.useDisk(false), pod("a")
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{RunFor: -1}
		}
		p.Spec.RestartPolicy = spec.RestartNever
		b.fullSync(1, fast(p, 1))
		b.settle(time.Second)
		d.set("a", 1000)
		b.settle(2 * time.Second)
		if s := b.mustStatus("a", 1).Status; s.Phase != spec.PhaseSucceeded || b.calls("RemovePod") != 1 {
			t.Errorf("phase %s, calls %v", s.Phase, b.fake.Calls())
		}
		b.wantEvent("The pod was using 1000Mi. Its volumes and logs are deleted.")
	})
}

func TestAFastWriterIsKilledAtItsLimitAndOtherPodsAreNotMeasured(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		d, p := b.useDisk(false), pod("a")
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermTakes: -1}
		}
		p.Spec.Containers[0].Resources.EphemeralStorageLimit = 20 << 20
		b.fullSync(1, fast(p, 1), fast(pod("b"), 1))
		for units := range int64(20) {
			d.set("a", units)
			b.settle(200 * time.Millisecond)
		}
		d.set("a", 21)
		b.settle(300 * time.Millisecond)
		if s := b.mustStatus("a", 1).Status; s.Reason != "Evicted" || b.calls("RemovePod") != 1 {
			t.Errorf("status %+v, calls %v", s, b.fake.Calls())
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.measured != 2 {
			t.Errorf("%d measurements, want one at the start and one at the limit", d.measured)
		}
	})
}
