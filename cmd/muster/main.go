//go:build !manuals

// Command muster is the single binary of muster. Its subcommands are in the packages below this directory:
//
//   - client: apply, get, logs and the other commands that use a cluster
//   - server: coordinator and agent
//   - setup: init, join, doctor and reset, which prepare a machine
//   - ui: the page
//   - dev: a whole cluster on one machine
//   - load: loadtest
//
// Package cli is their common base. Package tuning adjusts the heap and the timers of server processes. Package teardown ends them
// for "muster reset" and "muster dev".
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
	"github.com/musterhq/muster/internal/dnscache"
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
