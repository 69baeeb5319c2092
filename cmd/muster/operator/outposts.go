package operator

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/kube"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

const (
	// ownerLabel marks the outposts that have joined with the operator's token. Only a token or an admin can label an outpost.
	ownerLabel = "muster.dev/kubernetes"
	zoneLabel  = "topology.kubernetes.io/zone"
)

// node has the fields of a Node of Kubernetes that the operator reads.
type node struct {
	Metadata struct {
		Name, DeletionTimestamp string
		Labels                  map[string]string
	}
	Spec struct{ Taints []taint }
}

type taint struct{ Key string }

// leaving reports whether an autoscaler is removing the Node. Its machine can stop minutes before the Node is gone.
func (n *node) leaving() bool {
	return n.Metadata.DeletionTimestamp != "" || slices.Contains(n.Spec.Taints, taint{"ToBeDeletedByClusterAutoscaler"})
}

// followNodes gives each of the operator's outposts the zone of its Node, and deletes the disconnected ones that have no Node.
func (op *operator) followNodes(ctx context.Context) error {
	var outposts []*musterv1.Node
	for n, err := range client.List[*musterv1.Node](ctx, op.muster, &musterv1.ListNodesRequest{LabelSelector: ownerLabel + "=" + op.name}) {
		if err != nil {
			return err
		}
		if n.GetInfo().GetOutpost() {
			outposts = append(outposts, n)
		}
	}
	// The Nodes are listed second, so that the list has the Node of a new outpost.
	nodes, err := kube.List[node](ctx, op.kube, "/api/v1/nodes", "")
	if err != nil {
		return err
	}
	zones := map[string]string{}
	for _, n := range nodes {
		if !n.leaving() {
			zones[n.Metadata.Name] = n.Metadata.Labels[zoneLabel]
		}
	}
	var errs error
	for _, outpost := range outposts {
		meta := outpost.GetMeta()
		switch zone, exists := zones[meta.GetName()]; {
		case !exists && !outpost.GetSessionUp(): // a connected one would join again
			op.log.Info("removing an outpost whose Node was deleted", "node", meta.GetName())
			_, err = op.muster.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: meta.GetName()})
			errs = errors.Join(errs, err)
		case zone != "" && zone != meta.GetLabels()[zoneLabel]:
			meta.Labels[zoneLabel] = zone
			_, err = op.muster.Nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: outpost})
			errs = errors.Join(errs, err)
		}
	}
	return errs
}
