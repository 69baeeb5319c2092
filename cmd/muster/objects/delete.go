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

	api "github.com/musterhq/muster/client"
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

// maxConcurrentDeletes limits the delete requests in flight.
const maxConcurrentDeletes = 16

// deleteAll requests all deletions first and then waits for them, so that their grace periods
// overlap.
func deleteAll(ctx context.Context, o *command.Options, c *object.Client, d deleteFlags, targets []object.Ref) error {
	failed := false
	type deletion struct {
		object.Ref
		uid string
		err error
	}
	var waiting []deletion
	object.InOrder(len(targets), maxConcurrentDeletes, func(i int) deletion {
		uid, err := deleteOne(ctx, o, c, d, targets[i])
		return deletion{targets[i], uid, err}
	}, func(_ int, r deletion) bool {
		if r.err == nil {
			waiting = append(waiting, r)
		} else if !d.ignoreMissing || status.Code(r.err) != codes.NotFound {
			fmt.Fprintln(o.Env.Stderr, explainFailedDeletion(ctx, c, r.Ref, r.err))
			failed = true
		}
		return true
	})
	for _, w := range waiting {
		// A coordinator or a receiver is already removed when the call returns.
		if d.wait && w.Kind != kind.Coordinator && w.Kind != kind.Receiver {
			if err := waitForDeletion(ctx, c, w.Ref, w.uid); err != nil {
				if errors.Is(err, context.DeadlineExceeded) {
					err = fmt.Errorf("%s/%s is still being deleted after --timeout %v: \"muster describe %s %s\" shows what it waits for",
						w.Kind.Singular(), w.Name, o.Timeout, w.Kind.Singular(), w.Name)
				}
				return err
			}
		}
		fmt.Fprintf(o.Env.Stdout, "%s/%s deleted\n", w.Kind.Singular(), w.Name)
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

func deleteOne(ctx context.Context, o *command.Options, c *object.Client, d deleteFlags, t object.Ref) (uid string, err error) {
	var grace *durationpb.Duration
	if d.graceSet {
		grace = durationpb.New(time.Duration(d.grace) * time.Second)
	}
	switch t.Kind {
	case kind.Pod:
		if d.secondCopy {
			fmt.Fprintf(o.Env.Stderr,
				"--allow-second-copy: if the old instance of %s/%s still runs, it and its replacement may write to the same data\n",
				t.Namespace, t.Name)
		}
		r, err := c.Pods.DeletePod(ctx,
			&musterv1.DeletePodRequest{Namespace: t.Namespace, Name: t.Name, Grace: grace, AllowSecondCopy: d.secondCopy})
		return r.GetPod().GetMeta().GetUid(), err
	case kind.Node:
		r, err := c.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: t.Name, Force: d.force})
		if id := r.GetTokenId(); id != "" {
			fmt.Fprintf(o.Env.Stderr, "node/%s is ephemeral. %s\n", t.Name, scalein.ReturnNote(id))
		}
		return "", err
	case kind.Receiver:
		_, err := c.Alerts.DeleteReceiver(ctx, &musterv1.DeleteReceiverRequest{Name: t.Name})
		return "", err
	case kind.Coordinator:
		_, err := c.Coordinators.DeleteCoordinator(ctx, &musterv1.DeleteCoordinatorRequest{Name: t.Name, Force: d.force})
		return "", err
	}
	r, err := t.Kind.Call(ctx, c, kind.Delete, kind.Request{Namespace: t.Namespace, Name: t.Name})
	if err != nil {
		return "", err
	}
	uid = r.Object.GetMeta().GetUid()
	if !t.Kind.IsWorkload() || grace == nil {
		return uid, nil
	}
	pods, err := object.WorkloadPods(ctx, c, r.Object)
	if err != nil {
		return uid, err
	}
	for _, p := range pods {
		_, err := c.Pods.DeletePod(ctx,
			&musterv1.DeletePodRequest{Namespace: t.Namespace, Name: p.GetMeta().GetName(), Uid: p.GetMeta().GetUid(), Grace: grace})
		if err != nil && status.Code(err) != codes.NotFound {
			return uid, err
		}
	}
	return uid, nil
}

// waitForDeletion blocks until the object no longer exists. If uid is set, it also returns when an
// object with another UID has taken the name.
func waitForDeletion(ctx context.Context, c *object.Client, t object.Ref, uid string) error {
	q := object.Query{Request: kind.Request{Namespace: t.Namespace, Name: t.Name}}
	if !t.Kind.Namespaced {
		q.Namespace = ""
	}
	exists := false
	return object.Follow(ctx, c, t.Kind, q, func(ch object.Change) (bool, error) {
		if ch.Type == api.Synced {
			return !exists, nil
		}
		if uid != "" && ch.Item.UID != uid {
			return true, nil // the object has already been recreated
		}
		exists = ch.Type != api.Deleted
		return !exists, nil
	})
}
