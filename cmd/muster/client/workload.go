package client

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// podRank says how well a pod suits a command that was given a workload. The highest rank wins, and 0 excludes the pod.
type podRank func(*musterv1.Pod) int

// runningPod prefers a ready pod to one that only runs.
func runningPod(p *musterv1.Pod) int {
	switch {
	case p.GetMeta().GetDeleteTime() != nil || checkRunning(p) != nil:
		return 0
	case isReady(p):
		return 2
	}
	return 1
}

// podWithLogs is like runningPod, but also accepts a pod that has finished or keeps crashing.
func podWithLogs(p *musterv1.Pod) int {
	if p.GetStatus().GetPhase() == musterv1.PodPhase_POD_PHASE_PENDING && runningPod(p) == 0 {
		return 1
	}
	return 2 + runningPod(p)
}

// troubledPod prefers a pod that is not ready and has not succeeded.
func troubledPod(p *musterv1.Pod) int {
	if isReady(p) || p.GetStatus().GetPhase() == musterv1.PodPhase_POD_PHASE_SUCCEEDED {
		return 1
	}
	return 2
}

// bestPod returns the newest of the pods with the highest rank.
func bestPod(t objectName, pods []*musterv1.Pod, rank podRank) (best *musterv1.Pod, err error) {
	for _, p := range pods {
		if rank(p) > 0 && (best == nil || rank(p) > rank(best) ||
			rank(p) == rank(best) && p.GetMeta().GetCreateTime().AsTime().After(best.GetMeta().GetCreateTime().AsTime())) {
			best = p
		}
	}
	if best == nil {
		return nil, fmt.Errorf(`%s/%s has no running pod: "muster get pods" shows their status`, t.kind.Singular(), t.name)
	}
	return best, nil
}

// podChooser picks the pod of a workload that a command acts on. A nil pod without an error means that the command is done.
type podChooser func(t objectName, workload item, pods []*musterv1.Pod) (*musterv1.Pod, error)

// chooseBest returns a podChooser for the pod with the highest rank. It names that pod if there are several.
func (o *options) chooseBest(rank podRank) podChooser {
	return func(t objectName, workload item, pods []*musterv1.Pod) (*musterv1.Pod, error) {
		pod, err := bestPod(t, pods, rank)
		if err != nil {
			if state := batchState(workload.object); state != "" {
				err = fmt.Errorf("%s has no running pod: %s", workload.ref(), state)
			}
			return nil, err
		}
		if len(pods) > 1 {
			fmt.Fprintf(o.env.Stderr, "Found %d pods, using pod/%s\n", len(pods), pod.GetMeta().GetName())
		}
		return pod, nil
	}
}

// runOnPodOrWorkload is like runOnPod. If the argument is a workload, it passes the name of the chosen pod.
func (o *options) runOnPodOrWorkload(
	choose podChooser, f func(ctx context.Context, c *client, name string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		t, err := parsePodOrObject(args[0])
		if err != nil || !t.kind.IsWorkload() {
			return o.runOnPod(f)(cmd, args)
		}
		return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
			i, err := c.find(ctx, t.kind, o.namespace, t.name)
			if err != nil {
				return err
			}
			pods, err := workloadPods(ctx, c, i.object)
			if err != nil {
				return err
			}
			pod, err := choose(t, i, pods)
			if pod == nil {
				return err
			}
			return f(ctx, c, pod.GetMeta().GetName())
		})
	}
}
