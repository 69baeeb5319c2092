package verdict

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// TargetID identifies a target.
type TargetID struct {
	Check spec.ObjectName `json:"Check"`
	URL   string          `json:"URL"`
	// Node is empty unless the check has eachNode. Alerts store this type as JSON.
	Node string `json:"Node,omitempty"`
}

// Name returns the target's name for people; see check.TargetName.
func (id TargetID) Name() string { return check.TargetName(id.URL, id.Node) }

// Selects reports whether the other target has the same check, and also the same URL and node
// unless these are empty in id.
func (id TargetID) Selects(other TargetID) bool {
	urlMatches := id.URL == "" || id.URL == other.URL
	nodeMatches := id.Node == noNode || id.Node == other.Node
	return id.Check == other.Check && urlMatches && nodeMatches
}

// targetState is one target with its votes and its history.
type targetState struct {
	check     *checkState
	section   *Section
	url, host string
	hash      uint64
	handle    uint64
	votes     []*voteState
	// node is the only node that may probe the target, or noNode; see pairs.go.
	node string
	// push is nil unless the check is a push check.
	push *pushTarget
	// share is what the target has added to the counters.
	share share

	// These four fields are what Table.Record returns for the store. storedJob is nil unless the
	// check is a push check.
	past        uptime.Past
	position    series.Position
	storedWaits check.VerdictWaits
	storedJob   *check.PingRecord
	// hasRecord means that the store has a record of the target, or will get one.
	hasRecord bool

	// ready means that a Service may send traffic to endpoint, and is stored too. endpoint is zero
	// if the target can't be in a Service. See serving.go.
	ready    bool
	endpoint netip.Addr

	// reason and message explain the current verdict. They may be newer than those of the last
	// transition.
	reason  check.Reason
	message string
	// decided is when the coordinator made the last change of the verdict. The transition's own
	// time may be earlier, because an outage is dated back to its first failed attempt. It is zero
	// if the last transition must not be undone.
	decided time.Time
	// rewound is when uptime.Past.Rewind last corrected the past, or zero.
	rewound time.Time
	// waiting is when the target began to keep its old verdict while it waits for more evidence. It
	// is zero outside of such a wait.
	waiting time.Time
	// dependencyPassed is when the check that this target depends on was seen to pass, during the
	// current wait for evidence. It is zero if that has not happened.
	dependencyPassed time.Time
	// undecided measures how long votes have failed without leading to a verdict. outvoted measures
	// how long one vote has failed while another has passed.
	undecided, outvoted stopwatch
	// firstVote measures how long the verdict Warning or Unconfirmed has been kept because a node
	// has not voted yet.
	firstVote stopwatch
	// retryWait measures how long the verdict has waited for new attempts after an unsound node has
	// reconnected; see updateRetryWait.
	retryWait stopwatch
}

// newTarget returns a target that continues a stored record, which is in steady time and may be
// nil.
func (t *Table) newTarget(c *checkState, id TargetID, stored *check.TargetRecord, now time.Time) *targetState {
	parsed, _ := check.ParseTarget(id.URL) // the check is valid
	target := &targetState{check: c, url: id.URL, node: id.Node, host: parsed.Host, hash: voters.Hash(c.Key().String() + " " + id.URL)}
	target.past = uptime.New(t.calendar, now)
	if stored != nil && stored.CheckUID == c.UID {
		target.past = uptime.Load(t.calendar, stored)
		target.position = series.Position{Slot: stored.Slot, SlotTime: stored.SlotTime}
		target.storedWaits = stored.Waits
		target.storedJob = movedJob(stored.LastPing, t.calendar.Offset)
		target.hasRecord = true
		target.resumeWaits(now)
	}
	target.reason, target.message = target.current().Reason, target.current().Message
	target.loadEndpoint(stored)
	return target
}

func (t *targetState) id() TargetID { return TargetID{t.check.Key(), t.url, t.node} }

func (t *targetState) voteOf(node string) *voteState {
	return t.find(func(vote *voteState) bool { return vote.node.Name == node })
}

func (t *targetState) count(selected func(*voteState) bool) (total int) {
	for _, vote := range t.votes {
		if selected(vote) {
			total++
		}
	}
	return total
}

// find returns the first selected vote, or nil.
func (t *targetState) find(selected func(*voteState) bool) *voteState {
	if i := slices.IndexFunc(t.votes, selected); i >= 0 {
		return t.votes[i]
	}
	return nil
}

func (t *targetState) has(selected func(*voteState) bool) bool { return t.find(selected) != nil }

// unsound reports whether a node's attempts say nothing about the target. That is the case if the
// node can't run them (they are errored), or if its own network seems broken (it is suspect).
func (t *targetState) unsound(node *voters.Candidate) bool {
	vote := t.voteOf(node.Name)
	errored := vote != nil && vote.errored()
	return errored || node.Suspect()
}

func (t *targetState) nodeVotes(now time.Time) []check.NodeVote {
	votes := make([]check.NodeVote, len(t.votes))
	for i, vote := range t.votes {
		votes[i] = t.nodeVote(vote, now)
	}
	slices.SortFunc(votes, func(a, b check.NodeVote) int { return strings.Compare(a.Node, b.Node) })
	return votes
}

func (t *targetState) nodeVote(v *voteState, now time.Time) check.NodeVote {
	vote := check.NodeVote{Node: v.node.Name, Zone: v.node.Zone, Vote: v.reported, Since: v.since, Cause: v.cause, Path: v.evidence.Path()}
	if why := v.missing(t.check, now); why != "" {
		vote.Vote, vote.Missing = check.VoteMissing, why
		vote.Cause = v.last
	}
	return vote
}

// current returns the last transition.
func (t *targetState) current() check.Transition { return t.past.Current() }

// MayBeDown reports whether an Unknown target with this reason has failing votes or a failing
// dependency.
func MayBeDown(reason check.Reason) bool {
	return reason == check.ReasonUnconfirmed || reason == check.ReasonDependency
}

// Unjudged reports whether a target is Unknown because muster can't observe it. That excludes a
// target that may be Down, and a push check that still waits for its first ping.
func Unjudged(state check.Transition) bool {
	return state.Verdict == check.Unknown && !MayBeDown(state.Reason) && state.Reason != check.ReasonNoPing
}
