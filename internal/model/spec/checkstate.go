package spec

import "time"

// CheckReason says why an attempt, a vote or a target is not plainly good. The API's enum of the same name explains the values.
type CheckReason string

// The reasons of a failed attempt.
const (
	CheckDNS         CheckReason = "DNS"
	CheckRefused     CheckReason = "Refused"
	CheckUnreachable CheckReason = "Unreachable"
	CheckTimeout     CheckReason = "Timeout"
	CheckTLSFailed   CheckReason = "TLS"
	CheckCertificate CheckReason = "Certificate"
	CheckStatusCode  CheckReason = "Status"
	CheckContent     CheckReason = "Content"
	CheckExit        CheckReason = "Exit"
)

// The reasons of a warning. A plugin's warning has the reason CheckExit, and outdated TLS has CheckTLSFailed.
const (
	CheckSlow               CheckReason = "Slow"
	CheckCertificateExpires CheckReason = "CertificateExpires"
	CheckPartial            CheckReason = "Partial"
	CheckFlaky              CheckReason = "Flaky"
	CheckAddress            CheckReason = "Address"
)

// CheckDenied is the reason of an errored attempt at an address that the node must not reach. Other errored attempts have no reason.
const CheckDenied CheckReason = "Denied"

// The reasons of the verdict Unknown.
const (
	CheckDependency  CheckReason = "Dependency"
	CheckErrored     CheckReason = "Errored"
	CheckNoNodes     CheckReason = "NoNodes"
	CheckUnconfirmed CheckReason = "Unconfirmed"
)

// The reasons of push checks, besides CheckExit. CheckLate is Down, and the others are Unknown.
const (
	CheckLate   CheckReason = "Late"
	CheckNoPing CheckReason = "NoPing"
	CheckGap    CheckReason = "Gap"
)

// CheckAttempt is one attempt of one node to probe a target.
type CheckAttempt struct {
	Time     time.Time
	Duration time.Duration
	// Outcome is OutcomeErrored for a fault of the node, which proves nothing about the target.
	Outcome Outcome
	// Reason is set for OutcomeFailure and OutcomeWarning, and may be CheckDenied for OutcomeErrored.
	Reason CheckReason
	// Message is one line of at most MaxCheckMessage bytes, such as "got 503, want 200 or 429". It never contains a Secret's value.
	Message string
	// Address is the IP address that was used, or empty.
	Address string
	// StatusCode and HTTPVersion (1.0, 1.1 or 2) describe the last HTTP response. They are 0 without one.
	StatusCode  int32
	HTTPVersion float32
	// TLS is true if the last connection used TLS.
	TLS bool
	// CertificateExpiry is the earliest expiry of the verified chains. Without verification it is that of the server's own
	// certificate. It is zero if no certificate was seen.
	CertificateExpiry time.Time
	Phases            CheckPhases
	// FailureRatio is the share of the node's recent attempts that failed, from 0 to 1. For ICMP, it is the share of lost requests.
	FailureRatio float64
	// Requests and LostRequests count the ICMP echo requests of this attempt.
	Requests, LostRequests int32
}

// MaxCheckMessage limits CheckAttempt.Message, in bytes.
const MaxCheckMessage = 512

// CheckPhases are the parts of an attempt's duration, summed over redirects. The names are blackbox_exporter's. For DNS and ICMP,
// Processing is the round trip.
type CheckPhases struct{ Resolve, Connect, TLS, Processing, Transfer time.Duration }

// CheckResult is an attempt, with its target and node.
type CheckResult struct {
	Target, Node string
	Attempt      *CheckAttempt
	// Path is nil unless a trace was requested.
	Path *Path
}

// Vote is the result of one node for one target, after the thresholds.
type Vote string

// The votes.
const (
	// VoteMissing means that the node has no current result: it has not reached a threshold yet, or its vote does not count.
	VoteMissing Vote = "Missing"
	VotePass    Vote = "Pass"
	// VoteWarn is a passing vote with a warning.
	VoteWarn Vote = "Warn"
	VoteFail Vote = "Fail"
)

// Vote returns the vote to which a series of attempts with this outcome leads.
func (o Outcome) Vote() Vote {
	switch o {
	case OutcomeSuccess:
		return VotePass
	case OutcomeWarning:
		return VoteWarn
	case OutcomeFailure:
		return VoteFail
	}
	return VoteMissing
}

// VoteReport is a node's attempt at a target, with the node's vote after that attempt.
type VoteReport struct {
	// Handle is the number under which the coordinator has assigned the target.
	Handle uint64
	Vote   Vote
	// Since is the time of the first attempt in the series that led to the vote.
	Since   time.Time
	Attempt *CheckAttempt
	// Resent means that the attempt ended before the node got this handle.
	Resent bool
	// Path is the response to a trial's request for a trace. Such a report has no Attempt.
	Path *Path
}

// NodeVote is a node's vote with its evidence.
type NodeVote struct {
	Node, Zone string
	Vote       Vote
	// Since is the time of the first attempt in the series that led to the vote.
	Since time.Time
	// Cause is the latest attempt that agrees with the vote. For VoteMissing it is the latest attempt. It is nil without one.
	Cause *CheckAttempt
	// Missing says why the vote is VoteMissing, such as "the node is not Ready".
	Missing string
	// Path is the node's path at the time of the failure, or nil. It may lead to another address of the same /24 or /48.
	Path *Path
}

// CheckVerdict is the coordinator's conclusion from the votes for a target.
type CheckVerdict string

// The verdicts.
const (
	CheckUp      CheckVerdict = "Up"
	CheckWarning CheckVerdict = "Warning"
	CheckDown    CheckVerdict = "Down"
	CheckUnknown CheckVerdict = "Unknown"
)

// CheckTransition is a change of a target's verdict, of its URL, or of whether it is paused.
type CheckTransition struct {
	// Time is when the verdict began to hold. For Down, that is the first failed attempt of the vote that completed the quorum.
	Time    time.Time
	Verdict CheckVerdict
	Reason  CheckReason
	Message string
	Paused  bool
	// Votes are kept for the last five transitions, and the last five that a pause has not caused or covered.
	Votes []NodeVote
	// NotifyTime is when the alert about the transition was first delivered, or zero.
	NotifyTime time.Time
	// URLChanged means that an edit has replaced the URL. Earlier transitions are those of the previous one.
	URLChanged bool
}

// Measured reports whether the time after the transition counts for the uptime.
func (t *CheckTransition) Measured() bool { return !t.Paused && t.Verdict != CheckUnknown }

// CheckTarget is the current state of one target.
type CheckTarget struct {
	Check    ObjectName
	CheckUID string
	Target   string
	Verdict  CheckVerdict
	Reason   CheckReason
	Message  string
	Since    time.Time
	Paused   bool
	// PausedUntil is the end of the pause, or zero. PausedBy names the notice that pauses the check, if one does.
	PausedUntil time.Time
	PausedBy    string
	// Flapping means at least six transitions in the last ten minutes.
	Flapping bool
	Votes    []NodeVote
	// Last is the newest attempt that agrees with the verdict, or nil. For a push check it is the last ping that ended a run.
	Last *CheckAttempt
	// PingDeadline is when a push check becomes Down without another ping. It is zero for other checks, and without a deadline.
	PingDeadline time.Time
	// Uptime is the share of the measured time of the last 30 days that was not Down, from 0 to 1. It is nil if nothing was measured.
	Uptime *float64
	// Downtime is the time that was Down. It is nil unless Uptime was computed for a requested time.
	Downtime *time.Duration
	// FailureRatio is the mean of the nodes that find the target flaky. It is 0 without such nodes, and while the target is Up.
	FailureRatio float64
	// LastHop is the last router that answered, if it is the same for at least two failing nodes. Otherwise it is empty.
	LastHop string
}

// CheckStatus sums up the targets of a check. It is computed on demand and never stored.
type CheckStatus struct {
	// Verdict is the worst verdict of the targets, in the order Down, Warning, Unknown, Up. Reason, Message and Target describe the
	// target that has had this verdict for the longest time, and Since is the latest change among the targets that have it.
	Verdict         CheckVerdict
	Reason          CheckReason
	Message, Target string
	Since           time.Time
	// These fields count the targets with each verdict.
	Up, Warning, Down, Unknown int32
	// PassingVotes and Votes count over all targets. Votes includes the missing ones.
	PassingVotes, Votes int32
	// Duration is the mean over the latest passing attempts, or 0.
	Duration time.Duration
	// Uptime is the mean over the targets, and Downtime the longest of theirs. Both may be nil.
	Uptime   *float64
	Downtime *time.Duration
	// FailureRatio is the highest of the targets.
	FailureRatio float64
	// CertificateExpiry is the earliest of the targets, or zero.
	CertificateExpiry time.Time
	// PausedUntil and PausedBy are those of the targets.
	PausedUntil time.Time
	PausedBy    string
}
