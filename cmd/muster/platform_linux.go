package main

import (
	"net"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/dev"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/cmd/muster/machine"
	"github.com/musterhq/muster/cmd/muster/proberun"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/internal/sys/dnscache"
)

// prepareProcess must run before the process starts a child or dials.
func prepareProcess() {
	supervisor.CloseInheritedOnExec()
	net.DefaultResolver = dnscache.Resolver()
}

func platformCommands(env cli.Env) linuxCommands {
	return linuxCommands{
		setup: machine.Commands(env),
		servers: []*cobra.Command{
			dev.Command(env), server.CoordinatorCommand(env), server.AgentCommand(env), server.SupervisorCommand(), server.DNSCommand(),
		},
		loadtest:        load.Command(env),
		probeRun:        proberun.Command(&command.Options{Env: env}),
		snapshotRestore: machine.RestoreCommand(env),
	}
}
