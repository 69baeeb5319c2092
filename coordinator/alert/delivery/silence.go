package delivery

// Withholds reports whether a silence stops all messages and reminders about an alert to a
// receiver.
//
// A receiver that has an alert still gets its end. Alertmanager also keeps getting such an alert,
// because it would otherwise report an end.
func Withholds(r Receiver, n Notification) bool {
	tellsWhoHasTakenIt := n.Firing && n.Acknowledged && n.LacksAcknowledgement
	if !n.Silenced || n.LacksRecovery || tellsWhoHasTakenIt {
		return false
	}
	if n.Firing && !r.Alertmanager {
		return true
	}
	return !n.Begun && !n.InDoubt
}
