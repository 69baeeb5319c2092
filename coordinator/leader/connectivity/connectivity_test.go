package connectivity

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// fleet is a Tracker with nodes named "0", "1" and so on, which have all reached each other.
type fleet struct {
	*Tracker
	all []*Node
	now time.Duration
	// questions counts those of all surveys.
	questions int
}

var healthy = Facts{Renewing: true, Session: 1, Member: "alive", HasGossipPort: true, PodNetwork: true, TestsPods: true}

// reports has a report for each answer of a healthy witness.
var reports = map[answer]spec.NodePathReport{
	reached:    {Guard: spec.PathAnswered, PodNetwork: spec.PathAnswered},
	podsMissed: {Guard: spec.PathAnswered, PodNetwork: spec.PathSilent},
	missed:     {Guard: spec.PathSilent, PodNetwork: spec.PathSilent},
}

func newFleet(size int, seed uint64, edit func(i int, f *Facts)) *fleet {
	f := &fleet{Tracker: NewTracker(rand.New(rand.NewPCG(seed, 0))), now: time.Second}
	for i := range size {
		n := f.Node(strconv.Itoa(i), &spec.NodeStatus{Paths: &spec.NodePaths{Mesh: "0", PodsReached: true}}, f.now, time.Time{})
		facts := healthy
		if edit != nil {
			edit(i, &facts)
		}
		f.Observe(n, f.now, f.now, facts)
		f.all = append(f.all, n)
	}
	return f
}

func number(name string) int {
	i, _ := strconv.Atoi(name)
	return i
}

// survey runs all surveys that become due within d. Each takes a second.
func (f *fleet) survey(d time.Duration, ask func(witness, target int) answer) {
	for end := f.now + d; f.now < end; {
		for _, n := range f.all {
			f.Observe(n, f.now, f.now, n.facts)
		}
		s := f.NextSurvey(f.now)
		f.now += time.Second
		if s == nil {
			continue
		}
		s.Run(func(questions []Question) (answers []spec.NodePathReport) {
			f.questions += len(questions)
			for _, q := range questions {
				answers = append(answers, reports[ask(number(q.Witness), number(q.Target))])
			}
			return answers
		})
		f.FinishSurvey(s, f.now)
	}
}

func (f *fleet) partitioned() (numbers []int) {
	for i, n := range f.all {
		if n.Partition() != "" {
			numbers = append(numbers, i)
		}
	}
	return numbers
}

// apart returns the answers in a fleet whose first nodes are cut off from the others.
func apart(first int) func(witness, target int) answer {
	return func(witness, target int) answer {
		if (witness < first) == (target < first) {
			return reached
		}
		return missed
	}
}

func TestANodeOutsideThePodNetworkDoesNotReplaceTheLeadersNodeAsAWitness(t *testing.T) {
	const broken, outside = 2, 3
	for seed := range uint64(20) {
		f := newFleet(4, seed, func(i int, facts *Facts) {
			facts.Local = i == 0
			facts.PodNetwork = i != outside
			facts.TestsPods = i != outside
		})
		f.Suspect("1", "2")
		f.survey(20*time.Second, func(witness, target int) answer {
			if witness == broken || target == broken {
				return podsMissed
			}
			return reached
		})
		if got := f.partitioned(); !slices.Equal(got, []int{broken}) {
			t.Fatalf("seed %d: %v are Partitioned", seed, got)
		}
	}
}

func TestOneSuspectIsEnoughToFindAllOfAMinorityAndNoneOfALargerGroup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		size := rapid.IntRange(3, 300).Draw(t, "size")
		cut := rapid.IntRange(1, size-1).Draw(t, "cut")
		f := newFleet(size, rapid.Uint64().Draw(t, "seed"), nil)
		f.Suspect("0", strconv.Itoa(size-1))
		minority := func(i int) bool { return 3*cut <= size && i < cut || 3*(size-cut) <= size && i >= cut }
		for range 20 {
			f.survey(time.Second, apart(cut))
			if got := f.partitioned(); slices.ContainsFunc(got, func(i int) bool { return !minority(i) }) {
				t.Fatalf("%v are Partitioned", got)
			}
		}
		groups, _ := f.Split()
		hasMinority := minority(0) || minority(size-1)
		if hasVerdicts := len(f.partitioned()) > 0; hasVerdicts != hasMinority || (groups == "") != hasMinority {
			t.Errorf("%v are Partitioned, and the groups are %q", f.partitioned(), groups)
		}
	})
}

func TestNodesThatReachAllOthersButAreNotReachedArePartitioned(t *testing.T) {
	for seed := range uint64(50) {
		f := newFleet(12, seed, nil)
		f.Suspect("11", "0")
		f.survey(14*time.Second, func(witness, target int) answer {
			if witness >= 4 && target < 4 {
				return missed
			}
			return reached
		})
		if got := f.partitioned(); !slices.Contains(got, 0) || got[len(got)-1] >= 4 {
			t.Errorf("seed %d: %v are Partitioned, want 0 and at most 1 to 3", seed, got)
		}
	}
}

func TestWorkForOneCutOffNodeDoesNotGrowWithTheFleet(t *testing.T) {
	f := newFleet(5000, 1, nil)
	f.Suspect("7", "0")
	f.survey(15*time.Second, apart(1))
	if got := f.partitioned(); !slices.Equal(got, []int{0}) || f.questions > 15*100 {
		t.Errorf("%v are Partitioned after %d questions, want one node and fewer than 100 questions per survey", got, f.questions)
	}
}

func TestAVerdictNeedsTwoWitnessesThatReachEachOther(t *testing.T) {
	for name, c := range map[string]struct {
		edit   func(i int, f *Facts)
		answer func(witness, target int) answer
	}{
		"only one answers": {nil, func(witness, target int) answer {
			if witness != 1 {
				return noAnswer
			}
			return apart(1)(witness, target)
		}},
		"only one reaches the others": {nil, func(witness, target int) answer {
			if witness != 1 {
				return missed
			}
			return apart(1)(witness, target)
		}},
		"the others are on the leader's machine": {func(i int, f *Facts) { f.Local = i > 1 }, apart(1)},
	} {
		f := newFleet(4, 1, c.edit)
		f.Suspect("1", "0")
		f.survey(time.Minute, c.answer)
		if got := f.partitioned(); len(got) > 0 {
			t.Errorf("%s: %v are Partitioned", name, got)
		}
	}
}

func TestMissingAnswersNeitherEndAVerdictNorMovePods(t *testing.T) {
	f := newFleet(6, 1, nil)
	f.Suspect("1", "0")
	f.survey(15*time.Second, apart(1))
	f.survey(time.Minute, func(int, int) answer { return noAnswer })
	if n := f.all[0]; n.Partition() == "" || n.MustEvacuate() {
		t.Errorf("the evidence is %q, and MustEvacuate is %v; want the verdict without a move", n.Partition(), n.MustEvacuate())
	}
}

func TestTheLastNodeIsNotPartitioned(t *testing.T) {
	f := newFleet(3, 1, nil)
	f.Suspect("1", "0")
	f.survey(15*time.Second, apart(1))
	for _, n := range f.all[1:] {
		f.Observe(n, f.now, 0, Facts{Lost: true})
	}
	f.survey(3*time.Second, apart(1))
	if got := f.partitioned(); len(got) > 0 {
		t.Errorf("%v are still Partitioned", got)
	}
}

func TestWitnessesAreFromOtherZonesAndSpread(t *testing.T) {
	f := newFleet(300, 1, func(i int, f *Facts) { f.Zone = fmt.Sprint(i % 3) })
	asked := map[string]int{}
	for i := 0; i < 300; i += 3 {
		witnesses := f.Witnesses(f.all[i], 15, nil)
		if len(witnesses) != 15 || slices.ContainsFunc(witnesses, func(w Witness) bool { return w.Zone == "0" }) {
			t.Fatalf("the witnesses are %v, want 15 from other zones", witnesses)
		}
		for _, w := range witnesses {
			asked[w.Name]++
			if asked[w.Name] > 30 {
				t.Fatalf("%s is a witness for more than 30 of 100 nodes", w.Name)
			}
		}
	}
}

func TestWitnessesAreChosenInOrderOfTrust(t *testing.T) {
	facts := []Facts{
		{Member: "alive"}, // the silent node
		healthy,
		{Renewing: true, Member: "dead"}, // it has no session with this leader yet
		{Member: "alive"},
		{Member: "dead"},
		{Member: "alive", Lost: true},
		{Renewing: true, Session: 1}, // it can be asked in no way
		{Renewing: true, Session: 1, Member: "alive", HasGossipPort: true, Local: true},
	}
	f := newFleet(len(facts), 1, func(i int, f *Facts) { *f = facts[i] })
	f.Observe(f.all[1], f.now, f.now+1, healthy)
	want := []Witness{{Name: "1", InSession: true}, {Name: "2"}, {Name: "3"}}
	if got := f.Witnesses(f.all[0], 15, nil); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got := f.Witnesses(f.all[0], 1, []string{"4", "2"}); !slices.Equal(got, want[1:2]) {
		t.Errorf("with earlier witnesses: got %v, want %v", got, want[1:2])
	}
	f.Observe(f.all[0], f.now, 0, Facts{Local: true})
	if got := f.Witnesses(f.all[0], 15, nil); len(got) != 4 {
		t.Errorf("for a node on the leader's machine: got %v, want its neighbour too", got)
	}
}

// rounds runs all rounds that become due within d.
func (f *fleet) rounds(d time.Duration, fill func(r *Round)) {
	for end := f.now + d; f.now < end; f.now += time.Second {
		for _, n := range f.all {
			f.Observe(n, f.now, f.now, n.facts)
		}
		for r := f.NextRound(f.now); r != nil; r = f.NextRound(f.now) {
			works := spec.NodePathReport{Guard: spec.PathAnswered, GossipUDP: spec.PathAnswered, GossipTCP: spec.PathAnswered}
			r.FromCoordinator = works
			r.ToCoordinator = works
			for i := range r.FromWitnesses {
				r.FromWitnesses[i] = works
			}
			r.Ports = Ports{Guard: "7704", Gossip: "7702", CoordinatorGossip: "7706"}
			if r.Node == "0" {
				fill(r)
			}
			f.FinishRound(r, f.now)
		}
	}
}

func TestABlockedPathIsNamedWithItsPortAndRemedy(t *testing.T) {
	guard := func(outcome spec.NodePathOutcome) func(*Round) {
		return func(r *Round) {
			r.FromCoordinator.Guard = outcome
			for i := range r.FromWitnesses {
				r.FromWitnesses[i].Guard = outcome
			}
		}
	}
	for _, c := range []struct {
		fill     func(*Round)
		message  string
		evidence Evidence
	}{
		{
			guard(spec.PathSilent), "TCP port 7704 (guard) does not answer the coordinator and other nodes: allow this traffic from all machines",
			Evidence{RefusalIsVoid: true, SilenceIsVoid: true},
		},
		{
			guard(spec.PathOtherMachine),
			"TCP port 7704 (guard) leads to another machine for the coordinator and other nodes: set --advertise to the node's own address",
			Evidence{RefusalIsVoid: true, SilenceIsVoid: true},
		},
		{
			func(r *Round) { r.FromCoordinator.Guard = spec.PathRefused },
			"TCP port 7704 (guard) refuses connections from the coordinator: allow this traffic from all machines", Evidence{RefusalIsVoid: true},
		},
		{
			func(r *Round) { r.FromCoordinator.GossipUDP = spec.PathSilent },
			"UDP port 7702 (gossip) does not answer the coordinator: allow UDP to port 7706 of the coordinators and port 7702 of the nodes",
			Evidence{},
		},
		{
			func(r *Round) { r.ToCoordinator.GossipTCP = spec.PathSilent },
			"the coordinator's TCP port 7706 (gossip) does not answer the node: allow TCP port 7706 on the coordinators", Evidence{},
		},
		{
			func(r *Round) { r.FromWitnesses[slices.Index(r.Witnesses, "2")].GossipUDP = spec.PathSmallOnly },
			"UDP port 7702 (gossip) answers only small packets from some nodes, such as 2: correct the MTU", Evidence{},
		},
	} {
		f := newFleet(4, 1, nil)
		f.rounds(5*time.Second, c.fill)
		n := f.all[0]
		if got := n.Paths().Message; got != c.message || n.Evidence() != c.evidence {
			t.Errorf("got %q and %+v, want %q and %+v", got, n.Evidence(), c.message, c.evidence)
		}
		f.rounds(15*time.Second, func(*Round) {})
		if got := n.Paths(); got.Cause() != "" || got.Message != "" {
			t.Errorf("after the repair: %+v", got)
		}
	}
}

func TestOccasionalFailuresAndChangingOutcomesWriteNothing(t *testing.T) {
	f := newFleet(4, 1, nil)
	round := 0
	fill := func(r *Round) {
		round++
		r.FromCoordinator.Guard = []spec.NodePathOutcome{spec.PathRefused, spec.PathSilent}[round%2]
		if round%3 != 0 {
			r.FromCoordinator.GossipUDP = spec.PathSilent
		}
	}
	f.rounds(time.Minute, fill)
	before := f.all[0].Paths()
	f.rounds(10*time.Minute, func(r *Round) {
		fill(r)
		if got := f.all[0].Paths(); got != before || len(got.Blocked) != 1 {
			t.Fatalf("the record was %+v, and is %+v; want only the guard", before, got)
		}
	})
}

func TestTheSilenceOfADyingNodeIsNoBlockedPath(t *testing.T) {
	f := newFleet(4, 1, nil)
	f.rounds(time.Second, func(r *Round) {
		r.FromCoordinator.Guard = spec.PathRefused
		f.Observe(r.node, f.now, 0, Facts{Member: "alive"})
	})
	if got := f.all[0].Evidence(); got != (Evidence{}) {
		t.Errorf("got %+v, want that all signs count", got)
	}
}

func TestALargeStandingCutDoesNotDelayTheNextVerdict(t *testing.T) {
	f := newFleet(5000, 1, nil)
	for i := range 200 {
		f.Suspect("4999", strconv.Itoa(i))
	}
	f.survey(15*time.Second, apart(200))
	f.Suspect("4999", "200")
	f.survey(18*time.Second, apart(201))
	if got := len(f.partitioned()); got != 201 {
		t.Errorf("%d nodes are Partitioned, want 201", got)
	}
}

func TestAnUntestedPathIsRetriedOnlyWhileTheAgentMayBeStarting(t *testing.T) {
	for wait, want := range map[time.Duration]int{0: startupRounds, startupTime: 1} {
		f := newFleet(1, 1, nil)
		f.now += wait
		rounds := 0
		for range 20 {
			f.Observe(f.all[0], f.now, f.now, healthy)
			if r := f.NextRound(f.now); r != nil {
				rounds++
				f.FinishRound(r, f.now)
			}
			f.now += time.Second
		}
		if rounds != want {
			t.Errorf("%d rounds after a wait of %v for the first one, want %d", rounds, wait, want)
		}
	}
}

func TestAFailedPodNetworkAloneCountsOnlyIfTheTestIsReliable(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(i int, f *Facts)
		want []int
	}{
		"all agents use TCP":          {nil, []int{0}},
		"two witnesses use TCP":       {func(i int, f *Facts) { f.TestsPods = i > 3 }, []int{0}},
		"the witnesses use ICMP":      {func(i int, f *Facts) { f.TestsPods = i == 0 }, nil},
		"the node has no pod network": {func(i int, f *Facts) { f.PodNetwork = i != 0 }, nil},
	} {
		f := newFleet(6, 1, c.edit)
		f.Suspect("1", "0")
		f.survey(time.Minute, func(_, target int) answer {
			if target == 0 {
				return podsMissed
			}
			return reached
		})
		if got := f.partitioned(); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v are Partitioned, want %v", name, got, c.want)
		}
	}
}

func TestANodesOwnTestGivesTheVerdictButMovesNoPod(t *testing.T) {
	for _, got := range []answer{noAnswer, reached} {
		f := newFleet(3, 1, func(i int, f *Facts) { f.ForwardingFails = i == 0 })
		f.survey(time.Minute, func(int, int) answer { return got })
		if n := f.all[0]; n.Partition() == "" || n.MustEvacuate() {
			t.Errorf("the evidence is %q, and MustEvacuate is %v; want the verdict without a move", n.Partition(), n.MustEvacuate())
		}
	}
}

func TestTheRemedyForThePodNetworkDependsOnItsMode(t *testing.T) {
	blocked := []spec.BlockedNodePath{{Path: spec.PathPodNetwork, Direction: spec.FromNodes, Outcome: spec.PathSilent}}
	remedies := map[spec.PodNetworkMode]string{spec.PodNetworkVXLAN: "UDP port 7708", spec.PodNetworkDirect: "pod-network: vxlan"}
	for mode, want := range remedies {
		if got := describeBlocked(blocked, Ports{PodNetwork: mode}); !strings.Contains(got, want) {
			t.Errorf("with %s: %q lacks %q", mode, got, want)
		}
	}
}
