package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

// Member is the kind for the members of the gossip protocol, with which agents and coordinators
// detect each other's failures.
var Member = declareReadOnly(readOnly[*musterv1.Member]{
	Info:    Info{Name: "Member", PluralName: "Members", Unlabeled: true},
	service: "ClusterService",
	id:      func(m *musterv1.Member) ID { return ID{Name: m.GetName()} },
	encode:  memberValue,
	columns: []column[*musterv1.Member]{
		{"NAME", always, (*musterv1.Member).GetName},
		{"STATE", always, func(m *musterv1.Member) string { return wire.Text(m.GetState()) }},
		{"ROLE", always, func(m *musterv1.Member) string { return wire.Text(m.GetRole()) }},
		{"ADDRESS", always, func(m *musterv1.Member) string { return display.OrNone(m.GetAddress()) }},
		{"SINCE", always, func(m *musterv1.Member) string { return display.Age(m.GetSince()) }},
		{"BOOT ID", wide, func(m *musterv1.Member) string { return display.OrNone(m.GetBootId()) }},
	},
})

type memberJSON struct {
	Name    string  `json:"name"`
	State   string  `json:"state"`
	Address string  `json:"address"`
	Role    string  `json:"role"`
	BootID  string  `json:"boot_id"`
	Since   *string `json:"since"`
}

func memberValue(m *musterv1.Member) any {
	state, role := wire.Text(m.GetState()), wire.Text(m.GetRole())
	return memberJSON{m.GetName(), state, m.GetAddress(), role, m.GetBootId(), display.Timestamp(m.GetSince())}
}
