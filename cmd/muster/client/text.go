package client

import (
	"strings"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
)

// shortDuration rounds d to about three significant digits.
func shortDuration(d time.Duration) time.Duration {
	switch {
	case d > time.Second:
		return d.Round(10 * time.Millisecond)
	case d > time.Millisecond:
		return d.Round(10 * time.Microsecond)
	}
	return d.Round(time.Microsecond)
}

// oneLine replaces control characters with spaces, so that untrusted text cannot break a table or send escape sequences.
func oneLine(s string) string {
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, s))
}

func probeKindName(k musterv1.ProbeKind) string { return display.EnumWord(k.String(), "PROBE_KIND_") }

func probeOutcome(o musterv1.ProbeOutcome) string {
	return display.EnumWord(o.String(), "PROBE_OUTCOME_")
}

// probeResult returns "success", "failure" or "unknown".
func probeResult(r musterv1.ProbeResult) string {
	if w := display.EnumWord(r.String(), "PROBE_RESULT_"); w != "" {
		return w
	}
	return "unknown"
}

func restartPolicy(p musterv1.RestartPolicy) string {
	switch p {
	case musterv1.RestartPolicy_RESTART_POLICY_ON_FAILURE:
		return "OnFailure"
	case musterv1.RestartPolicy_RESTART_POLICY_NEVER:
		return "Never"
	}
	return "Always"
}
