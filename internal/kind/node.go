package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Node is a machine with an agent. Its plain value has only the fields that users set.
// Only admins may delete a node, because that revokes its certificate and frees its name for another machine.
var Node = declare(declaration[*spec.Node, *musterv1.Node]{
	Info: Info{
		Name: "Node", PluralName: "Nodes", ShortNames: []string{"no"},
		Family: "nodes",
		Roles:  Roles{Read: identity.RoleViewer, Write: identity.RoleEditor, Delete: identity.RoleAdmin},
	},
	toProto:   wire.NodeToProto,
	fromProto: wire.NodeFromProto,
	admit: func(n *spec.Node, _ spec.Options) []spec.FieldError {
		return spec.ValidateNode(n)
	},
})
