package operator

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/internal/model/spec"
)

const zoneLabel = "topology.kubernetes.io/zone"

// isLeaving reports whether an autoscaler is removing the Node. Its machine can stop minutes before
// the Node is gone.
func isLeaving(n *core.Node) bool {
	return !n.Metadata.DeletionTimestamp.IsZero() || n.FindTaint("ToBeDeletedByClusterAutoscaler") != nil
}

// followNodes keeps the operator's outposts in sync with the Kubernetes Nodes on which they run. It
// deletes a disconnected outpost if its Node is gone or is being removed.
func (op *operator) followNodes(ctx context.Context) error {
	var outposts []*musterv1.Node
	req := &musterv1.ListNodesRequest{LabelSelector: failover.OwnerLabel + "=" + op.Name}
	for n, err := range client.List[*musterv1.Node](ctx, op.muster, req) {
		if err != nil {
			return err
		}
		if n.GetInfo().GetOutpost() {
			outposts = append(outposts, n)
		}
	}
	// List the Kubernetes Nodes after muster's outposts. In the opposite order, a new Node and its
	// outpost could appear between the two requests. That outpost would seem to have no Node, and
	// could be deleted.
	nodes, err := kubeclient.List[core.Node](ctx, op.Kube, kubeclient.Nodes, "", "")
	if err != nil {
		return err
	}
	staying := map[string]*core.Node{}
	for _, n := range nodes {
		if !isLeaving(&n) {
			staying[n.Metadata.Name] = &n
		}
	}
	for _, outpost := range outposts {
		var failed error
		name := outpost.Meta.Name
		switch n := staying[name]; {
		case n == nil && !outpost.SessionUp:
			// The Kubernetes Node is gone or is being removed. Delete its outpost only after the
			// outpost has disconnected, because a connected outpost would just join again.
			op.Log.Info("removing an outpost whose Node was deleted", "node", name)
			_, failed = op.muster.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: name})
		case n != nil:
			forgot := failover.ForgetSteps(outpost, time.Now())
			if copied := copyNode(n, outpost); copied || forgot {
				_, failed = op.muster.Nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: outpost})
			}
		}
		err = errors.Join(err, failed)
	}
	return err
}

// copyNode copies the zone label of the Kubernetes Node n to the outpost that runs on n. It also
// turns off the outpost's alerts while the Node is cordoned. It reports whether it has changed the
// outpost.
func copyNode(n *core.Node, outpost *musterv1.Node) bool {
	before, meta := proto.Clone(outpost), outpost.Meta
	if zone := n.Metadata.Labels[zoneLabel]; zone != "" {
		meta.Labels[zoneLabel] = zone
	}
	if meta.Annotations == nil {
		meta.Annotations = map[string]string{}
	}
	if n.Spec.Unschedulable {
		meta.Annotations[spec.AnnotationSetByOperator] = string(mute(outpost))
	} else {
		unmute(outpost)
		meta.Annotations[spec.AnnotationSetByOperator] = string(setNothing)
	}
	return !proto.Equal(before, outpost)
}

// ownChanges is a value of spec.AnnotationSetByOperator. An admin can mute and drain an outpost
// too, and the operator must undo only its own changes.
type ownChanges string

const (
	setNothing       ownChanges = "nothing"
	setMute          ownChanges = "mute"
	setMuteAndCordon ownChanges = "mute,cordon"
)

func ownChangesOf(outpost *musterv1.Node) ownChanges {
	if own, ok := outpost.Meta.Annotations[spec.AnnotationSetByOperator]; ok {
		return ownChanges(own)
	}
	// An older operator has set both without the annotation. If they were taken for an admin's, the
	// outpost would stay muted for good.
	if outpost.Unschedulable && isMuted(outpost) {
		return setMuteAndCordon
	}
	return setNothing
}

func isMuted(outpost *musterv1.Node) bool {
	return outpost.Meta.Annotations[spec.AnnotationAlert] == "false"
}

// mute turns off an outpost's alerts, unless an admin has decided about them. It also cordons the
// outpost. That begins a drain, which covers the targets that only this outpost probes. mute
// returns all that the operator has set so far.
func mute(outpost *musterv1.Node) ownChanges {
	own := ownChangesOf(outpost)
	if outpost.Meta.Annotations[spec.AnnotationAlert] != "" {
		return own
	}
	outpost.Meta.Annotations[spec.AnnotationAlert] = "false"
	cordonedByAdmin := outpost.Unschedulable && own != setMuteAndCordon
	if cordonedByAdmin {
		return setMute
	}
	outpost.Unschedulable = true
	return setMuteAndCordon
}

// unmute undoes the changes of mute.
func unmute(outpost *musterv1.Node) {
	own := ownChangesOf(outpost)
	if own != setNothing && isMuted(outpost) {
		delete(outpost.Meta.Annotations, spec.AnnotationAlert)
	}
	if own == setMuteAndCordon {
		outpost.Unschedulable = false
	}
}
