package fleet

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/loadtest/harness"
)

// batchSeconds is the time for which an agent collects results before it sends them. So the results
// of that time may be missing at the end of a run, even if the coordinator keeps up.
const batchSeconds = 1

// starvation describes how the test lacked CPU time, or returns "". The simulator can also be
// starved by the test's own load. That matters only if the test judges the leases, so it does not
// count with Config.IngestOnly.
func (t *Test) starvation(o *outcome) string {
	if starved := o.supply.Starvation(t.cfg.External != nil); starved != "" || t.cfg.IngestOnly {
		return starved
	}
	for _, p := range o.phases {
		if p.Lag > msOf(maxLag) {
			return fmt.Sprintf("the simulator was starved for %.0fms in phase %q", p.Lag, p.Name)
		}
	}
	return ""
}

// finding says how many nodes the coordinator carries.
func (r *Result) finding() harness.Finding {
	subject := "This machine"
	if r.External != nil {
		subject = "The coordinator at " + r.External.Server
	}
	size := fmt.Sprintf("%s with %s at %s",
		harness.Count(r.Agents, "simulated node"), harness.Count(r.Agents*r.Pods*r.Probes, "probe"), harness.Period(r.Period))
	missing := (r.Offered - r.ResultsPerSecond) * r.Duration
	switch {
	case r.Resilience != nil && len(r.Failures) > 0:
		return harness.Finding{Sentence: fmt.Sprintf("%s did not keep up with %s: %s", subject, size, strings.Join(r.Failures, "; "))}
	case r.Saturated && missing > r.Offered*batchSeconds:
		return harness.Finding{Sentence: fmt.Sprintf("%s did not keep up with %s: it ingested %.0f of %.0f results per second",
			subject, size, r.ResultsPerSecond, r.Offered)}
	case r.Resilience != nil && r.Interrupted:
		return harness.Finding{Sentence: "This run ended early, so it does not show how many nodes this machine carries"}
	case r.Saturated:
		return harness.Finding{Sentence: "This run does not show how many nodes this machine carries, because --duration is too short " +
			"to count the results"}
	}
	return harness.Finding{Carried: true, Sentence: fmt.Sprintf("%s carries %s%s", subject, size, r.scope())}
}

// lateText returns a clause about the verdicts that were late after the takeover, or "" if there
// were none.
func (r *Result) lateText() string {
	if r.Resilience == nil || r.Restart == nil || r.Restart.LateVerdicts == 0 {
		return ""
	}
	return fmt.Sprintf("a new watch had %s after the takeover", harness.Count(r.Restart.LateVerdicts, "late verdict"))
}

// scope ends the sentence about a run that has kept up. It says what the run has covered, and what
// follows for larger sizes.
func (r *Result) scope() string {
	switch {
	case r.Resilience != nil && r.Restart != nil:
		return " through churn and a takeover (measured), and only more --agents can show its limit"
	case r.Resilience != nil:
		return " through churn (measured without a takeover), and only more --agents can show its limit"
	case r.External != nil || r.Busy == nil || *r.Busy <= 0:
		return " at rest (measured), and only more --agents can show its limit"
	}
	return fmt.Sprintf(" at rest (measured), and %s such nodes per core (extrapolated), limited by the coordinator's CPU time "+
		"unless a takeover fails first", harness.About(float64(r.Agents) / *r.Busy))
}
