package alerts

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// SilenceCommand returns "muster silence".
func SilenceCommand(o *command.Options) *cobra.Command {
	var s silence.Silence
	cmd := &cobra.Command{
		Use: "silence TYPE/NAME | -l SELECTOR  --for DURATION", Short: "Stop the messages about an object for some time",
		SuggestFor: []string{"mute", "snooze"},
		Long: `Stop the messages and reminders of the alerts about a check, a node, a coordinator, a workload or a pod. Verdicts, uptime and the
public page don't change. If an alert still fires when the silence ends, its message comes.

-l selects alerts by their labels, which include those of their check. It covers the namespace, and the alerts that have none.
"muster get silences" lists the silences, and "muster delete silence NAME" ends one.`,
		Example: `  muster silence check/shop --for 2h --reason 'the provider is on it'
  muster silence node/node-3 --for 1d
  muster silence -l team=shop,severity=warning -A --for 8h`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if s.Spec.Duration == 0 || s.Spec.Duration > silence.MaxDuration {
				return cli.Usagef("--for: want the length of the silence, such as 2h, up to 30d")
			}
			if len(args) == 0 {
				return silenceSelector(cmd.Context(), o, &s)
			}
			return silenceObject(cmd.Context(), o, &s, args)
		},
	}
	cli.DurationFlag(cmd.Flags(), &s.Spec.Duration, "for", "`duration` of the silence, such as 2h or 1d, up to 30d (required)")
	cmd.Flags().StringVar(&s.Spec.Reason, "reason", "", "why the alerts are silenced, as `text` of at most 1 KiB")
	// With a plain string, a second -l would replace the first, and so silence more than the user
	// wants.
	cmd.Flags().FuncP("selector", "l", "label `selector`, such as team=shop; if repeated, all must match", func(text string) error {
		if o.Selector != "" {
			text = o.Selector + "," + text
		}
		o.Selector = text
		return nil
	})
	cmd.Flags().BoolVarP(&o.AllNamespaces, "all-namespaces", "A", false, "let -l select alerts in all namespaces")
	o.ObjectFlags(cmd, command.CompleteRefs(o, subjects...))
	o.OutputFlag(cmd, "json", "yaml", "name")
	return cmd
}

func silenceObject(ctx context.Context, o *command.Options, s *silence.Silence, args []string) error {
	name, err := parseOne(args)
	switch {
	case err != nil:
		return err
	case o.Selector != "" || o.AllNamespaces:
		return cli.Usagef("a name cannot be used together with -l or -A")
	case name.Kind == kind.Alert:
		return cli.Usagef(`for a firing alert, run "muster ack alert/%s"; for all alerts of that name, use -l alertname=%[1]s`, name.Name)
	case !IsSubject(name.Kind):
		return cli.Usagef("%s have no alerts: want a check, a node, a coordinator, a workload or a pod", name.Kind.Plural())
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) (err error) {
		if s.Spec.Matchers, err = matchersFor(ctx, c, o.Ref(name.Kind, name.Name)); err != nil {
			return err
		}
		created, err := create(ctx, c, s)
		if err != nil {
			return err
		}
		return printSilences(o, created)
	})
}

func silenceSelector(ctx context.Context, o *command.Options, s *silence.Silence) error {
	selector, err := spec.ParseSelector(o.Selector)
	if err != nil {
		return cli.Usagef("-l: %v", err)
	}
	if selector.Empty() {
		return cli.Usagef("want TYPE/NAME, such as check/shop, or -l SELECTOR")
	}
	if s.Spec.Matchers, err = silence.ForSelector(selector); err != nil {
		return cli.Usage(err)
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		checks := kind.Request{LabelSelector: o.Selector, PageSize: 1}
		namesNamespace := slices.ContainsFunc(s.Spec.Matchers, func(m silence.Matcher) bool { return m.Name == "namespace" })
		if !o.AllNamespaces && !namesNamespace {
			checks.Namespace = o.Namespace
			// The alerts about nodes and coordinators have no namespace, so the pattern also
			// matches an empty label.
			pattern := regexp.QuoteMeta(o.Namespace) + "|"
			s.Spec.Matchers = append(s.Spec.Matchers, silence.Matcher{Name: "namespace", MatchType: silence.Regexp, Value: pattern})
		}
		created, err := create(ctx, c, s)
		if err != nil {
			return err
		}
		// The silence exists now, so a failed list only drops the warning.
		selected, err := kind.Check.Call(ctx, c, kind.List, checks)
		if err == nil && len(selected.Objects) == 0 && created.GetStatus().GetAlerts() == 0 {
			c.Warnings = append(c.Warnings, "the selector matches no check and no firing alert yet")
		}
		return printSilences(o, created)
	})
}

func create(ctx context.Context, c *object.Client, s *silence.Silence) (*musterv1.Silence, error) {
	created, err := kind.Silence.Call(ctx, c, kind.Create, kind.Request{Object: kind.Silence.ToProto(s)})
	if err != nil {
		return nil, err
	}
	c.Warnings = append(c.Warnings, created.Warnings...)
	return created.Object.(*musterv1.Silence), nil
}

// printSilences prints a line for each silence, or the format that -o selects.
func printSilences(o *command.Options, silences ...*musterv1.Silence) error {
	var items []object.Item
	for _, s := range silences {
		items = append(items, object.NewItem(kind.Silence, s))
	}
	if o.Output != "" {
		return o.Printer.List(items, 0, len(items) == 1)
	}
	for i, s := range silences {
		// An acknowledgement may be an earlier one of another user, so only a plain silence is
		// surely new.
		head := items[i].Ref()
		if s.GetSpec().GetAcknowledgement() == nil {
			head += " created"
		}
		fmt.Fprintf(o.Env.Stdout, "%s: %s is %s\n", head, display.SilenceSubject(s), display.Silenced(s))
	}
	return nil
}
