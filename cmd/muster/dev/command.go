package dev

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client"
	"github.com/musterhq/muster/cmd/muster/server"
)

// defaultDir is where "muster dev" keeps its data.
func defaultDir(env cli.Env) string {
	if state := env.Getenv("XDG_STATE_HOME"); filepath.IsAbs(state) {
		return filepath.Join(state, "muster", "dev")
	}
	if home := env.Getenv("HOME"); home != "" {
		return filepath.Join(home, ".local", "state", "muster", "dev")
	}
	return ""
}

// Command returns "muster dev".
func Command(env cli.Env) *cobra.Command {
	cfg := Config{Dir: defaultDir(env), Nodes: 3}
	var images server.ImageFlags
	noContext, ports, serviceCIDR := false, "default", ""
	cmd := &cobra.Command{
		Use:     "dev",
		Short:   "Run a whole cluster on this machine",
		Example: "  muster dev\n  muster dev --nodes 5 -f web.yaml\n  muster dev --data-dir /tmp/cluster --no-context     # beside another",
		Long: "Run one coordinator and some agents (node-1, node-2, …) on loopback, each as its own process. Says \"muster is ready\"\n" +
			"on stdout once all nodes are Ready. Ctrl-C or SIGTERM stops everything, pods included. Nothing is restarted:\n" +
			"killing a part (muster dev kill NODE) is how to see a failover.",
		Args: cli.UnknownCommand,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Dir == "" {
				return cli.Usagef("--data-dir is required where there is no HOME")
			}
			switch ports {
			case "default", "free":
				cfg.FreePorts = ports == "free"
			default:
				return cli.Usagef("--ports %s: want default or free", ports)
			}
			if err := images.Check(); err != nil {
				return err
			}
			cfg.AgentFlags = images.Args()
			if cidr, err := server.ParseServiceCIDR(serviceCIDR); err != nil {
				return err
			} else if cidr.IsValid() {
				cfg.CoordinatorFlags = []string{"--service-cidr", serviceCIDR}
			}
			if !noContext {
				cfg.ContextFile = env.DefaultConfigPath()
			}
			var err error
			if cfg.Program, err = os.Executable(); err != nil {
				return err
			}
			stderr, ok := env.Stderr.(*os.File)
			cfg.Color = env.Getenv("NO_COLOR") == "" && ok && term.IsTerminal(int(stderr.Fd()))
			apply := func(ctx context.Context, config string, files []string) error {
				return client.Apply(ctx, env, config, files)
			}
			d, err := New(cfg, apply, env.Stdout, env.Stderr)
			if err != nil {
				return cli.Usage(err)
			}
			return d.Run(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Nodes, "nodes", cfg.Nodes, fmt.Sprintf("how many agents, 1 to %d", MaxNodes))
	f.StringSliceVarP(&cfg.Files, "filename", "f", nil, "apply this file or directory once the cluster is ready (may be repeated)")
	images.Add(f)
	server.ServiceCIDRFlag(f, &serviceCIDR)
	f.BoolVar(&noContext, "no-context", false, "leave the user's client config alone")
	f.StringVar(&ports, "ports", ports, "default: 7700 to 7702 where they are free; free: any free ones")
	cmd.PersistentFlags().StringVar(&cfg.Dir, "data-dir", cfg.Dir, "the cluster's directory")

	kill := &cobra.Command{
		Use: "kill NODE", Short: "End a node as a machine that loses its power: agent, guard, supervisors and containers", Args: cobra.ExactArgs(1),
		Example: "  muster dev kill node-2\n  muster get pods -w        # see them move",
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := Kill(cmd.Context(), cfg.Dir, args[0])
			if err != nil {
				return err
			}
			if n == 0 {
				fmt.Fprintf(env.Stderr, "nothing of %s was running\n", args[0])
				return nil
			}
			fmt.Fprintf(env.Stdout, "%s killed: %d processes\n", args[0], n)
			return nil
		},
	}
	cleanup := &cobra.Command{
		Use: "cleanup --data-dir DIR", Short: "Take away what a killed muster dev has left: its processes and its directory", Args: cobra.NoArgs,
		Example: "  muster dev cleanup --data-dir ~/.local/state/muster/dev",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("data-dir") {
				return cli.Usagef("--data-dir is required, since everything in it is deleted")
			}
			n, err := Cleanup(cmd.Context(), cfg.Dir, env.DefaultConfigPath())
			if err == nil {
				fmt.Fprintf(env.Stdout, "%s is gone, and %d processes\n", cfg.Dir, n)
			}
			return err
		},
	}
	cmd.AddCommand(kill, cleanup)
	return cmd
}
