package checks

import (
	"cmp"
	"fmt"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// docs/decisions/0069-flaky-targets.md has the simulation behind these numbers.
const (
	defaultFailurePercent = 10
	// usualWindow is the number of recent attempts that count. Attempts with several requests need fewer, down to minWindow.
	usualWindow, minWindow = 64, 16
	// baselineWindows is the time constant of flakiness.baseline.
	baselineWindows = 16
	// baselineMargin keeps the chance variations of a known, lower share from reaching the threshold.
	baselineMargin = 3
	// minShortSeries is the number of short series of failures that a flaky target has in its window.
	minShortSeries = 3
)

// flakiness decides whether a target fails often, although it passes in between. The zero value is ready for use.
type flakiness struct {
	flaky bool
	// attempts counts the judged attempts, without those in the rest of an outage.
	attempts int
	// began is the attempt at which the target became flaky.
	began int
	// window has the recent attempts with a loss, oldest first.
	window []loss
	// baseline is a moving average of the share of failures before the window.
	baseline float64
	// failures and passes count the latest attempts in a row that have failed, or have passed without a loss.
	failures, passes int
	// lastFailure is the message of the latest failure.
	lastFailure string
}

type loss struct {
	attempt, requests int
	// series is the number of attempts in a row that have failed up to this one, and at least 1.
	series int
}

// flakyRule has a check's settings for flakiness.
type flakyRule struct {
	// threshold is a share of failures from 0 to 1. Zero turns the warning off.
	threshold float64
	// window counts attempts, and requests is the number in each of them.
	window, requests int
	// outage is the length of a series of failures that is no longer short.
	outage int
}

func flakyRuleOf(probe *check.Probe, requests int) flakyRule {
	percent := int(*cmp.Or(probe.WarnFailurePercent, new(int32(defaultFailurePercent))))
	window := usualWindow
	if percent > 0 { // a lower threshold needs as many failures, and so more attempts
		window = max(window, usualWindow*defaultFailurePercent/percent)
	}
	return flakyRule{float64(percent) / 100, max(minWindow, window/requests), requests, max(3, int(probe.FailureThreshold))}
}

// judge counts an attempt, and sets its FailureRatio. While the target is flaky, it turns a pass into a warning.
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
	if !passed || !f.flaky {
		return
	}
	message := fmt.Sprintf("%d of the last %d attempts failed: %s", lost, sent, f.lastFailure)
	switch {
	case f.passes >= rule.window/2:
		message = fmt.Sprintf("the last %d attempts have passed, and %d in a row end this warning", f.passes, f.recovery(rule))
	case rule.requests > 1:
		message = fmt.Sprintf("%d of the last %d echo requests were lost", lost, sent)
	}
	if attempt.Outcome == spec.OutcomeWarning {
		message = attempt.Message + "; " + message
	}
	attempt.Outcome, attempt.Reason = spec.OutcomeWarning, check.ReasonFlaky
	attempt.Message = excerpt.Head(message, check.MaxMessage)
}

// record moves the window by one attempt. A failed attempt counts as one lost request, so that an outage has little weight.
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

// decide begins or ends the warning, and returns the lost requests in the window.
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
	isScattered := shortSeries >= max(minShortSeries, 2*outages) // a target with many outages flaps, which has its own alert
	switch {
	case !f.flaky && rule.threshold > 0 && isScattered && (hasRisen || staysHigh):
		f.flaky = true
		f.began = f.attempts
		f.baseline = share
	case f.flaky && f.passes >= f.recovery(rule):
		f.flaky = false
		f.baseline = 0
	case max(share, f.baseline) < rule.threshold/2:
		f.flaky = false
	}
	return lost
}

// recovery returns the number of passes in a row that end the warning. A long warning needs more, because it has more chances for a
// lucky series.
func (f *flakiness) recovery(rule flakyRule) int {
	if f.attempts-f.passes-f.began > baselineWindows*rule.window {
		return 4 * rule.window
	}
	return 2 * rule.window
}
