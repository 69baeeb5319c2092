package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// noticeFlagNames is like flagNames, for a notice.
var noticeFlagNames = strings.NewReplacer(
	"spec.checks", "--check", "spec.message", "--message", "spec.schedule", "--schedule", "spec.timeZone", "--time-zone",
	"spec.duration", "--for",
)

type noticeFlags struct {
	notice check.Notice
	start  string
	length time.Duration
	dryRun cli.DryRun
}

// CreateNoticeCommand returns "muster create notice".
func CreateNoticeCommand(o *command.Options) *cobra.Command {
	var r noticeFlags
	s := &r.notice.Spec
	cmd := &cobra.Command{
		Use:  "notice NAME (--check NAME | -l SELECTOR | --all) --message TEXT",
		Args: cobra.ExactArgs(1), Short: "Announce a maintenance or an incident",
		Long: `Create a notice that begins now, at --start, or at each time of --schedule. A Maintenance pauses the selected checks, and an
Incident is only a text. "muster create update notice/NAME" adds a dated text, and "muster resume notice/NAME" ends the notice.`,
		Example: `  muster create notice upgrade -l team=shop --message 'Database upgrade' --for 90m
  muster create notice move --all --message 'New data centre' --start '2030-01-31 22:00' --for 4h
  muster create notice weekly -l team=shop --message 'Updates' --schedule '30 2 * * 0' --time-zone Europe/Berlin --for 1h
  muster create notice payments --check cart --check pay --message 'Card payments fail' --type Incident --public`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.notice.Name = args[0]
			if err := r.selectChecks(o.Selector); err != nil {
				return err
			}
			if err := r.setTimes(); err != nil {
				return err
			}
			if r.dryRun != cli.ClientDryRun {
				return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return r.send(ctx, o, c) })
			}
			// This has only the value of -n. The method send also gets the namespace of the
			// context, because it has read the config.
			r.notice.Namespace = o.Namespace
			r.setEnd(time.Now())
			created, err := admitLocally(kind.Notice, &r.notice, noticeFlagNames)
			if err != nil {
				return err
			}
			return printCreated(o, kind.Notice, created, r.result)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&s.Checks, "check", nil, "`name` of a check to select (may be repeated)")
	f.BoolVar(&s.AllChecks, "all", false, "select all checks in the namespace")
	f.StringVar(&s.Message, "message", "", "plain `text` of at most 4 KiB")
	f.StringVar((*string)(&s.Type), "type", string(check.NoticeMaintenance), "Maintenance or Incident")
	f.BoolVar(&s.Public, "public", false, "also show the notice on the public page")
	f.StringVar(&r.start, "start", "", "`time` at which the notice begins, such as '2030-01-31 22:00' or 2030-01-31T22:00:00Z (default now)")
	cli.DurationFlag(f, &r.length, "for", "`duration` of the notice or of each window, such as 2h or 1d (required for a Maintenance)")
	f.StringVar(&s.Schedule, "schedule", "", "when the windows open: the five fields of a crontab line")
	f.StringVar(&s.TimeZone, "time-zone", "", "time zone, such as Europe/Berlin, of --schedule (default UTC) or --start (default local)")
	cli.DryRunFlag(f, &r.dryRun, dryRunUsage)
	o.SelectorFlag(cmd)
	o.OutputFlag(cmd, "json", "yaml")
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	guardFlags(f, refuseEmpty, "schedule", "start", "check")
	guardFlags(f, refuseRepetition, "schedule", "selector", "start")
	return cmd
}

// selectChecks validates the three ways to select checks, and adds the selector to the notice.
func (r *noticeFlags) selectChecks(selector string) (err error) {
	s := &r.notice.Spec
	if s.Selector, err = spec.ParseSelector(selector); err != nil {
		return cli.Usagef("-l: %v", err)
	}
	ways := 0
	for _, isUsed := range []bool{len(s.Checks) > 0, !s.Selector.Empty(), s.AllChecks} {
		if isUsed {
			ways++
		}
	}
	if ways != 1 {
		return cli.Usagef("select the checks with one of --check NAME, -l SELECTOR and --all")
	}
	for i, name := range s.Checks {
		s.Checks[i] = strings.TrimPrefix(name, "check/")
	}
	return nil
}

// setTimes validates the flags about the notice's type and time, and adds them to the notice.
func (r *noticeFlags) setTimes() (err error) {
	s := &r.notice.Spec
	needsLength := s.Type == check.NoticeMaintenance || s.Schedule != "" || r.length > 0
	switch {
	case s.Type != check.NoticeMaintenance && s.Type != check.NoticeIncident:
		return cli.Usagef("--type must be Maintenance or Incident")
	case needsLength && r.length < time.Second:
		return cli.Usagef("--for: want the length of the notice, such as 2h")
	case s.Schedule != "" && r.start != "":
		return cli.Usagef("--start and --schedule cannot be used together")
	case s.Schedule != "":
		s.Duration = r.length
		return nil
	case s.TimeZone != "" && r.start == "":
		return cli.Usagef("--time-zone applies only to --schedule or --start")
	}
	if r.start != "" {
		s.StartTime, err = parseStart(r.start, s.TimeZone)
		s.TimeZone = ""
	}
	return err
}

// setEnd applies --for to a notice without a schedule.
func (r *noticeFlags) setEnd(now time.Time) {
	if s := &r.notice.Spec; s.Schedule == "" && r.length > 0 {
		s.EndTime = cmp.Or(s.StartTime, now).Add(r.length).Truncate(time.Second)
	}
}

// parseStart parses --start. A time without an offset is in the named zone, or in the local one if
// the name is empty.
func parseStart(text, zoneName string) (_ time.Time, err error) {
	zone := time.Local
	if zoneName != "" {
		if zone, err = time.LoadLocation(zoneName); err != nil {
			return time.Time{}, cli.Usagef("--time-zone %q: want a zone such as Europe/Berlin", zoneName)
		}
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04"} {
		if start, err := time.ParseInLocation(layout, strings.Replace(text, " ", "T", 1), zone); err == nil {
			return start, nil
		}
	}
	return time.Time{}, cli.Usagef("--start %q: want a date and a time, such as '2030-01-31 22:00' or 2030-01-31T22:00:00Z", text)
}

func (r *noticeFlags) send(ctx context.Context, o *command.Options, c *object.Client) error {
	r.notice.Namespace = o.Namespace
	now, err := c.Now(ctx)
	if err != nil {
		return err
	}
	r.setEnd(now)
	request := kind.Request{Object: kind.Notice.ToProto(&r.notice), ValidateOnly: r.dryRun == cli.ServerDryRun}
	created, err := kind.Notice.Call(ctx, c, kind.Create, request)
	if len(apicall.FieldViolations(err)) > 0 {
		return errors.New(noticeFlagNames.Replace(apicall.Explain(err)))
	}
	if err != nil {
		return err
	}
	return printCreated(o, kind.Notice, created, r.result)
}

// result returns the text that follows "created". It repeats --start with its offset, so that the
// user sees a wrong time zone.
func (r *noticeFlags) result() string {
	if r.start == "" {
		return r.dryRun.Suffix()
	}
	return r.dryRun.Suffix() + ", with the start " + r.notice.Spec.StartTime.Format(time.RFC3339)
}

// CreateUpdateCommand returns "muster create update".
func CreateUpdateCommand(o *command.Options) *cobra.Command {
	var message string
	var resolve bool
	cmd := &cobra.Command{
		Use: "update notice/NAME --message TEXT", Args: cobra.ExactArgs(1), Short: "Add a dated text to a notice",
		Long: `Add a dated text to an incident or a maintenance. The pages show it together with the earlier texts.`,
		Example: `  muster create update notice/payments --message 'The provider has found the cause'
  muster create update notice/payments --message 'Card payments work again' --resolve`,
		RunE: func(cmd *cobra.Command, args []string) error {
			name := strings.TrimPrefix(args[0], "notice/")
			if name == "" || strings.Contains(name, "/") {
				return cli.Usagef("%s: want notice/NAME", args[0])
			}
			if strings.TrimSpace(message) == "" {
				return cli.Usagef("--message: want the text of the update")
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				now, err := c.Now(ctx)
				if err != nil {
					return err
				}
				ref := o.Ref(kind.Notice, name)
				done := "updated"
				_, err = object.Edit(ctx, c, ref, func(notice *musterv1.Notice) error {
					notice.Spec.Updates = append(notice.Spec.Updates, &musterv1.NoticeUpdate{Message: message})
					if resolve {
						done = "updated, and " + closeWindow(notice, now)
					}
					return nil
				})
				if err == nil {
					fmt.Fprintln(o.Env.Stdout, ref, done)
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&message, "message", "", "plain `text` of at most 4 KiB (required)")
	cmd.Flags().BoolVar(&resolve, "resolve", false, `also end the notice, like "muster resume notice/NAME"`)
	o.ObjectFlags(cmd, command.CompleteRefs(o, kind.Notice))
	return cmd
}

// endNotice ends a notice (a maintenance or an incident) that is active now, and returns a text for
// the user.
func endNotice(ctx context.Context, c *object.Client, ref object.Ref, now time.Time) (done string, err error) {
	_, err = object.EditIfChanged(ctx, c, ref, func(notice *musterv1.Notice) error {
		done = closeWindow(notice, now)
		return nil
	})
	return done, err
}

// closeWindow changes an active notice so that it ends now, and returns a text for the user. If the
// notice repeats on a schedule, only the current period ends.
func closeWindow(notice *musterv1.Notice, now time.Time) string {
	status := notice.GetStatus()
	switch {
	case status.GetActive():
	case status.GetStartTime() != nil:
		return fmt.Sprintf(`is not active, and still begins at %s: "muster delete notice/%s" cancels it`,
			spec.FormatMinute(status.GetStartTime().AsTime()), notice.GetMeta().GetName())
	default:
		return "is not active"
	}
	if notice.Spec.Schedule == "" {
		notice.Spec.EndTime = timestamppb.New(now)
		return "ended"
	}
	annotations := map[string]string{}
	maps.Copy(annotations, notice.Meta.Annotations)
	annotations[spec.AnnotationResumed] = now.UTC().Format(time.RFC3339)
	notice.Meta.Annotations = annotations
	return "ended until its next window"
}
