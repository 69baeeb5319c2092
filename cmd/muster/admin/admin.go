// Package admin implements the commands that manage a cluster, its nodes and its users, such as
// drain, token and snapshot.
package admin

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/alerts"
	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli/command"
)

// Commands returns the commands that manage a cluster. restore is "muster snapshot restore", which
// differs by platform.
func Commands(o *command.Options, restore *cobra.Command) []*cobra.Command {
	return []*cobra.Command{
		statusCommand(o), alerts.AckCommand(o), alerts.SilenceCommand(o),
		checks.PauseCommand(o), resumeCommand(o), cordonCommand(o, true), cordonCommand(o, false), drainCommand(o),
		moveCommand(o), taintCommand(o), tokenCommand(o), userCommand(o), rotateCommand(o), imageCommand(o), configCommand(o),
		snapshotCommand(o, restore), notifyCommand(o), checks.ReportCommand(o), versionCommand(o),
	}
}
