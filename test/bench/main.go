// Command bench has the benchmarks for muster's developers. They need a clone, so they are not part
// of "muster loadtest".
// "make bench" builds and runs it. Hidden subcommands are the child processes of the benchmarks.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/test/bench/peers"
)

func init() {
	runtime.LockOSThread() // peers.Children must run on the main thread
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	env := cli.ProcessEnv()
	o := &load.Options{Env: env}
	root := cli.Parent("bench", "Run muster's benchmarks", failoverCommand(o), machinesCommand(o), hostCommand(), writerCommand(env),
		serverCommand(env), clientsCommand(), peersCommand(env), httpsCommand(env), idleCommand(env), fleetCommand(env), scaleCommand(env))
	for name, run := range peers.Children {
		root.AddCommand(load.ChildCommand(env, name, run))
	}
	root.SilenceErrors, root.SilenceUsage = true, true
	status := cli.Run(ctx, root, os.Args[1:], env)
	stop()
	os.Exit(status)
}

func peersCommand(env cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "peers", DisableFlagParsing: true, Short: "Compare muster's prober with the kubelet's and with blackbox_exporter",
		RunE: func(cmd *cobra.Command, args []string) error {
			return peers.Run(cmd.Context(), args, env.Stdout, env.Stderr)
		},
	}
}
