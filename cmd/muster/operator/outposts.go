package operator

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/kube"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// ownerLabel marks the outposts (agents that only probe targets) that have joined with the operator's token. An outpost can't set this
	// label itself, because its labels come only from its join token or from an admin.
	ownerLabel = "muster.dev/kubernetes"
	zoneLabel  = "topology.kubernetes.io/zone"
)

// node has the fields of a Node of Kubernetes that the operator reads.
type node struct {
	Metadata struct {
		Name, DeletionTimestamp string
		Labels                  map[string]string
	}
	Spec struct {
		Unschedulable bool
		Taints        []taint
	}
}

type taint struct{ Key string }

// leaving reports whether an autoscaler is removing the Node. Its machine can stop minutes before the Node is gone.
func (n *node) leaving() bool {
	return n.Metadata.DeletionTimestamp != "" || slices.Contains(n.Spec.Taints, taint{"ToBeDeletedByClusterAutoscaler"})
}

// followNodes keeps the operator's outposts (agents that only probe targets) in sync with the Kubernetes Nodes on which they run. It
// deletes a disconnected outpost if its Node is gone or is being removed.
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
	// List the Kubernetes Nodes after muster's outposts. In the opposite order, a new Node and its outpost could appear between the two
	// requests. That outpost would seem to have no Node, and could be deleted.
	nodes, err := kube.List[node](ctx, op.kube, kube.Nodes, "", "")
	if err != nil {
		return err
	}
	staying := map[string]*node{}
	for _, n := range nodes {
		if !n.leaving() {
			staying[n.Metadata.Name] = &n
		}
	}
	for _, outpost := range outposts {
		var failed error
		name := outpost.Meta.Name
		switch n := staying[name]; {
		case n == nil && !outpost.SessionUp:
			// The Kubernetes Node is gone or is being removed. Delete its outpost only after the outpost has disconnected, because a
			// connected outpost would just join again.
			op.log.Info("removing an outpost whose Node was deleted", "node", name)
			_, failed = op.muster.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: name})
		case n != nil && n.copyTo(outpost):
			_, failed = op.muster.Nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: outpost})
		}
		err = errors.Join(err, failed)
	}
	return err
}

// copyTo copies the zone label of the Kubernetes Node n to the outpost (the probing agent) that runs on n. It also turns off the outpost's
// alerts while the Node is cordoned. It reports whether it has changed the outpost.
func (n *node) copyTo(outpost *musterv1.Node) bool {
	before, meta := proto.Clone(outpost), outpost.Meta
	if zone := n.Metadata.Labels[zoneLabel]; zone != "" {
		meta.Labels[zoneLabel] = zone
	}
	// An annotation turns off the outpost's alerts. The operator must remove this annotation only if the operator has set it, and not if
	// an admin has. To remember that it has set the annotation, the operator also sets outpost.Unschedulable. "muster drain" sets only
	// that field, and the operator must not end such a drain.
	mutedByOperator := outpost.Unschedulable && meta.Annotations[spec.AnnotationAlert] == "false"
	switch {
	case n.Spec.Unschedulable && meta.Annotations[spec.AnnotationAlert] == "":
		outpost.Unschedulable = true
		proto.Merge(meta, &musterv1.ObjectMeta{Annotations: map[string]string{spec.AnnotationAlert: "false"}})
	case !n.Spec.Unschedulable && mutedByOperator:
		outpost.Unschedulable = false
		delete(meta.Annotations, spec.AnnotationAlert)
	}
	return !proto.Equal(before, outpost)
}
