// Package client implements the commands that use a cluster, such as apply, get and logs. They turn arguments into API calls and
// responses into text. The coordinator decides what happens to the objects.
//
// Each command has its own file, such as apply.go, with its flags and help text. These files are shared:
//   - options.go: common flags
//   - connect.go: the API connection
//   - kinds.go: parsing of TYPE/NAME arguments
//   - print.go: output formats
//
// The table columns of each kind are declared in package internal/kind.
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
		cli.InGroup(cli.GroupObjects, createCommand(o), applyCommand(o), diffCommand(o), getCommand(o), describeCommand(o), deleteCommand(o),
			waitCommand(env), scaleCommand(o), rolloutCommand(o), metaCommand(o, labelsField), metaCommand(o, annotationsField),
			convertCommand(env)),
		cli.InGroup(cli.GroupPods, logsCommand(o), execCommand(o), forwardCommand(o), probeCommand(o), whyCommand(o), topCommand(o)),
		cli.InGroup(cli.GroupCluster, statusCommand(o), pauseCommand(o), resumeCommand(o), cordonCommand(o, true), cordonCommand(o, false),
			drainCommand(o), moveCommand(o), taintCommand(o), tokenCommand(o), userCommand(o), rotateCommand(o), imageCommand(o),
			configCommand(o), snapshotCommand(o), versionCommand(o)),
	)
}

// Apply runs "muster apply" for the given manifest files with the given client config.
func Apply(ctx context.Context, env cli.Env, configFile string, files []string) error {
	return runApply(ctx, &options{env: env, config: cli.ConfigFlags{File: configFile}}, applyFlags{files: files, dryRun: "none"})
}
