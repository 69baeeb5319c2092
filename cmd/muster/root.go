package main

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client"
	"github.com/musterhq/muster/cmd/muster/client/discover"
	"github.com/musterhq/muster/cmd/muster/dev"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/cmd/muster/operator"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/cmd/muster/setup"
	"github.com/musterhq/muster/cmd/muster/ui"
)

func newRoot(env cli.Env) *cobra.Command {
	return cli.NewRoot(slices.Concat(
		cli.InGroup(cli.GroupSetup, setup.Commands(env)...),
		cli.InGroup(cli.GroupServers, dev.Command(env), server.CoordinatorCommand(env), server.AgentCommand(env), ui.Command(env),
			discover.Command(env), operator.Command(env), server.SupervisorCommand(), server.DNSCommand()),
		client.Commands(env),
		cli.InGroup(cli.GroupCluster, load.Command(env)),
	)...)
}
