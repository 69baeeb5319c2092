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
	root := cli.NewRoot(slices.Concat(
		linux.setup,
		cli.InGroup(cli.GroupServers, linux.servers...),
		cli.InGroup(cli.GroupServers, page.Command(env), integrations.DiscoverCommand(env), integrations.OperatorCommand(env)),
		objects.Commands(o),
		workloads.PodCommands(o, linux.probeRun),
		admin.Commands(o, linux.snapshotRestore),
		[]*cobra.Command{integrations.ConvertCommand(env), linux.loadtest},
	)...)
	for _, section := range helpSections {
		root.AddGroup(&cobra.Group{ID: section.job, Title: section.job + ":"})
		for _, cmd := range root.Commands() {
			if slices.Contains(section.commands, cmd.Name()) {
				cmd.GroupID = section.job
			}
		}
	}
	root.AddGroup(&cobra.Group{ID: cli.GroupServers, Title: cli.GroupServers + ":"})
	return root
}

// helpSections groups the commands of "muster --help" by the user's job. The servers follow them.
var helpSections = []struct {
	job      string
	commands []string
}{
	{"Set up machines", []string{"doctor", "init", "join", "loadtest", "reset"}},
	{"Create and change checks and workloads", []string{"annotate", "apply", "convert", "create", "delete", "diff", "edit", "label"}},
	{"Roll out and scale", []string{"image", "rollout", "scale", "wait"}},
	{"See the state and the uptime", []string{"describe", "get", "report", "status", "top"}},
	{"Find the cause of a problem", []string{"exec", "logs", "port-forward", "probe", "why"}},
	{"Handle alerts", []string{"ack", "notify", "pause", "resume", "silence"}},
	{"Maintain nodes and back up", []string{"cordon", "drain", "move", "snapshot", "taint", "uncordon"}},
	{"Manage access", []string{"config", "rotate", "token", "user"}},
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
