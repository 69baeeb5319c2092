// Command muster-supervisor is the small binary that runs as a pod's supervisor, a container's init, or a node's guard. The agent
// starts it, so users do not need to run it. See agent/supervisor and agent/guard.
package main

import (
	"os"
	"runtime"

	"github.com/musterhq/muster/agent/guard"
)

// A container's init dies with the thread that forked it, so the main goroutine must stay on the main thread.
func init() { runtime.LockOSThread() }

func main() { os.Exit(guard.RunSupervisorBinary(os.Args[:1], os.Args[1:])) }
