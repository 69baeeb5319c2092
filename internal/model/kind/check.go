package kind

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type (
	checkProto  = musterv1.Check
	targetProto = musterv1.CheckTarget
	outageProto = musterv1.Outage
)

// Check probes services that muster does not run.
var Check = declare(declaration[*check.Check, *checkProto]{
	Info:      Info{Name: "Check", PluralName: "Checks", Namespaced: true, Family: "checks", Form: manifest.CheckForm, Roles: responderRoles},
	toProto:   func(c *check.Check) *checkProto { return wire.CheckToProto(c, nil) },
	fromProto: wire.CheckFromProto,
	encode: func(pb *checkProto) (manifest.JSON, error) {
		check, err := wire.CheckFromProto(pb)
		status, statusErr := wire.CheckStatusFromProto(cmp.Or(pb.GetStatus(), &musterv1.CheckStatus{}))
		if err := errors.Join(err, statusErr); err != nil {
			return nil, err
		}
		return manifest.EncodeCheck(check, status), nil
	},
	columns: []column[*checkProto]{
		nameColumn[*checkProto](),
		{"STATUS", always, func(c *checkProto) string { return display.CheckVerdict(c.GetStatus().GetVerdict()) }},
		{"TARGETS", always, func(c *checkProto) string {
			return fmt.Sprintf("%d/%d", c.GetStatus().GetUp()+c.GetStatus().GetWarning(), countTargets(c))
		}},
		{"VOTES", always, func(c *checkProto) string {
			return votesCell(c.GetStatus().GetTarget(), int(c.GetStatus().GetPassingVotes()), int(c.GetStatus().GetVotes()))
		}},
		{"SINCE", always, func(c *checkProto) string { return display.Age(c.GetStatus().GetSince()) }},
		{"TIME", always, func(c *checkProto) string { return display.Latency(c.GetStatus().GetDuration()) }},
		{"UPTIME", always, func(c *checkProto) string {
			s := cmp.Or(c.GetStatus(), &musterv1.CheckStatus{})
			return uptimeCell(s.Uptime, s.GetMeasured(), s.GetDowntime(), s.GetFailureRatio())
		}},
		{"CERTIFICATE", wide, func(c *checkProto) string { return display.DaysLeft(c.GetStatus().GetCertificateExpiry()) }},
		{"PERIOD", wide, func(c *checkProto) string {
			probe := c.GetSpec().GetProbe()
			return cmp.Or(excerpt.OneLine(probe.GetPush().GetSchedule()), display.Duration(probe.GetPeriod().AsDuration()))
		}},
		{"REASON", always, checkReason},
	},
})

// countTargets returns the number of a check's targets. With eachNode, only the status has that
// number.
func countTargets(c *checkProto) int {
	if s := c.GetStatus(); c.GetSpec().GetFrom().GetEachNode() {
		return int(s.GetUp() + s.GetWarning() + s.GetDown() + s.GetUnknown())
	}
	return len(c.GetSpec().GetTargets())
}

func checkReason(c *checkProto) string {
	s := c.GetStatus()
	text := display.CheckReason(s.GetReason(), s.GetMessage())
	if text != "" && countTargets(c) > 1 {
		text += " (" + display.Target(s) + ")"
	}
	if until := s.GetPausedUntil(); until != nil {
		pause := "Paused for " + display.Duration(time.Until(until.AsTime()))
		if s.GetPausedBy() != "" {
			pause += " (notice/" + s.GetPausedBy() + ")"
		} else if absence := check.ReadAbsence(c.GetMeta().GetAnnotations(), nil); absence.Until.Equal(until.AsTime()) {
			pause += " (absent from its source)"
		} else if reason := c.GetMeta().GetAnnotations()[spec.AnnotationPauseReason]; reason != "" {
			pause += " (" + excerpt.Truncate(reason, check.MaxMessage) + ")"
		}
		return excerpt.OneLine(pause + ". " + text)
	}
	return text
}

// CheckTarget is the kind for the current state of one target, which is one URL of a check. With
// eachNode, it is one URL on one node.
// Each object is named after its check.
var CheckTarget = declareReadOnly(readOnly[*targetProto]{
	Info:    Info{Name: "CheckTarget", PluralName: "CheckTargets", ShortNames: []string{"targets"}, Namespaced: true},
	service: "CheckService",
	id:      func(t *targetProto) ID { return ID{t.GetNamespace(), t.GetCheck(), display.Target(t)} },
	encode:  func(t *targetProto) any { return ProtoJSON(t) },
	columns: []column[*targetProto]{
		{"CHECK", always, (*targetProto).GetCheck},
		{"STATUS", always, func(t *targetProto) string { return display.CheckVerdict(t.GetVerdict()) }},
		{"TARGET", always, func(t *targetProto) string { return display.Target(t) }},
		{"VOTES", always, func(t *targetProto) string {
			return votesCell(t.GetTarget(), display.CountVotes(t, musterv1.Vote_VOTE_PASS, musterv1.Vote_VOTE_WARN), len(t.GetVotes()))
		}},
		{"SINCE", always, func(t *targetProto) string { return display.Age(t.GetSince()) }},
		{"TIME", always, func(t *targetProto) string { return display.Latency(t.GetLast().GetDuration()) }},
		{"UPTIME", always, func(t *targetProto) string {
			return uptimeCell(t.Uptime, t.GetMeasured(), t.GetDowntime(), t.GetFailureRatio())
		}},
		{"CERTIFICATE", wide, func(t *targetProto) string { return display.DaysLeft(t.GetLast().GetCertificateExpiry()) }},
		{"REASON", always, func(t *targetProto) string { return display.CheckReason(t.GetReason(), t.GetMessage()) }},
	},
})

func votesCell(target string, passing, all int) string {
	if check.HandlerOf(target) == check.HandlerPush {
		return "-"
	}
	return fmt.Sprintf("%d/%d", passing, all)
}

func uptimeCell(uptime *float64, measured, downtime *durationpb.Duration, failureRatio float64) string {
	text := display.UptimeOf(uptime, measured)
	if downtime.AsDuration() > 0 {
		text += " (down for " + display.Duration(downtime.AsDuration()) + ")"
	}
	return text + display.Failing(failureRatio)
}

// Outage is the kind for a period in which a check's target (one of its URLs) was Down, or in which
// a workload had no ready pod. Each outage is named after its check or its workload.
var Outage = declareReadOnly(readOnly[*outageProto]{
	Info:    Info{Name: "Outage", PluralName: "Outages", Namespaced: true},
	service: "CheckService",
	id: func(o *outageProto) ID {
		return ID{o.GetNamespace(), outageName(o), display.Target(o) + " " + o.GetStartTime().AsTime().String()}
	},
	encode: func(o *outageProto) any { return ProtoJSON(o) },
	columns: []column[*outageProto]{
		{"CHECK", always, outageName},
		{"START", always, func(o *outageProto) string { return display.LocalTime(o.GetStartTime()) }},
		{"END", always, func(o *outageProto) string { return cmp.Or(display.LocalTime(o.GetEndTime()), "ongoing") }},
		{"DURATION", always, func(o *outageProto) string { return display.Duration(o.GetDuration().AsDuration()) }},
		{"TARGET", always, func(o *outageProto) string {
			return check.TargetName(cmp.Or(o.GetPreviousTarget(), o.GetTarget()), o.GetNode())
		}},
		{"REASON", always, display.OutageReason},
	},
})

func outageName(o *outageProto) string { return cmp.Or(o.GetCheck(), o.GetWorkload()) }

// ProtoJSON converts a protobuf message to the API's JSON form. The result consists of the generic
// values that encoding/json decodes, such as maps, strings and float64.
func ProtoJSON(m proto.Message) (value manifest.JSON) {
	// Ignore the error. Marshal fails only for invalid values, and the coordinator does not send
	// such values.
	text, _ := protojson.Marshal(m)
	_ = json.Unmarshal(text, &value)
	return value
}
