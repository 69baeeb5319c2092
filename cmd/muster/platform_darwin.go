package main

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/page"
)

// prepareProcess keeps the resolver of macOS. Go's own reads only /etc/resolv.conf, which lacks the
// DNS servers of a VPN's domains.
func prepareProcess() {}

func platformCommands(cli.Env) linuxCommands { return refusingCommands() }

func pageCommand(env cli.Env) *cobra.Command { return page.Command(env) }
