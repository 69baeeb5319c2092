package display

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/wire"
)

// CheckVerdict returns "Up", "Warning", "Down" or "Unknown".
func CheckVerdict(v musterv1.CheckVerdict) string { return cmp.Or(wire.Text(v), "Unknown") }

// AboutTarget is a message that names a target of a check.
type AboutTarget interface {
	GetTarget() string
	GetNode() string
}

// Target returns the name of a message's target; see check.TargetName.
func Target(m AboutTarget) string { return check.TargetName(m.GetTarget(), m.GetNode()) }

// CheckReason returns a text such as "Status: got 503, want 2xx". Without a reason, it returns only
// the message.
func CheckReason(reason musterv1.CheckReason, message string) string {
	if reason == musterv1.CheckReason_CHECK_REASON_UNSPECIFIED {
		return excerpt.OneLine(message)
	}
	return strings.TrimSuffix(wire.Text(reason)+": "+excerpt.OneLine(message), ": ")
}

// CountVotes counts the nodes whose vote on the target t is one of the given values. A vote is one
// node's result, such as pass or fail.
func CountVotes(t *musterv1.CheckTarget, votes ...musterv1.Vote) (n int) {
	for _, v := range t.GetVotes() {
		if slices.Contains(votes, v.GetVote()) {
			n++
		}
	}
	return n
}

// Latency formats d as "<0.1ms", "0.4ms", "41ms" or "1.25s". It returns "-" if d is unset or zero.
func Latency(d *durationpb.Duration) string {
	switch ms := d.AsDuration().Seconds() * 1000; {
	case ms <= 0:
		return "-"
	case ms < 0.05:
		return "<0.1ms"
	case ms < 10:
		return fmt.Sprintf("%.1fms", ms)
	case ms < 1000:
		return fmt.Sprintf("%.0fms", ms)
	}
	return ShortDuration(d.AsDuration()).String()
}

// Uptime formats a share from 0 to 1 as a percentage, or returns "-" for nil. It rounds down, so
// that "100%" appears only if there was no outage at all.
func Uptime(share *float64) string {
	if share == nil {
		return "-"
	}
	return fmt.Sprint(math.Floor(*share*1e4)/100, "%")
}

// UptimeOf formats an uptime with the measured time that it covers, as in "99.95% of 29d".
func UptimeOf(share *float64, measured *durationpb.Duration) string {
	if share == nil || measured == nil {
		return Uptime(share)
	}
	return Uptime(share) + " of " + Duration(measured.AsDuration())
}

// Failing formats the share of failed attempts of a target that fails only sometimes, as in " (20%
// fail now)". Callers append the text to the target's uptime. Failing returns "" if the share is
// zero.
func Failing(share float64) string {
	if share == 0 {
		return ""
	}
	return fmt.Sprintf(" (%.0f%% fail now)", max(1, 100*share))
}

// DaysLeft returns the whole days until a certificate expires, such as "63d". It returns "-" for
// nil.
func DaysLeft(expiry *timestamppb.Timestamp) string {
	if expiry == nil {
		return "-"
	}
	return fmt.Sprint(math.Floor(time.Until(expiry.AsTime()).Hours()/24), "d")
}

// TargetSummary explains why a check's target is Up, Down or in another state, as in "3 of 3 nodes
// fail: connection refused".
func TargetSummary(t *musterv1.CheckTarget) string {
	if check.HandlerOf(t.GetTarget()) == check.HandlerPush {
		return cmp.Or(CheckReason(t.GetReason(), t.GetMessage()), "the last run has succeeded")
	}
	switch t.GetVerdict() {
	case musterv1.CheckVerdict_CHECK_VERDICT_UP:
		passing := CountVotes(t, musterv1.Vote_VOTE_PASS, musterv1.Vote_VOTE_WARN)
		return fmt.Sprintf("%d of %d nodes pass%s", passing, len(t.GetVotes()), Redirect(t.GetLast()))
	case musterv1.CheckVerdict_CHECK_VERDICT_DOWN:
		return fmt.Sprintf("%d of %d nodes fail: %s", CountVotes(t, musterv1.Vote_VOTE_FAIL), len(t.GetVotes()),
			excerpt.OneLine(t.GetMessage()))
	}
	return excerpt.OneLine(t.GetMessage())
}

// CheckAttempt describes the result of one node's attempt to probe a target, such as "Status: got
// 503, want 2xx at 192.0.2.7".
func CheckAttempt(a *musterv1.CheckAttempt) string {
	text := CheckReason(a.GetReason(), a.GetMessage())
	if a.GetAddress() != "" && !strings.Contains(text, a.GetAddress()) {
		text += " at " + a.GetAddress()
	}
	return text
}

// TargetNotes returns sentences for the user that point out anything unusual about a check's
// target. For example, the target may be paused, or may fail only at some of its addresses.
func TargetNotes(t *musterv1.CheckTarget) (notes []string) {
	failing, passing := map[string]bool{}, map[string]bool{} // sets of addresses
	for _, vote := range t.GetVotes() {
		switch address := vote.GetCause().GetAddress(); {
		case address == "" || vote.GetVote() == musterv1.Vote_VOTE_MISSING:
		case vote.GetVote() == musterv1.Vote_VOTE_FAIL:
			failing[address] = true
		default:
			passing[address] = true
		}
	}
	if len(failing) > 0 && len(passing) > 0 && !maps.Equal(failing, passing) {
		list := func(set map[string]bool) string { return strings.Join(slices.Sorted(maps.Keys(set)), ", ") }
		notes = append(notes, fmt.Sprintf("The failing nodes used %s. The passing nodes used %s.", list(failing), list(passing)))
	}
	if warning := LoginPageWarning(t.GetTarget(), PassingAttempts(t)...); warning != "" {
		notes = append(notes, "Warning: "+warning)
	}
	if lastHop := LastHopNote(t.GetVotes()); lastHop != nil {
		notes = append(notes, lastHop...)
		notes = append(notes, "That router need not be at fault: routers that never answer may follow it, or the target may be off.")
	}
	if slices.ContainsFunc(t.GetVotes(), hasBorrowedPath) {
		notes = append(notes, "A node traces each network once a minute. So a path may lead to another target, or be older than the failure.")
	}
	// The web page shows these notes too, and its reader may be in another time zone. So name the
	// zone.
	const withZone = time.DateTime + " MST"
	if last := t.GetLast(); last != nil && check.HandlerOf(t.GetTarget()) == check.HandlerPush {
		note := "The last run ended at " + last.GetTime().AsTime().Local().Format(withZone)
		if took := Latency(last.GetDuration()); took != "-" {
			note += ", after " + took
		}
		notes = append(notes, strings.TrimSpace(note+". "+excerpt.OneLine(last.GetMessage())))
	}
	if t.GetPingDeadline() != nil {
		notes = append(notes, "The next ping must arrive by "+t.GetPingDeadline().AsTime().Local().Format(withZone)+".")
	}
	if t.GetPausedBy() != "" {
		notes = append(notes, "The check is paused by notice/"+t.GetPausedBy()+", so it sends no alerts.")
	} else if t.GetPaused() {
		notes = append(notes, "The target is paused, so it sends no alerts.")
	}
	if t.GetFlapping() {
		notes = append(notes, "The target is flapping: it has become bad at least three times in 20 minutes.")
	}
	return notes
}

// LastHopNote compares the traceroutes of the nodes whose probes of a target do not pass. If
// several traceroutes end after the same router, LastHopNote returns one sentence that names this
// router. Otherwise it returns nil.
func LastHopNote(votes []*musterv1.NodeVote) []string {
	var paths []*check.Path
	for _, vote := range votes {
		if vote.GetVote() != musterv1.Vote_VOTE_PASS && vote.GetVote() != musterv1.Vote_VOTE_WARN {
			paths = append(paths, wire.PathFromProto(vote.GetPath()))
		}
	}
	if router, count := check.LastHop(paths); router != "" {
		return []string{fmt.Sprintf("The paths of %d nodes end after %s.", count, router)}
	}
	return nil
}

// hasBorrowedPath reports whether a node's failing result (its vote) contains a traceroute that was
// not made for this failure. That is the case if the traceroute went to another address, or ran
// before the failure began.
func hasBorrowedPath(vote *musterv1.NodeVote) bool {
	path := vote.GetPath()
	return vote.GetVote() == musterv1.Vote_VOTE_FAIL && path.GetHops() != nil &&
		(path.GetAddress() != vote.GetCause().GetAddress() || path.GetTime().AsTime().Before(vote.GetSince().AsTime()))
}

// PathText formats a traceroute, as in "10.0.0.1 > * > 10.80.5.1 > no answer up to hop 30
// (10.80.6.2 not reached)". If the traceroute could not run, PathText returns the reason.
func PathText(p *musterv1.Path) string {
	if p.GetMessage() != "" {
		return "no trace: " + excerpt.OneLine(p.GetMessage())
	}
	path := wire.PathFromProto(p)
	answered := path.Answered()
	var hops []string
	for _, hop := range p.GetHops()[:answered] {
		hops = append(hops, cmp.Or(hop.GetAddress(), "*"))
	}
	if answered < len(p.GetHops()) {
		hops = append(hops, SilentEnd(p))
	}
	result := "not reached"
	if p.GetReached() {
		result = "reached"
	} else if path.StoppedEarly() {
		result = "not reached; later hops were not tried"
	}
	return fmt.Sprintf("%s (%s %s)", strings.Join(hops, " > "), p.GetAddress(), result)
}

// SilentEnd describes the silent hops at the end of a path. It does not count them, because most of
// them are no routers.
func SilentEnd(p *musterv1.Path) string {
	return fmt.Sprint("no answer up to hop ", len(p.GetHops()))
}

// Phase is one timed step of a check's attempt or of a failover, such as "connect". Took is the
// duration of the step. Took is nil if the step was not reached.
type Phase struct {
	Name string
	Took *durationpb.Duration
}

// CheckPhases returns the phases of an attempt in chronological order.
func CheckPhases(a *musterv1.CheckAttempt) []Phase {
	p := a.GetPhases()
	return []Phase{
		{"dns", p.GetResolve()}, {"connect", p.GetConnect()}, {"tls", p.GetTls()}, {"response", p.GetProcessing()}, {"body", p.GetTransfer()},
	}
}

// OutageReason returns the reason and the message of an outage, and says if the target was
// flapping.
func OutageReason(o *musterv1.Outage) string {
	text := CheckReason(o.GetReason(), o.GetMessage())
	if o.GetCount() > 1 {
		text += fmt.Sprintf(" (flapping: Down %d times)", o.GetCount())
	}
	return text
}

// LocalTime returns a date and a time in the local zone, or "" for nil.
func LocalTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().Local().Format(time.DateTime)
}
