// Package dev implements "muster dev". The cluster itself is package machine/devcluster.
package dev

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/objects"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/machine/devcluster"
)

// defaultDir returns the default value of --data-dir. It returns "" if neither XDG_STATE_HOME nor
// HOME is usable.
func defaultDir(env cli.Env) string {
	if state := env.Getenv("XDG_STATE_HOME"); filepath.IsAbs(state) {
		return filepath.Join(state, "muster", "dev")
	}
	if home := env.Getenv("HOME"); home != "" {
		return filepath.Join(home, ".local", "state", "muster", "dev")
	}
	return ""
}

// changedArgs converts the flags that the user has set back to arguments.
func changedArgs(flags *pflag.FlagSet) (args []string) {
	flags.VisitAll(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		for _, value := range values {
			if f.Changed {
				args = append(args, "--"+f.Name+"="+value)
			}
		}
	})
	return args
}

// Command returns "muster dev".
func Command(env cli.Env) *cobra.Command {
	cfg := devcluster.Config{Dir: defaultDir(env), Nodes: 3, Coordinators: 1}
	var images server.ImageFlags
	// These flags are passed on to the servers.
	agentFlags, coordinatorFlags := pflag.NewFlagSet("", pflag.ContinueOnError), pflag.NewFlagSet("", pflag.ContinueOnError)
	server.CheckFlags(agentFlags, &handler.Config{})
	server.AlertFlags(coordinatorFlags, &alert.Config{})
	server.HistoryFlags(coordinatorFlags, &series.Config{})
	noContext := false
	ports := "default"
	serviceCIDR := ""
	cmd := &cobra.Command{
		Use: "dev", Args: cli.UnknownCommand, Short: "Run a whole cluster on this machine",
		Long: `Run a coordinator and several agents (node-1, node-2, …) on loopback, each as a separate process.
The command prints "muster is ready" once all nodes are Ready, and then the link of the cluster's page.
The servers write to servers.log in the data directory. That file is rotated at 10 MiB, and one older file is kept.
Ctrl-C or SIGTERM stops everything, including pods.
Servers that exit are not restarted, so you can watch a failover with "muster dev kill NAME".
"muster dev start NAME" brings one back.
With --coordinators 3, the cluster also survives the loss of one of coordinator, coordinator-2 and coordinator-3.
The next start on the same directory brings all servers back. It needs flags such as --notify again.
The node lease and the agent grace period are ` + devcluster.LeaseTTL + ".",
		Example: `  muster dev --nodes 5 -f web.yaml
  muster dev --coordinators 3
  muster dev --data-dir /tmp/cluster --no-context   # a second cluster`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Dir == "" {
				return cli.Usagef("--data-dir is required if HOME is not set")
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
			cfg.AgentFlags, cfg.CoordinatorFlags = append(images.Args(), changedArgs(agentFlags)...), changedArgs(coordinatorFlags)
			cfg.AgentFlags = append(cfg.AgentFlags, "--trust-pod-ports")
			if cidr, err := server.ParseServiceCIDR(serviceCIDR); err != nil {
				return err
			} else if cidr.IsValid() {
				cfg.CoordinatorFlags = append(cfg.CoordinatorFlags, "--service-cidr", serviceCIDR)
			}
			if !noContext {
				cfg.ContextFile = env.DefaultConfigPath()
			}
			var err error
			if cfg.Program, err = os.Executable(); err != nil {
				return err
			}
			apply := func(ctx context.Context, config string, files []string) error {
				return objects.Apply(ctx, env, config, files)
			}
			d, err := devcluster.New(cfg, apply, env.Stdout, env.Stderr)
			if err != nil {
				return cli.Usage(err)
			}
			return d.Run(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Nodes, "nodes", cfg.Nodes, fmt.Sprintf("number of nodes, 1 to %d", devcluster.MaxNodes))
	f.IntVar(&cfg.Coordinators, "coordinators", cfg.Coordinators, "number of coordinators: 1, 3, 5 or 7; a directory keeps those that it has")
	f.StringSliceVarP(&cfg.Files, "filename", "f", nil, "apply this file or directory once the cluster is ready (may be repeated)")
	images.Add(f)
	f.AddFlagSet(agentFlags)
	f.AddFlagSet(coordinatorFlags)
	server.ServiceCIDRFlag(f, &serviceCIDR)
	f.BoolVar(&noContext, "no-context", false, "do not add the cluster to ~/.config/muster/config.yaml")
	f.StringVar(&ports, "ports", ports,
		"ports of the first coordinator and the page: default (7700, 7701, 7705, 7706, 7707 if available) or free")
	cmd.PersistentFlags().StringVar(&cfg.Dir, "data-dir", cfg.Dir, "directory for the cluster's state")

	kill := &cobra.Command{
		Use: "kill NAME", Args: cobra.ExactArgs(1), Short: "Kill a node or a coordinator to simulate a power failure",
		Example: `  muster dev kill node-2
  muster get pods -w   # watch its pods move
  muster dev kill coordinator-2`,
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := devcluster.Kill(cmd.Context(), cfg.Dir, args[0])
			if err != nil {
				return err
			}
			if n == 0 {
				fmt.Fprintf(env.Stderr, "%s has no running processes\n", args[0])
				return nil
			}
			fmt.Fprintf(env.Stdout, "%s killed: %d processes\n", args[0], n)
			return nil
		},
	}
	cleanup := &cobra.Command{
		Use: "cleanup --data-dir DIR", Args: cobra.NoArgs, Short: "Remove the processes and data left by a killed muster dev",
		Example: "  muster dev cleanup --data-dir ~/.local/state/muster/dev",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("data-dir") {
				return cli.Usagef("--data-dir is required, because the directory is deleted")
			}
			n, err := devcluster.Cleanup(cmd.Context(), cfg.Dir, env.DefaultConfigPath())
			if err == nil {
				fmt.Fprintf(env.Stdout, "%s removed, %d processes killed\n", cfg.Dir, n)
			}
			return err
		},
	}
	cmd.AddCommand(kill, startCommand(env, &cfg.Dir), cleanup)
	return cmd
}

// startCommand returns "muster dev start". dir is the value of --data-dir.
func startCommand(env cli.Env, dir *string) *cobra.Command {
	return &cobra.Command{
		Use: "start NAME", Args: cobra.ExactArgs(1), Short: "Start a killed node or coordinator again",
		Long: `Start a node or a coordinator of a running "muster dev" again, with its data and its ports. It stops with the other servers.
The command waits up to 30 s until the node is Ready, or until the coordinator listens.`,
		Example: `  muster dev kill node-2
  muster dev start node-2`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ready, err := devcluster.Start(cmd.Context(), *dir, args[0])
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "%s started\n", args[0])
			if !ready {
				log := filepath.Join(*dir, devcluster.LogFile)
				fmt.Fprintf(env.Stderr, "warning: %s is not ready yet: see \"muster status\" and %s\n", args[0], log)
			}
			return nil
		},
	}
}
