package connectivity

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// surveyLag is the time in which the surveys of a small fleet notice a change.
const surveyLag = 3 * time.Second

// phase is the true state of a node for some seconds.
type phase string

const (
	phaseReached  phase = "reached"
	phaseCut      phase = "cut off"
	phaseUntested phase = "without results"
	phaseAway     phase = "not renewing"
	phaseLost     phase = "Lost"
)

// timeline is what has happened to one node.
type timeline struct {
	phase phase
	// lasted is how long this leader has seen the phase, and left is the rest of it.
	lasted, left time.Duration
	// cutFor is the sum of the cuts that may still count. sinceCut is the time since the last one.
	cutFor, sinceCut time.Duration
	// isConfirmed is true if this leader has seen a cut, and the node has been neither reached nor
	// away since.
	isConfirmed bool
	// verdictAge is 0 unless the node is Partitioned.
	verdictAge time.Duration
}

// advance begins the next second.
func (l *timeline) advance(random *rand.Rand) {
	if l.left == 0 {
		phases := []phase{phaseCut, phaseCut, phaseCut, phaseReached, phaseReached, phaseUntested, phaseAway, phaseLost}
		l.phase = phases[random.IntN(len(phases))]
		l.lasted = 0
		l.left = []time.Duration{4, 4, 8, 20, 45}[random.IntN(5)] * time.Second
		if l.phase == phaseUntested {
			l.left += maxEvidenceGap
		}
	}
	l.left -= time.Second
	l.lasted += time.Second
	l.sinceCut += time.Second
	switch {
	case l.phase == phaseCut:
		l.cutFor += time.Second
		l.sinceCut = 0
		l.isConfirmed = true
	case l.phase == phaseAway, l.phase == phaseLost, l.hasBeen(phaseReached, RecoverAfter):
		l.cutFor = 0
		l.isConfirmed = false
	case l.hasBeen(phaseReached, 0):
		l.isConfirmed = false
	}
}

// hasBeen reports whether surveys must have seen the phase for some time.
func (l *timeline) hasBeen(p phase, d time.Duration) bool {
	return l.phase == p && l.lasted > d+surveyLag
}

func (l *timeline) facts() Facts {
	if l.phase == phaseAway || l.phase == phaseLost {
		return Facts{Member: "alive", PodNetwork: true, Lost: l.phase == phaseLost}
	}
	return healthy
}

// judge returns the rule that the node's state breaks at the end of a second, or "".
func (l *timeline) judge(n *Node) string {
	had, has := l.verdictAge > 0, n.Partition() != ""
	l.verdictAge += time.Second
	if !has {
		l.verdictAge = 0
	}
	switch {
	case has && !had && l.cutFor < PartitionAfter:
		return "the verdict begins early"
	case !has && l.hasBeen(phaseCut, PartitionAfter):
		return "the verdict begins late"
	case had && !has && l.phase != phaseLost && l.sinceCut < RecoverAfter:
		return "the verdict ends early"
	case has && l.hasBeen(phaseReached, RecoverAfter), has && l.phase == phaseLost:
		return "the verdict ends late"
	case n.MustEvacuate() && l.verdictAge < MoveAfter:
		return "the pods move early"
	case n.MustEvacuate() && !l.isConfirmed:
		return "the pods move because of an old survey"
	case !n.MustEvacuate() && l.hasBeen(phaseCut, 0) && l.verdictAge > MoveAfter+surveyLag:
		return "the pods move late"
	}
	return ""
}

// takeOver replaces the Tracker with one that knows only the stored status. The timelines belong to
// the first nodes.
func (f *fleet) takeOver(lines []*timeline) {
	f.Tracker = NewTracker(f.random)
	wall := time.Unix(0, 0).Add(f.now)
	for i, old := range f.all {
		stored := &spec.NodeStatus{Paths: old.Paths(), Partition: old.Partition()}
		if i < len(lines) {
			stored.PartitionTime = wall.Add(-lines[i].verdictAge)
			lines[i].lasted = 0
			lines[i].isConfirmed = false
		}
		f.all[i] = f.Node(old.Name, stored, f.now, wall)
		f.Observe(f.all[i], f.now, f.now, old.facts)
	}
}

func TestEachVerdictKeepsItsOwnDeadlinesInEveryHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	f := newFleet(7, 1, nil)
	lines := []*timeline{{}, {}}
	is := func(node int, p phase) bool { return node < len(lines) && lines[node].phase == p }
	for range 10_000 {
		if random.IntN(200) == 0 {
			f.takeOver(lines)
		}
		for i, line := range lines {
			line.advance(random)
			f.Observe(f.all[i], f.now, f.now, line.facts())
			if line.phase == phaseCut {
				f.Suspect("6", f.all[i].Name)
			}
		}
		f.survey(time.Second, func(witness, target int) answer {
			switch {
			case is(witness, phaseUntested), is(target, phaseUntested):
				return noAnswer
			case is(witness, phaseCut), is(target, phaseCut):
				return missed
			}
			return reached
		})
		for i, line := range lines {
			if broken := line.judge(f.all[i]); broken != "" {
				t.Fatalf("node %d at %v: %s: %+v", i, f.now, broken, *line)
			}
		}
	}
}

func TestEachSplitOfEachSiteIsNamedAfterItsOwnWait(t *testing.T) {
	// The sites have the nodes 0 to 3 and 4 to 7. They take turns at random, so a survey of one may
	// be late.
	const lag = 20 * time.Second
	f := newFleet(4, 1, nil)
	for i := 4; i < 8; i++ {
		f.all = append(f.all, f.Node(strconv.Itoa(i), &spec.NodeStatus{Paths: &spec.NodePaths{Mesh: "4"}}, f.now, time.Time{}))
		f.Observe(f.all[i], f.now, f.now, healthy)
	}
	for _, length := range []time.Duration{time.Minute, time.Minute, PartitionAfter / 2, time.Minute} {
		starts := []time.Duration{f.now, f.now + 8*time.Second}
		isSplit := func(site int) bool { return f.now >= starts[site] && f.now < starts[site]+length }
		for f.now < starts[1]+length+2*lag {
			for site := range starts {
				if isSplit(site) {
					f.Suspect(strconv.Itoa(4*site), strconv.Itoa(4*site+3))
				}
			}
			f.survey(time.Second, func(witness, target int) answer {
				if isSplit(target/4) && witness/2 != target/2 {
					return missed
				}
				return reached
			})
			_, nodes := f.Split()
			for site, start := range starts {
				age := f.now - start
				may := min(age, length) >= PartitionAfter && age < length+lag
				must := isSplit(site) && age >= PartitionAfter+lag
				if isNamed := slices.Contains(nodes, strconv.Itoa(4*site)); may == must && isNamed != must {
					t.Fatalf("site %d, %v after the start of a split of %v: named is %t", site, age, length, isNamed)
				}
			}
		}
	}
}

func TestAPathIsBlockedFromItsThirdFailureInOneSessionUntilItsNextAnswer(t *testing.T) {
	type way struct {
		path      spec.NodePath
		direction spec.NodePathDirection
	}
	random := rand.New(rand.NewPCG(1, 0))
	f := newFleet(2, 1, nil)
	n := f.all[0]
	failures := map[way]int{}
	want := map[way]bool{}
	draw := func(w way) spec.NodePathOutcome {
		switch random.IntN(5) {
		case 0:
			return spec.PathUntested
		case 1:
			failures[w] = 0
			want[w] = false
			return spec.PathAnswered
		}
		failures[w]++
		want[w] = want[w] || failures[w] >= failuresToBlock
		return spec.PathSilent
	}
	for range 3000 {
		if random.IntN(20) == 0 {
			facts := n.facts
			facts.Session++
			f.Observe(n, f.now, f.now, facts)
			clear(failures)
		}
		f.rounds(time.Second, func(r *Round) {
			r.FromCoordinator.Guard = draw(way{spec.PathGuard, spec.FromCoordinator})
			r.FromCoordinator.GossipTCP = draw(way{spec.PathGossipTCP, spec.FromCoordinator})
			r.ToCoordinator.GossipTCP = draw(way{spec.PathGossipTCP, spec.ToCoordinator})
			r.FromWitnesses[0].Guard = draw(way{spec.PathGuard, spec.FromNodes})
		})
		for w, isBlocked := range want {
			if n.tests.isBlocked(w.path, w.direction) != isBlocked {
				t.Fatalf("at %v: %v has failed %d times, and blocked is %t", f.now, w, failures[w], !isBlocked)
			}
		}
	}
}

func TestABlockedPathOutlastsEachShortAbsenceOfItsWitness(t *testing.T) {
	f := newFleet(2, 1, nil)
	block := func(r *Round) {
		for i := range r.FromWitnesses {
			r.FromWitnesses[i].Guard = spec.PathSilent
		}
	}
	for i, absence := range []time.Duration{maxTimeAlone, maxTimeAlone, time.Minute, maxTimeAlone, time.Minute} {
		f.Observe(f.all[1], f.now, f.now, healthy)
		f.rounds(time.Minute, block)
		f.Observe(f.all[1], f.now, 0, Facts{})
		f.rounds(absence, block)
		if got := f.all[0].tests.isBlocked(spec.PathGuard, spec.FromNodes); got != (absence <= maxTimeAlone) {
			t.Errorf("after absence %d, of %v: blocked is %t", i, absence, got)
		}
	}
}

func TestHostNetworkPodsGetTheirOwnWaitAfterAnInterruption(t *testing.T) {
	stored := &spec.NodeStatus{Partition: "cut", Paths: &spec.NodePaths{HostReached: true}}
	for name, interrupt := range map[string]func(p *partition, now time.Duration){
		"none":         func(*partition, time.Duration) {},
		"takeover":     func(p *partition, now time.Duration) { p.load(stored, now, time.Now()) },
		"late renewal": func(p *partition, _ time.Duration) { p.interrupt(false) },
	} {
		f := newFleet(6, 1, nil)
		n := f.all[0]
		f.Suspect("1", "0")
		f.survey(time.Minute, func(witness, target int) answer {
			if witness == 0 || target == 0 {
				return podsMissed
			}
			return reached
		})
		if !n.MustEvacuate() || n.CutOff() {
			t.Fatalf("without a pod network: %+v", n.partition)
		}
		interrupt(&n.partition, f.now)
		f.survey(MoveAfter-surveyLag, apart(1))
		if n.MustEvacuate() {
			t.Errorf("%s: the pods move early", name)
		}
		f.survey(3*surveyLag, apart(1))
		if !n.MustEvacuate() {
			t.Errorf("%s: the pods stay", name)
		}
	}
}
