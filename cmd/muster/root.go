package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/admin"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/integrations"
	"github.com/musterhq/muster/cmd/muster/objects"
	"github.com/musterhq/muster/cmd/muster/page"
	"github.com/musterhq/muster/cmd/muster/workloads"
)

// linuxCommands are the commands that need Linux. All others only call the API or read files, and
// also compile for macOS.
type linuxCommands struct {
	setup, servers                      []*cobra.Command
	loadtest, probeRun, snapshotRestore *cobra.Command
}

func newRoot(env cli.Env) *cobra.Command { return rootWith(env, platformCommands(env)) }

func rootWith(env cli.Env, linux linuxCommands) *cobra.Command {
	o := &command.Options{Env: env}
	return cli.NewRoot(slices.Concat(
		cli.InGroup(cli.GroupSetup, linux.setup...),
		cli.InGroup(cli.GroupServers, linux.servers...),
		cli.InGroup(cli.GroupServers, page.Command(env), integrations.DiscoverCommand(env), integrations.OperatorCommand(env)),
		cli.InGroup(cli.GroupObjects, objects.Commands(o)...),
		cli.InGroup(cli.GroupObjects, integrations.ConvertCommand(env)),
		cli.InGroup(cli.GroupPods, workloads.PodCommands(o, linux.probeRun)...),
		cli.InGroup(cli.GroupCluster, admin.Commands(o, linux.snapshotRestore)...),
		cli.InGroup(cli.GroupCluster, linux.loadtest),
	)...)
}

// refusingCommands returns what macOS gets in place of the commands that need Linux. It is in this
// file so that tests on Linux can run it.
func refusingCommands() linuxCommands {
	return linuxCommands{
		setup:           []*cobra.Command{needsLinux("init"), needsLinux("join"), needsLinux("doctor"), needsLinux("reset")},
		servers:         []*cobra.Command{needsLinux("dev"), needsLinux("coordinator"), needsLinux("agent")},
		loadtest:        needsLinux("loadtest"),
		probeRun:        needsLinux("run"),
		snapshotRestore: needsLinux("restore"),
	}
}

// needsLinux returns a command that fails with the same message, whatever its flags and arguments
// are.
func needsLinux(name string) *cobra.Command {
	return &cobra.Command{
		Use: name, Short: "Needs Linux", DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return fmt.Errorf("%q needs Linux: run it on a Linux machine, or in a virtual machine", cmd.CommandPath())
		},
	}
}
