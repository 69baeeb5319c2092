package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
)

type deleteFlags struct {
	files                                []string
	all, wait, ignoreMissing, now, force bool
	secondCopy                           bool
	grace                                int64
	graceSet                             bool
}

func deleteCommand(o *options) *cobra.Command {
	var d deleteFlags
	cmd := &cobra.Command{
		Use:   "delete TYPE NAME… | TYPE/NAME… | TYPE -l SELECTOR | TYPE --all | -f FILE",
		Short: "Delete objects and wait until they are gone",
		Long: `Delete objects and wait until they are gone. Deleting a workload also deletes its pods, but not their volume claims.
Deleting a claim deletes its data, once no pod uses the claim.

--grace-period 0 kills containers immediately, even if their deletion is already in progress.
A pod on an unreachable node is removed only when it is guaranteed to have stopped.`,
		Example: `  muster delete pod web
  muster delete -f web.yaml
  muster delete pods -l app=web --grace-period 0
  muster delete coordinator m3`,
		RunE: func(cmd *cobra.Command, args []string) error {
			d.graceSet = cmd.Flags().Changed("grace-period")
			return runDelete(cmd.Context(), o, d, args)
		},
	}
	f := cmd.Flags()
	filenameFlag(cmd, &d.files)
	f.BoolVar(&d.all, "all", false, "delete all objects of the type in the namespace")
	f.BoolVar(&d.wait, "wait", true, "wait until the objects are gone; if false, return once the deletion is recorded")
	f.Int64Var(&d.grace, "grace-period", 0, "seconds between SIGTERM and SIGKILL (default: the pod's grace period)")
	f.BoolVar(&d.now, "now", false, "same as --grace-period=1")
	f.BoolVar(&d.ignoreMissing, "ignore-not-found", false, "succeed if the object does not exist")
	f.BoolVar(&d.force, "force", false,
		"revoke a node's certificate and close its session even if it has pods; delete a running coordinator even if two remain")
	f.BoolVar(&d.secondCopy, "allow-second-copy", false, "delete a pod on a lost node immediately, although it may still be running")
	o.objectFlags(cmd, completeObjects(o))
	o.selectorFlag(cmd)
	return cmd
}

func runDelete(ctx context.Context, o *options, d deleteFlags, args []string) error {
	switch {
	case d.graceSet && d.now:
		return cli.Usagef("--grace-period and --now cannot be used together")
	case d.graceSet && d.grace < 0:
		return cli.Usagef("--grace-period %d: must be at least 0", d.grace)
	case len(d.files) > 0 && (len(args) > 0 || o.selector != "" || d.all):
		return cli.Usagef("-f cannot be used together with names, -l or --all")
	}
	if d.now {
		d.grace, d.graceSet = 1, true
	}
	var named []objectName
	if len(d.files) == 0 {
		var err error
		if named, err = parseObjects(args); err != nil {
			return err
		}
		for _, n := range named {
			switch {
			case n.kind.FullMethod(kind.Delete) == "":
				return cli.Usagef("%s cannot be deleted", n.kind.Plural())
			case n.kind == kind.Coordinator && (n.name == "" || len(named) > 1):
				return cli.Usagef("delete one coordinator at a time, by its name")
			case d.secondCopy && (n.kind != kind.Pod || n.name == ""):
				return cli.Usagef("--allow-second-copy requires pod names")
			}
		}
	} else if d.secondCopy {
		return cli.Usagef("--allow-second-copy requires pod names")
	}
	if err := o.checkSelection("delete", named, d.all); err != nil {
		return err
	}
	if d.force && !slices.ContainsFunc(named, func(n objectName) bool { return n.kind == kind.Node || n.kind == kind.Coordinator }) {
		fmt.Fprintln(o.env.Stderr, "--force changes nothing: use --grace-period=0 to kill immediately, or --allow-second-copy to skip fencing")
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		targets, bad, err := o.targets(ctx, c, named, d.files, d.ignoreMissing)
		if err != nil {
			return err
		}
		return cmp.Or(deleteAll(ctx, o, c, d, targets), cli.ReportedIf(bad))
	})
}

// maxConcurrentDeletes limits the delete requests in flight.
const maxConcurrentDeletes = 16

// deleteAll requests all deletions first and then waits for them, so that their grace periods overlap.
func deleteAll(ctx context.Context, o *options, c *client, d deleteFlags, targets []objectRef) error {
	failed := false
	type deletion struct {
		objectRef
		uid string
		err error
	}
	var waiting []deletion
	inOrder(len(targets), maxConcurrentDeletes, func(i int) deletion {
		uid, err := deleteOne(ctx, o, c, d, targets[i])
		return deletion{targets[i], uid, err}
	}, func(_ int, r deletion) bool {
		if r.err == nil {
			waiting = append(waiting, r)
		} else if !d.ignoreMissing || status.Code(r.err) != codes.NotFound {
			fmt.Fprintln(o.env.Stderr, cli.Explain(r.wrapNotFound(r.err)))
			failed = true
		}
		return true
	})
	for _, w := range waiting {
		if d.wait && w.kind != kind.Coordinator { // a coordinator is removed when the call returns
			if err := waitForDeletion(ctx, c, w.objectRef, w.uid); err != nil {
				if errors.Is(err, context.DeadlineExceeded) {
					err = fmt.Errorf("%s/%s is still being deleted after --timeout %v: \"muster describe %s %s\" shows what it waits for",
						w.kind.Singular(), w.name, o.timeout, w.kind.Singular(), w.name)
				}
				return err
			}
		}
		fmt.Fprintf(o.env.Stdout, "%s/%s deleted\n", w.kind.Singular(), w.name)
	}
	return cli.ReportedIf(failed)
}

func deleteOne(ctx context.Context, o *options, c *client, d deleteFlags, t objectRef) (uid string, err error) {
	var grace *durationpb.Duration
	if d.graceSet {
		grace = durationpb.New(time.Duration(d.grace) * time.Second)
	}
	switch t.kind {
	case kind.Pod:
		if d.secondCopy {
			fmt.Fprintf(o.env.Stderr,
				"--allow-second-copy: if the old instance of %s/%s still runs, it and its replacement may write to the same data\n",
				t.namespace, t.name)
		}
		r, err := c.Pods.DeletePod(ctx,
			&musterv1.DeletePodRequest{Namespace: t.namespace, Name: t.name, Grace: grace, AllowSecondCopy: d.secondCopy})
		return r.GetPod().GetMeta().GetUid(), err
	case kind.Node:
		_, err := c.Nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: t.name, Force: d.force})
		return "", err
	case kind.Coordinator:
		_, err := c.Coordinators.DeleteCoordinator(ctx, &musterv1.DeleteCoordinatorRequest{Name: t.name, Force: d.force})
		return "", err
	}
	r, err := t.kind.Call(ctx, c, kind.Delete, kind.Request{Namespace: t.namespace, Name: t.name})
	if err != nil {
		return "", err
	}
	uid = r.Object.GetMeta().GetUid()
	if !t.kind.IsWorkload() || grace == nil {
		return uid, nil
	}
	pods, err := workloadPods(ctx, c, r.Object)
	if err != nil {
		return uid, err
	}
	for _, p := range pods {
		_, err := c.Pods.DeletePod(ctx,
			&musterv1.DeletePodRequest{Namespace: t.namespace, Name: p.GetMeta().GetName(), Uid: p.GetMeta().GetUid(), Grace: grace})
		if err != nil && status.Code(err) != codes.NotFound {
			return uid, err
		}
	}
	return uid, nil
}

// waitForDeletion blocks until the object no longer exists. If uid is set, it also returns when an object with another UID has
// taken the name.
func waitForDeletion(ctx context.Context, c *client, t objectRef, uid string) error {
	q := query{Request: kind.Request{Namespace: t.namespace, Name: t.name}}
	if !t.kind.Namespaced {
		q.Namespace = ""
	}
	exists := false
	return follow(ctx, c, t.kind, q, func(ch change) (bool, error) {
		if ch.what == api.Synced {
			return !exists, nil
		}
		if uid != "" && ch.item.uid != uid {
			return true, nil // the object has already been recreated
		}
		exists = ch.what != api.Deleted
		return !exists, nil
	})
}
