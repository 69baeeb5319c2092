// Command muster-supervisor is the small binary that runs as a pod's supervisor, a container's init
// process, or a node's guard. The guard outlives the agent, so that a dead agent can be
// distinguished from a dead machine. The agent starts it, so users do not need to run it. See
// agent/supervisor and agent/guard.
package main

import (
	"os"
	"runtime"

	"github.com/musterhq/muster/agent/guard"
)

// A container is killed when the thread that forked it exits. The main goroutine therefore stays on
// the main thread, which never exits.
func init() { runtime.LockOSThread() }

func main() { os.Exit(guard.RunSupervisorBinary(os.Args[:1], os.Args[1:])) }
