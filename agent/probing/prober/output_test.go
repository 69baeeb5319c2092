package prober

import (
	"context"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestRecordedAttemptHasTheHTTPStatus(t *testing.T) {
	attempt := func(context.Context, *attempt.Request) attempt.Result {
		return attempt.Result{Outcome: spec.OutcomeFailure, HTTPStatus: 401, CPU: -1}
	}
	r := probing(t, 5*time.Second, attempt, func(r *recorder) { r.Set(livenessRow("p", time.Second)) })
	if last := r.states[len(r.states)-1].Last; last == nil || last.HTTPStatus != 401 {
		t.Errorf("got %+v, want the status 401", last)
	}
}

// Protobuf rejects strings with invalid UTF-8. A probe output with such bytes would break the
// agent's session with the coordinator.
func TestTruncatedOutputIsValidUTF8(t *testing.T) {
	for name, output := range map[string]string{
		"binary": "\xff\xfe\x00", "cut within a character": strings.Repeat("x", maxOutput-1) + "é",
		"only binary data": strings.Repeat("\xffa", maxOutput),
	} {
		t.Run(name, func(t *testing.T) {
			attempt := func(context.Context, *attempt.Request) attempt.Result {
				return attempt.Result{Outcome: spec.OutcomeErrored, Output: output, CPU: -1}
			}
			r := probing(t, time.Second, attempt, func(r *recorder) { r.Set(livenessRow("p", time.Second)) })
			last := r.states[len(r.states)-1]
			for _, s := range []string{r.reports[0].Output, last.Last.Output, last.ErroredReason} {
				if !utf8.ValidString(s) || s == "" || len(s) > maxOutput {
					t.Errorf("%d bytes: %.20q", len(s), s)
				}
			}
		})
	}
	rapid.Check(t, func(t *rapid.T) {
		in := string(rapid.SliceOfN(rapid.Byte(), 0, 2*maxOutput).Draw(t, "output"))
		switch got := sanitizeOutput(in); {
		case !utf8.ValidString(got) || len(got) > maxOutput:
			t.Errorf("%q", got)
		case utf8.ValidString(in) && !strings.HasPrefix(in, got):
			t.Errorf("%q is not a prefix of %q", got, in)
		}
	})
}
