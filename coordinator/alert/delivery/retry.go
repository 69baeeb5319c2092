package delivery

import (
	"slices"
	"time"
)

const (
	// minRetry is the pause after the first failure. It doubles with each further failure.
	minRetry = time.Second
	// MaxRetry is the longest pause between two retries. The pause stops doubling at this value,
	// and BlamesContent then suspects the message.
	MaxRetry = 30 * time.Second
	// minUncertainRetry and maxUncertainRetry replace minRetry and MaxRetry after a timeout, when
	// the message may have arrived. They are longer, because each retry may then deliver a
	// duplicate.
	minUncertainRetry, maxUncertainRetry = time.Minute, 4 * time.Minute
	// permanentRetry is added to the usual pause after a refusal that a quick retry will not fix,
	// such as a wrong password.
	permanentRetry = 10 * time.Minute
	// MaxRetryAfter limits the pause that a receiver can ask for.
	MaxRetryAfter = time.Hour
	// maxPauseInAttempt is the longest Retry-After that the sender waits for between two requests
	// of one delivery attempt. If a receiver asks for a longer pause, the attempt ends.
	maxPauseInAttempt = time.Minute

	// firstRefusals is the number of refused requests after which a delivery attempt ends, if the
	// receiver has accepted nothing in that attempt. The number is low, because such a receiver may
	// refuse everything, and must not get a separate request for each alert.
	firstRefusals = 2
	// maxRefusals is the number of refused requests in a row after which a delivery attempt ends,
	// if the receiver has accepted something in that attempt. A refused batch of alerts is halved,
	// and this number is enough to halve the largest batch down to one alert.
	maxRefusals = 20
)

// Failure describes a failed request. receiver.Error explains the fields.
type Failure struct {
	Unreachable, Uncertain, Refused, Permanent bool
	RetryAfter                                 time.Duration
}

// Pause is the time between a failed attempt and the next one.
type Pause struct {
	// Backoff is the argument for the next call of [Retry].
	Backoff time.Duration
	// Sleep is the time that must pass in any case.
	Sleep time.Duration
	// UnlessChanged is a further pause after Sleep. It ends early if an alert changes, or if a test
	// of the receiver succeeds.
	UnlessChanged time.Duration
}

// Retry returns the pause after a failed attempt. backoff is Pause.Backoff of the previous attempt,
// or 0 if that has succeeded.
func Retry(f Failure, backoff time.Duration) (p Pause) {
	if f.Uncertain {
		p.Backoff = min(max(2*backoff, minUncertainRetry), maxUncertainRetry)
	} else {
		p.Backoff = min(max(2*backoff, minRetry), MaxRetry)
	}
	p.Sleep = min(max(p.Backoff, f.RetryAfter), MaxRetryAfter)
	if f.Permanent {
		p.UnlessChanged = permanentRetry
	}
	return p
}

// BlamesContent reports whether a failure may be caused by the alerts in the message, so that other
// alerts might be accepted.
//
// That is so if the receiver says that it refuses the content. But some receivers answer 500 to an
// alert that they can't handle. So the content is also blamed if an error has lasted until the
// backoff has reached MaxRetry.
func BlamesContent(f Failure, backoff time.Duration) bool {
	if f.Unreachable || f.Uncertain || f.RetryAfter > 0 {
		return false
	}
	return f.Refused || backoff >= MaxRetry
}

// RepeatsBatch reports whether a batch is sent again within the same attempt, after the pause that
// the receiver has asked for. total is the number of notifications in the attempt.
//
// A message that is too large is split into several batches. A receiver with a rate limit may ask
// for a pause at each request after the first. If such a response ended the attempt, the next
// attempt would start again with the whole message, and the batches would never be delivered.
func RepeatsBatch(f Failure, batch, total int) bool {
	shortPause := 0 < f.RetryAfter && f.RetryAfter <= maxPauseInAttempt
	return shortPause && batch < total
}

// Progress describes the requests of one attempt so far. The zero value is an attempt without
// requests.
type Progress struct {
	// Accepted means that the receiver has accepted at least one batch.
	Accepted bool
	// Refusals counts the refused batches since the last accepted one.
	Refusals int
}

// Exhausted reports whether the attempt must end, because the receiver has refused too many batches
// in a row.
func (p Progress) Exhausted() bool {
	if p.Accepted {
		return p.Refusals >= maxRefusals
	}
	return p.Refusals >= firstRefusals
}

// Action says what happens to a batch after its request has failed.
type Action string

// The results of [Split].
const (
	EndAttempt     Action = "the failure is not about the content, so other batches would fail too"
	SetAside       Action = "the receiver refuses this alert, so it waits for the next attempt"
	TryOneAlone    Action = "the receiver may refuse everything, so one alert is sent alone"
	SplitAtRefused Action = "the alerts that were never refused are sent without the others"
	Halve          Action = "the batch is too large, or has an alert that the receiver refuses"
)

// Split decides what happens to a batch after its request has failed. If cut is positive, the batch
// is replaced by two: the notifications before that index, and the others.
//
// refusals has a number for each notification of the batch: how often the receiver has refused it
// in a message of its own. A batch is sorted by these numbers, lowest first.
func Split(f Failure, backoff time.Duration, p Progress, refusals []int) (_ Action, cut int) {
	firstRefused := slices.IndexFunc(refusals, func(count int) bool { return count > 0 })
	switch {
	case !BlamesContent(f, backoff):
		return EndAttempt, 0
	case len(refusals) == 1:
		return SetAside, 0
	case !p.Accepted:
		return TryOneAlone, 1
	case firstRefused > 0:
		return SplitAtRefused, firstRefused
	}
	return Halve, len(refusals) / 2
}

// StaysPermanent is called when a delivery attempt ends after too many refusals. It reports whether
// the last failure is still treated as permanent, which causes a long pause before the next
// attempt. untried is true if the next alert to send has never been refused in a message of its
// own. The receiver may accept that alert, so the alert must not wait for the long pause.
func StaysPermanent(f Failure, untried bool) bool {
	nextMayPass := f.Refused && untried
	return f.Permanent && !nextMayPass
}
