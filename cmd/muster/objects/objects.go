// Package objects implements the commands that work alike for every kind, such as apply and get.
// Commands turn arguments into API calls and responses into text. The coordinator decides what
// happens to the objects.
//
// The tests here run whole command lines against the coordinator's real API, with a store in
// memory. They also cover the packages admin, alerts, checks, describe, proberun and workloads,
// because each further test program takes seconds to link.
//
// # Design
//
// The API has no patch method. A patch would save one round trip, but it would be a second way to
// write every kind. So commands such as label and annotate read the whole object, modify it and
// write it back. After a conflict they start again (see object.Edit).
//
// A manifest may have fields that only the server sets, such as metadata.uid. apply compares them
// with the live object and reports the differences. If it ignored them silently, a hand-written
// ownerReferences would be lost without a warning.
//
// apply writes objects of the same kind in parallel, because the store commits parallel writes with
// a single disk sync. So do delete, label and pause. Commands that stop at the first error, such as
// scale, write in turn. A command that waits has one watch for each kind (see object.Watches).
package objects

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/describe"
	"github.com/musterhq/muster/cmd/muster/workloads"
)

// Commands returns the commands that read and write objects.
func Commands(o *command.Options) []*cobra.Command {
	return []*cobra.Command{
		createCommand(o), applyCommand(o), editCommand(o), diffCommand(o), getCommand(o), describe.Command(o), deleteCommand(o),
		waitCommand(o.Env), workloads.ScaleCommand(o), workloads.RolloutCommand(o), metaCommand(o, labelsField), metaCommand(o, annotationsField),
	}
}

// Apply runs "muster apply" for the given manifest files with the given client config.
func Apply(ctx context.Context, env cli.Env, configFile string, files []string) error {
	flags := applyFlags{inputFlags: inputFlags{files: files}}
	return runApply(ctx, &command.Options{Env: env, Config: cli.ConfigFlags{File: configFile}}, flags)
}
