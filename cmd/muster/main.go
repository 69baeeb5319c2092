//go:build !manuals

// Go's resolver adds EDNS to each query, and some routers drop such queries. glibc adds none, so the other programs of a node work there.
//go:debug netedns0=0

// Command muster is the single binary of muster. Its subcommands are in the packages below this directory:
//
//   - client: apply, get, logs and the other commands that use a cluster
//   - server: coordinator and agent
//   - setup: init, join, doctor and reset, which prepare a machine
//   - ui: the web page
//   - dev: a whole cluster on one machine
//   - load: loadtest
//   - operator: the operator of the Helm chart
//
// Package cli is the base of all commands. Package config reads the settings of long-running commands from files and the
// environment. Package tuning adjusts the heap and the timers of server processes. Package teardown ends these
// processes for "muster reset" and "muster dev".
package main

import (
	"context"
	"net"
	"os"
	"os/signal"
	"syscall"
	_ "time/tzdata" // a CronJob's time zone must not depend on the machine's packages

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/sys/dnscache"
)

func main() {
	supervisor.CloseInheritedOnExec()
	net.DefaultResolver = dnscache.Resolver()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	env := cli.ProcessEnv()
	status := cli.Run(ctx, newRoot(env), os.Args[1:], env)
	stop()
	os.Exit(status)
}
