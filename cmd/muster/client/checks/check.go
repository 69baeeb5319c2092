// Package checks implements the commands for checks, and the parts of "why", "probe" and "resume" that apply to a check.
package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/command"
	"github.com/musterhq/muster/cmd/muster/client/object"
	"github.com/musterhq/muster/cmd/muster/client/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

// firstVerdictWait limits how long "muster create check" waits for a verdict. It is enough for a target that refuses connections.
const firstVerdictWait = 6 * time.Second

// CreateCommand returns "muster create check".
func CreateCommand(o *command.Options) *cobra.Command {
	s := spec.CheckSpec{AlertAfter: new(time.Duration)}
	try := false
	cmd := &cobra.Command{
		Use: "check NAME TARGET…", Args: cobra.MinimumNArgs(2), Short: "Probe services from several nodes",
		Long: `Create a check, and print its first verdict. The exit status is 0 once the check is stored, whatever the verdict.

A target is a URL with ` + spec.SchemesWithoutSettings() + `.
For headers, assertions, dialogues, DNS queries and monitoring plugins, apply a manifest.`,
		Example: `  muster create check shop https://shop.example.test/
  muster create check db tcp://10.0.0.11:5432 tcp://10.0.0.12:5432 --period 10s
  muster create check shop https://shop.example.test/ --try`,
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			s.Targets = args[1:]
			if s.Probe.Period == 0 || s.From.Nodes == 0 { // the API would use its defaults
				return cli.Usagef("--period and --nodes must not be 0")
			}
			if !slices.Contains([]spec.CheckAddresses{"", spec.AnyAddress, spec.AllAddresses}, s.Probe.Addresses) {
				return cli.Usagef("--addresses must be Any or All")
			}
			x := object.Manifest{Kind: kind.Check, Namespace: o.Namespace, Name: args[0]}
			x.Value = kind.Check.ToProto(&spec.Check{Meta: spec.Meta{Namespace: x.Namespace, Name: x.Name}, Spec: s})
			if try {
				return tryCheck(ctx, o, c, x.Value.(*musterv1.Check))
			}
			r, err := kind.Check.Call(ctx, c, kind.Create, kind.Request{Object: x.Value})
			if err != nil {
				return err
			}
			for _, w := range r.Warnings {
				fmt.Fprintf(o.Env.Stderr, "%s: warning: %s\n", x.Ref(), w)
			}
			fmt.Fprintf(o.Env.Stdout, "%s created: %s\n", x.Ref(), verdictText(firstVerdict(ctx, c, r.Object.(*musterv1.Check))))
			return nil
		}),
	}
	f := cmd.Flags()
	f.DurationVar(&s.Probe.Period, "period", 30*time.Second, "time between two attempts of a node, 1s to 24h")
	f.DurationVar(&s.Probe.Timeout, "timeout", 0, "limit of an attempt, 1s to 60s (default: 5s, or a shorter period)")
	f.DurationVar(s.AlertAfter, "alert-after", time.Minute, "time for which a target must be Down or Warning before an alert, up to 24h")
	f.Int32Var(&s.From.Nodes, "nodes", 3, "number of nodes that probe each target, 1 to 9")
	f.StringSliceVar(&s.Receivers, "receiver", nil, `name of a receiver for the alerts, instead of "default" (may be repeated)`)
	f.StringVar((*string)(&s.Probe.Addresses), "addresses", "", "addresses of a name to probe: Any (the default) or All")
	f.StringSliceVar(&s.Probe.Nameservers, "nameserver", nil, "`IP[:PORT]` of a name server to use instead of the node's (may be repeated)")
	f.BoolVar(&try, "try", false, "only make one attempt from each of --nodes nodes; exit with 1 if one fails or none passes")
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}

// firstVerdict polls a new check until all its nodes have voted, and returns its status. After an error or firstVerdictWait, it
// returns the latest status.
func firstVerdict(ctx context.Context, c *object.Client, check *musterv1.Check) *musterv1.CheckStatus {
	ctx, cancel := context.WithTimeout(ctx, firstVerdictWait)
	defer cancel()
	s := check.GetStatus()
	req := &musterv1.GetCheckRequest{Namespace: check.GetMeta().GetNamespace(), Name: check.GetMeta().GetName()}
	settled := func() bool {
		return s.GetUnknown() == 0 && (s.GetPassingVotes() == s.GetVotes() || s.GetDown() > 0) || s.GetVotes() == 0
	}
	for !settled() && wake.Sleep(ctx, 50*time.Millisecond) {
		if r, err := c.Checks.GetCheck(ctx, req); err == nil {
			s = r.GetCheck().GetStatus()
		}
	}
	return s
}

func verdictText(s *musterv1.CheckStatus) string {
	text := display.CheckVerdict(s.GetVerdict())
	if s.GetVerdict() != musterv1.CheckVerdict_CHECK_VERDICT_UP {
		return text + " (" + display.CheckReason(s.GetReason(), s.GetMessage()) + ")"
	}
	voters := "nodes"
	if s.GetUp() > 1 {
		voters = "votes"
	}
	text += fmt.Sprintf(" from %d of %d %s in %s", s.GetPassingVotes(), s.GetVotes(), voters, display.Latency(s.GetDuration()))
	if s.GetCertificateExpiry() != nil {
		text += ", certificate valid for " + display.DaysLeft(s.GetCertificateExpiry())
	}
	return text
}

func tryCheck(ctx context.Context, o *command.Options, c *object.Client, check *musterv1.Check) error {
	r, err := c.Checks.RunCheck(ctx, &musterv1.RunCheckRequest{Check: check})
	if err != nil {
		return err
	}
	if len(r.GetResults()) == 0 {
		return fmt.Errorf(`no node can probe %s: "muster describe nodes" shows the handlers of each`, check.GetSpec().GetTargets()[0])
	}
	outcomes := output.Map(r.GetResults(), func(r *musterv1.CheckResult) string { return wire.Text(r.GetAttempt().GetOutcome()) })
	passed := slices.Contains(outcomes, "success") || slices.Contains(outcomes, "warning")
	return cmp.Or(printResults(o, r.GetResults()), cli.ReportedIf(!passed || slices.Contains(outcomes, "failure")))
}

var resultHeader = []string{"TIME", "NODE", "OUTCOME", "DURATION", "TARGET", "MESSAGE"}

func resultCells(r *musterv1.CheckResult) []string {
	a := r.GetAttempt()
	return []string{
		a.GetTime().AsTime().Local().Format("15:04:05.000"), r.GetNode(), wire.Text(a.GetOutcome()), display.Latency(a.GetDuration()),
		r.GetTarget(), display.CheckAttempt(a),
	}
}

func printResults(o *command.Options, results []*musterv1.CheckResult) error {
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, output.Map(results, func(r *musterv1.CheckResult) any { return kind.ProtoJSON(r) }))
	}
	return output.Table(o.Env.Stdout, resultHeader, output.Map(results, resultCells))
}

// History prints the latest attempts of a check's nodes, or the stored transitions of its targets.
func History(ctx context.Context, o *command.Options, c *object.Client, name string, limit int32, onlyChanges bool) error {
	if !onlyChanges {
		r, err := c.Checks.ListCheckResults(ctx, &musterv1.ListCheckResultsRequest{Namespace: o.Namespace, Name: name, Limit: limit})
		if err != nil {
			return err
		}
		return printResults(o, r.GetResults())
	}
	check, err := c.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: o.Namespace, Name: name})
	if err != nil {
		return err
	}
	var rows [][]string
	var records []any
	for _, target := range check.GetCheck().GetSpec().GetTargets() {
		r, err := c.Checks.GetCheckHistory(ctx, &musterv1.GetCheckHistoryRequest{Namespace: o.Namespace, Name: name, Target: target})
		if err != nil {
			return err
		}
		records = append(records, kind.ProtoJSON(r.GetHistory()))
		for _, t := range r.GetHistory().GetTransitions() {
			verdict := display.CheckVerdict(t.GetVerdict())
			if t.GetPaused() {
				verdict += ",Paused"
			}
			if t.GetUrlChanged() {
				verdict += ",URLChanged"
			}
			rows = append(rows, []string{
				t.GetTime().AsTime().Local().Format(time.DateTime), verdict, target, display.CheckReason(t.GetReason(), t.GetMessage()),
			})
		}
	}
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, records)
	}
	return output.Table(o.Env.Stdout, []string{"TIME", "VERDICT", "TARGET", "REASON"}, rows)
}

// Tail prints each new attempt of a check until ctx is canceled.
func Tail(ctx context.Context, o *command.Options, c *object.Client, name string) error {
	stream, err := c.Checks.WatchCheckResults(ctx, &musterv1.WatchCheckResultsRequest{Namespace: o.Namespace, Name: name})
	if err != nil {
		return err
	}
	header := [][]string{resultHeader}
	return object.ReceiveAll(stream, func(m *musterv1.WatchCheckResultsResponse) error {
		o.WarnOfDropped(m.GetDropped())
		if o.Output == "json" {
			return printResults(o, m.GetResults())
		}
		_, err := fmt.Fprint(o.Env.Stdout, output.Align(append(header, output.Map(m.GetResults(), resultCells)...), []int{12, 12, 7, 8, 30, 0}))
		header = nil
		return err
	})
}

// PauseCommand returns "muster pause".
func PauseCommand(o *command.Options) *cobra.Command {
	var length time.Duration
	cmd := &cobra.Command{
		Use: "pause check/NAME --for DURATION", Args: cobra.RangeArgs(1, 2), Short: "Pause the alerts of a check",
		Long:    `Pause a check, for example during maintenance. Probing continues, but sends no alerts and does not count for uptime.`,
		Example: "  muster pause check/shop --for 2h\n  muster resume check/shop",
		RunE: func(cmd *cobra.Command, args []string) error {
			name := checkName(args)
			switch {
			case name == "":
				return cli.Usagef(`pause: want check/NAME; for a Deployment, use "muster rollout pause"`)
			case length < time.Second:
				return cli.Usagef("--for is required: the length of the pause, such as 2h")
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				return setPause(ctx, o, c, name, time.Now().Add(length).UTC().Format(time.RFC3339))
			})
		},
	}
	cmd.Flags().Func("for", "`duration` of the pause, such as 2h or 1d (required)", func(text string) (err error) {
		if length, err = time.ParseDuration(text); err != nil {
			withDays, err := model.ParseDuration(text)
			length = time.Duration(withDays)
			return err
		}
		return nil
	})
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	return cmd
}

// Resume ends the pause of a check.
func Resume(ctx context.Context, o *command.Options, c *object.Client, name string) error {
	return setPause(ctx, o, c, name, "")
}

// setPause pauses a check until a time in RFC 3339 format, or resumes it if until is empty.
func setPause(ctx context.Context, o *command.Options, c *object.Client, name, until string) error {
	changed, err := object.EditIfChanged(ctx, c, o.Ref(kind.Check, name), func(check *musterv1.Check) error {
		if check.Meta.Annotations == nil {
			check.Meta.Annotations = map[string]string{}
		}
		check.Meta.Annotations[spec.AnnotationPauseUntil] = until
		if until == "" {
			delete(check.Meta.Annotations, spec.AnnotationPauseUntil)
		}
		return nil
	})
	done := "paused until " + until
	if until == "" && changed {
		done = "resumed"
	} else if until == "" {
		done = "is not paused"
	}
	if err == nil {
		fmt.Fprintf(o.Env.Stdout, "check/%s %s\n", name, done)
	}
	return err
}

// checkName returns NAME for the arguments "check/NAME" and "check NAME", and otherwise "".
func checkName(args []string) string {
	if objects, _ := object.ParseNames(args); len(objects) == 1 && objects[0].Kind == kind.Check {
		return objects[0].Name
	}
	return ""
}

// Accept makes a command call f instead if its arguments name a check.
func Accept(o *command.Options, cmd *cobra.Command, f func(ctx context.Context, o *command.Options, c *object.Client, name string) error) {
	validate, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if checkName(args) == "" {
			return validate(cmd, args)
		} else if cmd.Flags().Changed("container") || cmd.Flags().Changed("kind") {
			return cli.Usagef("--container and --kind apply only to pods")
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := checkName(args)
		if name == "" {
			return suggestCheck(cmd.Context(), o, run(cmd, args))
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
			return o.Ref(kind.Check, name).WrapNotFound(f(ctx, o, c, name))
		})
	}
}

// suggestCheck returns err. If err is about a missing pod, and a check has that name, it returns an error that says so.
func suggestCheck(ctx context.Context, o *command.Options, err error) error {
	missing, ok := errors.AsType[*object.NotFoundError](err)
	if !ok {
		return err
	}
	if o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		_, err := c.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: missing.Namespace, Name: missing.Name})
		return err
	}) != nil {
		return err
	}
	return fmt.Errorf("pod %q not found: for the check of that name, write check/%[1]s", missing.Name)
}
