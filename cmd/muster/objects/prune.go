package objects

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apply"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
)

// planPruning decides what --prune deletes, and prints the objects that it only names. writeFailed
// is true if the write or the dry run of an object has failed. planPruning fails if the input may
// be incomplete, because an object that seems removed may then still be wanted.
func planPruning(ctx context.Context, o *command.Options, c *object.Client, in input, writeFailed bool) (apply.Plan, error) {
	refuse := func(why string) (apply.Plan, error) {
		return apply.Plan{}, errors.New("--prune deletes nothing, because " + why)
	}
	switch {
	case in.Invalid:
		return refuse("a manifest is invalid or empty")
	case in.Gap != "":
		return refuse(in.Gap)
	case writeFailed:
		return refuse("an object can't be written")
	}
	live, err := listLive(ctx, o, c)
	if err != nil {
		return refuse("a list has failed: " + apicall.Explain(err))
	}
	facts := apply.Facts{
		Selector: in.selector, Selected: valuesOf(in.Objects), Unselected: valuesOf(in.unselected), Namespaces: in.namespaces(), Live: live,
	}
	facts.Rollbacks, err = listRollbacks(ctx, c, facts.MayRollBack())
	if err != nil {
		return refuse("a list of revisions has failed: " + apicall.Explain(err))
	}
	plan, err := apply.Prune(facts)
	if err != nil {
		return refuse("of an error: " + err.Error())
	}
	for _, kept := range plan.Keep {
		fmt.Fprintf(o.Env.Stderr, "%s: warning: not pruned, because %s\n", kept.Ref(), whyKept(kept))
	}
	return plan, nil
}

// whyKept returns why an object stays. Deleting an object would break its users, so only the other
// reasons come with that command.
func whyKept(kept apply.Kept) string {
	switch len(kept.Users) {
	case 0:
		return fmt.Sprintf(`%s: to delete it, run "muster delete %s -n %s"`, kept.Why, kept.Ref(), kept.Value.GetMeta().GetNamespace())
	case 1:
		return kept.Users[0] + " uses it"
	}
	return firstFew(kept.Users) + " use it"
}

// namespaces returns the sorted namespaces of all objects.
func (in input) namespaces() (names []string) {
	for _, x := range slices.Concat(in.Objects, in.unselected) {
		if x.Kind.Namespaced {
			names = append(names, x.Namespace)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func valuesOf(manifests []object.Manifest) (objects []apply.Object) {
	for _, x := range manifests {
		objects = append(objects, apply.Object{Kind: x.Kind, Value: x.Value})
	}
	return objects
}

// listLive returns the cluster's objects, of all kinds that apply writes. For a role below editor,
// it leaves out the Secrets, and prints a warning.
//
// The coordinator can't filter these lists by the selector, because someone may have changed a
// label after it was applied.
func listLive(ctx context.Context, o *command.Options, c *object.Client) (live []apply.Object, err error) {
	for _, k := range kind.All() {
		if k.Form == nil {
			continue
		}
		if k == kind.Secret && c.IsBelowEditor() {
			fmt.Fprintln(o.Env.Stderr, "warning: listing Secrets needs the role editor, so --prune skips them")
			continue
		}
		values, _, err := object.ListAll[kind.Message](ctx, c, k, kind.Request{})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", k.Plural(), err)
		}
		for _, value := range values {
			live = append(live, apply.Object{Kind: k, Value: value})
		}
	}
	return live, nil
}

// listRollbacks returns apply.Facts.Rollbacks. A workload that was just deleted has none.
func listRollbacks(ctx context.Context, c *object.Client, workloads []apply.Object) (all []apply.Object, failure error) {
	revisions := make([][]*musterv1.ControllerRevision, len(workloads))
	object.InOrder(len(workloads), object.MaxConcurrentWrites, func(i int) (err error) {
		meta := workloads[i].Value.GetMeta()
		revisions[i], err = object.Revisions(ctx, c, object.Ref{Kind: workloads[i].Kind, Namespace: meta.GetNamespace(), Name: meta.GetName()})
		return err
	}, func(i int, err error) bool {
		if err != nil && status.Code(err) != codes.NotFound {
			failure = err
			return false
		}
		for _, revision := range revisions[i] {
			all = append(all, workloads[i].RolledBack(revision))
		}
		return true
	})
	return all, failure
}

// prune deletes the objects of the plan, and prints the results. It does not wait until pods have
// stopped.
func prune(ctx context.Context, o *command.Options, c *object.Client, in input, plan apply.Plan, dryRun cli.DryRun) error {
	namesNamespace := len(in.namespaces()) > 1
	for _, objects := range plan.Delete {
		failed := false
		complete := command.WriteAll(ctx, o.Env.Stderr, len(objects), func(i int) error {
			if dryRun != cli.NoDryRun {
				return nil
			}
			return deleteUnchanged(ctx, c, objects[i])
		}, func(i int, err error) {
			title := titleOf(objects[i], namesNamespace)
			if err != nil {
				fmt.Fprintf(o.Env.Stderr, "%s: not pruned: %s\n", title, apicall.Explain(err))
				failed = true
				return
			}
			warnOfLostHistory(o, title, objects[i])
			fmt.Fprintf(o.Env.Stdout, "%s pruned%s\n", title, dryRun.Suffix())
		})
		if !complete {
			return cli.ErrReported
		}
		// An object that was not deleted may still need those of the later steps.
		if failed {
			return errors.New("--prune has stopped, because a deletion has failed")
		}
	}
	return nil
}

// deleteUnchanged deletes an object, unless someone has changed or replaced it since it was listed.
// It succeeds if the object is gone.
func deleteUnchanged(ctx context.Context, c *object.Client, x apply.Object) error {
	meta := x.Value.GetMeta()
	req := kind.Request{Namespace: meta.GetNamespace(), Name: meta.GetName(), UID: meta.GetUid(), Revision: meta.GetRevision()}
	if _, err := x.Kind.Call(ctx, c, kind.Delete, req); status.Code(err) != codes.NotFound {
		return err
	}
	return nil
}

// titleOf returns TYPE/NAME, optionally followed by the namespace.
func titleOf(x apply.Object, namesNamespace bool) string {
	if namesNamespace && x.Kind.Namespaced {
		return x.Ref() + " in namespace " + x.Value.GetMeta().GetNamespace()
	}
	return x.Ref()
}

// warnOfLostHistory prints which history is deleted together with an object, if it has any.
func warnOfLostHistory(o *command.Options, title string, x apply.Object) {
	var lost string
	switch {
	case x.Kind == kind.Check:
		lost = "the history (uptime, outages and latency) of " + firstFew(x.Value.(*musterv1.Check).GetSpec().GetTargets())
	case x.Kind.HasRollouts():
		lost = "its rollout history, and the logs of its pods"
	case x.Kind.IsWorkload():
		lost = "the history of its runs, and the logs of its pods"
	case x.Kind == kind.Notice:
		lost = "its message, which the pages then no longer show"
	default:
		return
	}
	fmt.Fprintf(o.Env.Stderr, "%s: warning: pruning deletes %s\n", title, excerpt.OneLine(lost))
}
