package objects

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/scalein"
)

type deleteFlags struct {
	files                                []string
	all, wait, ignoreMissing, now, force bool
	secondCopy                           bool
	grace                                int64
	graceSet                             bool
}

// gracePeriod returns the grace period that the user has chosen, or nil.
func (d deleteFlags) gracePeriod() *durationpb.Duration {
	if !d.graceSet {
		return nil
	}
	return durationpb.New(time.Duration(d.grace) * time.Second)
}

func deleteCommand(o *command.Options) *cobra.Command {
	var d deleteFlags
	cmd := &cobra.Command{
		Use:   "delete TYPE NAME… | TYPE/NAME… | TYPE -l SELECTOR | TYPE --all | -f FILE",
		Short: "Delete objects and wait until they are gone",
		Long: `Delete objects and wait until they are gone. Deleting a workload also deletes its pods, but not their volume claims.
Deleting a claim deletes its data, once no pod uses the claim.
Deleting a receiver removes those of its URLs that no coordinator has in its settings.

--grace-period 0 kills containers immediately, even if their deletion is already in progress.
A pod on an unreachable node is removed only when it is guaranteed to have stopped.`,
		Example: `  muster delete pod web
  muster delete -f web.yaml
  muster delete pods -l app=web --grace-period 0
  muster delete coordinator coordinator-m3`,
		RunE: func(cmd *cobra.Command, args []string) error {
			d.graceSet = cmd.Flags().Changed("grace-period")
			return runDelete(cmd.Context(), o, d, args)
		},
	}
	f := cmd.Flags()
	command.FilenameFlag(cmd, &d.files)
	f.BoolVar(&d.all, "all", false, "delete all objects of the type in the namespace")
	f.BoolVar(&d.wait, "wait", true, "wait until the objects are gone; if false, return once the deletion is recorded")
	f.Int64Var(&d.grace, "grace-period", 0, "seconds between SIGTERM and SIGKILL (default: the pod's grace period)")
	f.BoolVar(&d.now, "now", false, "same as --grace-period=1")
	f.BoolVar(&d.ignoreMissing, "ignore-not-found", false, "succeed if the object does not exist")
	f.BoolVar(&d.force, "force", false,
		"revoke a node's certificate and close its session even if it has pods; delete a running coordinator even if two remain")
	f.BoolVar(&d.secondCopy, "allow-second-copy", false, "delete a pod on a lost node immediately, although it may still be running")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	o.SelectorFlag(cmd)
	return cmd
}

func runDelete(ctx context.Context, o *command.Options, d deleteFlags, args []string) error {
	selectsObjects := len(args) > 0 || o.Selector != "" || d.all
	switch {
	case d.graceSet && d.now:
		return cli.Usagef("--grace-period and --now cannot be used together")
	case d.graceSet && d.grace < 0:
		return cli.Usagef("--grace-period %d: must be at least 0", d.grace)
	case len(d.files) > 0 && selectsObjects:
		return cli.Usagef("-f cannot be used together with names, -l or --all")
	}
	if d.now {
		d.grace, d.graceSet = 1, true
	}
	var named []object.Name
	if len(d.files) == 0 {
		var err error
		if named, err = command.ParseNames(args); err != nil {
			return err
		}
		for _, n := range named {
			isOneName := n.Name != "" && len(named) == 1
			isPodName := n.Kind == kind.Pod && n.Name != ""
			switch {
			case n.Kind.FullMethod(kind.Delete) == "":
				return cli.Usagef("%s cannot be deleted", n.Kind.Plural())
			case n.Kind == kind.Coordinator && !isOneName:
				return cli.Usagef("delete one coordinator at a time, by its name")
			case n.Kind == kind.Receiver && n.Name == "":
				return cli.Usagef("delete receivers by their names")
			case d.secondCopy && !isPodName:
				return cli.Usagef("--allow-second-copy requires pod names")
			}
		}
	} else if d.secondCopy {
		return cli.Usagef("--allow-second-copy requires pod names")
	}
	if err := o.CheckSelection("delete", named, d.all); err != nil {
		return err
	}
	takesForce := func(n object.Name) bool { return n.Kind == kind.Node || n.Kind == kind.Coordinator }
	if d.force && !slices.ContainsFunc(named, takesForce) {
		fmt.Fprintln(o.Env.Stderr, "--force changes nothing: use --grace-period=0 to kill immediately, or --allow-second-copy to skip fencing")
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		targets, bad, err := o.Targets(ctx, c, named, d.files, d.ignoreMissing)
		if err != nil {
			return err
		}
		if err := deleteAll(ctx, o, c, d, targets); err != nil {
			return err
		}
		return cli.ReportedIf(bad)
	})
}

// deletion is the result of the request to delete an object.
type deletion struct {
	ref object.Ref
	// meta is the object's metadata in the response, or nil.
	meta *musterv1.ObjectMeta
	// pods are the pods of a workload, if they need the grace period from the flags.
	pods []*musterv1.Pod
	// note is a message for the user, or empty.
	note string
	err  error
}

// deleteAll requests all deletions first and then waits for them, so that their grace periods
// overlap.
func deleteAll(ctx context.Context, o *command.Options, c *object.Client, d deleteFlags, targets []object.Ref) error {
	var deletions []deletion
	complete := command.WriteAll(ctx, o.Env.Stderr, len(targets), func(i int) deletion {
		return deleteOne(ctx, c, d, targets[i])
	}, func(i int, r deletion) {
		if r.note != "" {
			fmt.Fprintln(o.Env.Stderr, r.note)
		}
		r.ref = targets[i]
		deletions = append(deletions, r)
	})
	deletePodsOf(ctx, c, d.gracePeriod(), deletions)

	watches := object.NewWatches(ctx, c)
	defer watches.Close()
	failed := !complete
	for _, r := range deletions {
		if r.err == nil {
			// The coordinator refuses updates of an object that is being deleted, so its labels
			// stay.
			watches.Include(r.ref, r.meta.GetLabels())
		} else if !d.ignoreMissing || status.Code(r.err) != codes.NotFound {
			fmt.Fprintln(o.Env.Stderr, explainFailedDeletion(ctx, c, r.ref, r.err))
			failed = true
		}
	}
	for _, r := range deletions {
		if r.err != nil {
			continue
		}
		t := r.ref
		if d.wait && complete {
			err := watches.UntilGone(t.Kind, r.meta)
			if errors.Is(err, context.DeadlineExceeded) {
				return fmt.Errorf(`%s is still being deleted after --timeout %v: "muster describe %s %s" shows what it waits for`,
					t, o.Timeout, t.Kind.Singular(), t.Name)
			}
			if err != nil {
				return err
			}
		}
		if _, err := fmt.Fprintln(o.Env.Stdout, t, "deleted"); err != nil {
			return err
		}
	}
	return cli.ReportedIf(failed)
}

// explainFailedDeletion returns the message for an error of deleteOne. Users confuse the name of a
// coordinator with that of its node, so the message for an unknown one lists the names.
func explainFailedDeletion(ctx context.Context, c *object.Client, t object.Ref, failure error) string {
	if t.Kind == kind.Coordinator && status.Code(failure) == codes.NotFound {
		if list, err := c.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{}); err == nil {
			names := output.Map(list.GetCoordinators(), (*musterv1.Coordinator).GetName)
			return fmt.Sprintf("coordinator %q not found: want one of %s", t.Name, strings.Join(names, ", "))
		}
	}
	return apicall.Explain(t.WrapNotFound(failure))
}

func deleteOne(ctx context.Context, c *object.Client, d deleteFlags, t object.Ref) deletion {
	var note string
	switch t.Kind {
	case kind.Pod:
		if d.secondCopy {
			note = fmt.Sprintf("--allow-second-copy: if the old instance of %s/%s still runs, it and its replacement may write to the same data",
				t.Namespace, t.Name)
		}
		r, err := c.Pods.DeletePod(ctx,
			&musterv1.DeletePodRequest{Namespace: t.Namespace, Name: t.Name, Grace: d.gracePeriod(), AllowSecondCopy: d.secondCopy})
		return deletion{meta: r.GetPod().GetMeta(), note: note, err: err}
	case kind.Node:
		r, err := c.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: t.Name, Force: d.force})
		if id := r.GetTokenId(); id != "" {
			note = fmt.Sprintf("node/%s is ephemeral. %s", t.Name, scalein.ReturnNote(id))
		}
		return deletion{note: note, err: err}
	case kind.Receiver:
		_, err := c.Alerts.DeleteReceiver(ctx, &musterv1.DeleteReceiverRequest{Name: t.Name})
		return deletion{err: err}
	case kind.Coordinator:
		_, err := c.Coordinators.DeleteCoordinator(ctx, &musterv1.DeleteCoordinatorRequest{Name: t.Name, Force: d.force})
		return deletion{err: err}
	}
	r, err := t.Kind.Call(ctx, c, kind.Delete, kind.Request{Namespace: t.Namespace, Name: t.Name})
	if err != nil {
		return deletion{err: err}
	}
	result := deletion{meta: r.Object.GetMeta()}
	if t.Kind.IsWorkload() && d.graceSet {
		result.pods, result.err = object.WorkloadPods(ctx, c, r.Object)
	}
	return result
}

// deletePodsOf deletes the pods of deleted workloads with the given grace period. The first error
// for a workload's pods becomes the error of its deletion.
func deletePodsOf(ctx context.Context, c *object.Client, grace *durationpb.Duration, deletions []deletion) {
	type ownedPod struct {
		meta  *musterv1.ObjectMeta
		owner *deletion
	}
	var pods []ownedPod
	for i := range deletions {
		for _, p := range deletions[i].pods {
			pods = append(pods, ownedPod{p.GetMeta(), &deletions[i]})
		}
	}
	object.InOrder(len(pods), object.MaxConcurrentWrites, func(i int) error {
		m := pods[i].meta
		_, err := c.Pods.DeletePod(ctx, &musterv1.DeletePodRequest{Namespace: m.GetNamespace(), Name: m.GetName(), Uid: m.GetUid(), Grace: grace})
		return err
	}, func(i int, err error) bool {
		if owner := pods[i].owner; owner.err == nil && status.Code(err) != codes.NotFound {
			owner.err = err
		}
		return true
	})
}
