package alerts

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/wire"
)

// AckCommand returns "muster ack".
func AckCommand(o *command.Options) *cobra.Command {
	var reason string
	cmd := &cobra.Command{
		Use: "ack TYPE/NAME", Short: "Take a firing alert, and stop its reminders", SuggestFor: []string{"acknowledge"},
		Long: `Acknowledge the firing alerts about a check, a node, a coordinator, a workload or a pod. Their receivers hear who has taken them,
and get no reminder. That ends with the alert, after 24 hours, or when its severity rises. Verdicts, uptime and the public page
don't change.

alert/NAME selects the alerts with a name from "muster get alerts", or one alert by the ID that -o wide shows.
"muster get silences" lists the acknowledgements, and "muster delete silence NAME" takes one back.`,
		Example: `  muster ack check/shop --reason 'rolling back'
  muster ack node/node-3
  muster ack alert/StoreAlmostFull`,
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := parseOne(args)
			if err != nil {
				return err
			}
			if name.Kind != kind.Alert && !IsSubject(name.Kind) {
				return cli.Usagef("%s have no alerts: want a check, a node, a coordinator, a workload, a pod or alert/NAME", name.Kind.Plural())
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				silences, err := acknowledge(ctx, c, o.Ref(name.Kind, name.Name), reason)
				if err != nil {
					return err
				}
				return printSilences(o, silences...)
			})
		},
	}
	cmd.Flags().StringVar(&reason, "reason", "", "note for the others, as `text` of at most 1 KiB")
	o.ObjectFlags(cmd, command.CompleteRefs(o, append([]*kind.Kind{kind.Alert}, subjects...)...))
	o.OutputFlag(cmd, "json", "yaml", "name")
	return cmd
}

func acknowledge(ctx context.Context, c *object.Client, ref object.Ref, reason string) ([]*musterv1.Silence, error) {
	request, err := selectAlerts(ctx, c, ref)
	if err != nil {
		return nil, err
	}
	request.Reason = reason
	r, err := c.Alerts.AcknowledgeAlerts(ctx, request)
	if status.Code(err) == codes.NotFound && ref.Kind != kind.Alert {
		return nil, fmt.Errorf(`no alert about %s is firing: "muster get alerts" lists the alerts, `+
			`and "muster silence %[1]s --for 1h" stops the messages of later ones`, ref)
	}
	for _, s := range r.GetSilences() {
		if reason != "" && s.GetSpec().GetReason() != reason {
			c.Warnings = append(c.Warnings, fmt.Sprintf(`the alert was already acknowledged, so --reason is not stored: `+
				`to take it over, first run "muster delete silence %s"`, s.GetMeta().GetName()))
		}
	}
	return r.GetSilences(), err
}

// selectAlerts returns a request for the alerts about an object. If the object is an alert, its
// name may be in any case, or be an ID.
func selectAlerts(ctx context.Context, c *object.Client, ref object.Ref) (*musterv1.AcknowledgeAlertsRequest, error) {
	if ref.Kind != kind.Alert {
		matchers, err := matchersFor(ctx, c, ref)
		return &musterv1.AcknowledgeAlertsRequest{Matchers: wire.MatchersToProto(matchers)}, err
	}
	firing, err := listFiring(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, a := range firing {
		if a.GetId() == ref.Name {
			return &musterv1.AcknowledgeAlertsRequest{Id: a.GetId()}, nil
		}
		if strings.EqualFold(a.GetName(), ref.Name) {
			return &musterv1.AcknowledgeAlertsRequest{Matchers: wire.MatchersToProto([]silence.Matcher{equal("alertname", a.GetName())})}, nil
		}
	}
	return nil, fmt.Errorf(`no alert with the name or ID %q is firing: "muster get alerts -o wide" lists the alerts`, ref.Name)
}
