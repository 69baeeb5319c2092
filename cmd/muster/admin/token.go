package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

func tokenCommand(o *command.Options) *cobra.Command {
	role := "node"
	var ttl time.Duration
	api, name := false, ""
	uses := int32(1)
	command, ephemeral := false, false
	var labelPairs []string
	create := &cobra.Command{
		Use: "create", Args: cobra.NoArgs, Short: "Create a token and print it",
		Long: `Create a token and print it. The cluster keeps only its hash, so it can't show the token again.
With --api, the token names a person or program, who can use it for the API, the page and metrics.
Without --api, the token lets a server join. With a user's role, it is only for the exchange for a certificate.`,
		Example: `  muster token create   # lets one agent join within an hour
  muster token create --role coordinator --uses 2 --print-join-command
  muster token create --ephemeral --ttl 3650d --uses 100   # for an autoscaling group
  muster token create --role outpost --labels topology.kubernetes.io/zone=home
  muster token create --api --role responder --name ada   # for the API and the page, for 90 days`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			n := wire.Enum[musterv1.Role](strings.ToLower(role))
			if api {
				return createAPIToken(cmd, o, &musterv1.CreateApiTokenRequest{Name: name, Role: n, Ttl: durationpb.New(ttl)})
			}
			if name != "" {
				return cli.Usagef("--name needs --api: only a token for the API has a name")
			}
			if n <= 0 {
				return cli.Usagef("--role %s: want node, outpost, coordinator, viewer, responder, editor or admin", role)
			}
			if uses < 1 || uses > 1000 {
				return cli.Usagef("--uses %d: want 1 to 1000", uses)
			}
			if command && identity.Role(wire.Text(n)).ForUsers() {
				return cli.Usagef(`--print-join-command is for servers: give a user a certificate with "muster config export --role %s"`, role)
			}
			labels, err := cli.ParseLabels(labelPairs)
			if err != nil {
				return err
			}
			if len(labels) > 0 && n != musterv1.Role_ROLE_OUTPOST {
				return cli.Usagef("--labels needs --role outpost: other nodes set their own labels")
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) (err error) {
				prefix := ""
				if command {
					if prefix, err = joinCommand(ctx, c, n); err != nil {
						return err
					}
				}
				r, err := c.Cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{
					Role: n, Ttl: durationpb.New(cmp.Or(ttl, time.Hour)), Uses: uses, Labels: labels, Ephemeral: ephemeral,
				})
				if err != nil {
					return err
				}
				fmt.Fprintln(o.Env.Stdout, prefix+r.GetToken())
				return nil
			})
		},
	}
	create.Flags().StringVar(&role, "role", role, "role that the token grants: node, outpost, coordinator, viewer, responder, editor or admin")
	cli.DurationFlag(create.Flags(), &ttl, "ttl",
		"`duration` until the token expires: 1m to 30d, or to 3650d with --ephemeral (default 1h); with --api up to 365d (default 90d)")
	create.Flags().BoolVar(&api, "api", false, "create a named token for the API and the page; needs --role and --name")
	create.Flags().StringVar(&name, "name", "", "with --api: the user's name, which the log and acknowledgements show")
	create.Flags().Int32Var(&uses, "uses", uses, "number of times that the token can be used, 1 to 1000")
	create.Flags().StringSliceVar(&labelPairs, "labels", nil, "labels (KEY=VALUE) of each outpost that joins with the token")
	create.Flags().BoolVar(&ephemeral, "ephemeral", false, "for nodes and outposts that come and go: each occupies one use until its "+
		"deletion, and a new machine may take the name of one that is gone; a node that is gone is deleted, but no outpost")
	create.Flags().BoolVar(&command, "print-join-command", false, "print the whole command for the new machine, and not only the token")
	list := &cobra.Command{
		Use: "list", Short: "List the tokens without their secrets", Args: cobra.NoArgs,
		Long:    `List the valid tokens without their secrets. Only a token for the API has a NAME.`,
		Example: "  muster token list",
		RunE:    o.Run(func(ctx context.Context, c *object.Client, _ []string) error { return listTokens(ctx, o, c) }),
	}
	o.OutputFlag(list, "table", "json", "yaml", "jsonpath=…")
	revoke := &cobra.Command{
		Use: "revoke ID", Args: cobra.ExactArgs(1), Short: "Revoke a token",
		Example: "  muster token revoke ID     # \"muster token list\" shows the ids",
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			_, err := c.Cluster.RevokeToken(ctx, &musterv1.RevokeTokenRequest{Id: args[0]})
			if reason.Of(err) == reason.NotFound {
				return fmt.Errorf(`no token %q: "muster token list" shows the ids, and "muster user revoke NAME" ends all tokens of a user`, args[0])
			}
			if err == nil {
				fmt.Fprintf(o.Env.Stdout, "token %s revoked\n", args[0])
			}
			return err
		}),
	}
	for _, c := range []*cobra.Command{create, list, revoke} {
		o.ConnectFlags(c)
	}
	return cli.Parent("token", "Manage join and access tokens", create, list, revoke)
}

// createAPIToken runs "muster token create --api".
func createAPIToken(cmd *cobra.Command, o *command.Options, req *musterv1.CreateApiTokenRequest) error {
	for _, flag := range []string{"uses", "labels", "ephemeral", "print-join-command"} {
		if cmd.Flags().Changed(flag) {
			return cli.Usagef("--%s cannot be used with --api", flag)
		}
	}
	if !identity.Role(wire.Text(req.GetRole())).ForUsers() {
		return cli.Usagef("--api needs --role with viewer, responder, editor or admin")
	}
	if req.GetName() == "" {
		return cli.Usagef("--api needs --name with the name of the person or program")
	}
	return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
		r, err := c.Credentials.CreateApiToken(ctx, req)
		if err != nil {
			return err
		}
		fmt.Fprintln(o.Env.Stdout, r.GetToken())
		return nil
	})
}

// joinCommand returns the command with which a machine joins in the given role. The caller appends
// the token.
func joinCommand(ctx context.Context, c *object.Client, role musterv1.Role) (string, error) {
	list, err := c.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
	var all []string
	for _, coordinator := range list.GetCoordinators() {
		all = append(all, coordinator.GetAddress())
	}
	addresses := strings.Join(all, ",")
	// An IPv6 address needs quotes, because a shell would read its brackets as a file pattern.
	if strings.Contains(addresses, "[") {
		addresses = "'" + addresses + "'"
	}
	command := "muster join " + addresses
	if role != musterv1.Role_ROLE_NODE {
		command += " --" + wire.Text(role)
	}
	return command + " --token ", err
}

func listTokens(ctx context.Context, o *command.Options, c *object.Client) error {
	r, err := c.Cluster.ListTokens(ctx, &musterv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	if o.Printer.Format != "table" {
		return output.List(o.Printer, r.GetTokens(), tokenValue)
	}
	now, err := c.Now(ctx)
	if err != nil {
		return err
	}
	rows := [][]string{}
	for _, t := range r.GetTokens() {
		left := "expired"
		if d := t.GetExpireTime().AsTime().Sub(now); d > 0 {
			left = display.Duration(d)
		}
		uses := fmt.Sprint(t.GetUsesLeft())
		if t.GetName() != "" {
			uses = "unlimited"
		}
		rows = append(rows, []string{
			t.GetId(), wire.Text(t.GetRole()), uses, left, display.Age(t.GetCreateTime()), display.OrNone(t.GetName()), fmt.Sprint(t.GetEphemeral()),
		})
	}
	return output.Table(o.Env.Stdout, []string{"ID", "ROLE", "USES LEFT", "EXPIRES IN", "AGE", "NAME", "EPHEMERAL"}, rows)
}

type tokenJSON struct {
	ID         string            `json:"id"`
	Name       string            `json:"name,omitempty"`
	Role       string            `json:"role"`
	ExpireTime *string           `json:"expire_time"`
	CreateTime *string           `json:"create_time"`
	UsesLeft   *int32            `json:"uses_left"` // nil for a named token, which has no limit
	Labels     map[string]string `json:"labels,omitempty"`
	Ephemeral  bool              `json:"ephemeral,omitempty"`
}

func tokenValue(t *musterv1.Token) tokenJSON {
	var usesLeft *int32
	if t.GetName() == "" {
		usesLeft = new(t.GetUsesLeft())
	}
	return tokenJSON{t.GetId(), t.GetName(), wire.Text(t.GetRole()), display.Timestamp(t.GetExpireTime()),
		display.Timestamp(t.GetCreateTime()), usesLeft, t.GetLabels(), t.GetEphemeral()}
}
