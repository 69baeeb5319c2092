package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/spec"
)

func rolloutCommand(o *options) *cobra.Command {
	verb := func(use, short string, run func(ctx context.Context, c *client, name string) error) *cobra.Command {
		cmd := &cobra.Command{
			Use: use + " deployment/NAME", Short: short,
			Example: "  muster rollout " + use + " deployment/site",
			RunE: func(cmd *cobra.Command, args []string) error {
				names, err := deploymentNames("rollout "+use, args)
				if err != nil {
					return err
				}
				for _, name := range names {
					if err := o.withClient(cmd.Context(), func(ctx context.Context, c *client) error { return run(ctx, c, name) }); err != nil {
						return err
					}
				}
				return nil
			},
		}
		o.objectFlags(cmd, completeObjects(o))
		return cmd
	}
	// simple returns a subcommand that modifies one Deployment and prints a confirmation.
	simple := func(use, short, done string, change func(*musterv1.Deployment) error) *cobra.Command {
		return verb(use, short, func(ctx context.Context, c *client, name string) error {
			changed, err := editIfChanged(ctx, c, objectRef{deploymentKind, o.namespace, name}, change)
			if err != nil {
				return err
			}
			if !changed {
				return fmt.Errorf("deployment/%s already had this change within the last second: wait before trying again", name)
			}
			fmt.Fprintf(o.env.Stdout, "deployment/%s %s\n", name, done)
			return nil
		})
	}
	watch, pinned, shown, to := true, int64(0), int64(0), int64(0)
	status := verb("status", "Wait for a rollout to finish; fail if it exceeds its deadline",
		func(ctx context.Context, c *client, name string) error {
			return rolloutStatus(ctx, o, c, name, watch, pinned)
		})
	status.Flags().BoolVarP(&watch, "watch", "w", true, "wait until the rollout finishes; if false, print the current status")
	status.Flags().Int64Var(&pinned, "revision", 0, "fail if another revision is rolling out; 0 follows the latest revision")
	history := verb("history", "List the revisions of a Deployment's template", func(ctx context.Context, c *client, name string) error {
		return rolloutHistory(ctx, o, c, name, shown)
	})
	history.Flags().Int64Var(&shown, "revision", 0, "show the template of this revision")
	undo := verb("undo", "Roll back to an earlier revision", func(ctx context.Context, c *client, name string) error {
		return rolloutUndo(ctx, o, c, name, to)
	})
	undo.Flags().Int64Var(&to, "to-revision", 0, "revision to roll back to; 0 means the previous revision")
	return cli.Parent("rollout", "Manage the rollout of a Deployment",
		status, history, undo,
		simple("restart", "Replace all pods of a Deployment", "restarted", func(d *musterv1.Deployment) error {
			if d.GetSpec().GetPaused() {
				return fmt.Errorf(`can't restart paused deployment/%s: run "muster rollout resume" first`, d.GetMeta().GetName())
			}
			t := d.GetSpec().GetTemplate()
			if t.GetAnnotations() == nil {
				t.Annotations = map[string]string{}
			}
			t.Annotations[spec.AnnotationRestartedAt] = time.Now().Format(time.RFC3339)
			return nil
		}),
		simple("pause", "Pause the rollout of template changes", "paused", setPaused(true)),
		simple("resume", "Resume a paused rollout", "resumed", setPaused(false)),
	)
}

func setPaused(paused bool) func(*musterv1.Deployment) error {
	return func(d *musterv1.Deployment) error {
		name := d.GetMeta().GetName()
		switch {
		case d.GetSpec().GetPaused() == paused && paused:
			return fmt.Errorf("deployment/%s is already paused", name)
		case d.GetSpec().GetPaused() == paused:
			return fmt.Errorf("deployment/%s is not paused", name)
		}
		d.Spec.Paused = paused
		return nil
	}
}

// rolloutProgress returns kubectl's status message for a rollout, and whether the rollout has finished.
func rolloutProgress(d *musterv1.Deployment) (text string, done bool, err error) {
	name, s, want := d.GetMeta().GetName(), d.GetStatus(), display.Replicas(d)
	if d.GetMeta().GetGeneration() > s.GetObservedGeneration() {
		return "Waiting for deployment spec update to be observed...", false, nil
	}
	for _, c := range s.GetConditions() {
		if c.GetType() == "Progressing" && c.GetReason() == "ProgressDeadlineExceeded" {
			return "", false, fmt.Errorf(`deployment %q exceeded its progress deadline: see "muster describe deployment %s" and its pods`,
				name, name)
		}
	}
	const waiting = "Waiting for deployment %q rollout to finish: "
	switch {
	case s.GetUpdatedReplicas() < want:
		return fmt.Sprintf(waiting+"%d out of %d new replicas have been updated...", name, s.GetUpdatedReplicas(), want), false, nil
	case s.GetReplicas() > s.GetUpdatedReplicas():
		return fmt.Sprintf(waiting+"%d old replicas are pending termination...", name, s.GetReplicas()-s.GetUpdatedReplicas()), false, nil
	case s.GetAvailableReplicas() < s.GetUpdatedReplicas():
		return fmt.Sprintf(waiting+"%d of %d updated replicas are available...", name, s.GetAvailableReplicas(), s.GetUpdatedReplicas()),
			false, nil
	}
	return fmt.Sprintf("deployment %q successfully rolled out", name), true, nil
}

// rolloutStatus prints the status of a rollout. If watch is true, it prints each change until the rollout finishes.
func rolloutStatus(ctx context.Context, o *options, c *client, name string, watch bool, pinned int64) error {
	var latest *musterv1.Deployment
	printed := ""
	q := query{Request: kind.Request{Namespace: o.namespace, Name: name}}
	err := follow(ctx, c, deploymentKind, q, func(ch change) (bool, error) {
		switch ch.what {
		case api.Deleted:
			return false, fmt.Errorf("deployment/%s was deleted during the rollout", name)
		case api.Synced:
			if latest == nil {
				return false, deploymentKind.notFound(o.namespace, name)
			}
			return false, nil
		}
		latest = ch.item.object.(*musterv1.Deployment)
		if is := latest.GetStatus().GetRevision(); pinned > 0 && is != pinned {
			return false, fmt.Errorf("desired revision (%d) is different from the running revision (%d)", pinned, is)
		}
		text, done, err := rolloutProgress(latest)
		if err != nil {
			return false, err
		}
		if text != printed {
			printed = text
			fmt.Fprintln(o.env.Stdout, text)
		}
		return done || !watch, nil
	})
	if errors.Is(err, context.DeadlineExceeded) && o.timeout > 0 {
		return fmt.Errorf("timed out after %v waiting for deployment %q; its rollout continues", o.timeout, name)
	}
	return err
}

func revisionsOf(ctx context.Context, o *options, c *client, name string) ([]*musterv1.DeploymentRevision, error) {
	req := &musterv1.ListDeploymentRevisionsRequest{Namespace: o.namespace, Name: name}
	all, _, err := listPages[*musterv1.DeploymentRevision](ctx, c, req)
	if err != nil {
		return nil, objectRef{deploymentKind, o.namespace, name}.wrapNotFound(err)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("no rollout history found for deployment %q", name)
	}
	return all, nil
}

func findRevision(all []*musterv1.DeploymentRevision, number int64) (*musterv1.DeploymentRevision, error) {
	i := slices.IndexFunc(all, func(r *musterv1.DeploymentRevision) bool { return r.GetRevision() == number })
	if i < 0 {
		return nil, fmt.Errorf(`unable to find specified revision %d in history: "muster rollout history" lists them`, number)
	}
	return all[i], nil
}

func rolloutHistory(ctx context.Context, o *options, c *client, name string, number int64) error {
	all, err := revisionsOf(ctx, o, c, name)
	if err != nil {
		return err
	}
	if number != 0 {
		r, err := findRevision(all, number)
		if err != nil {
			return err
		}
		var d description
		fmt.Fprintf(&d.b, "deployment/%s with revision #%d\n", name, number)
		d.template(r.GetTemplate())
		_, err = io.WriteString(o.env.Stdout, d.b.String())
		return err
	}
	fmt.Fprintf(o.env.Stdout, "deployment/%s\n", name)
	var rows [][]string
	for _, r := range all {
		rows = append(rows, []string{fmt.Sprint(r.GetRevision()), display.OrNone(display.OneLine(r.GetChangeCause()))})
	}
	return table(o.env.Stdout, []string{"REVISION", "CHANGE-CAUSE"}, rows)
}

// setAnnotation sets an annotation, or removes it if value is empty.
func setAnnotation(m *musterv1.ObjectMeta, key, value string) {
	if value == "" {
		delete(m.GetAnnotations(), key)
		return
	}
	if m.GetAnnotations() == nil {
		m.Annotations = map[string]string{}
	}
	m.Annotations[key] = value
}

func rolloutUndo(ctx context.Context, o *options, c *client, name string, number int64) error {
	all, err := revisionsOf(ctx, o, c, name)
	if err != nil {
		return err
	}
	if number == 0 {
		if len(all) < 2 {
			return fmt.Errorf("no rollout history found for deployment %q", name)
		}
		number = all[len(all)-2].GetRevision()
	}
	to, err := findRevision(all, number)
	if err != nil {
		return err
	}
	same := false
	_, err = editIfChanged(ctx, c, objectRef{deploymentKind, o.namespace, name}, func(d *musterv1.Deployment) error {
		if d.GetSpec().GetPaused() {
			return fmt.Errorf(`cannot rollback paused deployment/%s: run "muster rollout resume" first`, name)
		}
		same = proto.Equal(d.GetSpec().GetTemplate(), to.GetTemplate())
		if same {
			return nil
		}
		d.Spec.Template = to.GetTemplate()
		setAnnotation(d.GetMeta(), spec.AnnotationChangeCause, to.GetChangeCause())
		return nil
	})
	switch {
	case err != nil:
		return err
	case same:
		fmt.Fprintf(o.env.Stdout, "deployment/%s skipped rollback (current template already matches revision %d)\n", name, number)
	default:
		fmt.Fprintf(o.env.Stdout, "deployment/%s rolled back\n", name)
	}
	return nil
}
