//go:build !manuals

// Go's resolver adds EDNS to each query, and some routers drop such queries. glibc adds none, so
// the other programs of a node work there.
//go:debug netedns0=0

// Command muster is the single binary of muster. The packages below this directory have its
// commands: their flags, calls and output.
// Package cli is the base of all of them. These packages also compile for macOS:
//
//   - objects and describe: apply, get and the other commands for every kind
//   - checks and alerts: create check, pause, report, silence and ack
//   - workloads: rollout, logs, exec, probe and why
//   - admin: status, drain, token, snapshot and the other commands that manage a cluster
//   - page: ui
//   - integrations: discover, convert and operator
//
// These need Linux, and only platform_linux.go adds them:
//
//   - server: coordinator and agent
//   - machine: init, join, doctor, reset and snapshot restore
//   - dev: a whole cluster on one machine
//   - load: loadtest
//   - proberun: probe run
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	_ "time/tzdata" // a CronJob's time zone must not depend on the machine's packages

	"github.com/musterhq/muster/cmd/muster/cli"
)

func main() {
	prepareProcess()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	env := cli.ProcessEnv()
	status := cli.Run(ctx, newRoot(env), os.Args[1:], env)
	stop()
	os.Exit(status)
}
