package api

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

func scheduledNotice(name, schedule string) *check.Notice {
	n := &check.Notice{Meta: spec.Meta{Name: name}, Spec: check.NoticeSpec{Schedule: schedule, Duration: time.Hour}}
	n.Spec.Selector.Labels = map[string]string{"team": "shop"}
	check.DefaultNotice(n)
	return n
}

// putOldNotice stores a notice without validation, as another version of muster might.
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

func TestOnlyEndedNoticesMakeRoomAndTheOldestGoesFirst(t *testing.T) {
	w := serve(t)
	for i := range check.MaxNotices - 2 {
		w.putOldNotice(fmt.Sprint("weekly-", i), "0 19 * * 3")
	}
	apply := func(n *check.Notice) {
		t.Helper()
		if err := w.applyNotice(n); err != nil {
			t.Fatal(err)
		}
	}
	for name, year := range map[string]int{"a": 1999, "b": 1998} {
		n := scheduledNotice(name, "")
		n.Spec.Duration = 0
		n.Spec.EndTime = time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
		apply(n)
	}
	for _, name := range []string{"b", "a"} {
		apply(scheduledNotice("after-"+name, "0 19 * * 3"))
		request := &musterv1.GetNoticeRequest{Namespace: "default", Name: name}
		if _, err := musterv1.NewNoticeServiceClient(w.conn).GetNotice(t.Context(), request); err == nil {
			t.Errorf("the notice %s has stayed", name)
		}
	}
	if err := w.applyNotice(scheduledNotice("more", "0 19 * * 3")); !slices.Contains(violations(err), "metadata.namespace") {
		t.Errorf("without an ended notice: got %v", err)
	}
}
