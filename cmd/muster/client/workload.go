package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/spec"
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

// workloadPods returns the pods of a workload. For a CronJob, those are the pods of its Jobs.
func workloadPods(ctx context.Context, c *client, w kind.Message) ([]*musterv1.Pod, error) {
	m := w.GetMeta()
	req, owners := kind.Request{Namespace: m.GetNamespace(), LabelSelector: selectorOf(kind.WorkloadOf(w))}, []string{m.GetUid()}
	switch w.(type) {
	case *musterv1.Job:
		req.LabelSelector = spec.LabelControllerUID + "=" + m.GetUid()
	case *musterv1.CronJob:
		jobs, _, err := listAll[*musterv1.Job](ctx, c, kind.Job, req)
		if err != nil {
			return nil, err
		}
		for _, j := range jobs {
			if j.GetMeta().GetOwner().GetUid() == m.GetUid() {
				owners = append(owners, j.GetMeta().GetUid())
			}
		}
		req.LabelSelector = spec.LabelControllerUID
	}
	pods, _, err := listPods(ctx, c, req)
	return slices.DeleteFunc(pods, func(p *musterv1.Pod) bool { return !slices.Contains(owners, p.GetMeta().GetOwner().GetUid()) }), err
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

// batchState says in one line what a Job or a CronJob is doing. It returns "" for other kinds.
func batchState(m kind.Message) string {
	switch x := m.(type) {
	case *musterv1.CronJob:
		schedule := spec.CronJobSpec{Schedule: x.GetSpec().GetSchedule(), TimeZone: x.GetSpec().GetTimeZone()}
		if next := schedule.Timetable()(time.Now()); x.GetSpec().GetSuspend() {
			return "it is suspended"
		} else if !next.IsZero() {
			return "the next run is at " + next.Format(time.RFC3339)
		}
		return "its schedule has no next time"
	case *musterv1.Job:
		for _, name := range []string{spec.JobComplete, spec.JobFailureTarget, spec.JobSuspended} {
			if c := kind.JobCondition(x, name); c != nil {
				return excerpt.OneLine(c.GetMessage())
			}
		}
		if wait := time.Until(x.GetStatus().GetRetryTime().AsTime()); wait > 0 {
			return "a pod has failed, and the next one starts in " + display.Duration(wait)
		}
		return fmt.Sprintf("%d of its pods are active", x.GetStatus().GetActive())
	}
	return ""
}

func createJobCommand(o *options) *cobra.Command {
	from := ""
	cmd := &cobra.Command{
		Use: "job NAME --from cronjob/NAME", Args: cobra.MinimumNArgs(1), Short: "Run a CronJob's Job now",
		Long:    "Create a Job from a CronJob's template. The CronJob does not own it, so its concurrency policy and history limits don't apply.",
		Example: "  muster create job backup-now --from cronjob/backup",
		RunE: func(cmd *cobra.Command, args []string) error {
			source, err := parsePodOrObject(from)
			if err != nil || source.kind != kind.CronJob || len(args) > 1 {
				return cli.Usagef(`want "create job NAME --from cronjob/NAME"; for other Jobs, use "muster apply -f FILE"`)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				i, err := c.find(ctx, kind.CronJob, o.namespace, source.name)
				if err != nil {
					return err
				}
				cronJob, err := kind.CronJob.FromProto(i.object)
				if err != nil {
					return err
				}
				job := kind.Job.ToProto(cronJob.(*spec.CronJob).NewJob(args[0]))
				if _, err = kind.Job.Call(ctx, c, kind.Create, kind.Request{Object: job}); err == nil {
					fmt.Fprintf(o.env.Stdout, "job/%s created\n", args[0])
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&from, "from", "", "the CronJob, as cronjob/NAME (required)")
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	return cmd
}
