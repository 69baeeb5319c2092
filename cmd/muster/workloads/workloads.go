// Package workloads implements the commands that control workloads and inspect their pods, such as
// rollout, logs and why.
//
// port-forward opens one gRPC stream for each connection. If all connections shared a stream, one
// slow reader would block the others.
// The pod's agent makes the connection from inside the pod's network namespace.
package workloads

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
)

// PodCommands returns the commands that inspect running pods. probeRun is "muster probe run", which
// differs by platform.
func PodCommands(o *command.Options, probeRun *cobra.Command) []*cobra.Command {
	return []*cobra.Command{logsCommand(o), execCommand(o), forwardCommand(o), probeCommand(o, probeRun), whyCommand(o), topCommand(o)}
}
