package leader

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

// measuredRoundTrip returns the smallest recent round trip to a node, and reports whether there is
// one. The node's renewals measure it. A new leader has had no renewals yet, but has taken part in
// the gossip as a follower.
func (d *Deps) measuredRoundTrip(node string, activity *lease.Activity) (time.Duration, bool) {
	roundTrip, known := activity.RoundTrips.Smallest()
	if known || d.GossipRoundTrip == nil {
		return roundTrip, known
	}
	return d.GossipRoundTrip(node)
}

// roundTripToTarget returns the round trip for which a test of a node allows. A node without a
// measurement may be at any supported distance. That does not delay a takeover: a poll still ends
// before the node's time to reconnect does.
func (d *Deps) roundTripToTarget(node string) time.Duration {
	activity := d.Leases.Activity(node)
	roundTrip, known := d.measuredRoundTrip(node, &activity)
	if !known {
		return spec.MaxAgentRoundTrip
	}
	return spec.TravelTime(1, roundTrip)
}

// askWitness asks a node to run a test whose RoundTrip is that from the leader. The timeout is the
// one for near nodes.
//
// The leader knows only its own distances. The witness and the target may lie in opposite
// directions, so the test allows for the sum.
func (d *Deps) askWitness(
	ctx context.Context, ask WitnessFunc, witness string, test spec.NodePathTest, timeout time.Duration,
) (spec.NodePathReport, error) {
	activity := d.Leases.Activity(witness)
	toWitness, _ := d.measuredRoundTrip(witness, &activity)
	test.RoundTrip += spec.TravelTime(1, toWitness)
	ctx, cancel := context.WithTimeout(ctx, timeout+test.TravelTime()+spec.TravelTime(1, toWitness))
	defer cancel()
	return ask(ctx, witness, &test)
}

// DistanceWarning describes the connected nodes that are further away than muster supports, or
// returns "". It also returns "" while the leader is overloaded, because all answers are slow then.
func (l *Leader) DistanceWarning() string {
	l.mu.Lock()
	overloaded := l.overloaded
	l.mu.Unlock()
	if overloaded {
		return ""
	}
	warnings := map[string]string{}
	for record := range l.deps.Cache.View().All(store.NodeLeases) {
		name := record.Key.Name
		activity := l.deps.Leases.Activity(name)
		warning := spec.DistanceWarning("node "+name, "the leader", activity.RoundTrips.Confirmed(), spec.MaxAgentRoundTrip)
		if warning != "" && activity.Connected {
			warnings[name] = warning
		}
	}
	names := slices.Sorted(maps.Keys(warnings))
	switch len(names) {
	case 0:
		return ""
	case 1:
		return warnings[names[0]]
	}
	return warnings[names[0]] + ". Also too far away: " + excerpt.List(names[1:])
}
