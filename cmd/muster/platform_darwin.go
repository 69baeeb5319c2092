package main

import "github.com/musterhq/muster/cmd/muster/cli"

// prepareProcess keeps the resolver of macOS. Go's own reads only /etc/resolv.conf, which lacks the
// DNS servers of a VPN's domains.
func prepareProcess() {}

func platformCommands(cli.Env) linuxCommands { return refusingCommands() }
