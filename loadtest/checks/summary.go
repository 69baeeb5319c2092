package checks

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/loadtest/harness"
)

// minCost is the CPU time, in seconds, that the checks must cause before the summary extrapolates
// from it. The servers report their CPU time in steps of 10 ms.
const minCost = 0.2

// load is what the summary needs to know about the cluster with the checks, apart from its Figures.
type load struct {
	// settled is true if all targets became Up.
	settled bool
	// votes counts the pairs of a target and a node that probes it. Each pair is due once per
	// period.
	votes    int
	supply   harness.CPUSupply
	failures harness.Failures
}

// finding says how many targets the machine carries. With external, the test has used a running
// cluster.
func (r *Result) finding(l load, external bool) harness.Finding {
	subject := "This machine"
	switch {
	case external:
		subject = "The cluster"
	case r.Simulated:
		subject = "A coordinator on this machine"
	}
	size := fmt.Sprintf("checks of %s at %s", harness.Count(r.Targets, "HTTP target"), harness.Period(r.Period))
	if !l.settled {
		return harness.Finding{Sentence: fmt.Sprintf("%s did not keep up with %s: they did not settle as Up in time", subject, size)}
	}
	node := "node"
	if r.Simulated {
		node = "simulated node"
	}
	size += fmt.Sprintf(", each from %s", harness.Count(float64(l.votes)/float64(r.Targets), node))
	// The attempts are spread at random over the period, so their number in a short run varies.
	// Allow three standard deviations.
	dueRate := float64(l.votes) / r.Period
	due := dueRate * r.Loaded.Seconds
	made := r.Loaded.Attempts * r.Loaded.Seconds
	switch {
	case made < 0.95*due-3*math.Sqrt(due):
		return harness.Finding{Sentence: fmt.Sprintf("%s did not keep up with %s: the nodes made %.0f of %.0f attempts per second",
			subject, size, r.Loaded.Attempts, dueRate)}
	case made == 0:
		return harness.Finding{Sentence: "This run does not show how many checks this machine carries, because no attempt was due " +
			"within --duration"}
	}
	return harness.Finding{Carried: true, Sentence: fmt.Sprintf("%s carries %s (measured), and %s", subject, size, r.estimate(external))}
}

// estimate extrapolates the largest number of targets from a run that has kept up.
func (r *Result) estimate(external bool) string {
	cores := r.Loaded.Coordinator - r.Idle.Coordinator
	limit := "the coordinator's CPU time"
	if !r.Simulated {
		cores += r.Loaded.Agents - r.Idle.Agents
		limit = "the CPU time of the agents and the coordinator"
	}
	// The figures of a running cluster include its other work, and omit its outposts.
	if external || cores*r.Loaded.Seconds < minCost {
		return "only more --targets can show its limit"
	}
	perCore := float64(r.Targets) / cores
	if perCore > check.MaxClusterTargets {
		return fmt.Sprintf("a cluster's limit of %s on one core (extrapolated)", harness.Count(check.MaxClusterTargets, "target"))
	}
	return fmt.Sprintf("%s targets per core (extrapolated), limited by %s", harness.About(perCore), limit)
}

// failedAttempts returns the failed attempts at the test's targets. The coordinator keeps only the
// latest attempts of a target. So a target in relapses counts as one failure if its failed attempts
// are gone.
func (t *test) failedAttempts(ctx context.Context, relapses map[string]string) (failures harness.Failures, _ error) {
	request := &musterv1.ListCheckTargetsRequest{Filter: t.filter(), IncludeDays: true}
	for target, err := range client.List[*musterv1.CheckTarget](ctx, t.conn, request) {
		if err != nil {
			return failures, fmt.Errorf("list the targets: %w", err)
		}
		if !slices.ContainsFunc(target.GetRecentOutcomes(), isFailure) {
			if message, relapsed := relapses[target.GetTarget()]; relapsed {
				failures.Add(message, 1)
			}
			continue
		}
		kept, err := t.checks.ListCheckResults(ctx, &musterv1.ListCheckResultsRequest{
			Namespace: namespace, Name: target.GetCheck(), Target: target.GetTarget(),
		})
		if err != nil {
			return failures, fmt.Errorf("list the attempts at %s: %w", target.GetTarget(), err)
		}
		for _, result := range kept.GetResults() {
			if isFailure(result.GetAttempt().GetOutcome()) {
				failures.Add(result.GetAttempt().GetMessage(), 1)
			}
		}
	}
	return failures, nil
}

func isFailure(o musterv1.ProbeOutcome) bool {
	return o != musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS && o != musterv1.ProbeOutcome_PROBE_OUTCOME_WARNING
}
