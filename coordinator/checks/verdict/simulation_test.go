package verdict

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	simulatedTargets = 12
	// downWithin is the time that docs/reference/verdicts.md promises for a silent target with
	// default settings: one period, and two series of three timeouts. The simulation adds a second
	// for each message.
	downWithin = 30*time.Second + 2*3*5*time.Second + 5*time.Second
	// voteLifetime is how long a failed attempt can count: two periods and the timeout.
	voteLifetime = 65 * time.Second
)

// simulation injects random faults into a world, and checks the properties of the verdicts after
// each second.
type simulation struct {
	*world
	random *rand.Rand
	// dead has the start of each real outage, by URL. broken has the routes (node and URL) and
	// probers (node alone) that fail.
	dead   map[string]time.Time
	broken map[[2]string]spec.Outcome
	// failed has the last time at which each node really failed at each target.
	failed map[[2]string]time.Time
	// disturbed is the last time at which a node or the coordinator was not sound.
	disturbed time.Time
	downs     int
}

func TestVerdictsSurviveRandomFaults(t *testing.T) {
	histories := 9
	if testing.Short() {
		histories = 1
	}
	if n, err := strconv.Atoi(os.Getenv("MUSTER_MODEL_HISTORIES")); err == nil {
		histories = n / 3000 // a history here is far longer than one of the fence's model
	}
	downs := 0
	for seed := range histories {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulation(t, uint64(seed))
			for range 40 {
				s.injectFault()
				s.run(time.Duration(1+s.random.IntN(120)) * time.Second)
				s.checkAssignments()
			}
			s.checkCounters()
			downs += s.downs
		})
	}
	if downs < histories {
		t.Errorf("only %d deadlines were checked in %d histories", downs, histories)
	}
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	s := &simulation{
		random: rand.New(rand.NewPCG(seed, 0)), dead: map[string]time.Time{}, broken: map[[2]string]spec.Outcome{},
		failed: map[[2]string]time.Time{},
	}
	zones := make([]string, 3+s.random.IntN(5))
	for i := range zones {
		zones[i] = fmt.Sprint(i % (1 + int(seed%3)))
	}
	s.world = newWorld(t, zones...)
	s.outcome, s.eachStep, s.disturbed = s.attempt, s.checkVerdicts, s.now
	s.apply("web", simulatedTargets)
	return s
}

func (s *simulation) attempt(node, url string) spec.Outcome {
	outcome := max(spec.OutcomeSuccess, s.broken[[2]string{node, url}], s.broken[[2]string{node}])
	if _, dead := s.dead[url]; dead && outcome != spec.OutcomeErrored {
		outcome = spec.OutcomeFailure
	}
	if outcome == spec.OutcomeFailure {
		s.failed[[2]string{node, url}] = s.now
	}
	return outcome
}

func (s *simulation) injectFault() {
	node, url := fmt.Sprint("n", 1+s.random.IntN(len(s.agents))), urlOf("web", s.random.IntN(simulatedTargets))
	switch s.random.IntN(10) {
	case 0, 1:
		s.broken[[2]string{node, url}] = spec.OutcomeFailure
	case 2:
		s.broken[[2]string{node}] = []spec.Outcome{spec.OutcomeFailure, spec.OutcomeErrored}[s.random.IntN(2)]
	case 3:
		s.disturbed = s.now
		s.setReady(node, !s.agents[node].Ready)
	case 4:
		downtime := time.Duration(s.random.IntN(200)) * time.Second
		s.disturbed = s.now.Add(downtime)
		s.restart(downtime)
	case 5, 6:
		if _, dead := s.dead[url]; !dead {
			s.dead[url] = s.now
		}
	case 7:
		clear(s.dead)
	default:
		clear(s.broken)
		for _, a := range s.sortedAgents() {
			if !a.Ready {
				s.setReady(a.Name, true)
			}
		}
	}
}

func (s *simulation) checkVerdicts() {
	for _, a := range s.agents {
		if !a.Ready || s.broken[[2]string{a.Name}] != 0 || len(s.table.Suspects()) > 0 {
			s.disturbed = s.now
		}
	}
	for i := range simulatedTargets {
		g, url := s.table.target(idOf("web", i)), urlOf("web", i)
		down := g.current().Verdict == check.Down
		if down && g.decided.Equal(s.now) {
			witnesses := 0
			for node := range s.agents {
				if s.now.Sub(s.failed[[2]string{node, url}]) <= voteLifetime {
					witnesses++
				}
			}
			if witnesses < 2 {
				s.t.Fatalf("%s became Down, but only %d nodes have failed at it", url, witnesses)
			}
		}
		if since, dead := s.dead[url]; dead && s.now.Sub(spec.Later(since, s.disturbed)) == downWithin {
			s.downs++
			if !down {
				s.t.Fatalf("%s has been dead for %v, but is %+v", url, s.now.Sub(since), s.target("web", i))
			}
		}
	}
}

// checkAssignments compares the nodes that were chosen step by step with a choice from all nodes.
func (s *simulation) checkAssignments() {
	for _, g := range s.table.checks[idOf("web", 0).Check].targets {
		want := g.check.pool.Choose(g.hash, g.check.size(), g.unsound)
		lacksVote := func(n *voters.Candidate) bool { return g.voteOf(n.Name) == nil }
		if !s.table.unsettledTargets[g] && (len(want) != len(g.votes) || slices.ContainsFunc(want, lacksVote)) {
			s.t.Fatalf("%s has the votes %+v, want %d others", g.url, g.nodeVotes(s.now), len(want))
		}
	}
}

// checkCounters counts the history of each target second by second, and compares that with the
// daily counters and the uptime.
func (s *simulation) checkCounters() {
	for i := range simulatedTargets {
		history := s.table.History(idOf("web", i), s.now)
		want := map[int32]check.DaySummary{}
		down := 0.0
		measured := 0.0
		for at := history.CreateTime; at.Before(s.now); at = at.Add(time.Second) {
			verdict := check.Unknown
			for _, t := range history.Transitions {
				if !t.Time.After(at) {
					verdict = t.Verdict
				}
			}
			d := want[dayOf(at)]
			d.Day = dayOf(at)
			switch {
			case verdict == check.Unknown || slices.ContainsFunc(s.gaps, func(g uptime.Gap) bool { return !at.Before(g.From) && at.Before(g.To) }):
				d.NotMeasured += time.Second
			case verdict == check.Down:
				d.Down += time.Second
				down++
				measured++
			default:
				measured++
				continue
			}
			want[d.Day] = d
		}
		if len(history.Days) != len(want) || slices.ContainsFunc(history.Days, func(d check.DaySummary) bool { return want[d.Day] != d }) {
			s.t.Fatalf("target %d has the counters %v, want %v", i, history.Days, want)
		}
		if got := s.target("web", i).Uptime; measured > 0 && (got == nil || *got != 1-down/measured) {
			s.t.Fatalf("target %d has the uptime %v, want %v", i, got, 1-down/measured)
		}
	}
}
