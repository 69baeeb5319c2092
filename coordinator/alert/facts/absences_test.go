package facts

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// machine is something that can be away, with its two alerts.
type machine struct {
	flapping, lost string
	setAway        func(f *fixture, away bool)
}

var machines = map[string]machine{
	"node":        {rules.NodeFlapping, rules.NodeLost, func(f *fixture, away bool) { f.setLost("n1", away) }},
	"coordinator": {rules.CoordinatorFlapping, rules.CoordinatorUnreachable, controlFault(absentCoordinator)},
	"both": {rules.NodeFlapping, rules.NodeLost, func(f *fixture, away bool) {
		f.setLost("n1", away)
		controlFault(absentCoordinator)(f, away)
	}},
}

func (m machine) blip(f *fixture, times int, away, back time.Duration) {
	for range times {
		m.setAway(f, true)
		f.run(away)
		m.setAway(f, false)
		f.run(back)
	}
}

func TestShortAbsencesGiveOneWarningAndARealLossIsStillCritical(t *testing.T) {
	for name, m := range machines {
		for _, away := range []time.Duration{4 * time.Second, 12 * time.Second, 28 * time.Second} {
			inCluster(t, fmt.Sprint(name, away), func(f *fixture) {
				m.blip(f, 1, away, time.Minute)
				f.expect(0, "")
				m.blip(f, 4, away, time.Minute)
				f.expect(0, "+"+m.flapping, "severity:warning")
				f.takeOver(0)
				m.blip(f, 5, away, time.Minute)
				f.expect(0, "")
				m.setAway(f, true)
				f.expect(70*time.Second, "+"+m.lost+" -"+m.flapping, "severity:critical", "now lost")
				m.setAway(f, false)
				f.expect(someMinutes, "-"+m.lost)
			})
		}
	}
}

func TestTheWarningSaysHowOftenAndHowLongANodeWasAway(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		machines["node"].blip(f, 4, 3*time.Second, 57*time.Second)
		f.expect(0, "")
		machines["node"].blip(f, 1, 3*time.Second, 57*time.Second)
		f.expect(0, "+NodeFlapping", "node:n1", "Node n1 was unreachable 5 times, for 15s in all", "within 4m3s")
		f.expect(2*time.Minute, "-NodeFlapping", "resolved")
		f.expect(someMinutes, "")
	})
}

func TestALossAfterSomeShortAbsencesGivesOnlyTheCriticalAlert(t *testing.T) {
	for name, m := range machines {
		inCluster(t, name, func(f *fixture) {
			m.blip(f, 4, 4*time.Second, time.Minute)
			m.setAway(f, true)
			f.expect(45*time.Second, "")
			f.expect(25*time.Second, "+"+m.lost)
		})
	}
}

func TestAMachineThatIsAwayForMostOfTheTimeIsLost(t *testing.T) {
	for name, m := range machines {
		inCluster(t, name, func(f *fixture) {
			m.blip(f, 20, 8*time.Second, 6*time.Second)
			f.expect(0, "+"+m.lost)
		})
		inCluster(t, name+" after the warning", func(f *fixture) {
			m.blip(f, 5, 4*time.Second, 20*time.Second)
			f.expect(0, "+"+m.flapping)
			m.blip(f, 3, 40*time.Second, 10*time.Second)
			f.expect(0, "+"+m.lost+" -"+m.flapping)
		})
	}
}

func TestShortAbsencesAreQuietDuringADrainAndForAMutedNode(t *testing.T) {
	inCluster(t, "drained", func(f *fixture) {
		f.drain("n1", time.Hour)
		machines["both"].blip(f, 6, 4*time.Second, time.Minute)
		f.uncordon("n1")
		f.expect(someMinutes, "")
	})
	inCluster(t, "muted", func(f *fixture) {
		machines["node"].blip(f, 5, 4*time.Second, 6*time.Second)
		f.expect(0, "+NodeFlapping")
		f.put(store.Nodes, "n1", &spec.Node{Meta: spec.Meta{Name: "n1", Annotations: off}})
		f.expect(time.Second, "-NodeFlapping", "turned off")
	})
}

func TestTheWarningAboutANodeDoesNotCoverTheOutageOfAWorkload(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		node := machine{setAway: func(f *fixture, away bool) {
			f.setLost("n1", away)
			f.setPod("web-1", "n1", map[bool]spec.PodStatus{true: unready, false: ready}[away])
		}}
		node.blip(f, 4, 30*time.Second, time.Minute)
		f.expect(0, "+NodeFlapping")
		node.blip(f, 2, 30*time.Second, time.Minute)
		f.expect(0, "+WorkloadUnavailable", "severity:critical")
	})
}
