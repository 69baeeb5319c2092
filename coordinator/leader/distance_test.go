package leader

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// roundTrips has the measurements of nodes, by name.
type roundTrips map[string]time.Duration

func (r roundTrips) lookUp(node string) (time.Duration, bool) {
	roundTrip, known := r[node]
	return roundTrip, known
}

func (r roundTrips) Activity(node string) (a lease.Activity) {
	if roundTrip, known := r[node]; known {
		a.RoundTrips.Add(roundTrip)
	}
	return a
}

func TestAWitnessGetsTimeForBothDistances(t *testing.T) {
	const near, far = time.Millisecond, spec.MaxAgentRoundTrip
	for name, c := range map[string]struct {
		renewals, gossip roundTrips
		want             time.Duration
	}{
		"both are near":      {roundTrips{"target": near, "witness": near}, roundTrips{"target": far}, 2 * near},
		"the witness is far": {roundTrips{"target": near, "witness": far}, nil, near + far},
		"both are far":       {roundTrips{"target": far, "witness": far}, nil, 2 * far},
		"a new leader":       {nil, roundTrips{"target": near, "witness": near}, 2 * near},
		"no measurement":     {nil, nil, far},
	} {
		synctest.Test(t, func(t *testing.T) {
			deps := Deps{Leases: c.renewals, GossipRoundTrip: c.gossip.lookUp}
			witness := func(ctx context.Context, _ string, test *spec.NodePathTest) (spec.NodePathReport, error) {
				if test.RoundTrip != c.want {
					t.Errorf("%s: the test allows for %v, want %v", name, test.RoundTrip, c.want)
				}
				wake.Sleep(ctx, c.renewals["witness"]+600*time.Millisecond+test.TravelTime())
				return spec.NodePathReport{}, ctx.Err()
			}
			test := deps.pathTest(&fleet.Node{Name: "target", Info: &spec.NodeInfo{}}, spec.TestPoll)
			if _, err := deps.askWitness(t.Context(), witness, "witness", test, pollTimeout); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
