package client

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/version"
)

func versionCommand(o *options) *cobra.Command {
	clientOnly := false
	cmd := &cobra.Command{
		Use: "version", Args: cobra.NoArgs, Short: "Show the client and server versions",
		Example: "  muster version\n  muster version --client -o json",
		RunE:    func(cmd *cobra.Command, _ []string) error { return runVersion(cmd.Context(), o, clientOnly) },
	}
	cmd.Flags().BoolVar(&clientOnly, "client", false, "show only the client version, without contacting a cluster")
	o.connectFlags(cmd)
	o.outputFlag(cmd, "json", "yaml")
	return cmd
}

func runVersion(ctx context.Context, o *options, clientOnly bool) (err error) {
	server := ""
	if !clientOnly {
		o.timeout = cmp.Or(o.timeout, 5*time.Second)
		err = o.withClient(ctx, func(ctx context.Context, c *client) error {
			s, err := c.Cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
			server = s.GetVersion()
			return err
		})
	}
	if o.printer.format != "table" {
		v := map[string]any{"client": map[string]string{"version": version.Version, "go": runtime.Version(),
			"platform": runtime.GOOS + "/" + runtime.GOARCH}}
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
		// Report the error, but do not fail. The client version is useful even without a server.
		fmt.Fprintln(o.env.Stderr, "server: "+cli.Explain(err))
	}
	return nil
}
