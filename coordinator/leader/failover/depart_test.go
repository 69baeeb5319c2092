package failover

import (
	"testing"

	"github.com/musterhq/muster/internal/spec"
)

func TestAFencedPodNeverLeavesBeforeTheFence(t *testing.T) {
	for bits := range 8 {
		p := Stranded{Class: spec.Fenced, WantsToStay: bits&1 != 0, Deleting: bits&2 != 0, RiskAccepted: bits&4 != 0}
		if got := p.Departure(); got != AfterFence && got != Stays {
			t.Errorf("%+v: %v", p, got)
		}
	}
}

func TestDepartureFollowsTheClassAndTheUsersWishes(t *testing.T) {
	for p, want := range map[Stranded]Departure{
		{Class: spec.Fast}:                                          Overlapping,
		{Class: spec.Fast, WantsToStay: true}:                       Stays,
		{Class: spec.Fast, WantsToStay: true, Deleting: true}:       Overlapping,
		{Class: spec.Fenced}:                                        AfterFence,
		{Class: spec.Fenced, WantsToStay: true}:                     Stays,
		{Class: spec.Fenced, WantsToStay: true, RiskAccepted: true}: AfterFence,
		{Class: spec.Stay, WantsToStay: true, Deleting: true}:       Stays,
		{Class: spec.Stay, WantsToStay: true, RiskAccepted: true}:   Released,
	} {
		if got := p.Departure(); got != want {
			t.Errorf("%+v: %v, want %v", p, got, want)
		}
	}
}

func TestAMoveCountsAgainstTheRateForOneSecond(t *testing.T) {
	var p Pacer
	p.Moved(10 * sec)
	p.Moved(10*sec + 500*ms)
	if before, after := p.Budget(11*sec-ms, 3), p.Budget(11*sec, 3); before != 1 || after != 2 {
		t.Errorf("the budget is %d and then %d, want 1 and 2", before, after)
	}
}
