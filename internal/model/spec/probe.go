package spec

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
)

// ProbeKind distinguishes liveness, readiness and startup probes.
type ProbeKind uint8

// The kinds of probes.
const (
	Liveness ProbeKind = iota + 1
	Readiness
	Startup
)

// ProbeKinds lists the kinds in the order they are shown.
var ProbeKinds = [...]ProbeKind{Liveness, Readiness, Startup}

// String returns the kind's name in lower case.
func (k ProbeKind) String() string {
	switch k {
	case Liveness:
		return "liveness"
	case Readiness:
		return "readiness"
	case Startup:
		return "startup"
	}
	return "unknown"
}

// Title returns the capitalized name that events and metric labels use.
func (k ProbeKind) Title() string {
	switch k {
	case Liveness:
		return "Liveness"
	case Readiness:
		return "Readiness"
	case Startup:
		return "Startup"
	}
	return "Unknown"
}

// Probe is a periodic health check of a container.
type Probe struct {
	Handler
	// InitialDelay is the time from the container's start to the first attempt. The default is 0.
	InitialDelay time.Duration `json:"InitialDelay"`
	// Period is the time between the starts of consecutive attempts. The default is 10 s and the
	// minimum is 100 ms.
	Period time.Duration `json:"Period"`
	// Timeout limits each attempt. The default is 1 s and the minimum is 1 ms.
	Timeout time.Duration `json:"Timeout"`
	// SuccessThreshold is the number of consecutive successes needed to pass. It defaults to 1, and
	// must be 1 for liveness and startup.
	SuccessThreshold int32 `json:"SuccessThreshold"`
	// FailureThreshold is the number of consecutive failures needed to fail. The default is 3.
	FailureThreshold int32 `json:"FailureThreshold"`
	// TerminationGrace, if set, overrides the pod's grace period when this probe kills the
	// container. Readiness probes must not set it.
	TerminationGrace *time.Duration `json:"TerminationGrace"`
}

// Handler is the action that a probe performs. Exactly one field is set.
type Handler struct {
	Exec *ExecAction `json:"Exec"`
	HTTP *HTTPAction `json:"HTTP"`
	TCP  *TCPAction  `json:"TCP"`
	GRPC *GRPCAction `json:"GRPC"`
}

// HandlerName returns "exec", "httpGet", "tcpSocket" or "grpc", or "" if no handler is set.
func (h *Handler) HandlerName() string {
	switch {
	case h.Exec != nil:
		return "exec"
	case h.HTTP != nil:
		return "httpGet"
	case h.TCP != nil:
		return "tcpSocket"
	case h.GRPC != nil:
		return "grpc"
	}
	return ""
}

// ExecAction runs a command inside the container, without a shell.
type ExecAction struct {
	Command []string `json:"Command"`
}

// HTTPAction sends an HTTP GET request.
type HTTPAction struct {
	// Scheme is HTTP (default) or HTTPS.
	Scheme string `json:"Scheme"`
	// Host defaults to the pod's address.
	Host string  `json:"Host"`
	Port PortRef `json:"Port"`
	// Path is "/" by default.
	Path    string   `json:"Path"`
	Headers []Header `json:"Headers"`
	// Protocol is HTTP1 or HTTP2. HTTP2 means HTTP/2 without TLS and without an upgrade request
	// (h2c). The default, HTTP1, is stored as the empty string.
	Protocol string `json:"Protocol"`
}

// Header is one header of a request.
type Header struct {
	Name  string `json:"Name"`
	Value string `json:"Value"`
}

// TCPAction opens a connection.
type TCPAction struct {
	// Host defaults to the pod's address.
	Host string  `json:"Host"`
	Port PortRef `json:"Port"`
}

// GRPCAction calls grpc.health.v1.Health/Check at the pod's address.
type GRPCAction struct {
	// Port is between 1 and 65535. Named ports are not supported.
	Port int32 `json:"Port"`
	// Service is the name of the service to check. Empty means the whole server.
	Service string `json:"Service"`
	// Mode is Plaintext or TLS. With TLS, certificates are not verified. The default, Plaintext, is
	// stored as the empty string.
	Mode string `json:"Mode"`
}

// The values of HTTPAction.Protocol and GRPCAction.Mode.
const (
	ProtocolHTTP1, ProtocolHTTP2 = "HTTP1", "HTTP2"
	ModePlaintext, ModeTLS       = "Plaintext", "TLS"
)

// PortRef refers to a container port by number or by name. Name takes precedence.
type PortRef struct {
	Number int32  `json:"Number"`
	Name   string `json:"Name"`
}

// Resolve returns the number of a numeric or named port (rule 3.1.3 of docs/reference/probes.md).
func (p PortRef) Resolve(ports []Port) (int, error) {
	n := int(p.Number)
	if p.Name != "" {
		i := slices.IndexFunc(ports, func(port Port) bool { return port.Name == p.Name })
		if i < 0 {
			return 0, fmt.Errorf("port %q not found", p.Name)
		}
		n = int(ports[i].Number)
	}
	if n < 1 || n > 65535 {
		return 0, fmt.Errorf("invalid port number: %d", n)
	}
	return n, nil
}

// Lockout reports the risk that a server blocks the probing node. A TCP probe connects without
// logging in, and some servers block a client that does this too often.
//
// The result harm describes what the usual server on the given port can do at the given probe
// period. The result remedy says how to prevent that. Both are empty if there is no known risk.
// "make soak SUITE=lockout" tests the remedies.
func Lockout(port int, period time.Duration) (harm, remedy string) {
	switch {
	case port == 3306:
		return "MySQL and MariaDB can block a node's address after 100 connections without a login",
			"set max_connect_errors=4294967295 on the server, or log in with a check of mysql:// or an exec probe of mariadb-admin ping"
	case port == 22 && period <= time.Second:
		return "OpenSSH can block a node's address at one connection a second without a login",
			"set periodSeconds to 5 or more, or add the nodes to PerSourcePenaltyExemptList in sshd_config"
	}
	return "", ""
}

// Outcome classifies a single probe attempt.
type Outcome uint8

// The outcomes of an attempt.
const (
	// OutcomeSuccess means that the container responded as expected.
	OutcomeSuccess Outcome = iota + 1
	// OutcomeWarning counts as a success but also produces an event.
	OutcomeWarning
	// OutcomeFailure means that the container responded with a failure or timed out.
	OutcomeFailure
	// OutcomeErrored means that the agent could not run the attempt. It implies nothing about the
	// container's health.
	OutcomeErrored
	// OutcomeInconclusive means that the agent itself was delayed, so it does not know whether the
	// container responded in time.
	OutcomeInconclusive
)

// String returns the name that the API and the CLI show.
func (o Outcome) String() string {
	switch o {
	case OutcomeSuccess:
		return "success"
	case OutcomeWarning:
		return "warning"
	case OutcomeFailure:
		return "failure"
	case OutcomeErrored:
		return "errored"
	case OutcomeInconclusive:
		return "inconclusive"
	}
	return "unspecified"
}

// Result is success, failure or unknown. It describes either a single attempt (Attempt.Result) or a
// probe's state after the thresholds have been applied (ProbeState.Verdict).
type Result uint8

// The values of Result.
const (
	// ResultUnknown has two meanings. For a probe, it means that the probe has neither passed nor
	// failed yet. For an attempt, it means that the attempt was discarded.
	ResultUnknown Result = iota
	ResultSuccess
	ResultFailure
)

// String returns the name that the API and the CLI show.
func (r Result) String() string {
	switch r {
	case ResultSuccess:
		return "success"
	case ResultFailure:
		return "failure"
	}
	return "unknown"
}

// ProbeID names one probe of one pod.
type ProbeID struct {
	PodUID    string
	Container string
	Kind      ProbeKind
}

// Attempt records a single execution of a probe.
type Attempt struct {
	// Start is the time at which the attempt began, according to the agent's clock.
	Start   time.Time `json:"Start"`
	Outcome Outcome   `json:"Outcome"`
	// Result is how the attempt counts toward the thresholds. It is ResultUnknown if the attempt
	// was discarded.
	Result Result `json:"Result"`
	// HTTPStatus is the HTTP status code that made an httpGet attempt fail. It is 0 for all other
	// attempts.
	HTTPStatus int32 `json:"HTTPStatus"`
	// Duration is the wall time of the attempt.
	Duration time.Duration `json:"Duration"`
	// CPU is the CPU time used, including child processes. It is negative if not measured.
	CPU time.Duration `json:"CPU"`
	// Lag is the delay between the scheduled and the actual start of the attempt. It is negative if
	// it was not measured.
	Lag time.Duration `json:"Lag"`
	// Instance is the ID of the container run that was probed. Each restart of the container
	// creates a new ID.
	Instance string `json:"Instance"`
	// Output is the attempt's output or error message, limited to 1 KiB.
	Output string `json:"Output"`
	// Answer is the start of the body of a failing HTTP response, as one printable line of at most
	// MaxAnswer bytes. It is empty unless the response came from the pod itself. An error page can
	// contain a password, so never copy it to an event, a status, an alert, a log or a metric.
	Answer string `json:"Answer,omitempty"`
}

// OutputWithAnswer returns the output, followed by the answer if there is one. The text is only for
// callers of the API; see Attempt.Answer.
func (a *Attempt) OutputWithAnswer() string {
	if a.Answer == "" {
		return a.Output
	}
	return a.Output + ": " + a.Answer
}

// ProbeAttempt is an Attempt together with the ID of its probe.
type ProbeAttempt struct {
	ID ProbeID
	Attempt
}

// ProbeState is a probe's current verdict and its latest attempt.
type ProbeState struct {
	ID      ProbeID
	Pod     ObjectName
	Handler string
	Period  time.Duration
	// Verdict is the probe's current state, after the success and failure thresholds have been
	// applied.
	Verdict Result
	// Since is when the verdict was reached.
	Since time.Time
	// RunLength is the number of consecutive attempts with the same result.
	RunLength int32
	// Last is the latest attempt, or nil if there has been none.
	Last *Attempt
	// ErroredReason explains why the latest attempt could not be run. It is empty if the attempt
	// ran.
	ErroredReason string
	// Reason is the event that set Verdict, such as the start of the container. Cause is the
	// attempt that explains Verdict, or nil. See VerdictChange for details.
	Reason VerdictReason
	Cause  *Attempt
}

const (
	// MaxVerdictChanges limits the stored history of each probe. It is the number of VerdictChange
	// values that are kept.
	MaxVerdictChanges = 10
	// MaxCauseOutput limits the stored output of an attempt, in bytes.
	MaxCauseOutput = 256
	// MaxAnswer limits Attempt.Answer, in bytes.
	MaxAnswer = 256
)

// VerdictReason is the event that set a probe's verdict (its state, such as success or failure).
// The zero value means that the agent did not report the event.
type VerdictReason string

// The values of VerdictReason.
const (
	ReasonThreshold        VerdictReason = "threshold"
	ReasonContainerStarted VerdictReason = "container started"
	ReasonContainerExited  VerdictReason = "container exited"
	ReasonAgentRestarted   VerdictReason = "agent restarted"
)

// VerdictChange records one change of a probe's verdict, and what caused the change. The verdict is
// the probe's state after the thresholds have been applied: success, failure or unknown.
type VerdictChange struct {
	// Time is when the verdict was reached, according to the agent's clock.
	Time      time.Time
	Container string
	Kind      ProbeKind
	Verdict   Result
	Reason    VerdictReason
	// Cause is the attempt that explains the verdict. Usually that is the attempt that reached the
	// threshold. If another event set the verdict, such as the start of the container, Cause is a
	// later attempt that agreed with the verdict, or nil. See Attempt.AsCause.
	Cause *Attempt
	// Node is the node on which the probe ran. Epoch identifies the assignment of the pod to that
	// node; see Binding.
	Node  string
	Epoch int64
}

// ProbeRecord is the stored state of a pod's probes.
type ProbeRecord struct {
	UID string
	// Changes has the last MaxVerdictChanges changes of each probe, oldest first. A probe's last
	// change has its latest verdict.
	Changes []VerdictChange
}

// AsCause returns a copy of the attempt in the form that is stored: without Instance, and with at
// most MaxCauseOutput bytes of output and MaxAnswer bytes of answer. It returns nil if a is nil.
func (a *Attempt) AsCause() *Attempt {
	if a == nil {
		return nil
	}
	cause := *a
	cause.Instance = ""
	cause.Output = strings.Clone(excerpt.Head(a.Output, MaxCauseOutput))
	cause.Answer = strings.Clone(excerpt.Head(a.Answer, MaxAnswer))
	return &cause
}
