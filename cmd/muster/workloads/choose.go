package workloads

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/spec"
)

// podRank rates a pod. If the user names a workload, a command that needs one pod takes the pod
// with the highest rank. It never takes a pod with the rank 0.
type podRank func(*musterv1.Pod) int

// runningPod is a podRank that accepts only running pods, and prefers ready ones.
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

// troubledPod is a podRank that prefers a pod that is not ready and has not succeeded. Among those,
// it prefers a pod whose node works, because "muster get nodes" already shows the cause for the
// others. After them comes a ready pod with a probe that can't run.
func troubledPod(p *musterv1.Pod) int {
	conditions := p.GetStatus().GetConditions()
	nodeIsAway := func(c *musterv1.Condition) bool { return c.GetReason() == "NodeUnreachable" }
	probeErrored := func(c *musterv1.Condition) bool {
		return c.GetType() == spec.ConditionProbeErrored && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE
	}
	switch {
	case p.GetStatus().GetPhase() == musterv1.PodPhase_POD_PHASE_SUCCEEDED:
		return 1
	case slices.ContainsFunc(conditions, nodeIsAway):
		return 3
	case !isReady(p):
		return 4
	case slices.ContainsFunc(conditions, probeErrored):
		return 2
	}
	return 1
}

// bestPod returns the newest of the pods with the highest rank.
func bestPod(t object.Name, pods []*musterv1.Pod, rank podRank) (best *musterv1.Pod, err error) {
	for _, p := range pods {
		if rank(p) == 0 {
			continue
		}
		isNewer := p.GetMeta().GetCreateTime().AsTime().After(best.GetMeta().GetCreateTime().AsTime())
		winsTie := best != nil && rank(p) == rank(best) && isNewer
		if best == nil || rank(p) > rank(best) || winsTie {
			best = p
		}
	}
	if best == nil {
		return nil, fmt.Errorf(`%s/%s has no running pod: "muster get pods" shows their status`, t.Kind.Singular(), t.Name)
	}
	return best, nil
}

// podChooser picks the pod of a workload that a command acts on. If it returns a nil pod and no
// error, the command ends successfully without acting on a pod.
type podChooser func(o *command.Options, t object.Name, workload object.Item, pods []*musterv1.Pod) (*musterv1.Pod, error)

// chooseBest returns a podChooser that picks the pod with the highest rank. If the workload has
// several pods, it prints its choice.
func chooseBest(rank podRank) podChooser {
	return func(o *command.Options, t object.Name, workload object.Item, pods []*musterv1.Pod) (*musterv1.Pod, error) {
		pod, err := bestPod(t, pods, rank)
		if err != nil {
			if state := object.WorkloadState(workload.Object); state != "" {
				err = fmt.Errorf("%s has no running pod: %s", workload.Ref(), state)
			}
			return nil, err
		}
		if len(pods) > 1 {
			fmt.Fprintf(o.Env.Stderr, "Found %d pods, using pod/%s\n", len(pods), pod.GetMeta().GetName())
		}
		return pod, nil
	}
}

// runOnPodOrWorkload is like RunOnPod. If the argument is a workload, it passes the name of the
// chosen pod.
func runOnPodOrWorkload(
	o *command.Options, choose podChooser, f func(ctx context.Context, c *object.Client, name string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		t, err := command.ParsePodOrObject(args[0])
		if err != nil || !t.Kind.IsWorkload() {
			return o.RunOnPod(f)(cmd, args)
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
			i, err := c.Find(ctx, t.Kind, o.Namespace, t.Name)
			if err != nil {
				return err
			}
			pods, err := object.WorkloadPods(ctx, c, i.Object)
			if err != nil {
				return err
			}
			pod, err := choose(o, t, i, pods)
			if pod == nil {
				return err
			}
			return f(ctx, c, pod.GetMeta().GetName())
		})
	}
}
