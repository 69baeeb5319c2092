package failover

import (
	"context"
	"fmt"
)

const (
	// FullNodePods is the number of pods that LossFull adds to a node. It is the kubelet's default
	// limit.
	FullNodePods = 110
	// sleepers names their Deployment, and the label of the two nodes between which they move.
	sleepers = "sleepers"
	// sleeperScript writes one line without a time to the pod's journal, in the directory $0. The
	// start of a writer takes more CPU time than muster needs for its pod, so a node full of
	// writers would measure the writers.
	sleeperScript = `echo "$MUSTER_EPOCH $MUSTER_EPOCH 0" >> "$0/$MUSTER_POD_UID" && exec sleep infinity`
)

// startSleepers starts FullNodePods pods on firstNode, and then allows them on secondNode. So each
// loss moves all of them to one node, which is the slowest case.
func (f *failover) startSleepers(ctx context.Context) error {
	if err := f.send(message{Activity: fmt.Sprintf("starting %d more pods", FullNodePods)}); err != nil {
		return err
	}
	if err := f.labelNode(ctx, firstNode, sleepers); err != nil {
		return err
	}
	pod := f.podSpec()
	pod.NodeSelector = map[string]string{sleepers: "true"}
	pod.Containers[0].Command = []string{"sh", "-c", sleeperScript, f.journalDir()}
	if err := f.deploy(ctx, sleepers, FullNodePods, pod); err != nil {
		return err
	}
	f.wantPods += FullNodePods
	if err := f.waitReady(ctx); err != nil {
		return err
	}
	return f.labelNode(ctx, secondNode, sleepers)
}
