package objects

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestCommandsCountFromTheCoordinatorsTime(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := newShell(t, c)
	s.applyChecks("", "")
	now := time.Now().Add(30 * time.Minute).UTC()
	respond[*musterv1.GetTimeRequest](c, &musterv1.GetTimeResponse{Time: timestamppb.New(now)})
	for _, step := range []struct {
		command, object string
		end             time.Duration
	}{
		{"pause check/a --for 1m", "check/a", time.Minute},
		{"create notice work --all --message x --for 2h", "notice/work", 2 * time.Hour},
		{"resume notice/work", "notice/work", 0},
		{"create notice cards --all --message x --type Incident --for 1h", "notice/cards", time.Hour},
		{"create update notice/cards --message y --resolve", "notice/cards", 0},
	} {
		s.ok(strings.Fields(step.command)...)
		want := now.Add(step.end).Format("2006-01-02T15:04:05")
		if got := s.ok("get", step.object, "-o", "yaml"); !strings.Contains(got, want) {
			t.Errorf("%s: want the end %s in:\n%s", step.command, want, got)
		}
	}
}
