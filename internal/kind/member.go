package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind/display"
)

// Member is an agent or a coordinator as the gossip protocol sees it.
var Member = declareReadOnly(readOnly[*musterv1.Member]{
	Info:    Info{Name: "Member", PluralName: "Members", Unlabeled: true},
	service: "ClusterService",
	id:      func(m *musterv1.Member) ID { return ID{Name: m.GetName()} },
	encode:  memberValue,
	columns: []column[*musterv1.Member]{
		{"NAME", always, (*musterv1.Member).GetName},
		{"STATE", always, (*musterv1.Member).GetState},
		{"ROLE", always, (*musterv1.Member).GetRole},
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
	return memberJSON{m.GetName(), m.GetState(), m.GetAddress(), m.GetRole(), m.GetBootId(), display.Timestamp(m.GetSince())}
}
