// Command muster is all of muster: the servers, a cluster for one machine, and the client.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/client"
)

func main() {
	supervisor.CloseInheritedOnExec()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	status := client.Main(ctx, os.Args[1:], client.Process())
	stop()
	os.Exit(status)
}
