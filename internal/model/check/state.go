package check

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Reason is the cause of a failure, a warning or a missing result. It appears in attempts, in the
// results of nodes (votes) and in the states of targets. The API's enum of the same name explains
// the values.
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
	ReasonLogin       Reason = "Login"
)

// The reasons of a warning. A plugin's warning has the reason ReasonExit, and outdated TLS has
// ReasonTLS.
const (
	ReasonSlow               Reason = "Slow"
	ReasonCertificateExpires Reason = "CertificateExpires"
	ReasonPartial            Reason = "Partial"
	ReasonFlaky              Reason = "Flaky"
	ReasonAddress            Reason = "Address"
)

// ReasonDenied means that an attempt could not run (OutcomeErrored), because the node is not
// allowed to connect to the address.
// Other attempts with OutcomeErrored have no reason.
const ReasonDenied Reason = "Denied"

// The reasons of the verdict Unknown.
const (
	ReasonDependency  Reason = "Dependency"
	ReasonErrored     Reason = "Errored"
	ReasonNoNodes     Reason = "NoNodes"
	ReasonUnconfirmed Reason = "Unconfirmed"
)

// These reasons are only for push checks, which also use ReasonExit. ReasonLate goes with the
// verdict Down, and the others with Unknown.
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
	// Reason is set for OutcomeFailure and OutcomeWarning, and may be ReasonDenied for
	// OutcomeErrored.
	Reason Reason
	// Message is one line of at most MaxMessage bytes, such as "got 503, want 200 or 429". It never
	// contains a Secret's value.
	Message string
	// Address is the IP address that was used, or empty. If a step at another host or port ends the
	// attempt, only Message has the address.
	Address string
	// StatusCode and HTTPVersion (1.0, 1.1 or 2) describe the last HTTP response. They are 0 if
	// there was no response.
	StatusCode  int32
	HTTPVersion float32
	// TLS is true if the last connection used TLS.
	TLS bool
	// CertificateExpiry is the earliest expiry time in the verified certificate chains. If
	// verification is turned off, it is the expiry time of the server's own certificate. It is zero
	// if no certificate was seen.
	CertificateExpiry time.Time
	Phases            Phases
	// FailureRatio is the share of the node's recent attempts that failed, from 0 to 1. For ICMP,
	// it is the share of lost requests.
	// It is 0 while a flaky target recovers.
	FailureRatio float64
	// Requests and LostRequests count the ICMP echo requests of this attempt.
	Requests, LostRequests int32
	// FailedPhase is the phase in which an attempt over TCP has failed. It is empty unless the
	// outcome is OutcomeFailure and the attempt used TCP.
	FailedPhase FailedPhase
	// Redirected is true if the attempt has followed an HTTP redirect. Address and FailedPhase then
	// describe the last request.
	Redirected bool
	// LastURL is the URL of the last request after a redirect, in at most MaxLastURL bytes. It has
	// no query, and "*" replaces what looks like a token. It is empty without a redirect, and if
	// its host could repeat a Secret of the check.
	LastURL string
	// PassedElsewhere is true if the attempt has passed after a redirect to what may be a login
	// page: the page of a step, or a host that differs from the target's by more than "www.". It is
	// false if an assertion of the check requires a body or a header.
	PassedElsewhere bool
	// Responded is true if the attempt has failed after the start of the target's answer, such as
	// its HTTP headers. Agents of version 0.1.0 never set it, so use Answered.
	Responded bool
	// QueryError is true if a database has refused the user's query, or the database in the URL.
	QueryError bool
	// Steps has the steps that the attempt has begun, in order. It is nil unless the check has
	// steps, and agents report it only for trials. It is a pointer, so that attempts can be
	// compared with ==.
	Steps *[]StepResult
}

// Answered reports whether the attempt has failed although the target has answered. Such a failure
// can't come from the way to the target. A refused connection is no answer, because a tunnel or a
// firewall also refuses. An error of the node's proxy has ReasonUnreachable, or is errored.
func (a *Attempt) Answered() bool {
	if a.Outcome != spec.OutcomeFailure {
		return false
	}
	switch a.Reason {
	case ReasonStatus, ReasonContent, ReasonTLS, ReasonCertificate, ReasonExit:
		return true
	case ReasonLogin:
		// After a fault of the token server, the attempt has neither a status nor a phase.
		return a.StatusCode != 0 || a.FailedPhase == PhaseExchange
	}
	return a.Responded || a.StatusCode != 0
}

// StepResult is one step of an attempt.
type StepResult struct {
	Name     string
	Duration time.Duration
	// StatusCode is the status of the step's last HTTP response, or 0.
	StatusCode int32
}

// FailedPhase is the part of an attempt in which it failed.
type FailedPhase string

// The phases in which an attempt can fail.
const (
	// PhaseConnect means that the TCP handshake failed, so there was no connection.
	PhaseConnect FailedPhase = "Connect"
	// PhaseExchange means that the connection was open. The TLS handshake, the request or the
	// response failed.
	PhaseExchange FailedPhase = "Exchange"
)

// MaxMessage limits Attempt.Message, in bytes.
const MaxMessage = 512

// MaxLastURL limits Attempt.LastURL, in bytes. That is half of what a result may keep of a target's
// response.
const MaxLastURL = 128

// RedirectNote returns the end of a message about an attempt that has followed a redirect. lastURL
// may be empty.
func RedirectNote(lastURL string) string {
	if lastURL == "" {
		return " (after a redirect)"
	}
	return " (after a redirect to " + lastURL + ")"
}

// Phases are the parts of an attempt's duration, summed over redirects. The names are the same as
// in Prometheus' blackbox_exporter. For DNS and ICMP, Processing is the round trip.
type Phases struct{ Resolve, Connect, TLS, Processing, Transfer time.Duration }

// Result is an attempt, with its target and node.
type Result struct {
	Target, Node string
	Attempt      *Attempt
	// Path is the result of a traceroute from the node to the target. It is nil unless a traceroute
	// was requested.
	Path *Path
}

// Vote is the result of one node for one target. It changes only after enough attempts in a row
// agree; see Probe.FailureThreshold and Probe.SuccessThreshold.
type Vote string

// The votes.
const (
	// VoteMissing means that the node has no current result. Either too few of its attempts in a
	// row agree so far, or the coordinator ignores its result, for example because the node is not
	// Ready.
	VoteMissing Vote = "Missing"
	VotePass    Vote = "Pass"
	// VoteWarn is a passing vote with a warning.
	VoteWarn Vote = "Warn"
	VoteFail Vote = "Fail"
)

// VoteOf returns the vote (a node's result for a target) that follows if enough attempts in a row
// have the outcome o.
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
	// Handle identifies the target. The coordinator chose this number when it assigned the target
	// to the node.
	Handle uint64
	Vote   Vote
	// Since is the time of the first attempt in the series that led to the vote.
	Since   time.Time
	Attempt *Attempt
	// Resent is true if the attempt is not new. The attempt ended before the node got this Handle,
	// for example before a reconnect.
	Resent bool
	// Path is the result of a traceroute that the coordinator has requested with a Trial message. A
	// report with a Path has no Attempt.
	Path *Path
}

// NodeVote is one node's result (vote) for a target, with the attempt that supports this result.
type NodeVote struct {
	Node, Zone string
	Vote       Vote
	// Since is the time of the first attempt in the series that led to the vote.
	Since time.Time
	// Cause is the latest attempt that agrees with the vote. For VoteMissing, it is the latest
	// attempt with any outcome. It is nil if there is no such attempt.
	Cause *Attempt
	// Missing says why the vote is VoteMissing, such as "the node is not Ready".
	Missing string
	// Path is the traceroute from the node at the time of the failure, or nil. The traced address
	// may differ from the target's address, but is in the same /24 (IPv4) or /48 (IPv6) network.
	Path *Path
}

// Verdict is the state of a target. The coordinator derives it from the results (votes) of the
// nodes that probe the target.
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
	// Time is when the target entered this state. A target becomes Down when enough nodes report a
	// failure. Time is then the first failed attempt of the node that completed this number.
	Time    time.Time
	Verdict Verdict
	Reason  Reason
	Message string
	Paused  bool
	// Votes has the nodes' results that led to the verdict. To save space, older transitions drop
	// it. It is kept in the last five transitions, and also in the last five transitions that are
	// not related to a pause.
	Votes []NodeVote
	// NotifyTime is when a receiver first accepted the alert about the transition, or zero.
	NotifyTime time.Time
	// URLChanged means that an edit has replaced the target's URL. Earlier transitions belong to
	// the previous URL.
	URLChanged bool
}

// Measured reports whether the time after the transition counts for the uptime.
func (t *Transition) Measured() bool { return !t.Paused && t.Verdict != Unknown }

// TargetStatus is the current state of one target.
type TargetStatus struct {
	Check    spec.ObjectName
	CheckUID string
	Target   string
	// Node is the only node that probes the target, if the check has From.EachNode.
	Node    string
	Verdict Verdict
	Reason  Reason
	Message string
	Since   time.Time
	Paused  bool
	// PausedUntil is the end of the pause, or zero.
	PausedUntil time.Time
	// PausedBy is the name of the Notice (a maintenance) that pauses the check, or "".
	PausedBy string
	// Flapping is true if the target has become bad at least three times in the last 20 minutes.
	// Pauses and gaps don't count.
	Flapping bool
	Votes    []NodeVote
	// Last is the newest attempt that agrees with the verdict, or nil. For a push check, it is the
	// last report with which the job ended a run.
	Last *Attempt
	// PingDeadline is when a push check becomes Down unless its job reports before then. It is zero
	// for other checks, and for a push check that is already Down, is paused or has no valid token.
	PingDeadline time.Time
	// Uptime is the share of the measured time of the last 30 days that was not Down, from 0 to 1.
	// It is nil if nothing was measured.
	Uptime *float64
	// UptimeStart is the start of the time that Uptime covers, and Measured is the measured time
	// since then.
	UptimeStart time.Time
	Measured    time.Duration
	// Downtime is how long the target was Down. It is set only if the caller has asked for the
	// uptime since a certain time.
	Downtime *time.Duration
	// FailureRatio is the median Attempt.FailureRatio of the nodes that find the target flaky. It
	// is 0 without such nodes, and while the target is Up.
	FailureRatio float64
	// LastHop is the last router that answers in the traceroutes of at least two failing nodes. It
	// is empty if there is no such router.
	LastHop string
}

// TargetName returns the name of a target for people, such as "exec://localhost on n1". node is
// empty unless the check has From.EachNode.
func TargetName(url, node string) string {
	if node == "" {
		return url
	}
	return url + " on " + node
}

// Status sums up the targets of a check. It is computed on demand and never stored.
type Status struct {
	// Verdict is the worst verdict of the targets. From worst to best, the order is Down, Warning,
	// Unknown, Up.
	// Reason, Message, Target and Node describe the target that has had this verdict for the
	// longest time.
	// Since is the latest time at which one of the targets got this verdict.
	Verdict               Verdict
	Reason                Reason
	Message, Target, Node string
	Since                 time.Time
	// These fields count the targets with each verdict.
	Up, Warning, Down, Unknown int32
	// PassingVotes is the number of passing votes over all targets. A vote is one node's result for
	// one target.
	// Votes is the number of all votes, including those with the value VoteMissing.
	PassingVotes, Votes int32
	// Duration is the mean duration of the latest passing attempts, or 0 if there are none.
	Duration time.Duration
	// Uptime is the mean uptime of the targets, and Downtime is the longest downtime of any target.
	// Both may be nil.
	Uptime   *float64
	Downtime *time.Duration
	// UptimeStart is the earliest TargetStatus.UptimeStart, and Measured is the mean measured time
	// of the targets that have an uptime.
	UptimeStart time.Time
	Measured    time.Duration
	// FailureRatio is the highest TargetStatus.FailureRatio of the targets.
	FailureRatio float64
	// CertificateExpiry is the earliest expiry of any target's certificate, or zero.
	CertificateExpiry time.Time
	// PausedUntil and PausedBy are those of the target whose pause ends first. They are zero unless
	// all targets are paused.
	PausedUntil time.Time
	PausedBy    string
}

// TrialMargin is how much longer than a check's timeout the coordinator waits for the attempt of a
// trial, which is a single run on a user's request. An agent drops an attempt that it can't start
// within that time.
const TrialMargin = 3 * time.Second
