package checks

import (
	"cmp"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// docs/design/decisions/0069-flaky-targets.md has the reasons, and flaky_test.go has the simulation
// behind these numbers.
const (
	defaultFailurePercent = 10
	// usualWindow is the default number of recent attempts from which the share of failures is
	// computed. The window is shorter if each attempt sends several requests. minWindow is the
	// shortest window.
	usualWindow, minWindow = 64, 16
	// baselineWindows is the period of the moving average flakiness.baseline, as a multiple of the
	// window's length.
	baselineWindows = 16
	// baselineMargin prevents false warnings for a target that usually fails a little less often
	// than the threshold. One window of such a target can exceed the threshold by chance. So the
	// window's share of failures must reach the threshold plus baselineMargin times the target's
	// usual share (flakiness.baseline).
	baselineMargin = 3
	// minShortSeries is how many separate series of failures the window must contain before a
	// target is flaky. Only series that are shorter than an outage (flakyRule.outage) are counted.
	minShortSeries = 3
	// suspiciousPasses is the number of passes in a row for which a target stays suspicious.
	suspiciousPasses = 6
)

// flakiness decides whether a target fails often, although it passes in between. It looks at a
// window of the latest attempts. The zero value is ready for use. There are two states:
//
//	steady  The target becomes flaky when the share of failures in the window is high, and the failures are scattered.
//	flaky   Each pass becomes a warning. The target becomes steady after a long series of passes, or when both the share of
//	        failures and the baseline are below half of the threshold.
type flakiness struct {
	flaky bool
	// suspicious is true if a steady target has just recovered from a failure, and the window has
	// an earlier one.
	suspicious bool
	// attempts is the number of attempts so far. It omits the attempts by which a series of
	// failures is longer than flakyRule.outage.
	attempts int
	// began is the value that the field attempts had when the target became flaky.
	began int
	// window lists the recent attempts that have failed or have lost an ICMP echo request, oldest
	// first.
	window []loss
	// baseline is the target's usual share of failures. It is a moving average over the attempts
	// that are older than the window.
	baseline float64
	// failures is the length of the current series of failed attempts. passes is the length of the
	// current series of attempts that have passed without a lost request.
	failures, passes int
	// lastFailure is the message of the latest failure.
	lastFailure string
	// recovering is the message while a flaky target has passed for half of the window or longer,
	// and otherwise "". It is written once, so that it stays the same from one attempt to the next.
	recovering string
}

// loss is an attempt that has failed, or that has lost some of its ICMP echo requests.
type loss struct {
	// attempt is the attempt's number. requests is the number of its lost requests.
	attempt, requests int
	// series is the number of attempts in a row that have failed up to this one, and at least 1.
	series int
}

// flakyRule has a check's settings for flakiness.
type flakyRule struct {
	// threshold is a share of failures from 0 to 1. Zero turns the warning off.
	threshold float64
	// window is the number of recent attempts from which the share of failures is computed.
	// requests is the number of requests that each attempt sends.
	window, requests int
	// outage is the number of failed attempts in a row that make an outage. Fewer failures in a row
	// are called a short series.
	outage int
}

func flakyRuleOf(probe *check.Probe, requests int) flakyRule {
	percent := int(*cmp.Or(probe.WarnFailurePercent, new(int32(defaultFailurePercent))))
	window := usualWindow
	// Make the window longer for a threshold below the default. The number of failures that reaches
	// the threshold then stays the same.
	if percent > 0 {
		window = max(window, usualWindow*defaultFailurePercent/percent)
	}
	return flakyRule{
		threshold: float64(percent) / 100,
		window:    max(minWindow, window/requests),
		requests:  requests,
		outage:    max(3, int(probe.FailureThreshold)),
	}
}

// judge counts an attempt, and sets its FailureRatio. While the target is flaky, it turns a pass
// into a warning. The FailureRatio of a recovering target is 0, because none of its attempts fail
// now.
func (f *flakiness) judge(attempt *check.Attempt, probe *check.Probe) {
	rule := flakyRuleOf(probe, int(max(1, cmp.Or(probe.ICMP, &check.ICMP{}).Count)))
	passed := attempt.Outcome == spec.OutcomeSuccess || attempt.Outcome == spec.OutcomeWarning
	failed := !passed || attempt.Reason == check.ReasonAddress
	f.record(rule, failed, int(attempt.LostRequests))
	lost := f.decide(rule)
	sent := min(f.attempts, rule.window) * rule.requests
	attempt.FailureRatio = float64(lost) / float64(sent)
	if failed {
		f.lastFailure = attempt.Message
	}
	isRecovering := f.flaky && f.passes >= rule.window/2
	if !isRecovering {
		f.recovering = ""
	} else if f.recovering == "" {
		end := attempt.Time.Add(time.Duration(f.passesLeft(rule)) * probe.Period)
		f.recovering = "Recovering; ends at about " + spec.FormatMinute(end.Round(time.Minute))
	}
	if !passed || !f.flaky {
		return
	}
	message := fmt.Sprintf("%d of the last %d attempts failed: %s", lost, sent, f.lastFailure)
	switch {
	case isRecovering:
		message = f.recovering
		attempt.FailureRatio = 0
	case rule.requests > 1:
		message = fmt.Sprintf("%d of the last %d echo requests were lost", lost, sent)
	}
	if attempt.Outcome == spec.OutcomeWarning {
		message = attempt.Message + "; " + message
	}
	attempt.Outcome, attempt.Reason = spec.OutcomeWarning, check.ReasonFlaky
	attempt.Message = excerpt.Head(message, check.MaxMessage)
}

// passesLeft returns after how many further passes the target is steady again.
func (f *flakiness) passesLeft(rule flakyRule) (passes int) {
	// A pass only shortens the window, so the copy can share it.
	future := *f
	for future.flaky {
		future.record(rule, false, 0)
		future.decide(rule)
		passes++
	}
	return passes
}

// record adds one attempt to the window. A failed attempt counts as only one lost request, even if
// it has sent several.
// This keeps a full outage from raising the share of failures much.
func (f *flakiness) record(rule flakyRule, failed bool, lost int) {
	if failed {
		f.failures++
		lost = 1
	} else {
		f.failures = 0
	}
	if f.failures > rule.outage {
		return
	}
	f.attempts++
	f.passes++
	if lost > 0 {
		f.passes = 0
		f.window = append(f.window, loss{f.attempts, lost, max(1, f.failures)})
	}
	var oldest float64
	if len(f.window) > 0 && f.window[0].attempt <= f.attempts-rule.window {
		oldest = float64(f.window[0].requests) / float64(rule.requests)
		f.window = f.window[1:]
	}
	f.baseline += (oldest - f.baseline) / float64(baselineWindows*rule.window)
}

// decide sets or clears f.flaky and f.suspicious. It returns the number of lost requests in the
// window.
func (f *flakiness) decide(rule flakyRule) (lost int) {
	var shortSeries, outages int
	for _, loss := range f.window {
		lost += loss.requests
		switch loss.series {
		case 1:
			shortSeries++
		case rule.outage:
			shortSeries--
			outages++
		}
	}
	share := float64(lost) / float64(rule.window*rule.requests)
	hasRisen := share >= rule.threshold+baselineMargin*f.baseline
	staysHigh := min(share, f.baseline) >= rule.threshold
	// Require at least twice as many short series of failures as outages. A target with more
	// outages is flapping between up and down, and there is a separate alert for that.
	isScattered := shortSeries >= max(minShortSeries, 2*outages)
	isHigh := hasRisen || staysHigh
	switch {
	case !f.flaky && rule.threshold > 0 && isScattered && isHigh:
		f.flaky = true
		f.began = f.attempts
		f.baseline = share
	case f.flaky && f.passes >= f.recovery(rule):
		f.flaky = false
		f.baseline = 0
	case max(share, f.baseline) < rule.threshold/2:
		f.flaky = false
	}
	mayBecomeFlaky := !f.flaky && rule.threshold > 0
	hasJustRecovered := 0 < f.passes && f.passes <= suspiciousPasses
	f.suspicious = mayBecomeFlaky && hasJustRecovered && shortSeries+outages > 1
	return lost
}

// recovery returns the number of passes in a row that end the warning. A target that has been flaky
// for a long time has had more chances to pass many times in a row by luck, so it needs a longer
// series.
func (f *flakiness) recovery(rule flakyRule) int {
	if f.attempts-f.passes-f.began > baselineWindows*rule.window {
		return 4 * rule.window
	}
	return 2 * rule.window
}
