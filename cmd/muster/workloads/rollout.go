package workloads

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/cmd/muster/describe"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// rolloutVerb returns a subcommand of "muster rollout" that calls run with the named workloads.
func rolloutVerb(o *command.Options, use, short string, run func(context.Context, *object.Client, []object.Ref) error) *cobra.Command {
	cmd := &cobra.Command{
		Use: use + " TYPE/NAME", Short: short,
		Example: "  muster rollout " + use + " deployment/site",
		RunE: func(cmd *cobra.Command, args []string) error {
			names, err := workloadNames("rollout "+use, args, (*kind.Kind).HasRollouts, "deployment/NAME, statefulset/NAME or daemonset/NAME")
			if err != nil {
				return err
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				return run(ctx, c, output.Map(names, func(n object.Name) object.Ref { return o.Ref(n.Kind, n.Name) }))
			})
		},
	}
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	return cmd
}

// RolloutCommand returns "muster rollout".
func RolloutCommand(o *command.Options) *cobra.Command {
	// verb returns a subcommand that handles the workloads in turn, and stops at the first error.
	verb := func(use, short string, run func(ctx context.Context, c *object.Client, t object.Ref) error) *cobra.Command {
		return rolloutVerb(o, use, short, func(ctx context.Context, c *object.Client, targets []object.Ref) error {
			for _, t := range targets {
				if err := run(ctx, c, t); err != nil {
					return err
				}
			}
			return nil
		})
	}
	// simple returns a subcommand that modifies one workload and prints a confirmation.
	simple := func(use, short, done string, change func(object.Ref, kind.Message) error) *cobra.Command {
		return verb(use, short, func(ctx context.Context, c *object.Client, t object.Ref) error {
			changed, err := object.EditIfChanged(ctx, c, t, func(m kind.Message) error { return change(t, m) })
			if err != nil {
				return err
			}
			if !changed {
				return fmt.Errorf("%s already had this change within the last second: wait before trying again", t)
			}
			fmt.Fprintf(o.Env.Stdout, "%s %s\n", t, done)
			return nil
		})
	}
	watch := true
	pinned := int64(0)
	shown := int64(0)
	to := int64(0)
	status := rolloutVerb(o, "status", "Wait for a rollout to finish; fail if it exceeds its deadline",
		func(ctx context.Context, c *object.Client, targets []object.Ref) error {
			return rolloutStatuses(ctx, o, c, targets, watch, pinned)
		})
	status.Flags().BoolVarP(&watch, "watch", "w", true, "wait until the rollout finishes; if false, print the current status")
	status.Flags().Int64Var(&pinned, "revision", 0, "fail if another revision is rolling out; 0 follows the latest revision")
	history := verb("history", "List the revisions of a workload's template", func(ctx context.Context, c *object.Client, t object.Ref) error {
		return rolloutHistory(ctx, o, c, t, shown)
	})
	history.Flags().Int64Var(&shown, "revision", 0, "show the template of this revision")
	undo := verb("undo", "Roll back to an earlier revision", func(ctx context.Context, c *object.Client, t object.Ref) error {
		return rolloutUndo(ctx, o, c, t, to)
	})
	undo.Flags().Int64Var(&to, "to-revision", 0, "revision to roll back to; 0 means the previous revision")
	return cli.Parent("rollout", "Manage the rollout of a Deployment, StatefulSet or DaemonSet",
		status, history, undo,
		simple("restart", "Replace all pods of a workload", "restarted", func(t object.Ref, m kind.Message) error {
			if isPaused(m) {
				return fmt.Errorf(`can't restart paused %s: run "muster rollout resume" first`, t)
			}
			template := kind.WorkloadOf(m).GetTemplate()
			if template.GetAnnotations() == nil {
				template.Annotations = map[string]string{}
			}
			template.Annotations[spec.AnnotationRestartedAt] = time.Now().Format(time.RFC3339)
			return nil
		}),
		simple("pause", "Pause the rollout of a Deployment's template changes", "paused", setPaused(true)),
		simple("resume", "Resume a paused rollout", "resumed", setPaused(false)),
	)
}

func isPaused(m kind.Message) bool {
	d, _ := m.(*musterv1.Deployment)
	return d.GetSpec().GetPaused()
}

func setPaused(paused bool) func(object.Ref, kind.Message) error {
	return func(t object.Ref, m kind.Message) error {
		d, ok := m.(*musterv1.Deployment)
		switch {
		case !ok:
			return fmt.Errorf("%s: only a Deployment can be paused", t)
		case isPaused(d) == paused && paused:
			return fmt.Errorf("%s is already paused", t)
		case isPaused(d) == paused:
			return fmt.Errorf("%s is not paused", t)
		}
		d.Spec.Paused = paused
		return nil
	}
}

// rolloutProgress returns kubectl's status message for a rollout, and whether the rollout has
// finished. The parameter pinned is the value of --revision. If it is positive and another revision
// is rolling out, rolloutProgress returns an error.
func rolloutProgress(m kind.Message, pinned int64) (text string, done bool, err error) {
	var revision int64
	switch w := m.(type) {
	case *musterv1.Deployment:
		revision = w.GetStatus().GetRevision()
		text, done, err = deploymentProgress(w)
	case *musterv1.StatefulSet:
		revision = w.GetStatus().GetRevision()
		text, done, err = statefulSetProgress(w)
	case *musterv1.DaemonSet:
		revision = w.GetStatus().GetRevision()
		text, done, err = daemonSetProgress(w)
	}
	if pinned > 0 && revision != pinned {
		return "", false, fmt.Errorf("desired revision (%d) is different from the running revision (%d)", pinned, revision)
	}
	if waiting := object.WorkloadState(m); waiting != "" && !done {
		text += "\n  " + waiting
	}
	return text, done, err
}

var errOnDelete = errors.New("rollout status is only available for RollingUpdate strategy type")

func daemonSetProgress(d *musterv1.DaemonSet) (text string, done bool, err error) {
	const waiting = "Waiting for daemon set %q rollout to finish: "
	name := d.GetMeta().GetName()
	s := d.GetStatus()
	switch want := s.GetDesiredNumberScheduled(); {
	case d.GetSpec().GetUpdateStrategy().GetType() == musterv1.DaemonSetUpdateStrategy_TYPE_ON_DELETE:
		return "", false, errOnDelete
	case d.GetMeta().GetGeneration() > s.GetObservedGeneration():
		return "Waiting for daemon set spec update to be observed...", false, nil
	case s.GetUpdatedNumberScheduled() < want:
		return fmt.Sprintf(waiting+"%d out of %d new pods have been updated...", name, s.GetUpdatedNumberScheduled(), want), false, nil
	case s.GetNumberAvailable() < want:
		return fmt.Sprintf(waiting+"%d of %d updated pods are available...", name, s.GetNumberAvailable(), want), false, nil
	}
	return fmt.Sprintf("daemon set %q successfully rolled out", name), true, nil
}

func statefulSetProgress(set *musterv1.StatefulSet) (text string, done bool, err error) {
	s := set.GetStatus()
	strategy := set.GetSpec().GetUpdateStrategy()
	want, _ := kind.WorkloadOf(set).Replicas()
	switch update := max(0, want-strategy.GetPartition()); {
	case strategy.GetType() == musterv1.StatefulSetUpdateStrategy_TYPE_ON_DELETE:
		return "", false, errOnDelete
	case set.GetMeta().GetGeneration() > s.GetObservedGeneration():
		return "Waiting for statefulset spec update to be observed...", false, nil
	case s.GetAvailableReplicas() < want:
		return fmt.Sprintf("Waiting for %d pods to be ready...", want-s.GetAvailableReplicas()), false, nil
	case s.GetReplicas() > want:
		return fmt.Sprintf("Waiting for %d pods to be deleted...", s.GetReplicas()-want), false, nil
	case s.GetUpdatedReplicas() < update:
		return fmt.Sprintf("Waiting for rollout to finish: %d out of %d new pods have been updated...", s.GetUpdatedReplicas(), update),
			false, nil
	case strategy.GetPartition() > 0:
		return fmt.Sprintf("partitioned roll out complete: %d new pods have been updated...", s.GetUpdatedReplicas()), true, nil
	}
	return fmt.Sprintf("statefulset rolling update complete %d pods at revision %s...", want, s.GetCurrentRevision()), true, nil
}

// deadlineExceeded reports whether a Deployment's rollout has made no progress for
// progressDeadlineSeconds.
func deadlineExceeded(d *musterv1.Deployment) bool {
	exceeded := func(c *musterv1.Condition) bool { return c.GetReason() == spec.ReasonProgressDeadlineExceeded }
	return slices.ContainsFunc(d.GetStatus().GetConditions(), exceeded)
}

func deploymentProgress(d *musterv1.Deployment) (text string, done bool, err error) {
	name := d.GetMeta().GetName()
	s := d.GetStatus()
	want := display.Replicas(d)
	if d.GetMeta().GetGeneration() > s.GetObservedGeneration() {
		return "Waiting for deployment spec update to be observed...", false, nil
	}
	if deadlineExceeded(d) {
		return "", false, fmt.Errorf(`deployment %q exceeded its progress deadline: see "muster describe deployment %s" and its pods`,
			name, name)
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

// rolloutStatuses calls rolloutStatus for each workload in turn, and stops at the first error.
func rolloutStatuses(ctx context.Context, o *command.Options, c *object.Client, targets []object.Ref, watch bool, pinned int64) error {
	watches := object.NewWatches(ctx, c)
	defer watches.Close()
	for _, t := range targets {
		watches.Include(t, nil)
	}
	for _, t := range targets {
		if err := rolloutStatus(o, watches, t, watch, pinned); err != nil {
			return err
		}
	}
	return nil
}

// rolloutStatus prints the status of a rollout. If watch is true, it prints each change until the
// rollout finishes.
func rolloutStatus(o *command.Options, watches *object.Watches, t object.Ref, watch bool, pinned int64) error {
	printed := ""
	err := watches.Until(t, func(m kind.Message) (bool, error) {
		switch {
		case m == nil && printed == "":
			return false, &object.NotFoundError{Kind: t.Kind, Namespace: t.Namespace, Name: t.Name}
		case m == nil:
			return false, fmt.Errorf("%s was deleted during the rollout", t)
		}
		text, done, err := rolloutProgress(m, pinned)
		if err != nil {
			return false, err
		}
		if text != printed {
			printed = text
			fmt.Fprintln(o.Env.Stdout, text)
		}
		return done || !watch, nil
	})
	if errors.Is(err, context.DeadlineExceeded) && o.Timeout > 0 {
		return fmt.Errorf(`timed out after %v waiting for %s %q; its rollout continues: see "muster why %s"`,
			o.Timeout, t.Kind.Singular(), t.Name, t)
	}
	return err
}

func revisionsOf(ctx context.Context, c *object.Client, t object.Ref) ([]*musterv1.ControllerRevision, error) {
	all, err := object.Revisions(ctx, c, t)
	if err != nil {
		return nil, t.WrapNotFound(err)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("no rollout history found for %s %q", t.Kind.Singular(), t.Name)
	}
	return all, nil
}

func findRevision(all []*musterv1.ControllerRevision, number int64) (*musterv1.ControllerRevision, error) {
	i := slices.IndexFunc(all, func(r *musterv1.ControllerRevision) bool { return r.GetRevision() == number })
	if i < 0 {
		return nil, fmt.Errorf(`unable to find specified revision %d in history: "muster rollout history" lists them`, number)
	}
	return all[i], nil
}

func rolloutHistory(ctx context.Context, o *command.Options, c *object.Client, t object.Ref, number int64) error {
	all, err := revisionsOf(ctx, c, t)
	if err != nil {
		return err
	}
	if number != 0 {
		r, err := findRevision(all, number)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(o.Env.Stdout, "%s with revision #%d\n%s", t, number, describe.Template(r.GetTemplate()))
		return err
	}
	fmt.Fprintln(o.Env.Stdout, t)
	var rows [][]string
	for _, r := range all {
		rows = append(rows, []string{fmt.Sprint(r.GetRevision()), display.OrNone(excerpt.OneLine(r.GetChangeCause()))})
	}
	return output.Table(o.Env.Stdout, []string{"REVISION", "CHANGE-CAUSE"}, rows)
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

func rolloutUndo(ctx context.Context, o *command.Options, c *object.Client, t object.Ref, number int64) error {
	all, err := revisionsOf(ctx, c, t)
	if err != nil {
		return err
	}
	if number == 0 {
		if len(all) < 2 {
			return fmt.Errorf("no rollout history found for %s %q", t.Kind.Singular(), t.Name)
		}
		number = all[len(all)-2].GetRevision()
	}
	to, err := findRevision(all, number)
	if err != nil {
		return err
	}
	same := false
	_, err = object.EditIfChanged(ctx, c, t, func(m kind.Message) error {
		if isPaused(m) {
			return fmt.Errorf(`cannot rollback paused %s: run "muster rollout resume" first`, t)
		}
		template := kind.WorkloadOf(m).GetTemplate()
		same = proto.Equal(template, to.GetTemplate())
		if same {
			return nil
		}
		proto.Reset(template)
		proto.Merge(template, to.GetTemplate())
		setAnnotation(m.GetMeta(), spec.AnnotationChangeCause, to.GetChangeCause())
		return nil
	})
	switch {
	case err != nil:
		return err
	case same:
		fmt.Fprintf(o.Env.Stdout, "%s skipped rollback (current template already matches revision %d)\n", t, number)
	default:
		fmt.Fprintf(o.Env.Stdout, "%s rolled back\n", t)
	}
	return nil
}
