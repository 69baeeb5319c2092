package main

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/dev"
	"github.com/musterhq/muster/cmd/muster/integrations"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/cmd/muster/machine"
	"github.com/musterhq/muster/cmd/muster/objects"
	"github.com/musterhq/muster/cmd/muster/page"
	"github.com/musterhq/muster/cmd/muster/server"
)

func newRoot(env cli.Env) *cobra.Command {
	return cli.NewRoot(slices.Concat(
		cli.InGroup(cli.GroupSetup, machine.Commands(env)...),
		cli.InGroup(cli.GroupServers, dev.Command(env), server.CoordinatorCommand(env), server.AgentCommand(env), page.Command(env),
			integrations.DiscoverCommand(env), integrations.OperatorCommand(env), server.SupervisorCommand(), server.DNSCommand()),
		objects.Commands(env),
		cli.InGroup(cli.GroupCluster, load.Command(env)),
	)...)
}
