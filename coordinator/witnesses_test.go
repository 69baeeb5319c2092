package coordinator

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/leader/failover"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/membership"
)

func TestWitnessesPreferOtherZonesAndAreSpread(t *testing.T) {
	var members []membership.Member
	for i := range 300 {
		members = append(members, membership.Member{
			Name: fmt.Sprint("n", i), State: membership.Alive, Meta: membership.Meta{Role: membership.Agent, Zone: fmt.Sprint("zone", i%3)},
		})
	}
	asked, same := map[string]int{}, 0
	for i := 0; i < 300; i += 3 { // every third node is in zone0
		node := fmt.Sprint("n", i)
		chosen := chooseWitnesses(node, "zone0", 0, members, 15)
		if len(chosen) != 15 {
			t.Fatalf("%d witnesses, want 15", len(chosen))
		}
		for _, m := range chosen {
			asked[m.Name]++
			if m.Meta.Zone == "zone0" {
				t.Errorf("%s was chosen as a witness for %s", m.Name, node)
			}
		}
		if after := chooseWitnesses(node, "zone0", 0, slices.Delete(slices.Clone(members), 200, 201), 15); chosen[13].Name != "n200" &&
			slices.Index(after, chosen[13]) < 12 {
			t.Errorf("the witnesses for %s changed because one member left", node)
		}
		if next := chooseWitnesses(node, "zone0", 1, members, 15); slices.Equal(next, chosen) {
			same++
		}
	}
	if same > 10 { // a few nodes may get the same witnesses twice by chance
		t.Errorf("%d of 100 nodes get the same witnesses in the next turn", same)
	}
	for name, n := range asked {
		if n > 50 {
			t.Errorf("%s is a witness for %d of 100 nodes", name, n)
		}
	}
	if all := chooseWitnesses("n0", "zone0", 0, members, 1000); len(all) != 299 {
		t.Errorf("%d witnesses, want 299", len(all))
	}
}

func TestANodeInSessionIsAWitnessWhateverGossipSays(t *testing.T) {
	members := []membership.Member{
		{Name: "alive", State: membership.Alive}, {Name: "dead", State: membership.Dead}, {Name: "healed", State: membership.Dead},
	}
	got := liveMembers(members, map[string]bool{"healed": true})
	if len(got) != 2 || got[0].Name != "alive" || got[1].Name != "healed" {
		t.Errorf("the possible witnesses are %v, want alive and healed", got)
	}
}

func TestLocalMemberIsNoWitnessForRemoteNodes(t *testing.T) {
	local := func(address string) bool { return strings.HasPrefix(address, "10.9.0.1:") }
	for guard, want := range map[string]int{"10.9.0.2:7704": 2, "10.9.0.1:7704": 3} {
		members := []membership.Member{{Address: "10.9.0.1:7706"}, {Address: "10.9.0.2:7702"}, {Address: "10.9.0.3:7702"}}
		if got := independentMembers(members, guard, local); len(got) != want {
			t.Errorf("guard %s: %d possible witnesses, want %d", guard, len(got), want)
		}
	}
}

func TestOnlyAnAnswerOrARefusalCountsAsGuardResult(t *testing.T) {
	answer := func(agent fence.AgentState, supervisors int) membership.GuardResult {
		return membership.GuardResult{State: membership.GuardAnswered, Answer: fence.GuardStatus{Agent: agent, Supervisors: supervisors}}
	}
	for _, c := range []struct {
		name string
		sign membership.GuardResult
		want failover.GuardResult
	}{
		{"silence", membership.GuardResult{State: membership.GuardSilent}, failover.GuardSilent},
		{"nothing", membership.GuardResult{}, failover.GuardSilent},
		{"a refusal", membership.GuardResult{State: membership.GuardRefused}, failover.GuardRefused},
		{"the agent runs", answer(fence.AgentRunning, 0), failover.GuardAgentRuns},
		{"the agent is stopped, with pods", answer(fence.AgentStopped, 1), failover.GuardAgentDown},
		{"the agent is dead, with pods", answer(fence.AgentDead, 1), failover.GuardAgentDown},
		{"the agent is stopped, without pods", answer(fence.AgentStopped, 0), failover.GuardNothingLeft},
		{"the agent is dead, without pods", answer(fence.AgentDead, 0), failover.GuardNothingLeft},
	} {
		if got := guardResult(c.sign); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
