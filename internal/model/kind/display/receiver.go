package display

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// NoReceiver is the warning about a cluster whose alerts go nowhere.
const NoReceiver = `the cluster has no receiver, so no alert is sent: ` +
	`start a coordinator or "muster dev" with --notify URL, and run "muster notify test"`

// ReceiverNames returns the sorted names that a check can list. A heartbeat gets no alerts, so it does not count.
func ReceiverNames(receivers []*musterv1.Receiver) (names []string) {
	for _, r := range receivers {
		if r.GetKind() != "heartbeat" {
			names = append(names, r.GetName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
