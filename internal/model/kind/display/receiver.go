package display

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// NoReceiver is the warning for a cluster without a receiver, which is a destination for alerts.
const NoReceiver = `the cluster has no receiver, so no alert is sent: ` +
	`set "notify" in a coordinator's settings or pass --notify URL, and run "muster notify test"`

// ReceiverNames returns the sorted names of the receivers (destinations for alerts) that a check
// can list in spec.receivers. It omits receivers of the kind "heartbeat", because muster sends them
// no alerts.
func ReceiverNames(receivers []*musterv1.Receiver) (names []string) {
	for _, r := range receivers {
		if r.GetKind() != "heartbeat" {
			names = append(names, r.GetName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// PassesOn reports whether a receiver of this service only passes messages on. Its acceptance then
// does not prove a delivery.
func PassesOn(service string) bool { return service == "alertmanager" || service == "smtp" }
