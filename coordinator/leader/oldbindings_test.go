package leader

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

// edit changes the failover class of a pod, as an edited manifest does.
func (w *world) edit(name string, class spec.FailoverClass) {
	p := w.getPod(name).Pod.Clone()
	p.Annotations = map[string]string{spec.AnnotationFailover: string(class)}
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(500 * time.Millisecond)
}

// delete marks a pod for deletion.
func (w *world) delete(name string) {
	p := w.getPod(name).Pod.Clone()
	p.DeleteTime = time.Now()
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(3 * time.Second)
}

// completeSeal stores a node's lease as sealed and already expired.
func (w *world) completeSeal(node string) {
	w.put(store.Key{Family: store.NodeLeases, Name: node}, &spec.NodeLease{
		State: spec.LeaseSealed, Grantor: "me", Session: 1, TTL: 5 * time.Second,
	})
	time.Sleep(500 * time.Millisecond)
}

func TestEditedClassAppliesImmediatelyOnLostNode(t *testing.T) {
	for _, c := range []struct {
		was, is spec.FailoverClass
		leaves  string // the test step after which the pod moves
	}{
		{spec.Fast, spec.Fast, "none"},
		{spec.Fast, spec.Fenced, "accept-risk"},
		{spec.Fast, spec.Stay, "accept-risk"},
		{spec.Fenced, spec.Fast, "lease expiry"},
		{spec.Fenced, spec.Fenced, "lease expiry"},
		{spec.Fenced, spec.Stay, "accept-risk"},
		{spec.Stay, spec.Fast, "none"},
		{spec.Stay, spec.Fenced, "accept-risk"},
		{spec.Stay, spec.Stay, "accept-risk"},
	} {
		t.Run(string(c.was+" to "+c.is), func(t *testing.T) {
			lead(t, 2, func(w *world) {
				w.pod("db", c.was)
				w.reportReady("db", false)
				w.edit("db", c.is)
				p := w.getPod("db")
				w.kill(p.Node())
				time.Sleep(5 * time.Second)
				after := "none"
				if w.getPod("db").Epoch == p.Epoch {
					after = "lease expiry"
					w.completeSeal(p.Node())
				}
				if w.getPod("db").Epoch == p.Epoch {
					after = "accept-risk"
					if events := strings.Join(w.events(), "\n"); !strings.Contains(events, "muster move db --accept-risk") {
						t.Errorf("no event says what to do:\n%s", events)
					}
					if err := w.leader.Move(t.Context(), p.Key(), false); !errors.Is(err, ErrSecondInstanceRisk) {
						t.Errorf("move without accepting the risk: %v", err)
					}
					if err := w.leader.Move(t.Context(), p.Key(), true); err != nil {
						t.Error(err)
					}
					time.Sleep(500 * time.Millisecond)
				}
				got := w.getPod("db")
				if after != c.leaves || got.Node() == p.Node() || got.Binding.Class != c.is {
					t.Errorf("the pod waited for %s, want %s; now on %s as %s", after, c.leaves, got.Node(), got.Binding.Class)
				}
			})
		})
	}
}

func TestFencedPodWaitsForOldBindingsOfItsName(t *testing.T) {
	for how, before := range map[string]func(w *world){
		"deleted and created again": func(w *world) {
			w.delete("db")
			if w.getPod("db").Pod != nil {
				w.t.Fatal("a deleted pod of the class fast is still there after 3 s")
			}
			w.pod("db", spec.Fenced)
		},
		"class changed, then deleted": func(w *world) {
			w.edit("db", spec.Fenced)
			w.delete("db")
			w.pod("db", spec.Fast)
			w.reportReady("db", false)
			w.edit("db", spec.Fenced)
			if err := w.leader.Move(w.t.Context(), w.getPod("db").Key(), false); err != nil {
				w.t.Fatal(err)
			}
			w.reportReady("db", true)
		},
		"moved, then edited and moved again": func(w *world) {
			time.Sleep(3 * time.Second)
			w.reportReady("db", false)
			w.edit("db", spec.Fenced)
			if err := w.leader.Move(w.t.Context(), w.getPod("db").Key(), false); err != nil {
				w.t.Fatal(err)
			}
			w.reportReady("db", true)
		},
		"its node was deleted": func(w *world) {
			from := w.getPod("db").Node()
			w.delete("db")
			w.put(store.Key{Family: store.NodeInfo, Name: from}, nil)
			w.pod("db", spec.Fenced)
		},
	} {
		for _, trigger := range []string{"agent report", "accept-risk"} {
			t.Run(how+", "+trigger+" word", func(t *testing.T) {
				lead(t, 3, func(w *world) {
					w.pod("db", spec.Fast)
					w.reportReady("db", false)
					first := w.getPod("db")
					w.kill(first.Node())
					before(w)
					time.Sleep(time.Minute)
					db := w.getPod("db")
					if db.Binding != nil {
						t.Fatalf("bound to %s as %s, and the first instance has not ended", db.Node(), db.Binding.Class)
					}
					if why := w.leader.Explain(db.Pod); !strings.Contains(why, "may still run on "+first.Node()) ||
						!strings.Contains(why, "--accept-risk") {
						t.Errorf("it waits because %q", why)
					}
					if trigger == "agent report" { // delete the old binding, as package agentapi does after such a report
						w.put(store.OldBindingKey(db.Key(), first.Epoch), nil)
					} else {
						if err := w.leader.Move(t.Context(), db.Key(), false); !errors.Is(err, ErrSecondInstanceRisk) {
							t.Errorf("move without accepting the risk: %v", err)
						}
						if err := w.leader.Move(t.Context(), db.Key(), true); err != nil {
							t.Error(err)
						}
					}
					time.Sleep(time.Second)
					if got := w.getPod("db"); got.Binding == nil || got.Binding.Class != spec.Fenced {
						t.Errorf("binding %+v, want a fenced one", got.Binding)
					}
				})
			})
		}
	}
}

func TestFencedDeploymentWaitsForItsOldBindings(t *testing.T) {
	lead(t, 2, func(w *world) {
		d := w.deployment(1, "x")
		d.Spec.Strategy.Type = spec.Recreate
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, d)
		time.Sleep(time.Second)
		first := fleettest.Pods(w.cache.View())[0]
		w.reportReady(first.Name, false)
		w.kill(first.Node())
		time.Sleep(100 * time.Millisecond)
		again := *d
		again.Generation++
		again.Spec.Template.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Fenced)}
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, &again)
		time.Sleep(time.Minute)
		if p := fleettest.Pods(w.cache.View())[0]; p.Name == first.Name || p.Binding != nil {
			t.Errorf("pod %s is on %q while %s may run on %s", p.Name, p.Node(), first.Name, first.Node())
		}
	})
}

func TestReplacementMachineCannotEndEarlierBindings(t *testing.T) {
	lead(t, 1, func(w *world) {
		info := store.Key{Family: store.NodeInfo, Name: "n0"}
		w.put(info, &spec.NodeInfo{GuardAddress: "n0", MaxPods: 10, Images: "ignore", DataDirID: "first"})
		w.pod("db", spec.Fast)
		w.put(info, &spec.NodeInfo{GuardAddress: "n0", MaxPods: 10, Images: "ignore", DataDirID: "second"})
		w.edit("db", spec.Fenced)
		w.reportReady("db", true)
		if p := w.getPod("db"); p.Binding != nil {
			t.Errorf("bound as %s, and the first machine's instance may still run", p.Binding.Class)
		}
	})
}

func TestForgetFreesNameForFencedPod(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("db", spec.Fast)
		name := w.getPod("db").Key()
		w.kill(w.getPod("db").Node())
		w.delete("db")
		if err := w.leader.Forget(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		w.pod("db", spec.Fenced)
		if w.getPod("db").Binding == nil {
			t.Error(w.leader.Explain(w.getPod("db").Pod))
		}
	})
}
