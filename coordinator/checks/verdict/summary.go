package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
)

// bestToWorst orders the verdicts for the status of a check.
var bestToWorst = [...]check.Verdict{check.Up, check.Unknown, check.Warning, check.Down}

// Summary has the counts and sums from which the status of a check follows. The zero value has no
// targets.
type Summary struct {
	// worst is the target that has had the highest rank for the longest time. since is the latest
	// time at which a target got that rank.
	worst example
	since time.Time
	// flakiest has the highest share of failures among the targets with the reason Flaky, or is
	// zero.
	flakiest example
	// pausedUntil and pausedBy describe the pause that ends first. They are zero if a target has no
	// pause.
	pausedUntil time.Time
	pausedBy    string

	verdicts            [len(bestToWorst)]int32
	votes, passingVotes int32
	durations           time.Duration
	// The measured times of 100,000 targets would overflow a time.Duration.
	uptimes, measuredTargets, measuredSeconds float64

	uptimeStart, certificateExpiry time.Time
	downtime                       *time.Duration
	failureRatio                   float64
}

// example has what the status of a check can say about one of its targets.
type example struct {
	Target, Node, Message string
	Verdict               check.Verdict
	Reason                check.Reason
	Since                 time.Time
	FailureRatio          float64
}

func (s *Summary) isEmpty() bool { return s.worst.Verdict == "" }

// Summarize returns the status of a check with these targets.
func Summarize(targets []*check.TargetStatus) check.Status {
	var sum Summary
	for _, target := range targets {
		sum.Add(summaryOf(target))
	}
	return sum.Status()
}

func summaryOf(target *check.TargetStatus) Summary {
	s := Summary{
		worst: example{
			Target: target.Target, Node: target.Node, Message: target.Message,
			Verdict: target.Verdict, Reason: target.Reason, Since: target.Since, FailureRatio: target.FailureRatio,
		},
		since: target.Since, pausedUntil: target.PausedUntil, pausedBy: target.PausedBy,
		votes: int32(len(target.Votes)), failureRatio: target.FailureRatio,
		measuredSeconds: target.Measured.Seconds(), uptimeStart: target.UptimeStart, downtime: target.Downtime,
	}
	s.verdicts[slices.Index(bestToWorst[:], target.Verdict)] = 1
	if target.Reason == check.ReasonFlaky {
		s.flakiest = s.worst
	}
	if target.Uptime != nil {
		s.uptimes, s.measuredTargets = *target.Uptime, 1
	}
	for _, vote := range target.Votes {
		if vote.Vote == check.VoteMissing {
			continue
		}
		if vote.Vote != check.VoteFail {
			s.passingVotes++
			s.durations += vote.Cause.Duration
		}
		s.addCertificate(vote.Cause.CertificateExpiry)
	}
	if target.Last != nil && check.HandlerOf(target.Target) == check.HandlerPush {
		s.durations = target.Last.Duration
	}
	return s
}

// rankOf is higher for a worse verdict. A target that is scaled in has the lowest rank, so it
// decides the verdict of a check only if the check has no others.
func rankOf(target example) int {
	if target.Reason == check.ReasonNoNodes && target.Message == scalein.TargetMessage {
		return -1
	}
	return slices.Index(bestToWorst[:], target.Verdict)
}

// Add adds the summary of one or more further targets.
func (s *Summary) Add(next Summary) {
	if s.isEmpty() {
		*s = next
		return
	}
	switch cmp.Compare(rankOf(next.worst), rankOf(s.worst)) {
	case 1:
		s.worst, s.since = next.worst, next.since
	case 0:
		s.since = spec.Later(s.since, next.since)
		if !next.worst.Since.After(s.worst.Since) {
			s.worst = next.worst
		}
	}
	if s.flakiest.Reason != check.ReasonFlaky || next.flakiest.FailureRatio > s.flakiest.FailureRatio {
		s.flakiest = next.flakiest
	}
	if next.pausedUntil.Before(s.pausedUntil) {
		s.pausedUntil, s.pausedBy = next.pausedUntil, next.pausedBy
	}
	longerDown := s.downtime != nil && next.downtime != nil && *next.downtime > *s.downtime
	if s.downtime == nil || longerDown {
		s.downtime = next.downtime
	}
	for i, count := range next.verdicts {
		s.verdicts[i] += count
	}
	s.votes += next.votes
	s.passingVotes += next.passingVotes
	s.durations += next.durations
	s.uptimes += next.uptimes
	s.measuredTargets += next.measuredTargets
	s.measuredSeconds += next.measuredSeconds
	s.uptimeStart = spec.Earlier(s.uptimeStart, next.uptimeStart)
	s.failureRatio = max(s.failureRatio, next.failureRatio)
	s.addCertificate(next.certificateExpiry)
}

func (s *Summary) addCertificate(expiry time.Time) {
	isEarliest := s.certificateExpiry.IsZero() || expiry.Before(s.certificateExpiry)
	if !expiry.IsZero() && isEarliest {
		s.certificateExpiry = expiry
	}
}

// Status returns the status of a check with the targets of the Summary.
func (s *Summary) Status() check.Status {
	if s.isEmpty() {
		return check.Status{}
	}
	// The status has the highest share of failures. A message that counts failures must agree with
	// it.
	named := s.worst
	if named.Reason == check.ReasonFlaky && s.flakiest.FailureRatio == s.failureRatio {
		named = s.flakiest
	}
	status := check.Status{
		Verdict: s.worst.Verdict, Since: s.since, Reason: named.Reason, Message: named.Message, Target: named.Target, Node: named.Node,
		Up: s.verdicts[0], Unknown: s.verdicts[1], Warning: s.verdicts[2], Down: s.verdicts[3],
		Votes: s.votes, PassingVotes: s.passingVotes, Duration: s.durations / time.Duration(max(1, s.passingVotes)),
		Measured:    time.Duration(s.measuredSeconds / max(1, s.measuredTargets) * float64(time.Second)),
		UptimeStart: s.uptimeStart, Downtime: s.downtime, FailureRatio: s.failureRatio, CertificateExpiry: s.certificateExpiry,
		PausedUntil: s.pausedUntil, PausedBy: s.pausedBy,
	}
	if s.measuredTargets > 0 {
		status.Uptime = new(s.uptimes / s.measuredTargets)
	}
	return status
}
