package admin

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/version"
)

func versionCommand(o *command.Options) *cobra.Command {
	clientOnly := false
	cmd := &cobra.Command{
		Use: "version", Args: cobra.NoArgs, Short: "Show the client and server versions",
		Example: "  muster version\n  muster version --client -o json",
		RunE:    func(cmd *cobra.Command, _ []string) error { return runVersion(cmd.Context(), o, clientOnly) },
	}
	cmd.Flags().BoolVar(&clientOnly, "client", false, "show only the client version, without contacting a cluster")
	o.ConnectFlags(cmd)
	o.OutputFlag(cmd, "json", "yaml")
	return cmd
}

func runVersion(ctx context.Context, o *command.Options, clientOnly bool) (err error) {
	server := ""
	if !clientOnly {
		o.Timeout = cmp.Or(o.Timeout, 5*time.Second)
		err = o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
			s, err := c.Cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
			server = s.GetVersion()
			return err
		})
	}
	if o.Printer.Format != "table" {
		v := map[string]any{"client": map[string]string{"version": version.Version, "go": runtime.Version(),
			"platform": runtime.GOOS + "/" + runtime.GOARCH}}
		if server != "" {
			v["server"] = map[string]string{"version": server}
		}
		if perr := o.Printer.Value(v); perr != nil {
			return perr
		}
	} else {
		fmt.Fprintf(o.Env.Stdout, "client %s (%s, %s/%s)\n", version.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
		if server != "" {
			fmt.Fprintf(o.Env.Stdout, "server %s\n", server)
		}
	}
	if err != nil {
		// Report the error, but do not fail. The client version is useful even without a server.
		fmt.Fprintln(o.Env.Stderr, "server: "+apicall.Explain(err))
	}
	return nil
}
