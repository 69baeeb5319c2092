package checks

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/alerts"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// PauseCommand returns "muster pause".
func PauseCommand(o *command.Options) *cobra.Command {
	var p pause
	cmd := &cobra.Command{
		Use: "pause check/NAME… | -l SELECTOR | --all  --for DURATION", Short: "Pause the alerts of checks",
		Long: `Pause checks, for example during maintenance. Probing continues, but sends no alerts and does not count for uptime.
In a real outage, use "muster ack" or "muster silence". They stop only the messages.`,
		Example: `  muster pause check/shop --for 2h
  muster pause -l group=apps --for 10m --reason 'deploying version 2'
  muster resume -l group=apps`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if p.length < time.Second {
				return cli.Usagef("--for: want the length of the pause, such as 2h")
			}
			return p.run(cmd, o, args)
		},
	}
	cli.DurationFlag(cmd.Flags(), &p.length, "for", "`duration` of the pause, such as 2h or 1d (required)")
	cmd.Flags().StringVar(&p.reason, "reason", "", `why the checks are paused; "muster get checks" shows it`)
	p.selectionFlags(cmd, o)
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	return cmd
}

// AcceptResume extends cmd, which is "muster resume", to checks and to notices (maintenances and
// incidents). If the arguments or flags select such objects, the command resumes the checks or ends
// the notices. Otherwise it calls its original function.
func AcceptResume(o *command.Options, cmd *cobra.Command) {
	var p pause
	p.selectionFlags(cmd, o)
	resumeOthers := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		// If the arguments are invalid, resumeOthers reports the error.
		names, _ := command.ParseNames(args)
		hasOnlyNamespace := len(args) == 0 && o.Namespace != ""
		selectsByFlag := p.all || o.AllNamespaces || cmd.Flags().Changed("selector") || hasOnlyNamespace
		selectsByName := len(names) > 0 && p.accepts(names[0])
		if selectsByFlag || selectsByName {
			return p.run(cmd, o, args)
		}
		return resumeOthers(cmd, args)
	}
}

// pause is a request to pause or resume the selected checks. If length is 0, they are resumed.
type pause struct {
	length time.Duration
	reason string
	all    bool
}

// accepts reports whether the request p supports the kind of the object n. A check can be paused
// and resumed. A notice (a maintenance or an incident) can only be resumed, which ends the notice.
func (p *pause) accepts(n object.Name) bool {
	resumesNotice := n.Kind == kind.Notice && p.length == 0
	return n.Kind == kind.Check || resumesNotice
}

func (p *pause) selectionFlags(cmd *cobra.Command, o *command.Options) {
	cmd.Flags().BoolVar(&p.all, "all", false, "select all checks in the namespace")
	o.ListFlags(cmd)
	guardFlags(cmd.Flags(), refuseRepetition, "selector")
}

// run pauses or resumes each selected check. After an error for one check, run continues with the
// others. It returns an error if any change has failed, or if no check is selected.
func (p *pause) run(cmd *cobra.Command, o *command.Options, args []string) error {
	if len(args) == 0 {
		args = []string{kind.Check.Plural()}
	}
	names, err := command.ParseNames(args)
	wantsSilence := p.length > 0 && len(names) > 0 && !p.accepts(names[0]) && alerts.IsSubject(names[0].Kind)
	if wantsSilence {
		return refusePause(names[0])
	}
	if err != nil || slices.ContainsFunc(names, func(n object.Name) bool { return !p.accepts(n) }) {
		return cli.Usagef(`%s: want check/NAME; for a Deployment, use "muster rollout %[1]s"`, cmd.Name())
	}
	if err := o.CheckSelection(cmd.Name(), names, p.all); err != nil {
		return err
	}
	return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
		refs, _, err := o.Targets(ctx, c, names, nil, false)
		if err != nil {
			return err
		}
		now, err := c.Now(ctx)
		if err != nil {
			return err
		}
		return p.applyAll(ctx, o, c, refs, now)
	})
}

// pauseResult is the result for one check or notice.
type pauseResult struct {
	// done is a text for the user, such as "resumed".
	done    string
	warning string
	err     error
}

// applyAll changes the objects in parallel, and prints the results in order.
func (p *pause) applyAll(ctx context.Context, o *command.Options, c *object.Client, refs []object.Ref, now time.Time) error {
	failed := len(refs) == 0
	complete := command.WriteAll(ctx, o.Env.Stderr, len(refs), func(i int) pauseResult {
		return p.apply(ctx, c, refs[i], now)
	}, func(i int, r pauseResult) {
		if r.warning != "" {
			c.Warnings = append(c.Warnings, r.warning)
		}
		switch ref := refs[i]; {
		case r.err == nil && o.AllNamespaces:
			fmt.Fprintln(o.Env.Stdout, ref, "in namespace", ref.Namespace, r.done)
		case r.err == nil:
			fmt.Fprintln(o.Env.Stdout, ref, r.done)
		default:
			fmt.Fprintln(o.Env.Stderr, apicall.Explain(r.err))
			failed = true
		}
	})
	return cli.ReportedIf(failed || !complete)
}

// refusePause returns the error for a pause of an object that has alerts, but is no check.
func refusePause(n object.Name) error {
	hint := fmt.Sprintf(`to stop the messages about it, run "muster silence %s/%s --for DURATION"`, n.Kind.Singular(), cmp.Or(n.Name, "NAME"))
	if n.Kind == kind.Deployment {
		hint += `; to pause its rollout, use "muster rollout pause"`
	}
	return cli.Usagef("pause: want check/NAME, not a %s; %s", n.Kind.Singular(), hint)
}

// outageOf names the outage of a check. It returns "" if the status shows none.
func outageOf(status *musterv1.CheckStatus) string {
	if status.GetDown() > 0 {
		return "Down"
	}
	reason := status.GetReason()
	if reason == musterv1.CheckReason_CHECK_REASON_UNCONFIRMED || reason == musterv1.CheckReason_CHECK_REASON_DEPENDENCY {
		return "failing, but unconfirmed"
	}
	return ""
}

// apply pauses or resumes one check, or ends one notice.
func (p *pause) apply(ctx context.Context, c *object.Client, ref object.Ref, now time.Time) pauseResult {
	if ref.Kind == kind.Notice {
		done, err := endNotice(ctx, c, ref, now)
		return pauseResult{done: done, err: err}
	}
	var until, notice, outage string
	if p.length > 0 {
		until = now.Add(p.length).UTC().Format(time.RFC3339)
	}
	var absentUntil time.Time
	changed, err := object.EditIfChanged(ctx, c, ref, func(check *musterv1.Check) error {
		notice = check.GetStatus().GetPausedBy()
		outage = outageOf(check.GetStatus())
		absentUntil = new(spec.Meta{Annotations: check.Meta.Annotations}).AnnotatedTime(spec.AnnotationAbsentUntil)
		annotations := map[string]string{}
		maps.Copy(annotations, check.Meta.Annotations)
		for key, value := range map[string]string{spec.AnnotationPauseUntil: until, spec.AnnotationPauseReason: p.reason} {
			annotations[key] = value
			if value == "" {
				delete(annotations, key)
			}
		}
		check.Meta.Annotations = annotations
		return nil
	})
	r := pauseResult{err: err}
	if err == nil && outage != "" && until != "" {
		r.warning = fmt.Sprintf(`%s is %s. The pause ends its alert, shows as maintenance, and leaves the outage out of `+
			`its uptime. To stop only the messages, run "muster resume %[1]s", and then "muster ack %[1]s" or "muster silence %[1]s"`, ref, outage)
	}
	switch {
	case until != "":
		r.done = "paused until " + until
	case notice != "":
		r.done = fmt.Sprintf(`is still paused by notice/%s; "muster resume notice/%[1]s" ends that`, notice)
	case now.Before(absentUntil):
		r.done = "still has paused targets, because their source no longer lists them"
	case changed:
		r.done = "resumed"
	default:
		r.done = "is not paused"
	}
	return r
}
