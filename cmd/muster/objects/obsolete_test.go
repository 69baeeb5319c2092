package objects

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
)

const longAgo = "2020-01-01T00:00:00Z"

func silenceUntil(end string) string {
	return oursWith("Silence", "x", "spec: {matchers: [{name: check, value: x}], endTime: '"+end+"'}")
}

// wantApplied checks that each form of diff and apply succeeds, changes nothing, and prints the
// texts.
func (r *repository) wantApplied(texts ...string) {
	r.t.Helper()
	texts = append(texts, "!created", "!configured", "!deleted", "!pruned")
	r.want(r.diffAsViewer(), 0, texts...)
	r.want(r.sync("diff"), 0, texts...)
	for _, dryRun := range []string{"client", "server", "none"} {
		r.want(r.sync("apply", "--dry-run="+dryRun), 0, texts...)
	}
}

func TestADirectoryWithAllThatCanEndStaysApplied(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "gone"))
	r.write("x.yaml", silenceUntil(longAgo),
		ours("Check", "paused, annotations: {muster.dev/pause-until: '"+longAgo+"'}"),
		oursWith("Notice", "work", "spec: {allChecks: true, duration: 1h, startTime: '"+longAgo+"'}"),
		oursWith("Notice", "cards", "spec: {allChecks: true, type: Incident, updates: [{message: Fixed}], endTime: '"+longAgo+"'}"))
	r.want(r.sync("apply"), 0, "silence/x unchanged", "notice/work created", "notice/cards created", "check/gone pruned")
	r.wantApplied("silence/x: warning: spec.endTime: has passed")
	r.want(r.run("get", "silence/x"), 1)
}

func TestASilenceEndsByTheCoordinatorsClock(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.write("x.yaml", silenceUntil(tomorrow))
	r.want(r.sync("apply"), 0, "silence/x created", "!has passed")
	respond[*musterv1.GetTimeRequest](r.cluster, &musterv1.GetTimeResponse{Time: timestamppb.New(time.Now().Add(48 * time.Hour))})
	r.wantApplied("has passed")
	// The coordinator deletes the silence a moment after its end.
	r.ok("delete", "silence/x")
	r.wantApplied("has passed")
}

func TestASilenceThatEndsDuringItsWriteOnlyWarns(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.write("x.yaml", silenceUntil(longAgo))
	now := time.Date(2019, 12, 31, 23, 59, 59, 0, time.UTC)
	intercept(r.cluster, func(*musterv1.GetTimeRequest) (proto.Message, error) {
		return &musterv1.GetTimeResponse{Time: timestamppb.New(now)}, nil
	})
	intercept(r.cluster, func(*musterv1.UpdateSilenceRequest) (proto.Message, error) {
		now = time.Now()
		return nil, nil
	})
	r.want(r.sync("apply"), 0, "silence/x unchanged", "has passed, so there is nothing to create")
}

func TestAnEndInThePastEndsAnActiveSilence(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.applyElsewhere(silenceUntil(tomorrow), ours("Check", "stays"))
	r.write("x.yaml", silenceUntil(longAgo))
	r.want(r.diffAsViewer(), 1, "-kind: Silence")
	r.want(r.sync("diff"), 1, "-kind: Silence")
	r.want(r.sync("apply", "--dry-run=client"), 0, "silence/x deleted (dry run)")
	r.want(r.sync("apply", "--dry-run=server"), 0, "silence/x deleted (server dry run)")
	r.wantNoDeletion()
	r.want(r.sync("apply"), 0, "silence/x deleted\n")
	r.want(r.run("get", "silence/x"), 1)
}

func TestAnInvalidSilenceIsStillAnError(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	for _, manifest := range []string{silenceUntil("2999-01-01T00:00:00Z"), oursWith("Silence", "x", "spec: {endTime: '"+longAgo+"'}")} {
		r.write("x.yaml", manifest)
		r.want(r.sync("apply"), 1, "--prune deletes nothing")
	}
}

func TestAnEndedNoticeIsSkippedOnlyIfNewerOnesFillItsNamespace(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	full := &musterv1.ListNoticesResponse{}
	for i := range check.MaxNotices {
		full.Notices = append(full.Notices, &musterv1.Notice{
			Meta: &musterv1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("n", i)},
			Spec: &musterv1.NoticeSpec{EndTime: timestamppb.New(time.Date(2020, 1, 2, 0, 0, 0, 0, time.UTC))},
		})
	}
	respond[*musterv1.ListNoticesRequest](r.cluster, full)
	notice := func(metadata, duration string) string {
		return oursWith("Notice", metadata, "spec: {allChecks: true, startTime: '"+longAgo+"', duration: "+duration+"}")
	}
	r.write("x.yaml", notice("older", "23h"), notice("newer", "25h"), notice("elsewhere, namespace: other", "23h"))
	r.want(r.sync("apply"), 0, "notice/older unchanged", "notice/newer created", "notice/elsewhere created")
	r.wantApplied("notice/older: warning: spec.endTime: has passed")
}
