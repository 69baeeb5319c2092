package partition

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// generator draws one history.
type generator struct {
	*judge
	draw *rand.Rand
}

func pick[T any](draw *rand.Rand, choices ...T) T { return choices[draw.IntN(len(choices))] }

func seconds(draw *rand.Rand, least, most int) time.Duration {
	return time.Duration(least+draw.IntN(most-least+1)) * time.Second
}

func drawLayout(draw *rand.Rand) layout {
	l := layout{
		nodes: pick(draw, 2, 3, 3, 4, 5, 6, 6, 7, 9, 12), zones: pick(draw, 0, 0, 2, 3), maxPods: pick[int32](draw, 2, 3, 10, 10),
		coordinatorBridges: draw.IntN(2) == 0,
	}
	if draw.IntN(50) == 0 {
		l.nodes = 45 // more than one sample
	}
	if draw.IntN(8) == 0 {
		l.old = 1 + draw.IntN(l.nodes)
	}
	l.leaderMachine = pick(draw, 0, l.nodes)
	if draw.IntN(8) == 0 {
		l.rules = drawRules(draw, l)
	}
	if draw.IntN(4) == 0 {
		l.delays = map[int]time.Duration{}
		for machine := range l.nodes + 1 {
			l.delays[machine] = pick(draw, 0, 20*time.Millisecond, spec.MaxAgentRoundTrip/2)
		}
	}
	return l
}

// drawGroups returns two groups of machines without a common one. They need not have all machines,
// and may have the coordinator's.
func drawGroups(draw *rand.Rand, l layout) (a, b []int) {
	order := draw.Perm(l.nodes)
	size := pick(draw, 1, 1, 1+draw.IntN(l.nodes/2))
	a = slices.Clone(order[:size])
	b = slices.Clone(order[size:])
	if l.zones > 0 && draw.IntN(2) == 0 {
		a = slices.DeleteFunc(slices.Clone(order), func(i int) bool { return i%l.zones != 0 })
		b = slices.DeleteFunc(slices.Clone(order), func(i int) bool { return i%l.zones != 1 })
	} else if draw.IntN(4) == 0 {
		b = b[:1+draw.IntN(len(b))]
	}
	if draw.IntN(3) == 0 {
		b = append(b, l.nodes)
	}
	return a, b
}

func drawRules(draw *rand.Rand, l layout) []rule {
	a, b := drawGroups(draw, l)
	outcome := pick(draw, spec.PathSilent, spec.PathSilent, spec.PathRefused)
	musters := []spec.NodePath{spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP}
	ports := pick(draw, musters, musters[:1], musters[1:2], musters[2:], musters[1:], []spec.NodePath{spec.PathPodNetwork})
	switch draw.IntN(10) {
	case 0:
		return []rule{{nil, nil, ports, outcome}}
	case 1:
		return []rule{{nil, a, ports, outcome}, {a, nil, ports, outcome}}
	case 2:
		return smallPacketsOnly(a)
	case 4, 5:
		return podsBetween(a, b)
	case 3:
		return []rule{{b, a, spec.AllNodePaths, outcome}}
	}
	return []rule{{b, a, spec.AllNodePaths, outcome}, {a, b, spec.AllNodePaths, outcome}}
}

// fault makes one random change.
func (g *generator) fault() {
	n := pick(g.draw, g.nodes...)
	switch kind := g.draw.IntN(15); {
	case kind == 14:
		g.flap(n, pick(g.draw, between, podsBetween), seconds(g.draw, 1, 8), seconds(g.draw, 8, 38))
	case kind >= 12:
		g.setFault(n, pick(g.draw, noForwarding, noForwarding, noDNS))
	case kind < 5:
		rules := drawRules(g.draw, g.layout)
		keep := g.draw.IntN(3) == 0
		if rules[0].outcome == spec.PathRefused {
			g.refusalsKnown = g.now() + roundTime
		}
		g.change(fmt.Sprintf("rules %v, with the old ones: %v", rules, keep), func() {
			if keep {
				rules = append(rules, g.rules...)
			}
			g.rules = rules
		})
	case kind < 6:
		g.change("repair", g.repairLocked)
	case kind < 7:
		loss := pick(g.draw, 0.01, 0.05, 0.2)
		g.change(fmt.Sprint("packet loss ", loss), func() { g.loss = loss })
	case kind < 9 && g.states[n.machine] == running:
		g.restart(n, g.draw.IntN(2) == 0)
	case kind < 11:
		g.takeOver(pick(g.draw, slices.Index(g.states, running), len(g.nodes)))
	case g.machinesOff() == 0 && n.machine != g.leaderMachine:
		g.powerOff(n)
	}
}

// repairLocked removes all faults. A machine that was off has a new session.
func (j *judge) repairLocked() {
	j.rules = nil
	j.loss = 0
	for _, n := range j.nodes {
		n.state = running
		j.setFaultLocked(n, "")
	}
}

func (j *judge) setFault(n *node, fault ownFault) {
	j.change(fmt.Sprintf("%s has the fault %q", n.name, fault), func() { j.setFaultLocked(n, fault) })
}

// flap repairs the cluster, and then cuts a node off three times. Once it is Partitioned, it must
// stay so.
func (j *judge) flap(n *node, cut func(a, b []int) []rule, up, down time.Duration) {
	j.change("repair", j.repairLocked)
	j.run(recoveryTime)
	j.flapping = n
	for range 3 {
		j.setRules(nil)
		j.run(up)
		j.setRules(cut([]int{n.machine}, nil))
		j.run(down)
	}
	j.flapping = nil
}

func (j *judge) restart(n *node, announced bool) {
	j.change(fmt.Sprintf("%s restarts, announced: %v", n.name, announced), func() {})
	j.setState(n, restarting, announced)
	j.run(4 * time.Second)
	j.change(n.name+" runs", func() {})
	j.setState(n, running, false)
}

func (j *judge) powerOff(n *node) {
	j.change(n.name+" loses power", func() {})
	j.setState(n, off, false)
}

func (j *judge) takeOver(machine int) {
	j.beginTerm(machine)
	j.refusalsKnown = max(j.refusalsKnown, j.now()+5*time.Second) // the new leader has other paths
	j.change(fmt.Sprint("takeover on machine ", machine), func() {})
}

func runHistory(t *testing.T, seed uint64) map[string]int {
	draw := rand.New(rand.NewPCG(seed, 0))
	l := drawLayout(draw)
	g := generator{newJudge(startCluster(t, seed, l)), draw}
	g.logf("%+v", l)
	g.run(10 * time.Second)
	for range 1 + draw.IntN(5) {
		g.fault()
		g.run(pick(draw, seconds(draw, 4, 12), seconds(draw, 12, 45), seconds(draw, 60, 100)))
	}
	g.change("repair", g.repairLocked)
	g.run(50 * time.Second)
	return g.seen
}

func TestRandomHistoriesKeepTheRulesOfVerdicts(t *testing.T) {
	testenv.Slow(t, "the scripted histories are enough for the race detector")
	histories := 40
	if text := os.Getenv("MUSTER_NODE_HISTORIES"); text != "" {
		var err error
		if histories, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	var mu sync.Mutex
	seen := map[string]int{}
	ran := 0
	t.Run("seed", func(t *testing.T) {
		for seed := range uint64(histories) {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					situations := runHistory(t, seed)
					mu.Lock()
					defer mu.Unlock()
					ran++
					for what := range situations {
						seen[what]++
					}
				})
			})
		}
	})
	t.Logf("of %d histories, these had each situation: %v", ran, seen)
	for _, what := range []string{"Partitioned", "NetworkBlocked", "split", "move", "Lost", "three machines", "pod network", "flap"} {
		if ran == histories && seen[what] == 0 {
			t.Errorf("no history has the situation %q", what)
		}
	}
}
