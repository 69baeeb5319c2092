package partition

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// serving returns the machines whose pods get the traffic of the Service "web".
func (j *judge) serving() (machines []int) {
	for _, e := range j.endpoints.Route(spec.ObjectName{Namespace: "default", Name: "web"}).Endpoints {
		machines = append(machines, j.byName[e.Node].machine)
	}
	slices.Sort(machines)
	return slices.Compact(machines)
}

// wantOnlyTheFirstBlamed checks that n0 loses its traffic within the limit, and later its pods. No
// other node may have a condition.
func (j *judge) wantOnlyTheFirstBlamed(limit time.Duration) {
	j.run(limit)
	j.want("serving", j.serving(), span(1, len(j.nodes)-1))
	j.run(45 * time.Second)
	j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
	j.want("also blocked", slices.DeleteFunc(j.blocked(), func(i int) bool { return i == 0 }), nil)
	if left := j.podsOn("n0"); len(left) > 0 {
		j.failf("%v are still on the node", left)
	}
	j.change("repair", j.repairLocked)
	j.run(14 * time.Second)
	j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
	j.run(recoveryTime)
}

func TestOneOfThreeMachinesLosesItsTrafficIfItsPodsAreUnreachable(t *testing.T) {
	first := []int{0}
	for leader := range 2 {
		l := layout{nodes: 3, leaderMachine: leader}
		t.Run(fmt.Sprint("no forwarding, leader ", leader), func(t *testing.T) {
			play(t, l, func(j *judge) {
				j.setFault(j.nodes[0], noForwarding)
				j.wantOnlyTheFirstBlamed(verdictTime)
			})
		})
		t.Run(fmt.Sprint("no tunnel, leader ", leader), func(t *testing.T) {
			play(t, l, func(j *judge) {
				j.change("a quiet gossip", func() { j.noFalseDeaths = true })
				j.setRules(podsBetween(first, nil))
				j.wantOnlyTheFirstBlamed(quietVerdictTime)
			})
		})
		t.Run(fmt.Sprint("only small packets, leader ", leader), func(t *testing.T) {
			play(t, l, func(j *judge) {
				j.setRules(smallPacketsOnly(first))
				j.wantOnlyTheFirstBlamed(quietVerdictTime)
			})
		})
		t.Run(fmt.Sprint("no path, leader ", leader), func(t *testing.T) {
			play(t, l, func(j *judge) {
				j.setRules(between(first, nil))
				j.wantOnlyTheFirstBlamed(verdictTime)
			})
		})
	}
}

func TestANodeThatWasNeverReachedIsPartitioned(t *testing.T) {
	for name, rules := range map[string][]rule{"no tunnel": podsBetween([]int{0}, nil), "no path": between([]int{0}, nil)} {
		for _, nodes := range []int{3, 6} {
			t.Run(fmt.Sprint(name, " ", nodes), func(t *testing.T) {
				play(t, layout{nodes: nodes, leaderMachine: 1, rules: rules}, func(j *judge) { j.wantOnlyTheFirstBlamed(verdictTime) })
			})
		}
	}
}

func TestAVerdictAmongThreeMachinesOutlastsTheAbsenceOfAWitness(t *testing.T) {
	play(t, layout{nodes: 3, leaderMachine: 1, rules: between([]int{0}, nil)}, func(j *judge) {
		j.run(verdictTime)
		j.restart(j.nodes[2], true)
		j.takeOver(2)
		j.run(5 * time.Second)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
	})
}

func TestALostNodeReturnsWithoutItsOldVerdict(t *testing.T) {
	scenario(t, layout{nodes: 4}, func(j *judge) {
		j.setRules(between([]int{0}, nil))
		j.run(verdictTime)
		j.powerOff(j.nodes[0])
		j.run(verdictTime)
		j.setFault(j.nodes[1], noForwarding)
		j.run(verdictTime)
		j.change("repair", j.repairLocked)
		j.run(5 * time.Second)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{1})
	})
}

func TestAVerdictNamesTheForwardChainOnceTheNodesOwnTestFails(t *testing.T) {
	scenario(t, layout{nodes: 3}, func(j *judge) {
		j.setRules(podsBetween([]int{0}, nil))
		j.run(quietVerdictTime)
		j.setFault(j.nodes[0], noForwarding)
		j.run(verdictTime)
		if cause := j.histories[0].status.Cause; !strings.Contains(cause, "forward chain") {
			j.failf("the cause is %q", cause)
		}
	})
}

func TestPodsLeaveANodeWhoseLinkFlaps(t *testing.T) {
	for _, down := range []time.Duration{8 * time.Second, 38 * time.Second} {
		t.Run(down.String(), func(t *testing.T) {
			scenario(t, layout{nodes: 6}, func(j *judge) {
				j.flapping = j.nodes[0]
				for range 2 * time.Minute / down {
					j.setRules(between([]int{0}, nil))
					j.run(down)
					j.setRules(nil)
					j.run(3 * time.Second)
				}
				if left := j.podsOn("n0"); len(left) > 0 {
					j.failf("%v are still on the node", left)
				}
			})
		})
	}
}

func TestEndpointsStayIfNoSmallMinorityIsToBlame(t *testing.T) {
	for name, fault := range map[string]func(*judge){
		"two followers are apart":             func(j *judge) { j.setRules(between([]int{1}, []int{2})) },
		"the leader and a follower are apart": func(j *judge) { j.setRules(between([]int{0}, []int{2})) },
		"no tunnel works":                     func(j *judge) { j.setRules(podsBetween(nil, nil)) },
		"the whole network has a small MTU":   func(j *judge) { j.setRules(smallPacketsOnly(nil)) },
		"only DNS fails":                      func(j *judge) { j.setFault(j.nodes[1], noDNS) },
		"one is not reached, and another does not forward": func(j *judge) {
			j.setRules([]rule{{nil, []int{0}, spec.AllNodePaths, spec.PathSilent}})
			j.setFault(j.nodes[2], noForwarding)
		},
		"two nodes do not forward": func(j *judge) {
			j.setFault(j.nodes[1], noForwarding)
			j.setFault(j.nodes[2], noForwarding)
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, layout{nodes: 3}, func(j *judge) {
				fault(j)
				for range 90 {
					j.run(time.Second)
					j.want("serving", j.serving(), span(0, 2))
				}
			})
		})
	}
}

func TestPodsWithHostNetworkServeWhileTheirNodeIsReached(t *testing.T) {
	scenario(t, layout{nodes: 3, hostNetwork: true}, func(j *judge) {
		j.setFault(j.nodes[0], noForwarding)
		j.run(time.Minute)
		j.takeOver(3)
		j.run(10 * time.Second)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
		j.want("serving", j.serving(), span(0, 2))
		j.setRules(between([]int{0}, nil))
		j.wantOnlyTheFirstBlamed(verdictTime)
	})
}
