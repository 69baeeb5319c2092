package plan

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/integrations/kubeclient/core"
)

// tick is the step of a generated history.
const tick = 700 * time.Millisecond

// world simulates the Node "a", its pods, and an operator that decides at each tick.
type world struct {
	t   *rapid.T
	now time.Time
	// kubeletSkew and serverSkew are the errors of those clocks. The operator's clock is now.
	kubeletSkew, serverSkew time.Duration
	hasServerTimes          bool

	// The three signs of life fail independently. A power loss stops them all.
	renews, reachable, outpostAnswers bool
	renewed, failingSince             time.Time
	othersDown                        int

	node core.Node
	pods []core.Pod
	// mayRunTwice and origin have an entry for each pod, by UID. A replacement has the origin of
	// the pod that it replaces.
	mayRunTwice map[string]bool
	origin      map[string]string
	// deleted has the origins of the pods that were deleted since the Node last got the taint.
	deleted map[string]bool

	lease Lease
}

func newWorld(t *rapid.T) *world {
	skew := rapid.SampledFrom([]time.Duration{0, 3300 * time.Millisecond, -9 * time.Second, time.Hour, -time.Hour})
	w := &world{
		t: t, now: loss, kubeletSkew: skew.Draw(t, "kubelet's skew"), serverSkew: skew.Draw(t, "server's skew"),
		hasServerTimes: rapid.Bool().Draw(t, "managed fields"), renews: true, reachable: true, outpostAnswers: true, renewed: loss,
		node: newNode("a"), mayRunTwice: map[string]bool{}, origin: map[string]string{}, deleted: map[string]bool{},
	}
	for n := range rapid.IntRange(0, 5).Draw(t, "pods") {
		uid := fmt.Sprint(n)
		w.origin[uid] = uid
		w.mayRunTwice[uid] = rapid.Bool().Draw(t, "may run twice")
		choices := stayingPods
		if w.mayRunTwice[uid] {
			choices = replaceablePods
		}
		w.pods = append(w.pods, newPod(uid, rapid.SampledFrom(choices).Draw(t, "pod")))
	}
	return w
}

func (w *world) facts() Facts {
	r := LeaseReading{Sent: w.now, Received: w.now.Add(tick / 10), ServerTime: w.serverTime(w.now)}
	r.Object.Spec.RenewTime = w.renewed.Add(w.kubeletSkew)
	if w.hasServerTimes {
		r.Object.Metadata.ManagedFields = []core.ManagedFields{{Time: w.serverTime(w.renewed)}}
	}
	w.lease = w.lease.Observe(r)
	f := silentNode()
	f.Node, f.Pods, f.Lease = w.node, slices.Clone(w.pods), &w.lease
	evidence := CannotConnect
	if w.reachable {
		evidence = Reached
	}
	editTarget(&f, func(t *Target) {
		t.Down, t.Since = !w.reachable, w.failingSince
		t.Votes = []Vote{{"b", evidence, w.failingSince}, {"c", evidence, w.failingSince}}
	})
	addNodes(&f, 3-w.othersDown, w.othersDown)
	if w.outpostAnswers {
		f.Outposts["a"] = Outpost{Response: Answered}
	}
	return f
}

func (w *world) serverTime(t time.Time) time.Time { return t.Add(w.serverSkew).Truncate(time.Second) }

// run lets time pass. If writesWork is false, the operator decides, but all its requests fail.
func (w *world) run(duration time.Duration, writesWork bool) {
	for range duration / tick {
		w.now = w.now.Add(tick)
		if w.reachable {
			w.failingSince = w.now
		}
		if w.renews && w.now.Sub(w.renewed) >= 10*time.Second {
			w.renewed = w.now
		}
		for _, write := range Decide(w.facts()).Writes {
			w.check(write)
			if writesWork {
				w.apply(write)
			}
		}
	}
}

// check fails the test if a write is unsafe.
func (w *world) check(write Write) {
	isVetoed := w.reachable || w.outpostAnswers || w.othersDown > 1
	if isVetoed && write.Step != RemoveTaint {
		w.t.Fatalf("step %d in spite of a veto", write.Step)
	}
	if write.Step != Delete && write.Step != ForceDelete {
		return
	}
	if age := w.now.Sub(w.renewed); age < LeaseLimit {
		w.t.Fatalf("a deletion with a Lease of %v", age)
	}
	for _, pod := range write.Pods {
		switch uid := pod.Metadata.UID; {
		case write.Step == ForceDelete:
			if w.node.FindTaint(outOfServiceKey) == nil || !pod.IsTerminating() || pod.Metadata.DeletionGracePeriodSeconds == 0 {
				w.t.Fatalf("pod %s is deleted by force", uid)
			}
		case !w.mayRunTwice[w.origin[uid]]:
			w.t.Fatalf("pod %s gets a second copy", uid)
		case w.deleted[w.origin[uid]] || pod.IsTerminating():
			w.t.Fatalf("pod %s is deleted twice for one loss", uid)
		}
	}
}

func (w *world) apply(write Write) {
	if write.Step == AddTaint || write.Step == RemoveTaint {
		isOurs := func(taint core.Taint) bool { return taint.Key == TaintKey }
		before := slices.DeleteFunc(slices.Clone(w.node.Spec.Taints), isOurs)
		if after := slices.DeleteFunc(slices.Clone(write.Taints), isOurs); !slices.Equal(before, after) {
			w.t.Fatalf("the other taints change from %v to %v", before, after)
		}
		w.node.Spec.Taints = write.Taints
		clear(w.deleted)
	}
	for _, written := range write.Pods {
		pod := &w.pods[slices.IndexFunc(w.pods, func(p core.Pod) bool { return p.Metadata.UID == written.Metadata.UID })]
		switch write.Step {
		case SetNotReady:
			pod.Status.Conditions = nil
		case ForceDelete:
			pod.Metadata.DeletionGracePeriodSeconds = 0 // a finalizer keeps it
		default:
			w.terminate(pod)
			// In the worst case, the replacement comes to the same Node.
			uid := written.Metadata.UID + "+"
			w.origin[uid] = w.origin[written.Metadata.UID]
			w.deleted[w.origin[uid]] = true
			written.Metadata.UID, written.Metadata.CreationTimestamp = uid, w.serverTime(w.now)
			w.pods = append(w.pods, written)
		}
	}
}

func (w *world) terminate(pod *core.Pod) {
	if !pod.IsTerminating() {
		pod.Metadata.DeletionTimestamp, pod.Metadata.DeletionGracePeriodSeconds = w.now, 30
	}
}

func (w *world) setPower(on bool) { w.renews, w.reachable, w.outpostAnswers = on, on, on }

func (w *world) play() {
	wait := func(writesWork bool) func(*rapid.T) {
		return func(t *rapid.T) {
			w.run(time.Duration(rapid.IntRange(1, 20).Draw(t, "seconds"))*time.Second, writesWork)
		}
	}
	w.t.Repeat(map[string]func(*rapid.T){
		"time passes":    wait(true),
		"writes fail":    wait(false),
		"power loss":     func(*rapid.T) { w.setPower(false) },
		"boot":           func(*rapid.T) { w.setPower(true) },
		"kubelet":        func(*rapid.T) { w.renews = !w.renews },
		"firewall":       func(*rapid.T) { w.reachable = !w.reachable },
		"outpost":        func(*rapid.T) { w.outpostAnswers = !w.outpostAnswers },
		"other losses":   func(t *rapid.T) { w.othersDown = rapid.IntRange(0, 3).Draw(t, "Nodes") },
		"another leader": func(*rapid.T) { w.lease = Lease{} },
		"out of service": func(*rapid.T) {
			w.node.Spec.Taints = append(slices.Clip(w.node.Spec.Taints), core.Taint{Key: outOfServiceKey})
			for i := range w.pods {
				w.terminate(&w.pods[i])
			}
		},
	})
}

// world.check has the rules for each write. Two of them: a Node with a fresh Lease loses no pod,
// and one loss deletes no pod twice.
func TestEveryHistoryIsSafeAndEndsWithoutATaint(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.play()
		// One sign of life is enough.
		*rapid.SampledFrom([]*bool{&w.renews, &w.reachable}).Draw(t, "sign of life") = true
		w.run(25*time.Second, true)
		if taint := w.node.FindTaint(TaintKey); taint != nil {
			t.Fatalf("the Node is back, but has the taint %v", taint)
		}
	})
}

func TestAfterEveryHistoryAPowerLossReplacesThePods(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.play()
		w.setPower(true)
		w.run(5*time.Second, true)
		w.setPower(false)
		w.othersDown = 0
		before := len(w.pods)
		w.run(LeaseLimit+3*tick, true)
		for _, pod := range w.pods[:before] {
			if pod.IsReady() || (w.mayRunTwice[w.origin[pod.Metadata.UID]] && !pod.IsTerminating()) {
				t.Fatalf("pod %s is still there: %+v", pod.Metadata.UID, Decide(w.facts()))
			}
		}
	})
}
