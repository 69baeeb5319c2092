package partition

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

// scenario runs a scripted history under the judge. The leader has a machine of its own, and has
// tested all paths once.
func scenario(t *testing.T, l layout, script func(j *judge)) {
	l.leaderMachine = l.nodes
	play(t, l, script)
}

// play is like scenario, but takes the leader's machine from the layout.
func play(t *testing.T, l layout, script func(j *judge)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		if l.maxPods == 0 {
			l.maxPods = 10
		}
		j := newJudge(startCluster(t, 1, l))
		j.run(11*time.Second + time.Duration(l.nodes)*50*time.Millisecond)
		script(j)
	})
}

// span returns the machines from first to last.
func span(first, last int) (machines []int) {
	for i := first; i <= last; i++ {
		machines = append(machines, i)
	}
	return machines
}

func between(a, b []int) []rule {
	return []rule{{a, b, spec.AllNodePaths, spec.PathSilent}, {b, a, spec.AllNodePaths, spec.PathSilent}}
}

// podsBetween blocks only the pod network, like a firewall without the tunnel's port.
func podsBetween(a, b []int) []rule {
	pods := []spec.NodePath{spec.PathPodNetwork}
	return []rule{{a, b, pods, spec.PathSilent}, {b, a, pods, spec.PathSilent}}
}

func (j *judge) setRules(rules []rule) {
	j.change(fmt.Sprint("rules ", rules), func() { j.rules = rules })
}

// with returns the machines whose nodes have a verdict.
func (j *judge) with(verdict spec.Verdict) (machines []int) {
	for i := range j.nodes {
		if j.histories[i].status.Verdict == verdict {
			machines = append(machines, i)
		}
	}
	return machines
}

func (j *judge) blocked() (machines []int) {
	for i := range j.nodes {
		if j.histories[i].status.Paths.Cause() != "" {
			machines = append(machines, i)
		}
	}
	return machines
}

func (j *judge) want(what string, got, want []int) {
	if !slices.Equal(got, want) {
		j.failf("%s: %v, want %v", what, got, want)
	}
}

func (j *judge) podsOn(node string) (names []string) {
	for _, p := range fleettest.Pods(j.cache.View()) {
		if p.Node() == node {
			names = append(names, p.Name)
		}
	}
	return names
}

// The next test of the node's paths is 30 s away, so only gossip can raise the suspicion in time.
func TestGossipGetsACutOffNodeItsVerdictWithin25Seconds(t *testing.T) {
	for name, l := range map[string]layout{
		"only the leader's list shows it": {nodes: 6},
		"only the agents' probes show it": {nodes: 6, coordinatorBridges: true},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, l, func(j *judge) {
				j.change("one source of suspicion", func() {
					j.agentsNameNoSuspects = !l.coordinatorBridges
					j.noFalseDeaths = true
				})
				j.setRules(between([]int{1}, []int{0, 2, 3, 4, 5}))
				j.run(verdictTime)
				j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{1})
				if cause := j.histories[1].status.Cause; !strings.Contains(cause, "gossip") || !strings.Contains(cause, "n0, n2, n3, n4 and n5") {
					j.failf("the cause %q lacks the evidence of gossip or the witnesses", cause)
				}
			})
		})
	}
}

func TestPodsLeaveAPartitionedNodeAlthoughTheLeaderKeepsChanging(t *testing.T) {
	scenario(t, layout{nodes: 6}, func(j *judge) {
		j.setRules(between([]int{0}, span(1, 5)))
		j.run(verdictTime)
		for range 4 {
			j.takeOver(6)
			j.run(10 * time.Second)
			j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
		}
		if left := j.podsOn("n0"); len(left) > 0 {
			j.failf("%v are still on the node", left)
		}
		for move := range store.AllOf[*spec.Failover](j.cache.View(), store.Failovers) {
			if move.Cause != string(spec.VerdictPartitioned) {
				j.failf("the move of %s has the cause %s", move.Pod, move.Cause)
			}
		}
	})
}

func TestPodsKeepRunningOnAPartitionedNodeIfNoOtherHasRoom(t *testing.T) {
	scenario(t, layout{nodes: 4, maxPods: 2}, func(j *judge) {
		j.setRules(between([]int{0}, span(1, 3)))
		j.run(90 * time.Second)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
		if left := j.podsOn("n0"); len(left) != 2 {
			j.failf("only %v are still on the node", left)
		}
	})
}

func TestAPodOfTheClassStayKeepsRunningOnAPartitionedNode(t *testing.T) {
	scenario(t, layout{nodes: 4}, func(j *judge) {
		j.setRules(between([]int{1}, []int{0, 2, 3}))
		j.run(90 * time.Second)
		if left := j.podsOn("n1"); !slices.Equal(left, []string{"single-n1"}) {
			j.failf("%v are on the node, want only the pod of the class stay", left)
		}
	})
}

func TestOnePeerThatReachesANodeKeepsItReady(t *testing.T) {
	scenario(t, layout{nodes: 12}, func(j *judge) {
		j.setRules(between([]int{0}, span(2, 11)))
		j.run(2 * time.Minute)
		if j.seen["Partitioned"] > 0 || !slices.Contains(j.blocked(), 0) {
			j.failf("the nodes had %d verdicts, and %v are blocked; want only conditions", j.seen["Partitioned"], j.blocked())
		}
	})
}

func TestAFirewallAroundOneNodeGivesOnlyThatNodeACondition(t *testing.T) {
	scenario(t, layout{nodes: 6}, func(j *judge) {
		ports := []spec.NodePath{spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP}
		j.setRules([]rule{{nil, []int{2}, ports, spec.PathSilent}, {[]int{2}, nil, ports, spec.PathSilent}})
		j.run(2 * time.Minute)
		j.want("Ready", j.with(spec.VerdictReady), span(0, 5))
		j.want("blocked", j.blocked(), []int{2})
		if n := j.seen["NetworkBlocked"]; n != 1 {
			j.failf("the condition appeared %d times", n)
		}
		revision := j.cache.View().Lookup(store.Key{Family: store.NodeStatus, Name: "n2"}).Revision
		j.takeOver(6)
		j.run(time.Minute)
		if j.cache.View().Lookup(store.Key{Family: store.NodeStatus, Name: "n2"}).Revision != revision {
			j.failf("the next leader has written the same result again")
		}
	})
}

func TestSitesThatHaveNeverReachedEachOtherAreNotPartitioned(t *testing.T) {
	scenario(t, layout{nodes: 9, rules: between(span(0, 1), span(2, 8))}, func(j *judge) {
		j.run(2 * time.Minute)
		j.takeOver(9)
		j.run(time.Minute)
		if groups, _ := j.currentTerm().leader.Split(); j.seen["Partitioned"] > 0 || groups != "" {
			j.failf("%d verdicts, and the groups %q; want neither", j.seen["Partitioned"], groups)
		}
	})
}

func TestATieNamesTheGroupsAndMovesNothing(t *testing.T) {
	scenario(t, layout{nodes: 6}, func(j *judge) {
		j.setRules(between(span(0, 2), span(3, 5)))
		j.run(time.Minute)
		j.want("Ready", j.with(spec.VerdictReady), span(0, 5))
		if groups, _ := j.currentTerm().leader.Split(); !strings.HasSuffix(groups, "(n0, n1 and n2), (n3, n4 and n5)") {
			j.failf("the groups are %q", groups)
		}
	})
}

func TestPartitionedNodesDoNotFreezeTheFailoverOfAMassLoss(t *testing.T) {
	// The Partitioned nodes are the only ones in another zone than the dead ones. Enough others
	// survive, so they are never asked.
	scenario(t, layout{nodes: 32, zoneOf: func(i int) string { return []string{"a", "b"}[min(1, i/2)] }}, func(j *judge) {
		j.setRules(between(span(0, 1), span(2, 31)))
		j.run(verdictTime)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0, 1})
		for _, i := range span(2, 13) {
			j.powerOff(j.nodes[i])
		}
		j.run(6 * time.Second)
		j.want("Lost", j.with(spec.VerdictLost), span(2, 13))
		if frozen := j.currentTerm().leader.Frozen(); frozen != "" {
			j.failf("failover is frozen: %s", frozen)
		}
	})
}

func TestMostMachinesDieAtOnceAndAllAreLostWithinSeconds(t *testing.T) {
	noUDP := rule{nil, nil, []spec.NodePath{spec.PathGossipUDP}, spec.PathSilent}
	for name, rules := range map[string][]rule{"open": nil, "without UDP": {noUDP}} {
		t.Run(name, func(t *testing.T) {
			scenario(t, layout{nodes: 30, rules: rules}, func(j *judge) {
				for _, i := range span(0, 15) {
					j.powerOff(j.nodes[i])
				}
				j.run(4 * time.Second)
				j.want("Lost", j.with(spec.VerdictLost), span(0, 15))
			})
		})
	}
}

func TestADeadMachineIsLostAtOnceAfterATakeoverWithOlderAgents(t *testing.T) {
	scenario(t, layout{nodes: 5, old: 5}, func(j *judge) {
		j.powerOff(j.nodes[0])
		j.takeOver(5)
		j.run(3 * time.Second)
		j.want("Lost", j.with(spec.VerdictLost), []int{0})
	})
}

func TestAHungAgentBehindABlockedGuardKeepsItsPodsUntilItsLeaseExpires(t *testing.T) {
	scenario(t, layout{nodes: 4, rules: []rule{{nil, nil, []spec.NodePath{spec.PathGuard}, spec.PathSilent}}}, func(j *judge) {
		j.run(10 * time.Second)
		j.powerOff(j.nodes[0]) // from outside, that looks the same
		j.run(leaseTTL)
		j.want("Unreachable", j.with(spec.VerdictUnreachable), []int{0})
		j.run(4 * time.Second)
		j.want("Lost", j.with(spec.VerdictLost), []int{0})
	})
}

func TestFailoverDoesNotFreezeIfOnlyPartitionedNodesSurvive(t *testing.T) {
	scenario(t, layout{nodes: 3}, func(j *judge) {
		j.setRules(between([]int{0}, span(1, 2)))
		j.run(verdictTime)
		j.powerOff(j.nodes[1])
		j.powerOff(j.nodes[2])
		j.run(5 * time.Second)
		j.want("Lost", j.with(spec.VerdictLost), []int{1, 2})
		j.run(reactionTime)
		j.want("Ready", j.with(spec.VerdictReady), []int{0})
	})
}

func TestAMassLossInOneOfTwoSeparateSitesFailsOver(t *testing.T) {
	for name, dead := range map[string][]int{"a part of it": span(3, 6), "all of it": span(0, 2)} {
		t.Run(name, func(t *testing.T) {
			zoneOf := func(i int) string { return []string{"a", "b"}[min(1, i/3)] }
			scenario(t, layout{nodes: 8, zoneOf: zoneOf, rules: between(span(0, 2), span(3, 7))}, func(j *judge) {
				j.run(time.Minute)
				for _, i := range dead {
					j.powerOff(j.nodes[i])
				}
				j.run(30 * time.Second)
				if name := j.nodes[dead[0]].name; slices.Contains(j.podsOn(name), "web-"+name) {
					j.failf("pods are still on a dead node; frozen: %q", j.currentTerm().leader.Frozen())
				}
			})
		})
	}
}

func TestNoNodeIsPartitionedIfThePodNetworkWorksNowhere(t *testing.T) {
	noPings := rule{nil, nil, []spec.NodePath{spec.PathPodNetwork}, spec.PathSilent}
	scenario(t, layout{nodes: 6, rules: []rule{noPings}}, func(j *judge) {
		j.setRules(append(between([]int{0}, span(1, 5)), noPings))
		j.run(time.Minute)
		j.want("Ready", j.with(spec.VerdictReady), span(0, 5))
	})
}

func TestASplitEndsWhenOnlyOneNodeIsLeft(t *testing.T) {
	for survivor := range 2 {
		t.Run(fmt.Sprint(survivor), func(t *testing.T) {
			scenario(t, layout{nodes: 2}, func(j *judge) {
				j.setRules(between([]int{0}, []int{1}))
				j.run(verdictTime)
				j.powerOff(j.nodes[1-survivor])
				j.run(time.Minute)
				if groups, _ := j.currentTerm().leader.Split(); groups != "" {
					j.failf("the leader still reports: %s", groups)
				}
			})
		})
	}
}

func TestAVerdictOutlastsATakeoverDuringARestartOfTheAgent(t *testing.T) {
	scenario(t, layout{nodes: 6}, func(j *judge) {
		j.setRules(between([]int{0}, span(1, 5)))
		j.run(verdictTime)
		j.change("n0 restarts", func() {})
		j.setState(j.nodes[0], restarting, true)
		j.run(2 * time.Second)
		j.takeOver(6)
		j.setState(j.nodes[0], running, false)
		j.run(3 * time.Second)
		j.want("Partitioned", j.with(spec.VerdictPartitioned), []int{0})
	})
}
