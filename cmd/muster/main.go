//go:build !manuals

// Package cli is their common base. Package config reads the settings of long-running commands from files and the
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
