package workloads

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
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

// affectedPod returns a podRank like troubledPod. Among equal pods, it prefers one that the latest
// trouble has affected.
func affectedPod(troubles []*musterv1.Trouble) podRank {
	return func(p *musterv1.Pod) int {
		rank := 2 * troubledPod(p)
		if len(troubles) > 0 && affects(troubles[0], p.GetMeta().GetName()) {
			rank++
		}
		return rank
	}
}

func affects(trouble *musterv1.Trouble, pod string) bool {
	return slices.ContainsFunc(trouble.GetCauses(), func(c *musterv1.TroubleCause) bool {
		return slices.Contains(c.GetPods(), pod)
	})
}

// bestPod returns the newest of the pods with the highest rank, or nil.
func bestPod(pods []*musterv1.Pod, rank podRank) (best *musterv1.Pod) {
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
	return best
}

func isLeavingOrFinished(p *musterv1.Pod) bool {
	phase := p.GetStatus().GetPhase()
	return p.GetMeta().GetDeleteTime() != nil || phase == musterv1.PodPhase_POD_PHASE_SUCCEEDED || phase == musterv1.PodPhase_POD_PHASE_FAILED
}

// workload is a workload that the user has named, with its pods.
type workload struct {
	object.Item
	// name has the form "deployment/web".
	name string
	pods []*musterv1.Pod
}

func (w *workload) noPodError() error {
	if state := object.WorkloadState(w.Object); state != "" {
		return fmt.Errorf("%s has no running pod: %s", w.Ref(), state)
	}
	return noRunningPod(w.name)
}

func noRunningPod(owner string) error {
	return fmt.Errorf(`%s has no running pod: "muster get pods" shows their status`, owner)
}

type (
	podAction      = func(ctx context.Context, c *object.Client, name string) error
	workloadAction = func(ctx context.Context, c *object.Client, w *workload) error
)

// onBestPod returns an action that calls f for the pod with the highest rank. If the workload has
// several pods, it prints its choice.
func onBestPod(o *command.Options, rank podRank, f podAction) workloadAction {
	return func(ctx context.Context, c *object.Client, w *workload) error {
		pod := bestPod(w.pods, rank)
		if pod == nil {
			return w.noPodError()
		}
		if len(w.pods) > 1 {
			fmt.Fprintf(o.Env.Stderr, "Found %d pods, using pod/%s\n", len(w.pods), pod.GetMeta().GetName())
		}
		return f(ctx, c, pod.GetMeta().GetName())
	}
}

// runOnPodOrWorkload is like RunOnPod. If the argument is a workload, it passes the name of the pod
// with the highest rank.
func runOnPodOrWorkload(o *command.Options, rank podRank, f podAction) func(*cobra.Command, []string) error {
	return runByKind(o, f, onBestPod(o, rank, f))
}

// runOnAffectedPod is like runOnPodOrWorkload, with the rank of affectedPod. It says whether the
// pod had a part in the latest trouble.
func runOnAffectedPod(o *command.Options, f podAction) func(*cobra.Command, []string) error {
	return runByKind(o, f, func(ctx context.Context, c *object.Client, w *workload) error {
		troubles, _, err := listTroubles(ctx, c, w)
		if err != nil {
			return err
		}
		noteAndRun := func(ctx context.Context, c *object.Client, pod string) error {
			switch {
			case len(troubles) == 0:
			case affects(troubles[0], pod):
				fmt.Fprintf(o.Env.Stderr, "note: the latest trouble of %s has affected pod/%s\n", w.name, pod)
			default:
				fmt.Fprintf(o.Env.Stderr, "note: the latest trouble names other pods than %s: see \"muster why %s -n %s\"\n", pod, w.name, o.Namespace)
			}
			return f(ctx, c, pod)
		}
		return onBestPod(o, affectedPod(troubles), noteAndRun)(ctx, c, w)
	})
}

// runByKind is like RunOnPod, but calls onWorkload if the argument is a workload.
func runByKind(o *command.Options, onPod podAction, onWorkload workloadAction) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		t, err := command.ParsePodOrObject(args[0])
		if err != nil || !t.Kind.IsWorkload() {
			return o.RunOnPod(func(ctx context.Context, c *object.Client, name string) error {
				return suggestWorkload(ctx, c, onPod(ctx, c, name))
			})(cmd, args)
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
			w, err := findWorkload(ctx, c, o.Ref(t.Kind, t.Name))
			if err != nil {
				return err
			}
			return onWorkload(ctx, c, w)
		})
	}
}

func findWorkload(ctx context.Context, c *object.Client, t object.Ref) (*workload, error) {
	item, err := c.Find(ctx, t.Kind, t.Namespace, t.Name)
	if err != nil {
		return nil, err
	}
	pods, err := object.WorkloadPods(ctx, c, item.Object)
	if err != nil {
		return nil, err
	}
	return &workload{Item: item, name: t.Kind.Singular() + "/" + t.Name, pods: pods}, nil
}

// suggestWorkload replaces the error about a missing pod with a hint, if a workload has the same
// name, or if one of the newest troubles names the pod. Otherwise it returns err.
func suggestWorkload(ctx context.Context, c *object.Client, err error) error {
	missing, ok := errors.AsType[*object.NotFoundError](err)
	if !ok || missing.Kind != kind.Pod {
		return err
	}
	for _, k := range kind.All() {
		if !k.IsWorkload() {
			continue
		}
		if _, err := c.Get(ctx, k, missing.Namespace, missing.Name); err == nil {
			return fmt.Errorf("pod %q not found: for the %s of that name, write %[2]s/%[1]s", missing.Name, k.Singular())
		}
	}
	// If this call fails, only the hint is missing.
	r, _ := c.Pods.ListTroubles(ctx, &musterv1.ListTroublesRequest{Namespace: missing.Namespace})
	for _, t := range r.GetTroubles() {
		if affects(t, missing.Name) {
			return fmt.Errorf(`pod %q not found, but a trouble of its workload names it: see "muster why %s -n %s"`,
				missing.Name, t.GetWorkload(), missing.Namespace)
		}
	}
	return err
}
