// Package client implements the commands that use a cluster, such as apply, get and logs. They turn arguments into API calls and
// responses into text. The rules about objects belong to the coordinator.
//
// Each command is in the file of its name, with its flags and help text. options.go has the shared flags, connect.go the API
// connection, kinds.go the parsing of TYPE/NAME arguments, and print.go the output formats. The table columns of each kind are
// declared in package internal/kind.
package client

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
)

// Commands returns all client commands.
func Commands(env cli.Env) []*cobra.Command {
	o := &options{env: env}
	return slices.Concat(
		cli.InGroup(cli.GroupObjects, applyCommand(o), diffCommand(o), getCommand(o), describeCommand(o), deleteCommand(o), waitCommand(o),
			scaleCommand(o), rolloutCommand(o), metaCommand(o, labelsField), metaCommand(o, annotationsField)),
		cli.InGroup(cli.GroupPods, logsCommand(o), execCommand(o), forwardCommand(o), probeCommand(o), whyCommand(o), topCommand(o)),
		cli.InGroup(cli.GroupCluster, statusCommand(o), resumeCommand(o), cordonCommand(o, true), cordonCommand(o, false), drainCommand(o),
			moveCommand(o), taintCommand(o), tokenCommand(o), imageCommand(o), configCommand(o), snapshotCommand(o), versionCommand(o)),
	)
}

// Apply runs "muster apply" for the given manifest files with the given client config.
func Apply(ctx context.Context, env cli.Env, configFile string, files []string) error {
	return runApply(ctx, &options{env: env, config: cli.ConfigFlags{File: configFile}}, applyFlags{files: files, dryRun: "none"})
}
