// Command muster is the single binary of muster. Its subcommands are in the packages below this directory:
//
//   - client: apply, get, logs and the other commands that use a cluster
//   - server: coordinator and agent
//   - ui: the page
//   - dev: a whole cluster on one machine
//   - load: loadtest
//
// Package cli is their common base. Package tuning adjusts the heap and the timers of server processes.
package main

import (
	"context"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client"
	"github.com/musterhq/muster/cmd/muster/dev"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/cmd/muster/ui"
)

func main() {
	supervisor.CloseInheritedOnExec()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	env := cli.ProcessEnv()
	status := cli.Run(ctx, newRoot(env), os.Args[1:], env)
	stop()
	os.Exit(status)
}

func newRoot(env cli.Env) *cobra.Command {
	return cli.NewRoot(slices.Concat(
		cli.InGroup(cli.GroupServers, dev.Command(env), server.CoordinatorCommand(env), server.AgentCommand(env), ui.Command(env),
			server.SupervisorCommand(), server.DNSCommand()),
		client.Commands(env),
		cli.InGroup(cli.GroupCluster, load.Command(env)),
	)...)
}
