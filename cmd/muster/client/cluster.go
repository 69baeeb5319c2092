package client

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/version"
)

func statusCommand(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Args: cobra.NoArgs, Short: "Show the health of the cluster",
		Example: "  muster status\n  muster status -o jsonpath='{.nodes}'",
		RunE: o.run(func(ctx context.Context, c *client, _ []string) error {
			s, err := c.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
			if err != nil {
				return err
			}
			if o.printer.format != "table" {
				return o.printer.value(statusValue(s))
			}
			return printStatus(o.env.Stdout, c.target.Server, s)
		}),
	}
	o.connectFlags(cmd)
	o.outputFlag(cmd, "json", "yaml", "jsonpath=…")
	return cmd
}

func printStatus(out io.Writer, server string, s *musterv1.GetStatusResponse) error {
	leader := cmp.Or(s.GetLeader(), "none: pods are not scheduled or moved until a leader is elected")
	store := fmt.Sprintf("writable, revision %d", s.GetRevision())
	if !s.GetWritable() {
		store = fmt.Sprintf("READ-ONLY, revision %d", s.GetRevision())
	}
	failover := "on"
	if s.GetFrozen() {
		failover = fmt.Sprintf(`FROZEN: %s (run "muster resume" to continue)`, s.GetFrozenReason())
	}
	pods := s.GetPodStates()
	if len(pods) == 0 {
		pods = s.GetPods() // older coordinators report only phases
	}
	rows := [][2]string{
		{"cluster", fmt.Sprintf("%s at %s, muster %s", s.GetClusterId(), server, s.GetVersion())},
		{"leader", leader},
		{"nodes", counts(s.GetNodes())},
		{"pods", counts(pods)},
		{"probes", counts(s.GetProbes())},
		{"failover", failover},
		{"lease", s.GetLeaseTtl().AsDuration().String()},
		{"store", store},
	}
	for _, w := range s.GetWarnings() {
		rows = append(rows, [2]string{"warning", w})
	}
	return printFields(out, 10, rows)
}

// counts formats the non-zero counts, such as "2 Lost, 3 Ready".
func counts(by map[string]int32) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(by)) {
		if by[name] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", by[name], name))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
}

func resumeCommand(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resume [deployment/NAME]", Args: cobra.MaximumNArgs(1), Short: "Resume frozen failover or held restarts",
		Long: `Without an argument, resume failover after it was frozen. "muster status" shows why it is frozen.

With a Deployment, release the restarts that are held because too many of its pods fail liveness. The pods restart
one at a time, each after the previous one is live or the restart window has passed.`,
		Example: `  muster resume
  muster resume deployment/site`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return resumeRestarts(cmd.Context(), o, args)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				if _, err := c.cluster.Resume(ctx, &musterv1.ResumeRequest{}); err != nil {
					return err
				}
				fmt.Fprintln(o.env.Stdout, "failover resumed")
				return nil
			})
		},
	}
	o.objectFlags(cmd, completeObjects(o))
	return cmd
}

// resumeRestarts releases the deferred restarts of the named Deployments.
func resumeRestarts(ctx context.Context, o *options, args []string) error {
	names, err := deploymentNames("resume", args)
	if err != nil {
		return err
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		for _, name := range names {
			if _, err := c.cluster.Resume(ctx, &musterv1.ResumeRequest{Target: "deployment/" + name, Namespace: o.namespace}); err != nil {
				return objectRef{deploymentKind, o.namespace, name}.wrapNotFound(err)
			}
			fmt.Fprintf(o.env.Stdout, "deployment/%s: restarts resumed, one at a time\n", name)
		}
		return nil
	})
}

func moveCommand(o *options) *cobra.Command {
	risk := false
	cmd := &cobra.Command{
		Use: "move POD", Args: cobra.ExactArgs(1), Short: "Move a pod to another node",
		Long: `Stop a pod and start it on another node. The command returns immediately; "muster get failovers" shows the progress.

A pod waits for a lost node if an old instance may still run there. This affects the failover class stay, and fenced
pods whose old instance was not fenced. "muster why POD" names the node, and --accept-risk ends the wait.

A pod with restartPolicy Never that may have started does not move. On a lost node, --accept-risk marks it as Failed.`,
		Example: `  muster move web
  muster move web --accept-risk   # only if you know that the old instance is dead`,
		RunE: o.runOnPod(func(ctx context.Context, c *client, name string) error {
			if _, err := c.pods.MovePod(ctx, &musterv1.MovePodRequest{Namespace: o.namespace, Name: name, AcceptRisk: risk}); err != nil {
				return objectRef{podKind, o.namespace, name}.wrapNotFound(err)
			}
			result := "moving"
			if r, err := c.pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: o.namespace, Name: name}); err == nil && runsOnce(r.GetPod()) {
				result = "has restartPolicy Never: it moves only if it has certainly not started, and fails otherwise"
			}
			fmt.Fprintf(o.env.Stdout, "pod/%s %s\n", name, result)
			return nil
		}),
	}
	cmd.Flags().BoolVar(&risk, "accept-risk", false, "do not wait for a lost node; two instances may then write to the same data")
	o.objectFlags(cmd, completePod(o))
	return cmd
}

// podName parses NAME or pod/NAME.
func podName(word string) (string, error) {
	obj, err := parsePodOrObject(word)
	if err == nil && obj.kind != podKind {
		err = cli.Usagef("%s: want a pod", word)
	}
	return obj.name, err
}

func completePod(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), podKind), cobra.ShellCompDirectiveNoFileComp
	}
}

// cordonCommand returns "muster cordon" or, if unschedulable is false, "muster uncordon".
func cordonCommand(o *options, unschedulable bool) *cobra.Command {
	verb, short := "uncordon", "Mark nodes as schedulable"
	if unschedulable {
		verb, short = "cordon", "Mark nodes as unschedulable"
	}
	cmd := &cobra.Command{
		Use: verb + " NODE…", Short: short, Args: cobra.MinimumNArgs(1),
		Example: "  muster " + verb + " node-1",
		RunE: o.run(func(ctx context.Context, c *client, args []string) error {
			for _, arg := range args {
				if err := setCordon(ctx, o, c, strings.TrimPrefix(arg, "node/"), verb, unschedulable); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	o.connectFlags(cmd)
	cmd.ValidArgsFunction = completeNodes(o)
	return cmd
}

func setCordon(ctx context.Context, o *options, c *client, name, verb string, unschedulable bool) error {
	r, err := c.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: name})
	if err != nil {
		return objectRef{nodeKind, "", name}.wrapNotFound(err)
	}
	n := r.GetNode()
	if n.GetUnschedulable() == unschedulable {
		fmt.Fprintf(o.env.Stdout, "node/%s already %sed\n", name, verb)
		return nil
	}
	// The update carries the node's revision, so it fails if the node was modified concurrently.
	n.Unschedulable = unschedulable
	if _, err := c.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: n}); err != nil {
		return err
	}
	fmt.Fprintf(o.env.Stdout, "node/%s %sed\n", name, verb)
	return nil
}

func tokenCommand(o *options) *cobra.Command {
	role, ttl, uses := "node", time.Hour, int32(1)
	create := &cobra.Command{
		Use: "create", Args: cobra.NoArgs, Short: "Create a token and print it",
		Example: `  muster token create   # lets one agent join within an hour
  muster token create --role viewer --ttl 24h`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			n, ok := musterv1.Role_value["ROLE_"+strings.ToUpper(role)]
			if !ok || n == 0 {
				return cli.Usagef("--role %s: want node, viewer, editor or admin", role)
			}
			if uses < 1 || uses > 1000 {
				return cli.Usagef("--uses %d: want 1 to 1000", uses)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				r, err := c.cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{Role: musterv1.Role(n), Ttl: durationpb.New(ttl), Uses: uses})
				if err != nil {
					return err
				}
				fmt.Fprintln(o.env.Stdout, r.GetToken())
				return nil
			})
		},
	}
	create.Flags().StringVar(&role, "role", role, "role that the token grants: node, viewer, editor or admin")
	create.Flags().DurationVar(&ttl, "ttl", ttl, "time until the token expires, 1m to 720h")
	create.Flags().Int32Var(&uses, "uses", uses, "number of times that the token can be used, 1 to 1000")
	list := &cobra.Command{
		Use: "list", Short: "List the tokens without their secrets", Args: cobra.NoArgs,
		Example: "  muster token list",
		RunE:    o.run(o.listTokens),
	}
	o.outputFlag(list, "table", "json", "yaml", "jsonpath=…")
	revoke := &cobra.Command{
		Use: "revoke ID", Args: cobra.ExactArgs(1), Short: "Revoke a token",
		Example: "  muster token revoke ID     # \"muster token list\" shows the ids",
		RunE: o.run(func(ctx context.Context, c *client, args []string) error {
			_, err := c.cluster.RevokeToken(ctx, &musterv1.RevokeTokenRequest{Id: args[0]})
			if reason.Of(err) == reason.NotFound {
				return fmt.Errorf(`no token %q: "muster token list" shows the ids`, args[0])
			}
			if err == nil {
				fmt.Fprintf(o.env.Stdout, "token %s revoked\n", args[0])
			}
			return err
		}),
	}
	for _, c := range []*cobra.Command{create, list, revoke} {
		o.connectFlags(c)
	}
	return cli.Parent("token", "Manage join and access tokens", create, list, revoke)
}

func (o *options) listTokens(ctx context.Context, c *client, _ []string) error {
	r, err := c.cluster.ListTokens(ctx, &musterv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	if o.printer.format != "table" {
		return o.printer.value(listValue(valuesOf(r.GetTokens(), tokenValue), 0))
	}
	rows := [][]string{}
	for _, t := range r.GetTokens() {
		left := "expired"
		if d := time.Until(t.GetExpireTime().AsTime()); d > 0 {
			left = display.Duration(d)
		}
		rows = append(rows, []string{t.GetId(), display.EnumWord(t.GetRole().String(), "ROLE_"), fmt.Sprint(t.GetUsesLeft()), left, display.Age(t.GetCreateTime())})
	}
	return table(o.printer.out, []string{"ID", "ROLE", "USES LEFT", "EXPIRES IN", "AGE"}, rows)
}

func runVersion(ctx context.Context, o *options, clientOnly bool) (err error) {
	server := ""
	if !clientOnly {
		o.timeout = cmp.Or(o.timeout, 5*time.Second)
		err = o.withClient(ctx, func(ctx context.Context, c *client) error {
			s, err := c.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
			server = s.GetVersion()
			return err
		})
	}
	if o.printer.format != "table" {
		v := map[string]any{"client": map[string]string{"version": version.Version, "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH}}
		if server != "" {
			v["server"] = map[string]string{"version": server}
		}
		if perr := o.printer.value(v); perr != nil {
			return perr
		}
	} else {
		fmt.Fprintf(o.env.Stdout, "client %s (%s, %s/%s)\n", version.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
		if server != "" {
			fmt.Fprintf(o.env.Stdout, "server %s\n", server)
		}
	}
	if err != nil {
		// An unreachable server is not a failure, because the client version was printed.
		fmt.Fprintln(o.env.Stderr, "server: "+cli.Explain(err))
	}
	return nil
}

// parsePodOrObject parses TYPE/NAME, or NAME for a pod.
func parsePodOrObject(word string) (objectName, error) {
	if !strings.Contains(word, "/") {
		return objectName{podKind, word}, nil
	}
	objects, err := parseObjects([]string{word})
	if err != nil {
		return objectName{}, err
	}
	return objects[0], nil
}

func completeNodes(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return o.completeNames(cmd.Context(), nodeKind), cobra.ShellCompDirectiveNoFileComp
	}
}
