package facts

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// killLeaders lets some leaders die, each after a term of the given length.
func (f *fixture) killLeaders(count int, term time.Duration) {
	for range count {
		f.run(term)
		f.replaceLeader(0)
	}
}

func (f *fixture) wantFlapping(want bool) {
	f.Helper()
	if warnings := f.collector.Warnings(); f.e.LeaderFlaps != want || (len(warnings) > 0) != want {
		f.Fatalf("LeaderFlaps is %t with the warnings %q, want %t", f.e.LeaderFlaps, warnings, want)
	}
}

func TestFourTermsInTenMinutesAreOneAlertUntilTheTermsAreSteady(t *testing.T) {
	for _, term := range []time.Duration{2 * time.Second, 20 * time.Second, 40 * time.Second, 190 * time.Second} {
		inCluster(t, term.String(), func(f *fixture) {
			f.killLeaders(2, term)
			f.expect(time.Second, "")
			f.wantFlapping(false)
			f.killLeaders(1, term)
			f.expect(time.Second, "+LeaderFlapping", "4 terms", "severity:critical")
			f.killLeaders(4, term)
			f.killLeaders(2, 4*time.Minute)
			f.expect(time.Minute, "")
			f.wantFlapping(true)
			f.takeOver(0)
			f.expect(someMinutes, "-LeaderFlapping")
			f.wantFlapping(false)
		})
	}
}

func TestPlannedOrRareTermsAreQuiet(t *testing.T) {
	for name, next := range map[string]func(*fixture){
		"orderly": func(f *fixture) { f.takeOver(0) },
		"rare":    func(f *fixture) { f.killLeaders(1, 200*time.Second) },
		"orderly on a drained machine": func(f *fixture) {
			f.drain("n1", time.Hour)
			f.takeOver(0)
		},
		"rolling reboots": func(f *fixture) {
			leaving, next := "n1", "n2"
			if f.deps.Self.Host == "host-n2" {
				leaving, next = next, leaving
			}
			f.drain(leaving, time.Hour)
			f.deps.Self = rules.Coordinator{Name: next, Host: "host-" + next}
			f.replaceLeader(0)
			f.uncordon(leaving)
		},
		"muster dev": func(f *fixture) {
			f.deps.PlannedStart = time.Now()
			f.replaceLeader(0)
		},
	} {
		inCluster(t, name, func(f *fixture) {
			f.deps.Self = rules.Coordinator{Name: "c1", Host: "host-n1"}
			f.takeOver(0)
			for range 5 {
				f.run(20 * time.Second)
				next(f)
			}
			f.expect(time.Second, "")
			f.wantFlapping(false)
		})
	}
}

func TestALeaderThatKeepsDyingOnADrainedMachineStopsTheHeartbeatWithoutAnAlert(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.deps.Self = rules.Coordinator{Name: "c1", Host: "host-n1"}
		f.takeOver(0)
		f.drain("n1", 10*time.Minute)
		f.killLeaders(2, 20*time.Second)
		f.expect(time.Second, "")
		f.wantFlapping(false)
		f.killLeaders(1, 20*time.Second)
		f.expect(time.Second, "")
		f.wantFlapping(true)
		f.expect(someMinutes, "")
		f.wantFlapping(false)

		f.uncordon("n1")
		f.killLeaders(3, 20*time.Second)
		f.expect(time.Second, "+LeaderFlapping")
	})
}

func TestTermsCountDespiteAnotherDrainOrAFailedHandOver(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.deps.Self = rules.Coordinator{Name: "c1", Host: "host-n1"}
		f.drain("n2", time.Hour)
		for range 3 {
			f.collector.EndInOrder(f.Context())
			f.killLeaders(1, 20*time.Second)
		}
		f.expect(time.Second, "+LeaderFlapping")
	})
}

func TestStatusWarnsOfAFlappingLeaderEvenWithoutClusterAlerts(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.deps.Off = true
		f.killLeaders(3, 20*time.Second)
		f.expect(time.Second, "")
		f.wantFlapping(true)
	})
}

func TestLeadersThatDieAgainAndAgainAreOneAlert(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		for range 8 {
			f.replaceLeader(0)
			machines["coordinator"].blip(f, 1, 6*time.Second, 34*time.Second)
		}
		f.expect(0, "+LeaderFlapping")
		f.expect(2*someMinutes, "-LeaderFlapping")
	})
}

func TestNoWaitStartsAgainWithANewLeader(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	// Each step measures the seconds until the alert begins or ends. A wait that outlasts the rest
	// would make the third step faster.
	steps := []struct {
		bad  bool
		rest time.Duration
	}{{true, 0}, {false, 4 * time.Minute}, {true, 0}}
	for _, fault := range faults {
		var steady []int
		for _, term := range []int{1 << 20, 40, 20, 7} {
			inCluster(t, fmt.Sprint(fault.alert, term), func(f *fixture) {
				f.killLeaders(3, 2*time.Second)
				age := 0
				tick := func() {
					f.run(time.Second)
					age++
					if age%term == 0 {
						f.replaceLeader(0)
					}
				}
				changed := func() bool {
					return slices.ContainsFunc(f.changes, func(change string) bool { return change[1:] == fault.alert })
				}
				for i, step := range steps {
					f.changes = nil
					fault.set(f, step.bad)
					took := 0
					for ; !changed() && took < 600; took++ {
						tick()
					}
					if len(steady) == i {
						steady = append(steady, took)
					}
					if tolerance := 4 + steady[i]/5; took == 600 || max(took-steady[i], steady[i]-took) > tolerance {
						f.Fatalf("step %d took %d s, and %d s under one leader", i, took, steady[i])
					}
					for range step.rest / time.Second {
						tick()
					}
				}
			})
		}
	}
}

func TestShortAbsencesAddUpAcrossShortTerms(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.killLeaders(3, 2*time.Second)
		f.expect(time.Second, "+LeaderFlapping")
		for range 5 {
			machines["node"].blip(f, 1, 3*time.Second, 0)
			f.killLeaders(3, 20*time.Second)
		}
		f.expect(0, "+NodeFlapping", "5 times")
		f.killLeaders(8, 20*time.Second)
		f.expect(0, "-NodeFlapping")
	})
}
