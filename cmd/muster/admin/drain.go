package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

// drainInterval is the pause before "muster drain" checks the node again and retries evictions.
const drainInterval = time.Second

type drainFlags struct {
	dryRun   cli.DryRun
	duration time.Duration
	emptyDir bool
	force    bool
	grace    int64
	selector string
}

func drainCommand(o *command.Options) *cobra.Command {
	f := drainFlags{duration: spec.DefaultDrainTime}
	cmd := &cobra.Command{
		Use: "drain NODE…", Args: cobra.MinimumNArgs(1), Short: "Evict all pods from a node, for maintenance",
		Long: `Cordon a node and evict its pods. Pods of a workload are deleted and replaced. Pods without an owner move to
another node and keep their name and UID. Finished pods and the pods of DaemonSets stay. "muster uncordon" makes
the node schedulable again.

After the evictions, the machine may be away for 30 minutes, or as long as --for says. Until then, or until
"muster uncordon", neither the node nor a coordinator at its address raises an alert. Run the command again to set
a new end. It also works for an outpost.

If a pod would lose its data, the command names it and evicts nothing. See --delete-emptydir-data and --force.

Evictions that a disruption budget blocks are retried until --timeout. If pods remain, the command prints the reasons
and exits with status 1.`,
		Example: "  muster drain node-1\n  muster drain node-1 --timeout 5m\n  muster drain node-1 --for 4h",
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.grace < -1 {
				return cli.Usagef("--grace-period %d: must be at least 0, or -1 for each pod's grace period", f.grace)
			}
			if err := spec.ValidateDrainTime(f.duration); err != nil {
				return cli.Usagef("--for %v: %v", f.duration, err)
			}
			return runDrain(cmd.Context(), o, f, args)
		},
	}
	fl := cmd.Flags()
	cli.DryRunFlag(fl, &f.dryRun, "only ask the cluster which pods would be evicted: client or server (both do the same), or none")
	fl.BoolVar(&f.emptyDir, "delete-emptydir-data", false, "also evict pods with emptyDir volumes, whose data is lost")
	cli.DurationFlag(fl, &f.duration, "for", "`duration` for which the machine may be away without an alert, from 1s to 30d (default 30m)")
	fl.Int64Var(&f.grace, "grace-period", -1, "seconds between SIGTERM and SIGKILL for deleted pods, not moved ones; -1 uses the pod's value")
	fl.StringVar(&f.selector, "pod-selector", "", "evict only pods that match this label selector")
	fl.BoolVar(&f.force, "force", false, "also evict pods with the failover class stay whose hostPath or emptyDir data would stay behind")
	fl.Bool("ignore-daemonsets", false, "ignored; accepted for compatibility with kubectl")
	o.ConnectFlags(cmd)
	fl.Lookup("timeout").Usage = "maximum time to wait; 0 means no limit"
	cmd.ValidArgsFunction = command.CompleteNodes(o)
	return cmd
}

func runDrain(ctx context.Context, o *command.Options, f drainFlags, args []string) error {
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		var drains []*drain
		for _, arg := range args {
			d := &drain{o: o, c: c, flags: f, node: strings.TrimPrefix(arg, "node/"), evicted: map[string]evicted{}, lastError: map[string]string{}}
			if err := d.cordon(ctx); err != nil {
				return err
			}
			drains = append(drains, d)
		}
		for _, d := range drains {
			if err := d.run(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// drain is the state of draining one node.
type drain struct {
	o     *command.Options
	c     *object.Client
	flags drainFlags
	node  string
	// evicted has the pods whose eviction is in progress, by UID.
	evicted map[string]evicted
	// lastError maps a pod's UID to the last eviction error that was printed for the pod. It is
	// used to avoid printing the same error again.
	lastError map[string]string
}

type evicted struct {
	name string
	how  musterv1.Eviction
}

func (d *drain) cordon(ctx context.Context) error {
	if d.flags.dryRun == cli.NoDryRun {
		_, err := setCordon(ctx, d.o, d.c, d.node, "cordon", true)
		return err
	}
	r, err := d.c.Nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: d.node})
	if err != nil {
		return object.Ref{Kind: kind.Node, Namespace: "", Name: d.node}.WrapNotFound(err)
	}
	done := "cordoned"
	if r.GetNode().GetUnschedulable() {
		done = "already cordoned"
	}
	fmt.Fprintf(d.o.Env.Stdout, "node/%s %s (server dry run)\n", d.node, done)
	return nil
}

// remaining has a message for each pod that is still on the node. The key of each map is
// "NAMESPACE/NAME".
type remaining struct {
	// leaving has the pods that are being evicted.
	leaving map[string]string
	// refused has the pods that a disruption budget protects from eviction.
	refused map[string]string
	// stuck has the pods that can't be evicted until the user acts.
	stuck map[string]string
}

func (l remaining) all() map[string]string {
	all := maps.Clone(l.leaving)
	maps.Copy(all, l.refused)
	maps.Copy(all, l.stuck)
	return all
}

func (d *drain) run(ctx context.Context) error {
	if err := d.checkLocalStorage(ctx); err != nil {
		return d.timedOut(ctx, remaining{}, err)
	}
	var last remaining
	for {
		now, err := d.evictAll(ctx)
		if err == nil {
			last = now
		} else if ctx.Err() != nil || status.Code(err) != codes.Unavailable || d.flags.dryRun != cli.NoDryRun {
			return d.timedOut(ctx, last, err)
		}
		switch {
		case d.flags.dryRun != cli.NoDryRun:
			if n := len(last.refused) + len(last.stuck); n > 0 {
				return cli.ErrReported
			}
			fmt.Fprintf(d.o.Env.Stdout, "node/%s drained (server dry run)\n", d.node)
			return nil
		case err == nil && len(last.leaving)+len(last.refused) == 0:
			err := d.setEnd(ctx)
			if err == nil {
				return d.reportEnd(last)
			}
			if status.Code(err) != codes.Unavailable {
				return d.timedOut(ctx, last, err)
			}
		}
		if !wake.Sleep(ctx, drainInterval) {
			return d.timedOut(ctx, last, ctx.Err())
		}
	}
}

// setEnd stores and prints until when the machine may be away. It is called after the evictions,
// even if some pods can't be evicted: the user may reboot the machine with them.
func (d *drain) setEnd(ctx context.Context) error {
	r, err := d.c.Nodes.SetDrainEnd(ctx, &musterv1.SetDrainEndRequest{Name: d.node, Duration: durationpb.New(d.flags.duration)})
	if err != nil {
		return err
	}
	fmt.Fprintln(d.o.Env.Stdout, display.DrainNote(d.node, r.GetDrainEndTime().AsTime().Local()))
	return nil
}

// reportEnd prints the result of a drain that has evicted all the pods that it can.
func (d *drain) reportEnd(l remaining) error {
	if len(l.stuck) > 0 {
		return d.report(l, "and cannot be evicted")
	}
	fmt.Fprintf(d.o.Env.Stdout, "node/%s drained\n", d.node)
	return nil
}

// timedOut prints the remaining pods if --timeout has expired. Otherwise it returns err. A
// DeadlineExceeded error from the server also counts as a timeout, because it may arrive just
// before ctx expires.
func (d *drain) timedOut(ctx context.Context, l remaining, err error) error {
	expired := status.Code(err) == codes.DeadlineExceeded || errors.Is(context.Cause(ctx), context.DeadlineExceeded)
	if d.o.Timeout > 0 && expired {
		return d.report(l, fmt.Sprintf("after --timeout %v", d.o.Timeout))
	}
	return err
}

// report prints why each remaining pod is still on the node.
func (d *drain) report(l remaining, why string) error {
	all := l.all()
	fmt.Fprintf(d.o.Env.Stderr, "node/%s is cordoned, but not drained: %d pods are left %s\n", d.node, len(all), why)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		fmt.Fprintln(d.o.Env.Stderr, excerpt.OneLine(all[name]))
	}
	return cli.ErrReported
}

// pods returns the pods that must leave the node. The pods of a DaemonSet stay. A finished pod also
// stays if it belongs to a Job or has no owner. If a pod stays because it has failed during its
// eviction, this method prints the failure.
func (d *drain) pods(ctx context.Context) ([]*musterv1.Pod, error) {
	pods, _, err := object.ListPods(ctx, d.c, kind.Request{Node: d.node, LabelSelector: d.flags.selector})
	return slices.DeleteFunc(pods, func(p *musterv1.Pod) bool {
		phase := spec.Phase(wire.Text(p.GetStatus().GetPhase()))
		owner := p.GetMeta().GetOwner().GetKind()
		staysWhenFinished := owner == "" || owner == spec.KindJob
		isFinishedForGood := phase.Final() && staysWhenFinished
		stays := owner == spec.KindDaemonSet || isFinishedForGood
		if e, ok := d.evicted[p.GetMeta().GetUid()]; ok && stays && p.GetStatus().GetReason() != "" {
			fmt.Fprintf(d.o.Env.Stdout, "pod/%s failed: %s\n", e.name, excerpt.OneLine(p.GetStatus().GetMessage()))
		}
		if stays {
			delete(d.evicted, p.GetMeta().GetUid())
		}
		return stays
	}), err
}

func runsOnce(p *musterv1.Pod) bool {
	return p.GetSpec().GetRestartPolicy() == musterv1.RestartPolicy_RESTART_POLICY_NEVER
}

func fullName(p *musterv1.Pod) string {
	return p.GetMeta().GetNamespace() + "/" + p.GetMeta().GetName()
}

// checkLocalStorage fails if an eviction would make a pod lose data that is stored on the node. The
// error names all such pods. The flags --delete-emptydir-data and --force allow the loss.
func (d *drain) checkLocalStorage(ctx context.Context) error {
	pods, err := d.pods(ctx)
	if err != nil {
		return err
	}
	var emptyDirs, localData, problems []string
	for _, p := range pods {
		if slices.ContainsFunc(p.GetSpec().GetVolumes(), func(v *musterv1.Volume) bool { return v.GetEmptyDir() != nil }) {
			emptyDirs = append(emptyDirs, fullName(p))
		}
		// Find the pods whose data would stay behind on the node. Skip a pod that this client
		// cannot decode. Also skip a pod with volume claims, because a local claim may keep the pod
		// on its node. Skipping is safe, because the coordinator checks each eviction again.
		if pod, err := wire.PodFromProto(p); err == nil && !pod.Deleting() && len(pod.Spec.Claims()) == 0 && len(pod.LocalData()) > 0 {
			localData = append(localData, fmt.Sprintf("%s (%s)", fullName(p), strings.Join(pod.LocalData(), ", ")))
		}
	}
	if len(emptyDirs) > 0 && !d.flags.emptyDir {
		problems = append(problems,
			"cannot evict pods with local storage (use --delete-emptydir-data to override): "+strings.Join(emptyDirs, ", "))
	}
	if len(localData) > 0 && !d.flags.force {
		problems = append(problems,
			"cannot evict pods whose data would stay behind (use --force to override): "+strings.Join(localData, ", "))
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("node/%s is not drained: %s", d.node, strings.Join(problems, "; "))
}

// evictAll tries once to evict each pod that is still on the node. It also prints the pods that
// have left since the previous call.
func (d *drain) evictAll(ctx context.Context) (remaining, error) {
	l := remaining{leaving: map[string]string{}, refused: map[string]string{}, stuck: map[string]string{}}
	pods, err := d.pods(ctx)
	if err != nil {
		return l, err
	}
	there := map[string]bool{}
	for _, p := range pods {
		there[p.GetMeta().GetUid()] = true
	}
	for _, uid := range slices.Sorted(maps.Keys(d.evicted)) {
		if !there[uid] {
			d.markGone(uid)
		}
	}
	for _, p := range pods {
		if err := d.evict(ctx, p, l); err != nil {
			return l, err
		}
	}
	return l, nil
}

// markGone prints that a pod has left the node, if its eviction was in progress.
func (d *drain) markGone(uid string) {
	e, known := d.evicted[uid]
	if !known {
		return
	}
	delete(d.evicted, uid)
	done := "evicted"
	if e.how == musterv1.Eviction_EVICTION_MOVE {
		done = "moved"
	}
	fmt.Fprintf(d.o.Env.Stdout, "pod/%s %s\n", e.name, done)
}

func (d *drain) evict(ctx context.Context, p *musterv1.Pod, l remaining) error {
	m := p.GetMeta()
	name := fullName(p)
	req := &musterv1.EvictPodRequest{Namespace: m.GetNamespace(), Name: m.GetName(), Uid: m.GetUid(), Node: d.node,
		ValidateOnly: d.flags.dryRun != cli.NoDryRun, Force: d.flags.force}
	if d.flags.grace >= 0 {
		req.Grace = durationpb.New(time.Duration(d.flags.grace) * time.Second)
	}
	r, err := d.c.Pods.EvictPod(ctx, req)
	why := reason.Of(err)
	switch {
	case err == nil:
		d.markLeaving(p, r.GetEviction(), l)
		return nil
	case status.Code(err) == codes.NotFound:
		// The pod has left since it was listed.
		d.markGone(m.GetUid())
		return nil
	case why == reason.Finished:
		// The pod has finished since it was listed, so it stays on the node.
		return nil
	case why == "REVISION_CONFLICT":
		// The pod has changed since it was listed. The next call of evictAll tries again.
		l.leaving[name] = "pod " + name + " is changing"
		return nil
	case why == reason.DisruptionBudget:
		l.refused[name] = err.Error()
	case status.Code(err) == codes.FailedPrecondition:
		l.stuck[name] = "pod " + name + " (the reason is above)"
	default:
		return err
	}
	text := apicall.Explain(err)
	again := ""
	if why == reason.DisruptionBudget && d.flags.dryRun == cli.NoDryRun {
		again = " (will retry)"
	}
	if d.lastError[m.GetUid()] != text {
		d.lastError[m.GetUid()] = text
		fmt.Fprintln(d.o.Env.Stderr, excerpt.OneLine(text)+again)
	}
	return nil
}

// markLeaving records that the coordinator has accepted the eviction of a pod. It prints at most
// one message per pod.
func (d *drain) markLeaving(p *musterv1.Pod, how musterv1.Eviction, l remaining) {
	m := p.GetMeta()
	name := fullName(p)
	dry := ""
	if d.flags.dryRun != cli.NoDryRun {
		dry = " (server dry run)"
	}
	l.leaving[name] = "pod " + name + " is stopping"
	if _, known := d.evicted[m.GetUid()]; known {
		return
	}
	switch {
	case how == musterv1.Eviction_EVICTION_DELETE, how == musterv1.Eviction_EVICTION_MOVE && runsOnce(p):
		fmt.Fprintf(d.o.Env.Stdout, "evicting pod %s%s\n", name, dry)
	case how == musterv1.Eviction_EVICTION_MOVE:
		fmt.Fprintf(d.o.Env.Stdout, "moving pod %s%s\n", name, dry)
	case m.GetOwner() == nil && m.GetDeleteTime() == nil:
		// The pod was already leaving before this command. It has no owner and is not being
		// deleted, so it is moving.
		how = musterv1.Eviction_EVICTION_MOVE
	}
	d.evicted[m.GetUid()] = evicted{m.GetName(), how}
}
