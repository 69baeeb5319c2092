package display

import (
	"cmp"
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// ProbeKind returns "liveness", "readiness" or "startup".
func ProbeKind(k musterv1.ProbeKind) string { return wire.Text(k) }

// ProbeAction returns the request or the command of a probe, such as "HTTP GET :8080/ready". It
// leaves out the headers, which may have credentials.
func ProbeAction(p *musterv1.Probe) string {
	switch h := p.GetHandler().(type) {
	case *musterv1.Probe_Exec:
		return "exec " + Command(h.Exec.GetCommand())
	case *musterv1.Probe_HttpGet:
		scheme := cmp.Or(wire.Text(h.HttpGet.GetScheme()), "HTTP")
		return fmt.Sprintf("%s GET %s:%v%s", scheme, h.HttpGet.GetHost(), Port(h.HttpGet.GetPort()), h.HttpGet.GetPath())
	case *musterv1.Probe_TcpSocket:
		return fmt.Sprintf("TCP %s:%v", h.TcpSocket.GetHost(), Port(h.TcpSocket.GetPort()))
	case *musterv1.Probe_Grpc:
		return fmt.Sprintf("gRPC :%d %s", h.Grpc.GetPort(), h.Grpc.GetService())
	}
	return ""
}

// Command returns a program and its arguments, quoted as for a shell, or "<none>".
func Command(args []string) string {
	if len(args) == 0 {
		return "<none>"
	}
	quoted := make([]string, len(args))
	for i, a := range args {
		quoted[i] = a
		if a == "" || strings.ContainsAny(a, " \t\n\"'\\$`;&|<>()*?[]{}~#!") {
			quoted[i] = "'" + strings.ReplaceAll(a, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

// ProbeOutcome returns the outcome of an attempt, such as "success".
func ProbeOutcome(o musterv1.ProbeOutcome) string { return wire.Text(o) }

// ProbeResult returns "success", "failure" or "unknown".
func ProbeResult(r musterv1.ProbeResult) string { return cmp.Or(wire.Text(r), "unknown") }

// ProbeVerdict returns a probe's verdict (its state after the thresholds), such as "failure". It
// appends ",stale" if the verdict may be out of date, because the pod's node is not connected or
// not Ready.
func ProbeVerdict(p *musterv1.ProbeState) string {
	if p.GetStale() {
		return ProbeResult(p.GetVerdict()) + ",stale"
	}
	return ProbeResult(p.GetVerdict())
}

// ProbeLast summarizes the last attempt of a probe. Agents send most attempts without their output.
// So if the probe is failing and its last attempt has no output, ProbeLast adds the output of the
// attempt that made the probe fail.
func ProbeLast(p *musterv1.ProbeState) string {
	if p.GetErroredReason() != "" {
		return "errored: " + excerpt.OneLine(p.GetErroredReason())
	}
	text := AttemptSummary(p.GetLast())
	last := p.GetLast()
	cause := p.GetCause()
	if last.GetOutput() == "" && cause.GetOutput() != "" && p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		text += "; cause: " + AttemptOutput(cause)
	}
	return text
}

// AttemptSummary returns the outcome and the duration of a probe attempt. If the attempt did not
// succeed, the text also contains the attempt's output. The result is "<none>" if the attempt is
// nil.
func AttemptSummary(a *musterv1.ProbeAttempt) string {
	if a == nil {
		return "<none>"
	}
	text := fmt.Sprintf("%s in %v", ProbeOutcome(a.GetOutcome()), ShortDuration(a.GetDuration().AsDuration()))
	if a.GetOutput() != "" && a.GetOutcome() != musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS {
		text += ": " + AttemptOutput(a)
	}
	return text
}

// AttemptOutput returns an attempt's output and the pod's answer, on one line.
func AttemptOutput(a *musterv1.ProbeAttempt) string {
	texts := spec.Attempt{Output: a.GetOutput(), Answer: a.GetAnswer()}
	return excerpt.OneLine(texts.OutputWithAnswer())
}

// AttemptJSON is the JSON form of a probe attempt. "probe history -o json" prints one such value
// per line.
type AttemptJSON struct {
	Time       *string  `json:"time"`
	Container  string   `json:"container"`
	Kind       string   `json:"kind"`
	Instance   string   `json:"instance"`
	Outcome    string   `json:"outcome"`
	Result     string   `json:"result"`
	DurationUS *float64 `json:"duration_us"`
	CPUUS      *float64 `json:"cpu_us"`
	LagUS      *float64 `json:"lag_us"`
	Output     string   `json:"output"`
	Answer     string   `json:"answer,omitempty"`
}

// AttemptValue converts an attempt to its JSON form. It returns nil if a is nil.
func AttemptValue(a *musterv1.ProbeAttempt) *AttemptJSON {
	if a == nil {
		return nil
	}
	return &AttemptJSON{
		Time: Timestamp(a.GetTime()), Container: a.GetContainer(), Kind: ProbeKind(a.GetKind()), Instance: a.GetInstance(),
		Outcome: ProbeOutcome(a.GetOutcome()), Result: ProbeResult(a.GetResult()),
		DurationUS: Micros(a.GetDuration()), CPUUS: Micros(a.GetCpu()), LagUS: Micros(a.GetLag()), Output: a.GetOutput(),
		Answer: a.GetAnswer(),
	}
}

// PodRefJSON identifies a pod in JSON output.
type PodRefJSON struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid"`
}

// PodRefValue converts a reference to its JSON form.
func PodRefValue(r *musterv1.ObjectReference) PodRefJSON {
	return PodRefJSON{r.GetNamespace(), r.GetName(), r.GetUid()}
}

// CauseValue converts the attempt that caused a probe's current state to its JSON form. It returns
// nil if the attempt is nil.
func CauseValue(a *musterv1.ProbeAttempt) map[string]any {
	if a == nil {
		return nil
	}
	value := map[string]any{
		"time": Timestamp(a.GetTime()), "outcome": ProbeOutcome(a.GetOutcome()), "duration_us": Micros(a.GetDuration()), "output": a.GetOutput(),
	}
	if a.GetAnswer() != "" {
		value["answer"] = a.GetAnswer()
	}
	return value
}
