package action

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// errNoMessage is the error for an incident or an update without a text.
var errNoMessage = fieldError{"message", "Enter a text."}

// postIncident creates an Incident with a name such as "incident-2026-11-30-1". It creates none if
// an active one of the same day says the same.
func (a action) postIncident(ctx context.Context) (*Change, error) {
	want := &musterv1.NoticeSpec{
		Type: musterv1.NoticeType_NOTICE_TYPE_INCIDENT, Message: a.form.text("message"), Public: a.form.Has("public"),
		AllChecks: a.form.Has("all"),
	}
	if !want.AllChecks {
		want.Checks = a.form.Values["checks"]
	}
	if want.Message == "" {
		return nil, errNoMessage
	}
	if !want.AllChecks && len(want.Checks) == 0 {
		return nil, fieldError{"checks", "Select at least one check, or all."}
	}
	now, err := a.api.Now(ctx)
	if err != nil {
		return nil, err
	}
	namespace, date := a.form.Get("namespace"), now.UTC().Format(time.DateOnly)
	// The loop ends with ctx at the latest.
	for n := 1; ; n++ {
		meta := &musterv1.ObjectMeta{Namespace: namespace, Name: fmt.Sprint("incident-", date, "-", n)}
		created, err := a.api.Notices.CreateNotice(ctx, &musterv1.CreateNoticeRequest{Notice: &musterv1.Notice{Meta: meta, Spec: want}})
		if status.Code(err) != codes.AlreadyExists {
			return &Change{Notice: created.GetNotice().GetMeta()}, err
		}
		r, err := a.api.Notices.GetNotice(ctx, &musterv1.GetNoticeRequest{Namespace: namespace, Name: meta.GetName()})
		if err != nil {
			return nil, err
		}
		if r.GetNotice().GetStatus().GetActive() && saysTheSame(r.GetNotice().GetSpec(), want) {
			return &Change{Notice: r.GetNotice().GetMeta()}, nil
		}
	}
}

func saysTheSame(a, b *musterv1.NoticeSpec) bool {
	return a.GetMessage() == b.GetMessage() && a.GetPublic() == b.GetPublic() && slices.Equal(a.GetChecks(), b.GetChecks())
}

func (a action) updateIncident(ctx context.Context) (*Change, error) {
	if a.form.text("message") == "" {
		return nil, errNoMessage
	}
	return a.editIncident(ctx, func(*musterv1.Notice) {})
}

func (a action) resolveIncident(ctx context.Context) (*Change, error) {
	now, err := a.api.Now(ctx)
	if err != nil {
		return nil, err
	}
	return a.editIncident(ctx, func(n *musterv1.Notice) {
		if n.GetStatus().GetActive() {
			n.Spec.EndTime = timestamppb.New(now)
		}
	})
}

// editIncident adds the form's text to the form's incident, unless it is empty or already the last
// update. It also applies the given change. If another user has changed the incident at the same
// time, it begins again.
func (a action) editIncident(ctx context.Context, change func(*musterv1.Notice)) (*Change, error) {
	text := a.form.text("message")
	// The loop ends with ctx at the latest.
	for {
		r, err := a.api.Notices.GetNotice(ctx, &musterv1.GetNoticeRequest{Namespace: a.form.Get("namespace"), Name: a.form.Get("notice")})
		if err != nil {
			return nil, err
		}
		incident := r.GetNotice()
		updates := incident.GetSpec().GetUpdates()
		isRepeated := len(updates) > 0 && updates[len(updates)-1].GetMessage() == text
		if text != "" && !isRepeated {
			incident.Spec.Updates = append(updates, &musterv1.NoticeUpdate{Message: text})
		}
		change(incident)
		updated, err := a.api.Notices.UpdateNotice(ctx, &musterv1.UpdateNoticeRequest{Notice: incident})
		if !errors.Is(err, client.ErrRevisionConflict) {
			return &Change{Notice: updated.GetNotice().GetMeta()}, err
		}
	}
}
