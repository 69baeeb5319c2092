package objects

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestProbeHistoryAddsTheChangesThatAttemptsCannotShow(t *testing.T) {
	at := timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	for name, c := range map[string]struct {
		away        bool
		flags       []string
		shown, note string
	}{
		"after a move":   {shown: "old-node 500"},
		"on request":     {flags: []string{"--changes"}, shown: "old-node new-node"},
		"without agents": {away: true, shown: "old-node new-node", note: "single attempts are not available"},
	} {
		for _, format := range []string{"table", "json"} {
			f := aCluster(t)
			respond[*musterv1.ListVerdictChangesRequest](f, &musterv1.ListVerdictChangesResponse{Epoch: 2, Changes: []*musterv1.VerdictChange{{
				Time: at, Node: "old-node", Epoch: 1, Reason: musterv1.VerdictChange_REASON_THRESHOLD,
				Cause: &musterv1.ProbeAttempt{Outcome: musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE, Duration: durationpb.New(0), Output: "no database"},
			}, {Time: at, Node: "new-node", Epoch: 2}}})
			if c.away {
				f.setPod(webPod("web", "n2", true))
			}
			r := newShell(t, f).run(append([]string{"probe", "history", "web", "-o", format}, c.flags...)...)
			stdout, stderr, code := r.stdout, r.stderr, r.status
			for _, word := range []string{"old-node", "new-node", "500"} {
				if got, want := strings.Contains(stdout, word), strings.Contains(c.shown, word); got != want {
					t.Errorf("%s, %s: shows %s: %v, want %v:\n%s", name, format, word, got, want, stdout)
				}
			}
			if code != 0 || !strings.Contains(stdout, "no database") || !strings.Contains(stderr, c.note) || c.note == "" && stderr != "" {
				t.Errorf("%s, %s: exit status %d, stdout %q, stderr %q, want the cause and the note %q", name, format, code, stdout, stderr, c.note)
			}
		}
	}
}
