package display

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// NoReceiver is the warning about a cluster whose alerts go nowhere.
const NoReceiver = `the cluster has no receiver, so no alert is sent: ` +
	`start a coordinator or "muster dev" with --notify URL, and run "muster notify test"`

// ReceiverNames returns the sorted names that a check can use in spec.receivers. It omits heartbeat receivers, because they get no alerts.
func ReceiverNames(receivers []*musterv1.Receiver) (names []string) {
	for _, r := range receivers {
		if r.GetKind() != "heartbeat" {
			names = append(names, r.GetName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
