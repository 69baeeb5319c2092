package kind

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

type noticeProto = musterv1.Notice

// Notice announces a maintenance or an incident for a set of checks.
var Notice = declare(declaration[*check.Notice, *noticeProto]{
	Info: Info{
		Name: "Notice", PluralName: "Notices", Namespaced: true, Family: "notices", Form: manifest.NoticeForm, Roles: responderRoles,
	},
	toProto:   wire.NoticeToProto,
	fromProto: wire.NoticeFromProto,
	encode: func(pb *noticeProto) (manifest.JSON, error) {
		notice, err := wire.NoticeFromProto(pb)
		status, statusErr := wire.NoticeStatusFromProto(cmp.Or(pb.GetStatus(), &musterv1.NoticeStatus{}))
		if err := errors.Join(err, statusErr); err != nil {
			return nil, err
		}
		return manifest.EncodeNotice(notice, status), nil
	},
	columns: []column[*noticeProto]{
		nameColumn[*noticeProto](),
		{"TYPE", always, func(n *noticeProto) string { return wire.Text(n.GetSpec().GetType()) }},
		{"ACTIVE", always, func(n *noticeProto) string { return fmt.Sprint(n.GetStatus().GetActive()) }},
		{"NEXT", always, noticeNext},
		{"CHECKS", always, func(n *noticeProto) string { return fmt.Sprint(n.GetStatus().GetChecks()) }},
		{"START", wide, func(n *noticeProto) string { return display.OrNone(display.LocalTime(n.GetStatus().GetStartTime())) }},
		{"SELECTOR", wide, func(n *noticeProto) string { return display.NoticeChecks(n.GetSpec()) }},
		{"MESSAGE", always, func(n *noticeProto) string {
			return excerpt.OneLine(excerpt.Truncate(display.NoticeText(n.GetSpec()), 200))
		}},
	},
})

// noticeNext returns how soon a notice starts or ends, such as "starts in 5m". It returns "<none>"
// if no such time is set.
func noticeNext(n *noticeProto) string {
	change, at := "starts in ", n.GetStatus().GetStartTime()
	if n.GetStatus().GetActive() {
		change, at = "ends in ", n.GetStatus().GetEndTime()
	}
	if at == nil {
		return "<none>"
	}
	return change + display.Duration(time.Until(at.AsTime()))
}
