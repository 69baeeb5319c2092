package coordinator

import (
	"cmp"
	"context"
	"hash/maphash"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/leader/failover"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/membership"
)

// guardResult converts the response of a node's guard to the value that package failover uses.
func guardResult(s membership.GuardResult) failover.GuardResult {
	switch s.State {
	case membership.GuardRefused:
		return failover.GuardRefused
	case membership.GuardAnswered:
		switch {
		case s.Answer.Agent == fence.AgentRunning:
			return failover.GuardAgentRuns
		case s.Answer.Supervisors > 0:
			return failover.GuardAgentDown
		default: // neither the agent nor any supervisor is running
			return failover.GuardNothingLeft
		}
	}
	return failover.GuardSilent
}

func askGuard(ctx context.Context, address string) failover.GuardResult {
	return guardResult(membership.QueryGuard(ctx, address))
}

// ringSeed is the hash seed that chooseWitnesses uses to place member names on a hash ring.
var ringSeed = maphash.MakeSeed()

// chooseWitnesses selects agents to poll a silent node, up to the given limit. It prefers agents outside the node's zone.
//
// The choice uses consistent hashing of the node's name and the round number. This spreads the polls over many agents after a
// large outage. It also keeps the choice stable while other members join or leave.
func chooseWitnesses(node, zone string, round int, members []membership.Member, limit int) []membership.Member {
	type candidate struct {
		sameZone bool
		distance uint64
		member   *membership.Member
	}
	order := func(a, b candidate) int {
		switch {
		case a.sameZone == b.sameZone:
			return cmp.Compare(a.distance, b.distance)
		case a.sameZone:
			return 1
		}
		return -1
	}
	start := maphash.String(ringSeed, node+"/"+strconv.Itoa(round))
	var chosen []candidate
	for i := range members {
		m := &members[i]
		if m.Name == node || m.Meta.Role != membership.Agent {
			continue
		}
		c := candidate{m.Meta.Zone == zone, maphash.String(ringSeed, m.Name) - start, m}
		if at, _ := slices.BinarySearchFunc(chosen, c, order); at < limit {
			chosen = slices.Insert(chosen, at, c)
			chosen = chosen[:min(limit, len(chosen))]
		}
	}
	witnesses := make([]membership.Member, len(chosen))
	for i, c := range chosen {
		witnesses[i] = *c.member
	}
	return witnesses
}

// independentMembers removes the members that run on the coordinator's machine, in place. They are useless as witnesses, because
// they share the coordinator's network faults. If the node to poll (guardAddress) also runs on that machine, all members stay.
func independentMembers(members []membership.Member, guardAddress string, local func(address string) bool) []membership.Member {
	if local(guardAddress) {
		return members
	}
	return slices.DeleteFunc(members, func(m membership.Member) bool { return local(m.Address) })
}

// liveMembers keeps the members that are Alive in the gossip or renew their leases. It modifies the slice in place.
func liveMembers(members []membership.Member, renewing map[string]bool) []membership.Member {
	return slices.DeleteFunc(members, func(m membership.Member) bool { return m.State != membership.Alive && !renewing[m.Name] })
}

// askWitnesses returns a leader.WitnessPoller that uses gossip members as witnesses. The poller queries the witnesses in
// parallel and waits up to 1.5 s.
func askWitnesses(m *membership.Membership, local func(address string) bool) leader.WitnessPoller {
	return func(ctx context.Context, q leader.WitnessRequest, report func(failover.Witness)) int {
		ctx, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
		defer cancel()
		var wg sync.WaitGroup
		var answered atomic.Int32
		n := q.Node
		all := independentMembers(liveMembers(m.Members(), q.Renewing), n.Info.GuardAddress, local)
		for _, member := range chooseWitnesses(n.Name, n.Label("topology.kubernetes.io/zone"), q.Round, all, q.Max) {
			if q.Answered[member.Name] {
				answered.Add(1)
				continue
			}
			wg.Go(func() {
				result, err := m.Ask(ctx, member.Name, membership.Request{
					Node: n.Name, Gossip: n.Info.GossipAddress, Guard: n.Info.GuardAddress,
				})
				if err != nil {
					return // a missing response proves nothing about the node
				}
				answered.Add(1)
				report(failover.Witness{
					Member: member.Name, Domain: member.Meta.Zone, Guard: guardResult(result.Guard), AgentAnswered: result.Agent,
				})
			})
		}
		wg.Wait()
		return int(answered.Load())
	}
}
