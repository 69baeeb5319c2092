package kind

import (
	"errors"
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Node is a machine with an agent. Its Go type, spec.Node, has only the fields that users set. Only
// admins may delete a node, because the deletion revokes the node's certificate and lets another
// machine take the node's name.
var Node = declare(declaration[*spec.Node, *musterv1.Node]{
	Info: Info{
		Name: "Node", PluralName: "Nodes", ShortNames: []string{"no"},
		Family: "nodes",
		Roles:  Roles{Read: identity.RoleViewer, Write: identity.RoleEditor, Delete: identity.RoleAdmin},
	},
	toProto:   wire.NodeToProto,
	fromProto: wire.NodeFromProto,
	admit:     spec.ValidateNode,
	encode:    encodeNode,
	columns: []column[*musterv1.Node]{
		nameColumn[*musterv1.Node](),
		{"STATUS", always, display.NodeStatus},
		{"LEASE", always, func(n *musterv1.Node) string { return display.LeaseState(n.GetLease().GetState()) }},
		{"PODS", always, func(n *musterv1.Node) string { return fmt.Sprint(n.GetPods()) }},
		{"ISOLATION", always, func(n *musterv1.Node) string { return display.OrNone(wire.Text(n.GetInfo().GetIsolation())) }},
		ageColumn[*musterv1.Node](),
		{"DRAIN-END", always, display.DrainEnd},
		{"ADDRESS", wide, func(n *musterv1.Node) string { return display.OrNone(n.GetInfo().GetAddress()) }},
		{"MEMBER", wide, func(n *musterv1.Node) string { return display.OrNone(wire.Text(n.GetStatus().GetMember())) }},
		{"SINCE", wide, func(n *musterv1.Node) string { return display.Age(n.GetStatus().GetSince()) }},
		{"CAUSE", wide, func(n *musterv1.Node) string { return display.OrNone(display.NodeCause(n)) }},
		{"VERSION", wide, func(n *musterv1.Node) string { return display.OrNone(n.GetInfo().GetVersion()) }},
		{"EPHEMERAL", wide, func(n *musterv1.Node) string { return fmt.Sprint(n.GetInfo().GetEphemeral()) }},
	},
})

func encodeNode(pb *musterv1.Node) (manifest.JSON, error) {
	node, nodeErr := wire.NodeFromProto(pb)
	info, infoErr := wire.NodeInfoFromProto(pb.GetInfo())
	status, statusErr := wire.NodeStatusFromProto(pb.GetStatus())
	lease, leaseErr := wire.NodeLeaseFromProto(pb.GetLease())
	// A node has no lease until its agent has connected for the first time. That is not an error.
	if pb.GetLease() == nil {
		lease = &spec.NodeLease{}
		leaseErr = nil
	}
	if err := errors.Join(nodeErr, infoErr, statusErr, leaseErr); err != nil {
		return nil, err
	}
	return manifest.EncodeNode(node, &manifest.NodeState{
		Info: *info, Status: *status, Lease: *lease, SessionUp: pb.GetSessionUp(), PodCIDR: pb.GetPodCidr(), Pods: pb.GetPods(),
	}), nil
}
