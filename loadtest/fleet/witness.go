package fleet

import (
	"context"

	"github.com/musterhq/muster/internal/membership/simnode"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// simulatedWitness implements session.Witness. A witness is a node that tests for the coordinator
// whether it can reach another node.
// simulatedWitness sends no packets, but returns the same report as a real witness, after the same
// delay.
type simulatedWitness struct{ rack *rack }

func (w simulatedWitness) TestPaths(ctx context.Context, test *spec.NodePathTest) spec.NodePathReport {
	if w.rack.alive(test.Target) {
		const answered = spec.PathAnswered
		return spec.NodePathReport{Guard: answered, GossipUDP: answered, GossipTCP: answered, AgentRuns: true, PodsRun: true}
	}
	wake.Sleep(ctx, simnode.DeadCheckTime)
	return spec.NodePathReport{Guard: spec.PathSilent, GossipUDP: spec.PathSilent, GossipTCP: spec.PathSilent}
}

// TakeSuspect always returns "". A real agent returns a node that it suspects to be unreachable,
// but the simulated nodes do not probe each other.
func (simulatedWitness) TakeSuspect() string { return "" }
