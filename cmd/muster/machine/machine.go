// Package machine implements the commands that prepare the machine on which they run: init, join,
// doctor, reset and snapshot restore.
// The packages machine/setup and coordinator/backup/rebuild do the work.
package machine

import (
	"fmt"
	"os/user"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/machine/setup"
)

// Commands returns "muster doctor", "muster init", "muster join" and "muster reset".
func Commands(env cli.Env) []*cobra.Command {
	return []*cobra.Command{initCommand(env), joinCommand(env), doctorCommand(env), resetCommand(env)}
}

// newConfig returns the part of a config that does not come from flags.
func newConfig(env cli.Env) setup.Config {
	return setup.Config{Stdout: env.Stdout, Stderr: env.Stderr, Settings: serverSettings{}}
}

// run runs "muster init" or "muster join".
func run(cmd *cobra.Command, env cli.Env, cfg setup.Config) error {
	cfg.ClientConfig = env.DefaultConfigPath()
	// cloud-init sets no HOME, but the user who logs in later needs the config.
	if own, err := user.Current(); err == nil && cfg.ClientConfig == "" {
		cfg.ClientConfig = clientconfig.DefaultPath(own.HomeDir)
	}
	return setup.Run(cmd.Context(), cfg)
}

// repeatHelp ends the help of "muster init" and "muster join".
const repeatHelp = `
The command needs root and muster's package. After any failure, you can repeat it.
After a success, a second run changes nothing. If it has other settings, it names them and exits with 1.`

func addFlags(cmd *cobra.Command, cfg *setup.Config) {
	f := cmd.Flags()
	f.StringVar(&cfg.Node, "node", "", "name of the node (default: the setting in agent.yaml, or else the host name)")
	f.StringVar(&cfg.Advertise, "advertise", "",
		"address at which other machines reach this one, also behind 1:1 NAT (default: from the route to the cluster, or the default route)")
	f.BoolVar(&cfg.NoAgent, "no-agent", false, "start only the coordinator and its page")
	f.BoolVar(&cfg.SkipDoctor, "skip-doctor", false, `continue without the checks of "muster doctor"`)
	f.DurationVar(&cfg.Timeout, "timeout", 2*time.Minute, "time to wait for a coordinator, and for the start of each server")
	f.StringArrayVar(&cfg.Set, "set", nil,
		"`KEY=VALUE`, where KEY is agent.NAME, coordinator.NAME or ui.NAME, and VALUE is as for that server's flag --NAME (may be repeated)")
	f.BoolVar(&cfg.Reconfigure, "reconfigure", false, "apply other settings or addresses to a machine that has joined; restarts servers")
	addNoPodsFlag(cmd, cfg)
}

func addNoPodsFlag(cmd *cobra.Command, cfg *setup.Config) {
	cmd.Flags().BoolVar(&cfg.NoPods, "no-pods", false, "the machine is a node for checks only")
}

func initCommand(env cli.Env) *cobra.Command {
	cfg := newConfig(env)
	cfg.Coordinator = true
	cmd := &cobra.Command{
		Use: "init", Args: cobra.NoArgs, Short: "Make this machine the first of a new cluster",
		Long: `Check this machine, and start a coordinator, its page and an agent as systemd services. They also start after a reboot.
If the machine can't run pods, its agent only probes the targets of checks.` + repeatHelp,
		Example: "  muster init\n  muster init --advertise 10.0.0.1 --set coordinator.pod-cidr=10.80.0.0/16",
		RunE:    func(cmd *cobra.Command, _ []string) error { return run(cmd, env, cfg) },
	}
	addFlags(cmd, &cfg)
	return cmd
}

func joinCommand(env cli.Env) *cobra.Command {
	cfg := newConfig(env)
	cmd := &cobra.Command{
		Use: "join HOST:PORT[,…] --token TOKEN", Args: cobra.ExactArgs(1), Short: "Add this machine to a cluster",
		Long: `Check this machine, and start an agent as a systemd service. It also starts after a reboot.
If the machine can't run pods, the agent only probes the targets of checks.
"muster token create --print-join-command" prints the whole command. An outpost gets the labels of its token.
It ends with the tests of the paths to this machine, within 90 s. A failed test is a warning.
One of the addresses must answer before the timeout. A machine that has joined needs no valid token.` + repeatHelp,
		Example: `  muster join 10.0.0.1:7700 --coordinator --token TOKEN
  muster join 10.0.0.1:7700,10.0.0.2:7700 --token-file token --set agent.labels=disk=ssd`,
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg.Join = strings.Split(strings.ReplaceAll(args[0], " ", ""), ",")
			return run(cmd, env, cfg)
		},
	}
	addFlags(cmd, &cfg)
	addJoinFlags(cmd, &cfg)
	return cmd
}

func addJoinFlags(cmd *cobra.Command, cfg *setup.Config) {
	f := cmd.Flags()
	f.StringVar(&cfg.Token, "token", "", `join token from "muster token create"`)
	f.StringVar(&cfg.TokenFile, "token-file", "", "file with the join token, which keeps it out of the list of processes")
	f.BoolVar(&cfg.Coordinator, "coordinator", false, "the machine runs a coordinator and its page too; needs a token with that role")
	f.BoolVar(&cfg.Outpost, "outpost", false, "the machine only probes the targets of checks")
}

func doctorCommand(env cli.Env) *cobra.Command {
	cfg := newConfig(env)
	verbose := false
	cmd := &cobra.Command{
		Use: "doctor", Args: cobra.NoArgs, Short: "Check whether this machine can run muster",
		Long: `Check the kernel, cgroups, user namespaces, the data directory, ports, the firewall, the clock and what the pod network needs.
With --join, also check the way to a coordinator, and compare the clocks. It uses the settings in /etc/muster.
Without root, or with --no-pods, it leaves out what only pods need: the kernel, cgroups, user namespaces and images.
On a machine that has joined, it checks what its servers need and the paths to it, but not whether the servers run.
Each failed check prints its cause and a remedy, and the exit status is then 1. A warning does not change it.`,
		Example: "  muster doctor\n  muster doctor --join 10.0.0.1:7700 --coordinator",
		RunE: func(cmd *cobra.Command, _ []string) error {
			fit, err := setup.Doctor(cmd.Context(), cfg, verbose)
			if err != nil {
				return err
			}
			if !fit {
				return cli.ErrReported
			}
			fmt.Fprintln(env.Stderr, "no check has failed")
			return nil
		},
	}
	cmd.Flags().StringSliceVar(&cfg.Join, "join", nil, "API addresses of coordinators, HOST:PORT")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also print the checks that pass")
	addJoinFlags(cmd, &cfg)
	addNoPodsFlag(cmd, &cfg)
	return cmd
}

func resetCommand(env cli.Env) *cobra.Command {
	grace := 30 * time.Second
	cmd := &cobra.Command{
		Use: "reset", Args: cobra.NoArgs, Short: "Stop and disable all of muster on this machine, and keep its data",
		Long: `Stop and disable muster's systemd services, stop the pods, and remove their links, routes, rules, mounts and cgroups.
The data directories stay, with volumes and snapshots. Only volumes in memory are lost. Removing the package does the same.
The cluster treats the machine as dead, so run "muster drain" first.`,
		Example: "  muster reset",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return setup.Reset(cmd.Context(), newConfig(env), grace)
		},
	}
	cmd.Flags().DurationVar(&grace, "grace-period", grace, "time between SIGTERM and SIGKILL for the processes of pods")
	return cmd
}
