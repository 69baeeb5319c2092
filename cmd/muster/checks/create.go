package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/wake"
)

// firstVerdictWait limits how long "muster create check" waits for the first verdict of the new
// check, such as Up or Down. This time is long enough for a target that refuses connections to
// become Down.
const firstVerdictWait = 6 * time.Second

// dryRunUsage is the help for --dry-run of the commands that create one object.
const dryRunUsage = "store nothing: client (validate without a cluster), server (validate in the cluster) or none"

// flagNames replaces the paths of fields in an error message with the flags that set these fields.
var flagNames = strings.NewReplacer(
	"spec.http.validStatusCodes", "--status", "spec.http.failIfBodyNotMatchesRegexp", "--keyword", "spec.http:", "--status or --keyword:",
	"spec.periodSeconds", "--period", "periodSeconds", "--period", "spec.timeoutSeconds", "--timeout",
	"spec.alertAfterSeconds", "--alert-after", "spec.from.nodes", "--nodes", "spec.receivers", "--receiver", "metadata.labels", "--label",
	"spec.dnsConfig.nameservers", "--nameserver", "spec.tlsConfig:", "--insecure-skip-verify:",
	"spec.push.schedule", "--schedule", "spec.push.timeZone", "--time-zone", "spec.push.graceSeconds", "--grace",
	"spec.push.methods", "--ping-method", "spec.objective", "--objective",
	"spec.push:", "--schedule, --time-zone, --grace or --ping-method:", "spec.from:", "--nodes:", "spec.addresses", "--addresses",
	"metadata.annotations["+spec.AnnotationDisplayName+"]", "--display-name",
)

type createFlags struct {
	check         check.Check
	push          check.Push
	grace         time.Duration
	alertAfter    time.Duration
	statusCodes   []int32
	keywords      []string
	displayName   string
	guide         check.Guide
	dryRun        cli.DryRun
	try, insecure bool
}

// CreateCommand returns "muster create check".
func CreateCommand(o *command.Options) *cobra.Command {
	var r createFlags
	s := &r.check.Spec
	cmd := &cobra.Command{
		Use: "check NAME TARGET…", Args: cobra.MinimumNArgs(2), Short: "Probe services from several nodes",
		Long: `Create a check, and print its first verdict. The exit status is 0 once the check is stored, whatever the verdict.

A target is a URL with ` + check.SchemesWithoutSettings() + `.
A database's URL is postgres://USER@HOST[:PORT][/DB], mysql://USER@HOST[:PORT][/DB] or redis://[USER@]HOST[:PORT][/NUMBER].
For headers, more assertions, dialogues, DNS queries, monitoring plugins, and the password or query of a database, apply a manifest.
Outside "muster dev", a target on the node itself needs the agent's --check-allow. docs/guides/recipes.md has a safer way.

With the target push://NAME, a job reports to muster, and its silence is an outage. The command then also creates the Secret NAME-push
with a token, unless that exists. Its last line has the path that the job must request at a coordinator's --ping-listen.`,
		Example: `  muster create check shop https://shop.example.test/ --keyword 'Add to cart' --label group=apps --display-name 'My Shop'
  muster create check db postgres://monitor@10.0.0.11/shop postgres://monitor@10.0.0.12/shop --period 10s
  muster create check cache tcp://127.0.0.1:11211 --each-node
  muster create check backup push://backup --schedule '30 2 * * *' --time-zone Europe/Berlin --grace 30m
  muster create check shop https://shop.example.test/ --try
  muster create check shop https://shop.example.test/ --dry-run -o yaml > shop.yaml`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := r.complete(o, cmd.Flags(), args); err != nil {
				return err
			}
			if r.dryRun == cli.ClientDryRun {
				return r.validate(o)
			}
			err := o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return r.send(ctx, o, c) })
			if len(apicall.FieldViolations(err)) > 0 {
				return errors.New(flagNames.Replace(apicall.Explain(err)))
			}
			return err
		},
	}
	f := cmd.Flags()
	cli.DurationFlag(f, &s.Probe.Period, "period",
		"`duration` between two attempts of a node, 1s to 24h (default 30s); for push://, between two pings, up to 366d (default 24h)")
	f.StringVar(&r.push.Schedule, "schedule", "", "for push://, in place of --period: the five fields of the job's crontab line")
	f.StringVar(&r.push.TimeZone, "time-zone", "", "zone of --schedule, such as Europe/Berlin (default UTC)")
	cli.DurationFlag(f, &r.grace, "grace", "for push://: `duration` by which a ping may be late, 1s to 7d (default 1h)")
	f.StringSliceVar(&r.push.Methods, "ping-method", nil,
		"for push://: HTTP `method` that a ping may use: GET, HEAD, POST or PUT (may be repeated; default any)")
	f.DurationVar(&s.Probe.Timeout, "timeout", 0, "limit of an attempt, 1s to 60s (default: 5s, or a shorter period)")
	f.DurationVar(&r.alertAfter, "alert-after", 0,
		"time for which a target must be Down or Warning before an alert, up to 24h (default 1m; for push://, 0s)")
	f.Float64Var(&s.Objective, "objective", 0, "uptime that is promised for a month, as a `percentage` such as 99.9; see \"muster report\"")
	f.Int32Var(&s.From.Nodes, "nodes", 3, "number of nodes that probe each target, 1 to 9")
	f.BoolVar(&s.From.EachNode, "each-node", false, "probe from every node except outposts, and give each its own verdict and alert")
	f.StringSliceVar(&s.Receivers, "receiver", nil, `name of a receiver for the alerts, instead of "default" (may be repeated)`)
	f.StringVar((*string)(&s.Probe.Addresses), "addresses", "", "addresses of a name to probe: Any (the default) or All")
	f.StringSliceVar(&s.Probe.Nameservers, "nameserver", nil, "`IP[:PORT]` of a name server to use instead of the node's (may be repeated)")
	f.StringToStringVar(&r.check.Labels, "label", nil, "label of the check, as `KEY=VALUE` (may be repeated)")
	f.StringVar(&r.displayName, "display-name", "", "`text` that the page shows instead of the name, such as \"My Shop\"")
	f.StringVar(&r.guide.Description, "description", "", "`text` about the service, which the messages of its alerts show")
	f.StringVar(&r.guide.RunbookURL, "runbook-url", "", "`URL` of the instructions for an outage, which the messages of its alerts link to")
	f.Int32SliceVar(&r.statusCodes, "status", nil, "HTTP status `codes` that pass, such as 200,401; a 3xx code turns off redirects")
	f.StringArrayVar(&r.keywords, "keyword", nil, "`text` that the body of the HTTP response must contain (may be repeated)")
	f.BoolVar(&r.insecure, "insecure-skip-verify", false, "accept any certificate, such as a self-signed one; a database then needs TLS")
	f.BoolVar(&r.try, "try", false, "only make one attempt from each node that would probe; exit with 1 if one fails or none passes")
	cli.DryRunFlag(f, &r.dryRun, dryRunUsage)
	o.OutputFlag(cmd, "json", "yaml")
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	guardFlags(f, refuseEmpty, "receiver", "nameserver", "ping-method")
	guardFlags(f, refuseOctal, "status", "nodes")
	guardFlags(f, refuseRepetition, "schedule")
	return cmd
}

// complete validates the flags, and adds the arguments and the remaining flags to r.check.
func (r *createFlags) complete(o *command.Options, f *pflag.FlagSet, args []string) error {
	s := &r.check.Spec
	hasScheduleFlag := f.Changed("schedule") || f.Changed("time-zone")
	conflictsWithTry := r.dryRun != cli.NoDryRun || o.Output == "yaml"
	switch {
	case s.From.Nodes == 0:
		// The API would silently replace 0 with its default.
		return cli.Usagef("--nodes must not be 0")
	case s.From.EachNode && f.Changed("nodes"):
		return cli.Usagef("--each-node and --nodes cannot be used together")
	case s.From.EachNode && check.HandlerOf(args[1]) == check.HandlerPush:
		return cli.Usagef("--each-node: no node probes a push:// target")
	case f.Changed("timeout") && s.Probe.Timeout == 0:
		return cli.Usagef("--timeout must not be 0")
	case f.Changed("objective") && s.Objective == 0:
		return cli.Usagef("--objective must not be 0")
	case f.Changed("schedule") && f.Changed("period"):
		return cli.Usagef("--schedule and --period cannot be used together")
	case r.push.Schedule == "" && hasScheduleFlag:
		return cli.Usagef("--schedule is empty, or --time-zone is used without it")
	case !slices.Contains([]check.Addresses{"", check.AnyAddress, check.AllAddresses}, s.Probe.Addresses):
		return cli.Usagef("--addresses must be Any or All")
	case slices.Contains(r.keywords, ""):
		return cli.Usagef("--keyword must not be empty")
	case r.try && conflictsWithTry:
		return cli.Usagef("--try cannot be used together with --dry-run or -o yaml")
	}
	r.check.Name, r.check.Namespace = args[0], o.Namespace
	s.Targets = args[1:]
	if r.grace > 0 {
		r.push.Grace = &r.grace
	}
	isPush := r.check.Handler() == check.HandlerPush
	if f.Changed("alert-after") {
		s.AlertAfter = &r.alertAfter
	}
	if isPush || !reflect.ValueOf(r.push).IsZero() {
		r.push.SecretName = r.check.Name + "-push"
		s.Probe.Push = &r.push
	}
	if !isPush {
		s.Probe.Period = cmp.Or(s.Probe.Period, 30*time.Second)
	} else if !f.Changed("nodes") {
		s.From.Nodes = 0
	}
	if s.From.EachNode {
		s.From.Nodes = 0
	}
	if len(r.statusCodes)+len(r.keywords) > 0 {
		s.Probe.HTTP = &check.HTTP{
			ValidStatusCodes: r.statusCodes, FailIfBodyNotMatchesRegexp: output.Map(r.keywords, regexp.QuoteMeta),
			NoRedirects: slices.ContainsFunc(r.statusCodes, func(code int32) bool { return code/100 == 3 }),
		}
	}
	if why := check.CheckRunbookURL(r.guide.RunbookURL); why != "" && f.Changed("runbook-url") {
		return cli.Usagef("--runbook-url %s", why)
	}
	r.check.Annotations = map[string]string{
		spec.AnnotationDisplayName:  r.displayName,
		check.AnnotationDescription: r.guide.Description,
		check.AnnotationRunbookURL:  r.guide.RunbookURL,
	}
	maps.DeleteFunc(r.check.Annotations, func(_, value string) bool { return value == "" })
	if r.insecure {
		s.Probe.TLS = &check.TLS{InsecureSkipVerify: true}
		// The URL of a database can't ask for TLS, so the flag does.
		if r.check.Handler() == check.HandlerDatabase {
			s.Probe.Database = &check.Database{TLS: true}
		}
	}
	return nil
}

// validate implements --dry-run=client.
func (r *createFlags) validate(o *command.Options) error {
	created, err := admitLocally(kind.Check, &r.check, flagNames)
	if err != nil {
		return err
	}
	if r.check.Spec.Probe.Push != nil {
		created.Warnings = append(created.Warnings, "a dry run creates no token: "+r.push.WhyNoToken())
	}
	return printCreated(o, kind.Check, created, r.dryRun.Suffix)
}

// admitLocally validates a new object without a cluster, and returns what its creation would
// respond. flags replaces the paths of fields in an error.
func admitLocally(k *kind.Kind, value spec.Object, flags *strings.Replacer) (created kind.Response, err error) {
	// Admit adds the defaults. Convert the object before that, so that the printed manifest has
	// only the user's settings.
	created.Object = k.ToProto(value)
	warnings, wrong := validation.SplitWarnings(k.Admit(value, manifest.AnyHost))
	for _, field := range wrong {
		err = errors.Join(err, errors.New(flags.Replace(field.String())))
	}
	created.Warnings = warnings
	return created, err
}

// send creates the check in the cluster. With --try, the nodes only probe the targets once, and the
// check is not stored.
func (r *createFlags) send(ctx context.Context, o *command.Options, c *object.Client) (err error) {
	r.check.Namespace = o.Namespace
	check := kind.Check.ToProto(&r.check).(*musterv1.Check)
	if r.try {
		return Try(ctx, o, c, &musterv1.RunCheckRequest{Check: check})
	}
	if r.dryRun == cli.ServerDryRun {
		created, err := kind.Check.Call(ctx, c, kind.Create, kind.Request{Object: check, ValidateOnly: true})
		if err != nil {
			return err
		}
		return printCreated(o, kind.Check, created, r.dryRun.Suffix)
	}
	token := ""
	if r.check.Spec.Probe.Push != nil {
		if token, err = ensureToken(ctx, c, &r.check); err != nil {
			return err
		}
	}
	created, err := kind.Check.Call(ctx, c, kind.Create, kind.Request{Object: check})
	if err != nil {
		return err
	}
	var passed []*musterv1.CheckResult
	err = printCreated(o, kind.Check, created, func() string {
		var verdict string
		verdict, passed = firstResults(ctx, c, created.Object.(*musterv1.Check))
		return ": " + verdict
	})
	warnOfLoginPages(o, passed)
	if token != "" {
		printPingPath(ctx, o, c, token)
	}
	return err
}

// printCreated prints the warnings about a new object. With -o, it then prints the object's
// manifest. Without -o, it prints "TYPE/NAME created", followed by the text from the callback named
// result.
func printCreated(o *command.Options, k *kind.Kind, created kind.Response, result func() string) error {
	item := object.NewItem(k, created.Object)
	for _, warning := range created.Warnings {
		fmt.Fprintf(o.Env.Stderr, "%s: warning: %s\n", item.Ref(), warning)
	}
	if o.Output == "" {
		_, err := fmt.Fprintf(o.Env.Stdout, "%s created%s\n", item.Ref(), result())
		return err
	}
	fields, err := object.UserFields(item.Value())
	if err != nil {
		return err
	}
	return o.Printer.Value(fields)
}

// firstVerdict polls a new check until its first verdict is known, and returns the check's status.
// If that takes longer than firstVerdictWait, it returns the latest status. It ignores failed
// requests.
func firstVerdict(ctx context.Context, c *object.Client, check *musterv1.Check) *musterv1.CheckStatus {
	ctx, cancel := context.WithTimeout(ctx, firstVerdictWait)
	defer cancel()
	s := check.GetStatus()
	req := &musterv1.GetCheckRequest{Namespace: check.GetMeta().GetNamespace(), Name: check.GetMeta().GetName()}
	settled := func() bool {
		hasNoVoters := s.GetVotes() == 0
		allPassOrDown := s.GetPassingVotes() == s.GetVotes() || s.GetDown() > 0
		isClear := s.GetUnknown() == 0 && allPassOrDown
		return isClear || hasNoVoters
	}
	for !settled() {
		if !wake.Sleep(ctx, 50*time.Millisecond) {
			break
		}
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
