package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind/display"
)

func notifyCommand(o *command.Options) *cobra.Command {
	test := &cobra.Command{
		Use: "test [NAME]", Args: cobra.MaximumNArgs(1), Short: "Send a test message to each receiver",
		Long: `Let the leader send a test message to each receiver, or to those with the given name, and print one line for each.
The exit status is 1 if a receiver does not accept it, or if there is none.

Receivers are settings of the coordinator: --notify, --webhook, --alertmanager and --heartbeat. "muster get receivers" lists them.`,
		Example: "  muster notify test\n  muster notify test ops",
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			name := strings.Join(args, "")
			tested, err := c.Alerts.TestReceivers(ctx, &musterv1.TestReceiversRequest{Name: name})
			if err != nil {
				return err
			}
			failed := false
			for _, r := range tested.GetReceivers() {
				fmt.Fprintln(o.Env.Stdout, receiverLine(r, tested.GetReceivers()))
				failed = failed || r.GetError() != ""
				if r.GetError() == "" && display.PassesOn(r.GetService()) {
					fmt.Fprintf(o.Env.Stderr, "muster can't see whether %s (%s) passes the message on: check that it arrives\n",
						r.GetName(), r.GetService())
				}
			}
			if name == "" && len(display.ReceiverNames(tested.GetReceivers())) == 0 {
				return errors.New(display.NoReceiver)
			}
			// The error message does not include the name that the user has passed. The user may
			// have passed a receiver's URL by mistake, and such a URL contains a secret.
			if len(tested.GetReceivers()) == 0 {
				return errors.New(`no receiver has that name: "muster get receivers" lists them`)
			}
			return cli.ReportedIf(failed)
		}),
	}
	o.ConnectFlags(test)
	return cli.Parent("notify", "Test the receivers of alerts", test)
}

// receiverLine returns a text such as "ops (ntfy ntfy.example.com): OK". If another receiver in all
// would look the same, the text includes the coordinators that name r.
func receiverLine(r *musterv1.Receiver, all []*musterv1.Receiver) string {
	looksTheSame := func(other *musterv1.Receiver) bool {
		return other != r && other.GetName() == r.GetName() &&
			other.GetService() == r.GetService() && other.GetDestination() == r.GetDestination()
	}
	details := r.GetService() + " " + r.GetDestination()
	if len(r.GetCoordinators()) > 0 && slices.ContainsFunc(all, looksTheSame) {
		details += ", named by " + strings.Join(r.GetCoordinators(), ", ")
	}
	line := fmt.Sprintf("%s (%s): %s", r.GetName(), details, r.GetState())
	switch {
	case r.GetError() != "":
		return line + ": " + r.GetError()
	case r.GetSuccessTime() == nil:
		return line + `: run "muster notify test"`
	}
	return line
}
