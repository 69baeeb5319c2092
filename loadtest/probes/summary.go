package probes

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// usualPeriod is Kubernetes' default period, in seconds. The summary of a closed loop gives the
	// number of probes for it.
	usualPeriod = 10
	// fullShare is the use of a resource, from 0 to 1, above which the summary names it as the
	// limit.
	fullShare = 0.8
)

// finding says how many probes the machine carries. meanLatency is the mean duration of an attempt
// in seconds, and testCores is the number of CPUs that all processes of the test have used.
func (r *Result) finding(meanLatency, testCores float64) harness.Finding {
	noun := strings.ToUpper(r.Kind) + " probe"
	switch r.Kind {
	case KindExec:
		noun = "exec probe"
	case KindGRPC:
		noun = "gRPC probe"
	}
	on := ""
	if r.Cores > 0 {
		on = " on " + harness.Count(r.Cores, "core")
	}
	rate := harness.Count(r.ProbesPerSecond, noun) + " of pods per second" + on
	size := fmt.Sprintf("%s of pods at %s%s", harness.Count(r.Targets, noun), harness.Period(r.Period), on)
	limit := r.limit(meanLatency, testCores)
	switch {
	case r.ClosedLoop && !r.Saturated:
		return harness.Finding{Carried: true, Sentence: fmt.Sprintf(
			"This machine carries at least %s (measured), and only more --targets can show its limit", rate)}
	case r.ClosedLoop:
		return harness.Finding{Carried: true, Sentence: fmt.Sprintf(
			"This machine carries %s (measured), or %s probes at %s (extrapolated), limited by %s",
			rate, harness.About(r.ProbesPerSecond*usualPeriod), harness.Period(usualPeriod), limit)}
	case r.Saturated || *r.Missed > 0:
		return harness.Finding{Sentence: fmt.Sprintf(
			"This machine did not keep up with %s: it made %s per second and missed %s, limited by %s",
			size, harness.Count(r.ProbesPerSecond, "attempt"), harness.Count(*r.Missed, "attempt"), limit)}
	}
	return harness.Finding{Carried: true, Sentence: fmt.Sprintf("This machine carries %s (measured), and %s", size, r.estimate(meanLatency))}
}

// estimate extrapolates the largest number of probes from a run that has kept up.
func (r *Result) estimate(meanLatency float64) string {
	cost := r.CPU
	if r.CPUPods != nil {
		cost += *r.CPUPods
	}
	perCore := r.Period * 1e6 / max(cost, 1)
	// Slow targets fill the limit of concurrent attempts before the probes fill a core.
	if inFlight := perCore / r.Period * meanLatency; inFlight > float64(r.InFlight) {
		return fmt.Sprintf("%s per agent (extrapolated), limited by %d attempts in flight that take %.0fms each",
			harness.About(float64(r.InFlight)/meanLatency*r.Period), r.InFlight, 1000*meanLatency)
	}
	return fmt.Sprintf("%s per core (extrapolated), limited by %.0fµs of CPU time per attempt", harness.About(perCore), cost)
}

// limit names what has kept the engine from making more attempts.
func (r *Result) limit(meanLatency, testCores float64) string {
	engineCores := r.ProbesPerSecond * r.CPU / 1e6
	inFlight := r.ProbesPerSecond * meanLatency
	outlastsPeriod := *r.Latency.P99/1000 >= r.EnginePeriod
	switch {
	case engineCores >= fullShare*float64(max(r.Cores, 1)):
		return "the engine's CPU time"
	case testCores >= fullShare*float64(r.Machine.CPUs):
		return "the CPUs, which the engine shares with its targets"
	case r.Kind == KindExec:
		return "the time that the commands take"
	case inFlight >= fullShare*float64(r.InFlight) || outlastsPeriod:
		return "the response time of the targets"
	}
	return "pauses of the engine or its targets"
}
