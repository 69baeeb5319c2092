package kind

import (
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
)

type (
	alertProto    = musterv1.Alert
	receiverProto = musterv1.Receiver
)

// Alert is the kind for alerts that are firing now. Alerts belong to no namespace, so that a list
// always shows all alerts.
var Alert = declareReadOnly(readOnly[*alertProto]{
	Info:    Info{Name: "Alert", PluralName: "Alerts", Unlabeled: true},
	service: "AlertService",
	id:      func(a *alertProto) ID { return ID{Name: a.GetName(), Part: fmt.Sprint(a.GetLabels())} },
	encode:  func(a *alertProto) any { return ProtoJSON(a) },
	columns: []column[*alertProto]{
		{"NAME", always, (*alertProto).GetName},
		{"SEVERITY", always, func(a *alertProto) string { return a.GetLabels()["severity"] }},
		{"SINCE", always, func(a *alertProto) string { return display.Age(a.GetStartTime()) }},
		{"SENT", always, sentText},
		{"ID", wide, (*alertProto).GetId},
		{"MESSAGE", always, func(a *alertProto) string {
			texts := a.GetAnnotations()
			lines := texts["summary"] + ": " + texts["description"] + "\n" + texts["targets"]
			message := strings.ReplaceAll(strings.TrimRight(lines, ": \n"), "\n", "; ")
			if receivers := a.GetHandedOver(); len(receivers) > 0 {
				message += "; handed over to " + strings.Join(receivers, "; and to ")
			}
			return strings.Join(append(display.SilenceNotes(a), message), " ")
		}},
	},
})

// sentText returns how many receivers have an alert, such as "1/2". The fate of an alert that was
// only handed over is unknown, so such a receiver counts in neither number.
func sentText(a *alertProto) string {
	total := len(a.GetDelivered()) + len(a.GetWaiting())
	count := fmt.Sprintf("%d/%d", len(a.GetDelivered()), total)
	switch {
	case len(a.GetHandedOver()) == 0:
		return count
	case total == 0:
		return "handed-over"
	}
	return count + ",handed-over"
}

// Receiver is one destination of notifications.
var Receiver = declareReadOnly(readOnly[*receiverProto]{
	Info:    Info{Name: "Receiver", PluralName: "Receivers", Unlabeled: true},
	service: "AlertService",
	id:      func(r *receiverProto) ID { return ID{Name: r.GetName(), Part: r.GetDestination()} },
	encode:  func(r *receiverProto) any { return ProtoJSON(r) },
	columns: []column[*receiverProto]{
		{"NAME", always, (*receiverProto).GetName},
		{"SERVICE", always, (*receiverProto).GetService},
		{"DESTINATION", always, (*receiverProto).GetDestination},
		{"STATE", always, (*receiverProto).GetState},
		{"PENDING", always, func(r *receiverProto) string { return fmt.Sprint(r.GetPending()) }},
		{"LAST ACCEPTED", always, func(r *receiverProto) string {
			if r.GetSuccessTime() == nil {
				return "never"
			}
			return display.Age(r.GetSuccessTime())
		}},
		{"COORDINATORS", always, func(r *receiverProto) string { return display.OrNone(strings.Join(r.GetCoordinators(), ",")) }},
		{"ERROR", always, (*receiverProto).GetError},
	},
})
