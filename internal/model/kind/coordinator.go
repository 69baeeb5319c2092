package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

// Coordinator is the kind for the servers that store the cluster's state. Each object shows what
// the leader knows about one such server.
// The kind is read-only, but unlike the other read-only kinds it has a Delete method.
var Coordinator = declareReadOnly(readOnly[*musterv1.Coordinator]{
	Info:    Info{Name: "Coordinator", PluralName: "Coordinators", Unlabeled: true},
	service: "CoordinatorService",
	id:      func(c *musterv1.Coordinator) ID { return ID{Name: c.GetName()} },
	encode:  coordinatorValue,
	columns: []column[*musterv1.Coordinator]{
		{"NAME", always, (*musterv1.Coordinator).GetName},
		{"ROLE", always, func(c *musterv1.Coordinator) string { return wire.Text(c.GetRole()) }},
		{"REACHABLE", always, func(c *musterv1.Coordinator) string { return yesNo(c.GetReachable()) }},
		{"LAG", always, coordinatorLag},
		{"MAY STOP", always, func(c *musterv1.Coordinator) string { return yesNo(c.GetMayStop()) }},
		{"ADDRESS", always, func(c *musterv1.Coordinator) string { return display.OrNone(c.GetAddress()) }},
		{"VERSION", always, func(c *musterv1.Coordinator) string { return display.OrNone(c.GetVersion()) }},
		{"MESSAGE", always, (*musterv1.Coordinator).GetMessage},
	},
})

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// coordinatorLag formats how far a coordinator is behind the leader. It returns "-" for an
// unreachable coordinator, because the last known lag is then out of date.
func coordinatorLag(c *musterv1.Coordinator) string {
	if !c.GetReachable() {
		return "-"
	}
	return fmt.Sprint(c.GetLag())
}

type coordinatorJSON struct {
	Name      string `json:"name"`
	Role      string `json:"role"`
	Reachable bool   `json:"reachable"`
	Lag       int64  `json:"lag"`
	MayStop   bool   `json:"may_stop"`
	Address   string `json:"address"`
	Version   string `json:"version"`
	Message   string `json:"message"`
}

func coordinatorValue(c *musterv1.Coordinator) any {
	return coordinatorJSON{
		c.GetName(), wire.Text(c.GetRole()), c.GetReachable(), c.GetLag(), c.GetMayStop(), c.GetAddress(), c.GetVersion(), c.GetMessage(),
	}
}
