package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

func userCommand(o *command.Options) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List the names that have a certificate or an API token", Args: cobra.NoArgs,
		Long: `List the names that have certificates from "muster config export --role" or tokens from "muster token create --api".
Each name has its highest role, and the time until its last certificate or token expires.
If anyone has a valid token, the column TOKENS has their number.
The certificates in the coordinators' client.yaml are not listed. Their name is admin.
page:NAME is the page on the machine of the coordinator NAME, which renews its certificate.`,
		Example: "  muster user list",
		RunE: o.Run(func(ctx context.Context, c *object.Client, _ []string) error {
			r, err := c.Credentials.ListUsers(ctx, &musterv1.ListUsersRequest{})
			if err != nil {
				return err
			}
			now, err := c.Now(ctx)
			if err != nil {
				return err
			}
			header := []string{"NAME", "ROLE", "EXPIRES IN"}
			showsTokens := slices.ContainsFunc(r.GetUsers(), func(u *musterv1.User) bool { return u.GetTokenCount() > 0 })
			if showsTokens {
				header = append(header, "TOKENS")
			}
			rows := [][]string{}
			for _, u := range r.GetUsers() {
				left := display.Duration(u.GetExpireTime().AsTime().Sub(now))
				if u.GetRole() == musterv1.Role_ROLE_UNSPECIFIED {
					left = "-"
				} else if u.GetExpireTime().AsTime().Before(now) {
					left = "(expired)"
				} else if u.GetOldCa() {
					left = "(old CA)"
				}
				row := []string{u.GetName(), cmp.Or(wire.Text(u.GetRole()), "(revoked)"), left}
				if showsTokens {
					row = append(row, fmt.Sprint(u.GetTokenCount()))
				}
				rows = append(rows, row)
			}
			return output.Table(o.Env.Stdout, header, rows)
		}),
	}
	revoke := &cobra.Command{
		Use: "revoke NAME", Args: cobra.ExactArgs(1), Short: "Revoke all certificates and API tokens of a user",
		Long: `Revoke all certificates and API tokens that were issued for a name so far. Their open watches, logs and execs end.
Later ones with this name are valid. After "muster user revoke admin", each coordinator writes a new client.yaml.
The user's silences and acknowledgements stay, and the command names them.`,
		Example: "  muster user revoke ada",
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			// Users may revoke themselves, and can't read anything after that.
			silences := listSilences(ctx, c)
			r, err := c.Credentials.RevokeUser(ctx, &musterv1.RevokeUserRequest{Name: args[0]})
			if err != nil {
				return err
			}
			if !r.GetKnown() {
				printSilencesOf(o.Env.Stdout, args[0], silences)
				return fmt.Errorf(`the name %q is revoked, but no certificate or token was known for it: "muster user list" shows the names`, args[0])
			}
			fmt.Fprintf(o.Env.Stdout, "user %s revoked\n", args[0])
			printSilencesOf(o.Env.Stdout, args[0], silences)
			if strings.HasPrefix(args[0], identity.PagePrefix) {
				fmt.Fprintln(o.Env.Stderr, "to give that page new credentials, run on its machine: install /dev/null", identity.PageViewerFile)
			}
			return nil
		}),
	}
	o.ConnectFlags(list)
	o.ConnectFlags(revoke)
	return cli.Parent("user", "List and revoke the certificates and API tokens of users", list, revoke)
}
