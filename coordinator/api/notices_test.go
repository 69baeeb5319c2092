package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// firstWednesday has 12 windows a year in Debian's dialect, and 124 in Kubernetes' dialect.
const firstWednesday = "0 19 */100,1-7 * 3"

func scheduledNotice(name, schedule string) *check.Notice {
	n := &check.Notice{Meta: spec.Meta{Name: name}, Spec: check.NoticeSpec{Schedule: schedule, Duration: time.Hour}}
	n.Spec.Selector.Labels = map[string]string{"team": "shop"}
	check.DefaultNotice(n)
	return n
}

// putOldNotice stores a notice as an earlier version of muster did.
func (w *fixture) putOldNotice(name, schedule string) {
	n := scheduledNotice(name, schedule)
	n.UID = name
	w.put(store.Key{Family: store.Notices, Namespace: n.Namespace, Name: name}, n)
}

func (w *fixture) applyNotice(n *check.Notice) error {
	request := &musterv1.UpdateNoticeRequest{Notice: wire.NoticeToProto(n), AllowMissing: true}
	_, err := musterv1.NewNoticeServiceClient(w.conn).UpdateNotice(w.t.Context(), request)
	return err
}

func (w *fixture) noticeWarnings() []string {
	w.t.Helper()
	status, err := w.cluster.GetStatus(w.t.Context(), &musterv1.GetStatusRequest{})
	if err != nil {
		w.t.Fatal(err)
	}
	return slices.DeleteFunc(status.GetWarnings(), func(warning string) bool { return !strings.Contains(warning, "notice") })
}

func TestStatusWarnsAboutChangedWindowsUntilTheUserDecides(t *testing.T) {
	confirmed := scheduledNotice("old", firstWednesday)
	confirmed.Annotations = map[string]string{spec.AnnotationScheduleDialect: spec.DialectDebian}
	added := scheduledNotice("new", firstWednesday)
	labeled := scheduledNotice("old", firstWednesday)
	labeled.Labels = map[string]string{"a": "b"}
	for name, c := range map[string]struct {
		writes []*check.Notice
		warns  bool
	}{
		"no write":             {warns: true},
		"the same schedule":    {writes: []*check.Notice{labeled}, warns: true},
		"the former windows":   {writes: []*check.Notice{scheduledNotice("old", "0 19 1-7 * 3")}},
		"a confirmation":       {writes: []*check.Notice{confirmed, labeled}},
		"an edited schedule":   {writes: []*check.Notice{scheduledNotice("old", "0 19 */2 * 3")}},
		"a new notice as well": {writes: []*check.Notice{added, added}, warns: true},
	} {
		w := serve(t)
		w.putOldNotice("old", firstWednesday)
		w.putOldNotice("same", "0 19 */2 * ?")
		for _, n := range c.writes {
			if err := w.applyNotice(n); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		got := w.noticeWarnings()
		namesOnlyOld := len(got) == 1 && strings.Contains(got[0], "default/old") && strings.Contains(got[0], `"0 19 1-7 * 3"`)
		if c.warns && !namesOnlyOld {
			t.Errorf("%s: got %q, want one warning with the former windows", name, got)
		}
		if !c.warns && len(got) > 0 {
			t.Errorf("%s: got %q, want no warning", name, got)
		}
	}
}

func TestWarningsAboutChangedWindowsAreLimited(t *testing.T) {
	w := serve(t)
	for i := range maxDialectWarnings + 3 {
		w.putOldNotice(fmt.Sprint("n", i), firstWednesday)
	}
	if got := w.noticeWarnings(); len(got) != maxDialectWarnings+1 || !strings.Contains(got[maxDialectWarnings], "3 more") {
		t.Errorf("got %d warnings, want %d and one about the rest", len(got), maxDialectWarnings)
	}
}

func TestStoredNoticeThatIsNoLongerValidCanBeResumed(t *testing.T) {
	w := serve(t)
	w.putOldNotice("old", "0 19 ? * 3")
	n := scheduledNotice("old", "0 19 ? * 3")
	n.Annotations = map[string]string{spec.AnnotationResumed: "2030-01-01T00:00:00Z"}
	if err := w.applyNotice(n); err != nil {
		t.Error(err)
	}
	if err := w.applyNotice(scheduledNotice("old", "0 20 ? * 3")); !slices.Contains(violations(err), "spec.schedule") {
		t.Errorf("with a changed schedule: got %v, want an error in the schedule", err)
	}
}
