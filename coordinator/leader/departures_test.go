package leader

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

// serveAt reports a pod as ready, and gives its node the pod CIDR of the address. It returns the
// node.
func (w *world) serveAt(name, ip string) string {
	node := w.getPod(name).Node()
	w.put(store.Key{Family: store.NodeNetworks, Name: node}, &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix(ip + "/24").Masked()})
	w.report(name, false, spec.PodStatus{
		Phase: spec.PhaseRunning, PodIP: ip, HostIP: "192.0.2.1",
		Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}},
	})
	return node
}

// powerOff is like kill, but the machine does not answer.
func (w *world) powerOff(node string) {
	w.kill(node)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.guard[node] = failover.GuardSilent
	w.witnesses = []string{"n0", "n1", "n2", "n3", "n4"}
}

// mustPublish lets the leader settle, and then checks what an agent would get.
func (w *world) mustPublish(dead, reusable string) {
	w.t.Helper()
	time.Sleep(40 * time.Second)
	got := w.leader.Departures().After(0)
	if fmt.Sprint(got.Dead) != "["+dead+"]" || fmt.Sprint(got.Reusable) != "["+reusable+"]" {
		w.t.Errorf("%v are dead and %v reusable, want [%s] and [%s]", got.Dead, got.Reusable, dead, reusable)
	}
}

func TestAnAddressIsDeadAtTheMoveOnlyIfTheOldInstanceCannotServe(t *testing.T) {
	for name, tc := range map[string]struct {
		class spec.FailoverClass
		fail  func(*world, string)
		dead  string
	}{
		"fast, machine off":  {spec.Fast, (*world).powerOff, "10.77.1.2:0"},
		"fast, machine up":   {spec.Fast, (*world).kill, ""},
		"fenced, machine up": {spec.Fenced, (*world).kill, "10.77.1.2:0"},
		"stay, machine off":  {spec.Stay, (*world).powerOff, ""},
	} {
		t.Run(name, func(t *testing.T) {
			lead(t, 5, func(w *world) {
				w.pod("web", tc.class)
				node := w.serveAt("web", "10.77.1.2")
				tc.fail(w, node)
				time.Sleep(5 * time.Second)
				w.put(store.Key{Family: store.NodeLeases, Name: node}, &spec.NodeLease{State: spec.LeaseSealed, Remaining: time.Second})
				w.mustPublish(tc.dead, "")
			})
		})
	}
}

func TestAServingInstanceIsDeadOnceAnyLaterInstanceIsReadyAlsoUnderANewLeader(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.pod("web", spec.Fast)
		w.kill(w.serveAt("web", "10.77.1.2"))
		w.mustPublish("", "")
		w.nextTerm()
		w.kill(w.getPod("web").Node())
		w.mustPublish("", "")
		w.serveAt("web", "10.77.2.2")
		w.mustPublish("10.77.1.2:0", "")
	})
}

func TestANewPodOfTheWorkloadReplacesADeletedPod(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, w.deployment(1, "x"))
		time.Sleep(time.Second)
		old := fleettest.Pods(w.cache.View())[0].Clone()
		w.kill(w.serveAt(old.Name, "10.77.1.2"))
		old.DeleteTime = time.Now()
		w.put(store.PodKey(old.Key()), old)
		w.mustPublish("", "")
		w.simulateAgents(1)
		w.mustPublish("10.77.1.2:0", "")
	})
}

func TestADeletedPodServesUntilItsMachineIsSilent(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.pod("web", spec.Stay)
		node := w.serveAt("web", "10.77.1.2")
		w.kill(node)
		w.mustPublish("", "")
		if err := w.leader.Forget(w.t.Context(), w.getPod("web").Key()); err != nil {
			w.t.Error(err)
		}
		w.mustPublish("", "")
		w.powerOff(node)
		w.mustPublish("10.77.1.2:0", "")
	})
}

func TestAnAddressIsNeverDeadAgainAfterItsNodeHasReturned(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.pod("web", spec.Fast)
		node := w.serveAt("web", "10.77.1.2")
		w.powerOff(node)
		w.mustPublish("10.77.1.2:0", "")
		w.mu.Lock()
		delete(w.dead, node)
		w.mu.Unlock()
		w.mustPublish("", "10.77.1.2:0")
		w.powerOff(node)
		w.mustPublish("", "10.77.1.2:0")

		time.Sleep(departure.Retention)
		w.mustPublish("", "")
		if n := w.cache.View().Len(store.Config); n != 0 {
			t.Errorf("%d records are left", n)
		}
	})
}

func TestAnAddressIsReusableOnceAnotherNodeHasItsCIDR(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.pod("web", spec.Fast)
		node := w.serveAt("web", "10.77.1.2")
		w.powerOff(node)
		w.mustPublish("10.77.1.2:0", "")
		w.put(store.Key{Family: store.NodeInfo, Name: node}, nil)
		w.put(store.Key{Family: store.NodeNetworks, Name: node}, nil)
		w.mustPublish("10.77.1.2:0", "")
		w.serveAt("web", "10.77.1.3")
		w.mustPublish("", "10.77.1.2:0")
	})
}
