package objects

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// streamResults makes WatchProbeResults record its request, send the responses, and end with the
// error.
func (c *cluster) streamResults(responses []*musterv1.WatchProbeResultsResponse, end error) {
	const method = musterv1.ProbeService_WatchProbeResults_FullMethodName
	c.interceptStreams(method, func(stream grpc.ServerStream, _ func(grpc.ServerStream) error) error {
		req := &musterv1.WatchProbeResultsRequest{}
		if err := stream.RecvMsg(req); err != nil {
			return err
		}
		if _, err := c.receive(req); err != nil {
			return err
		}
		for _, m := range responses {
			if err := stream.SendMsg(m); err != nil {
				return err
			}
		}
		return end
	})
}

func TestProbeTailStreamsUntilPodIsGone(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	a := failedAttempt()
	f.streamResults([]*musterv1.WatchProbeResultsResponse{
		{}, {Results: []*musterv1.ProbeAttempt{a}}, {Results: []*musterv1.ProbeAttempt{a, a}, Dropped: 12},
		{Ended: "pod default/web has moved from node n1 to n2"},
	}, nil)
	const printed = "12 attempts dropped: the output is read too slowly\npod default/web has moved from node n1 to n2\n"
	got := s.run("probe", "tail", "web")
	if got.status != 0 || got.stderr != printed {
		t.Errorf("exit %d, %q, want 0 and %q", got.status, got.stderr, printed)
	}
	rows := lines(got.stdout)
	if len(rows) != 4 || strings.Join(rows[0], " ") != "TIME CONTAINER KIND OUTCOME RESULT DURATION CPU LAG OUTPUT" {
		t.Fatalf("%s", got.stdout)
	}
	want := "main liveness failure failure 1.2ms 50µs - HTTP probe failed with statuscode: 500 <&>"
	for _, row := range rows[1:] {
		if strings.Join(row[1:], " ") != want {
			t.Errorf("%q, want %q", row[1:], want)
		}
	}
	got = s.run("probe", "tail", "pod/web", "-c", "main", "--kind", "startup", "-o", "json")
	if history := s.ok("probe", "history", "web", "-o", "json"); got.status != 0 ||
		got.stdout != strings.Repeat(history, 3) || got.stderr != printed {
		t.Errorf("exit %d, %s want three times %s", got.status, got.stdout, history)
	}
	calls := called[*musterv1.WatchProbeResultsRequest](f)
	if c := calls[len(calls)-1]; c.GetPod() != "web" || c.GetNamespace() != "default" || c.GetContainer() != "main" ||
		c.GetKind() != musterv1.ProbeKind_PROBE_KIND_STARTUP {
		t.Errorf("unexpected request %v", c)
	}
}

func TestProbeTailReportsBrokenStream(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	f.streamResults([]*musterv1.WatchProbeResultsResponse{{}},
		withReason(codes.Unavailable, "ask node n1: no session with the node", "NODE_UNREACHABLE"))
	if got := s.run("probe", "tail", "web"); got.status != 1 || !strings.Contains(got.stderr, "no session with the node") ||
		!strings.Contains(got.stderr, "muster get nodes") {
		t.Errorf("exit %d, %q", got.status, got.stderr)
	}
	for line, want := range map[string]string{
		"probe tail": "accepts 1 arg(s)", "probe tail node/a": "want a pod",
		"probe tail a --kind frob": "want liveness, readiness or startup", "probe tail a -o yaml": "unknown format",
	} {
		if got := s.run(strings.Fields(line)...); got.status != 2 || !strings.Contains(got.stderr, want) {
			t.Errorf("%s: exit %d, %q, want %q", line, got.status, got.stderr, want)
		}
	}
}
