package check

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Reason says why an attempt, a vote or a target has a failure, a warning or no result. The API's enum of the same name explains the
// values.
type Reason string

// The reasons of a failed attempt.
const (
	ReasonDNS         Reason = "DNS"
	ReasonRefused     Reason = "Refused"
	ReasonUnreachable Reason = "Unreachable"
	ReasonTimeout     Reason = "Timeout"
	ReasonTLS         Reason = "TLS"
	ReasonCertificate Reason = "Certificate"
	ReasonStatus      Reason = "Status"
	ReasonContent     Reason = "Content"
	ReasonExit        Reason = "Exit"
)

// The reasons of a warning. A plugin's warning has the reason ReasonExit, and outdated TLS has ReasonTLS.
const (
	ReasonSlow               Reason = "Slow"
	ReasonCertificateExpires Reason = "CertificateExpires"
	ReasonPartial            Reason = "Partial"
	ReasonFlaky              Reason = "Flaky"
	ReasonAddress            Reason = "Address"
)

// ReasonDenied is the reason of an errored attempt at an address that the node must not reach. Other errored attempts have no reason.
const ReasonDenied Reason = "Denied"

// The reasons of the verdict Unknown.
const (
	ReasonDependency  Reason = "Dependency"
	ReasonErrored     Reason = "Errored"
	ReasonNoNodes     Reason = "NoNodes"
	ReasonUnconfirmed Reason = "Unconfirmed"
)

// These reasons are only for push checks, which also use ReasonExit. ReasonLate goes with the verdict Down, and the others with Unknown.
const (
	ReasonLate   Reason = "Late"
	ReasonNoPing Reason = "NoPing"
	ReasonGap    Reason = "Gap"
)

// Attempt is one attempt of one node to probe a target.
type Attempt struct {
	Time     time.Time
	Duration time.Duration
	// Outcome is OutcomeErrored for a fault of the node, which proves nothing about the target.
	Outcome spec.Outcome
	// Reason is set for OutcomeFailure and OutcomeWarning, and may be ReasonDenied for OutcomeErrored.
	Reason Reason
	// Message is one line of at most MaxMessage bytes, such as "got 503, want 200 or 429". It never contains a Secret's value.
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
	Phases            Phases
	// FailureRatio is the share of the node's recent attempts that failed, from 0 to 1. For ICMP, it is the share of lost requests.
	FailureRatio float64
	// Requests and LostRequests count the ICMP echo requests of this attempt.
	Requests, LostRequests int32
	// FailedPhase says how far an OutcomeFailure at a TCP address got. It is empty for other attempts, and if the agent is of an older build.
	FailedPhase FailedPhase
	// Redirected means that the attempt has followed an HTTP redirect. Address and FailedPhase are then those of the last request.
	Redirected bool
}

// FailedPhase is the part of an attempt in which it failed.
type FailedPhase string

// The phases in which an attempt can fail.
const (
	// PhaseConnect means that the TCP handshake failed, so there was no connection.
	PhaseConnect FailedPhase = "Connect"
	// PhaseExchange means that the connection was open. The TLS handshake, the request or the response failed.
	PhaseExchange FailedPhase = "Exchange"
)

// MaxMessage limits Attempt.Message, in bytes.
const MaxMessage = 512

// Phases are the parts of an attempt's duration, summed over redirects. The names are blackbox_exporter's. For DNS and ICMP,
// Processing is the round trip.
type Phases struct{ Resolve, Connect, TLS, Processing, Transfer time.Duration }

// Result is an attempt, with its target and node.
type Result struct {
	Target, Node string
	Attempt      *Attempt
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

// VoteOf returns the vote to which a series of attempts with this outcome leads.
func VoteOf(o spec.Outcome) Vote {
	switch o {
	case spec.OutcomeSuccess:
		return VotePass
	case spec.OutcomeWarning:
		return VoteWarn
	case spec.OutcomeFailure:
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
	Attempt *Attempt
	// Resent means that the attempt is not new. It ended before the node got this handle, for example before a reconnect.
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
	Cause *Attempt
	// Missing says why the vote is VoteMissing, such as "the node is not Ready".
	Missing string
	// Path is the node's path at the time of the failure, or nil. It may lead to another address of the same /24 or /48.
	Path *Path
}

// Verdict is the coordinator's conclusion from the votes for a target.
type Verdict string

// The verdicts.
const (
	Up      Verdict = "Up"
	Warning Verdict = "Warning"
	Down    Verdict = "Down"
	Unknown Verdict = "Unknown"
)

// Transition is a change of a target's verdict, of its URL, or of whether it is paused.
type Transition struct {
	// Time is when the verdict began to hold. For Down, that is the first failed attempt of the vote that completed the quorum.
	Time    time.Time
	Verdict Verdict
	Reason  Reason
	Message string
	Paused  bool
	// Votes is the evidence for the verdict. To save space, only the last five transitions keep it, and the last five that have nothing to
	// do with a pause.
	Votes []NodeVote
	// NotifyTime is when the alert about the transition was first delivered, or zero.
	NotifyTime time.Time
	// URLChanged means that an edit has replaced the target's URL. Earlier transitions belong to the previous URL.
	URLChanged bool
}

// Measured reports whether the time after the transition counts for the uptime.
func (t *Transition) Measured() bool { return !t.Paused && t.Verdict != Unknown }

// TargetStatus is the current state of one target.
type TargetStatus struct {
	Check    spec.ObjectName
	CheckUID string
	Target   string
	Verdict  Verdict
	Reason   Reason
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
	Last *Attempt
	// PingDeadline is when a push check becomes Down unless a ping arrives. It is zero for other checks, and for a push check that is
	// already Down or has no valid token.
	PingDeadline time.Time
	// Uptime is the share of the measured time of the last 30 days that was not Down, from 0 to 1. It is nil if nothing was measured.
	Uptime *float64
	// Downtime is how long the target was Down. It is set only if the caller has asked for the uptime since a certain time.
	Downtime *time.Duration
	// FailureRatio is the mean Attempt.FailureRatio of the nodes that find the target flaky. It is 0 without such nodes, and while the
	// target is Up.
	FailureRatio float64
	// LastHop is the router at which the paths of at least two failing nodes end. It is empty if there is no such router.
	LastHop string
}

// Status sums up the targets of a check. It is computed on demand and never stored.
type Status struct {
	// Verdict is the worst verdict of the targets, in the order Down, Warning, Unknown, Up. Reason, Message and Target describe the
	// target that has had this verdict for the longest time, and Since is the latest change among the targets that have it.
	Verdict         Verdict
	Reason          Reason
	Message, Target string
	Since           time.Time
	// These fields count the targets with each verdict.
	Up, Warning, Down, Unknown int32
	// PassingVotes and Votes count over all targets. Votes includes the missing ones.
	PassingVotes, Votes int32
	// Duration is the mean over the latest passing attempts, or 0.
	Duration time.Duration
	// Uptime is the mean uptime of the targets, and Downtime is the longest downtime of any target. Both may be nil.
	Uptime   *float64
	Downtime *time.Duration
	// FailureRatio is the highest TargetStatus.FailureRatio of the targets.
	FailureRatio float64
	// CertificateExpiry is the earliest expiry of any target's certificate, or zero.
	CertificateExpiry time.Time
	// PausedUntil and PausedBy are copied from the targets, which all have the same pause.
	PausedUntil time.Time
	PausedBy    string
}
