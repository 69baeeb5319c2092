package facts

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func coordinatorFault(c rules.Coordinator) func(*fixture) {
	return func(f *fixture) { f.control.Store(&rules.Control{Coordinators: []rules.Coordinator{c}}) }
}

// machineFaults has what can be wrong with the machine of n1, and the alerts that follow without a
// drain.
var machineFaults = map[string]struct {
	set  func(*fixture)
	want string
}{
	"off":         {(*fixture).loseMachine, "+NodeLost"},
	"partitioned": {func(f *fixture) { f.setPartitioned("n1", true) }, "+NodePartitioned"},
	"blocked":     {func(f *fixture) { f.setBlocked("n1", spec.VerdictReady, true) }, "+NodeNetworkBlocked"},
	"outpost": {func(f *fixture) {
		f.put(store.NodeInfo, "n1", &spec.NodeInfo{Outpost: true})
		f.setLost("n1", true)
	}, "+NodeLost"},
	"frozen": {func(f *fixture) {
		f.setLost("n1", true)
		f.control.Store(&rules.Control{Frozen: "too many"})
	}, "+FailoverFrozen +NodeLost"},
	"coordinator": {coordinatorFault(rules.Coordinator{Name: "c1", Host: "host-n1", Absence: "no answer"}), "+CoordinatorUnreachable"},
	"coordinator with a DNS name": {
		coordinatorFault(rules.Coordinator{Name: "c1", Host: "c1.test", IPs: []string{"host-n1"}, Absence: "no answer"}),
		"+CoordinatorUnreachable",
	},
	"full disk": {func(f *fixture) { problemFault(fullDisk)(f, true) }, "+StoreAlmostFull"},
}

func TestADrainedMachineIsQuietUntilItsDrainEnds(t *testing.T) {
	for name, fault := range machineFaults {
		inCluster(t, name+" until the end", func(f *fixture) {
			f.drain("n1", someMinutes)
			fault.set(f)
			f.run(time.Minute)
			f.takeOver(0)
			f.expect(someMinutes-time.Minute, "")
			f.expect(70*time.Second, fault.want)
		})
		inCluster(t, name+" until uncordon", func(f *fixture) {
			f.drain("n1", time.Hour)
			fault.set(f)
			f.expect(2*time.Minute, "")
			f.uncordon("n1")
			f.expect(30*time.Second, "") // a user may uncordon a machine that still boots
			f.expect(40*time.Second, fault.want)
		})
	}
}

func TestADrainHidesNoOtherMachine(t *testing.T) {
	for name, fault := range machineFaults {
		inCluster(t, name, func(f *fixture) {
			f.drain("n2", time.Hour)
			f.setLost("n2", true)
			fault.set(f)
			f.expect(70*time.Second, fault.want)
		})
	}
}

func TestAMachineThatStaysAwayAfterItsDrainIsOneAlert(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.drain("n1", time.Minute)
		f.loseMachine()
		f.expect(someMinutes, "+NodeLost", "coordinator:c1", "Its drain ended at 2000-01-01 00:01:01 UTC", "waits: cause of web-1")
	})
}

func TestADrainCoversTheCoordinatorOfAMutedNode(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		node := &spec.Node{Meta: spec.Meta{Name: "n1", Annotations: off}, Unschedulable: true, DrainEndTime: time.Now().Add(time.Hour)}
		f.put(store.Nodes, "n1", node)
		f.control.Store(&absentCoordinator)
		f.expect(someMinutes, "")
	})
}

func TestADrainDoesNotHideAPodOnItsReadyNode(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.drain("n1", time.Hour)
		f.setPod("web-1", "n1", unready)
		f.expect(someMinutes, "+WorkloadUnavailable")
	})
}

func TestTheVotesOfADrainedNodeAreExcusedUntilItIsNamedOrSteady(t *testing.T) {
	excused := func(f *fixture, after time.Duration, want bool) {
		f.Helper()
		f.run(after)
		if f.e.Drained["n2"] != want {
			f.Fatalf("excused is %t at %v", !want, time.Now())
		}
	}
	for name, then := range map[string]func(*fixture){
		"it stays away": func(f *fixture) { excused(f, 30*time.Second, false) },
		"it returns": func(f *fixture) {
			f.setLost("n2", false)
			excused(f, 2*time.Minute, true)
			excused(f, time.Minute, false)
		},
		"it is lost again": func(f *fixture) {
			f.setLost("n2", false)
			f.run(10 * time.Second)
			f.setLost("n2", true)
			excused(f, time.Second, false)
		},
	} {
		inCluster(t, name, func(f *fixture) {
			f.drain("n2", time.Hour)
			f.setLost("n2", true)
			excused(f, time.Minute, true)
			f.uncordon("n2")
			f.takeOver(0)
			excused(f, 30*time.Second, true)
			then(f)
		})
	}
	inCluster(t, "cluster alerts are off", func(f *fixture) {
		f.deps.Off = true
		f.takeOver(0)
		f.drain("n2", time.Minute)
		excused(f, time.Second, true)
		excused(f, time.Minute, false)
	})
}

func TestADrainEndsNoAlertThatAlreadyFires(t *testing.T) {
	for name, fault := range machineFaults {
		inCluster(t, name, func(f *fixture) {
			fault.set(f)
			f.expect(70*time.Second, fault.want)
			f.drain("n1", someMinutes)
			f.takeOver(0)
			f.expect(2*someMinutes, "")
		})
	}
}

func TestOnlyTheShutdownOfAnEphemeralNodeIsQuiet(t *testing.T) {
	for name, c := range map[string]struct {
		info spec.NodeInfo
		want string
	}{
		"ephemeral":  {spec.NodeInfo{Ephemeral: true, ShuttingDown: true}, ""},
		"fixed":      {spec.NodeInfo{ShuttingDown: true}, "+NodeLost"},
		"power loss": {spec.NodeInfo{Ephemeral: true}, "+NodeLost"},
	} {
		inCluster(t, name, func(f *fixture) {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &unready})
			f.put(store.NodeInfo, "n2", &c.info)
			f.setLost("n2", true)
			f.expect(4*time.Minute, c.want)
		})
	}
}

func TestTheShutdownOfAnEphemeralNodeHidesNoOutage(t *testing.T) {
	inCluster(t, "with a coordinator and the only pod", func(f *fixture) {
		f.put(store.NodeInfo, "n1", &spec.NodeInfo{Address: "host-n1", Ephemeral: true, ShuttingDown: true})
		f.loseMachine()
		f.expect(4*time.Minute, "+CoordinatorUnreachable +WorkloadUnavailable")
	})
	inCluster(t, "that can't be deleted", func(f *fixture) {
		f.put(store.NodeInfo, "n2", &spec.NodeInfo{Ephemeral: true, ShuttingDown: true})
		f.setLost("n2", true)
		problemFault(problems.Problem{Name: problems.NodeNotDeleted, Subject: "n2", Nodes: []string{"n2"}, Summary: "a reason"})(f, true)
		f.expect(70*time.Second, "+NodeNotDeleted", "A reason")
	})
}

func TestMovesOffEphemeralNodesCountOnlyWithTheirDuration(t *testing.T) {
	for start, want := range map[time.Duration]string{3 * time.Second: "", 30 * time.Second: "+WorkloadUnavailable"} {
		inCluster(t, start.String(), func(f *fixture) {
			f.put(store.NodeInfo, "n1", &spec.NodeInfo{Ephemeral: true, ShuttingDown: true})
			for range 10 {
				f.setPod("web-1", "n1", unready)
				f.run(2 * time.Second)
				f.setPod("web-1", "n2", unready)
				f.run(start)
				f.setPod("web-1", "n2", ready)
				f.run(time.Minute)
			}
			f.expect(0, want)
		})
	}
}

func TestADrainHoldsBackTheWarningsAboutItsReadyMachine(t *testing.T) {
	inCluster(t, "the pod of a DaemonSet", func(f *fixture) {
		f.drain("n2", someMinutes)
		f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &unready})
		f.expect(someMinutes, "")
		f.expect(someMinutes, "+DaemonSetPodNotReady")
	})
	for name, m := range machines {
		inCluster(t, "earlier absences of "+name, func(f *fixture) {
			m.blip(f, 4, 4*time.Second, time.Minute)
			m.blip(f, 1, 4*time.Second, 3*time.Second)
			coordinatorFault(rules.Coordinator{Name: "c1", Host: "host-n1"})(f)
			f.drain("n1", time.Hour)
			f.expect(time.Minute, "")
		})
	}
}
