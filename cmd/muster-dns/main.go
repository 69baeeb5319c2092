// Command muster-dns is the small binary that runs as a node's DNS server. The agent starts it, so
// users do not need to run it.
// See agent/dns/daemon.
package main

import (
	"os"

	"github.com/musterhq/muster/agent/dns/daemon"
)

func main() { os.Exit(daemon.Main(os.Args[1:])) }
