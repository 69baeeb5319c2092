// Package guard implements the guard, a small process on each node that outlives the agent. Other
// machines query it to distinguish a dead agent from a dead machine.
//
// The guard also helps with the fence. The fence kills the pods that must never run twice, before
// their node's lease expires. The guard owns the fence page, a piece of shared memory. Through it,
// the agent passes lease deadlines to each pod's parent process, the supervisor.
// At the deadline, a kernel timer kills the supervisor. If the pod has a PID namespace, all its
// processes die with the supervisor.
// Otherwise the guard kills them, which is called the "best-effort" fence.
//
// The guard process (guard.go) is part of the supervisor binary, so this package must keep its
// imports small.
// [RunSupervisorBinary] is that binary's entry point. The agent starts and monitors the guard
// through [Client] (client.go).
//
// The guard needs no privileges. With DATA as the agent's data directory, it:
//
//   - locks DATA/guard.lock so that only one guard runs, and records its process in DATA/guard;
//   - creates the fence page or recovers it from a live supervisor, and serves it on
//     DATA/guard.sock;
//   - writes one status line (fence.GuardStatus) to each connection on its TCP port;
//   - reserves a node number N if pods use loopback addresses (127.77.N.x, as in "muster dev"). It
//     binds UDP 127.77.N.0:7704, and saves N in DATA/node-number;
//   - checks pods with a best-effort fence every second, and kills them if their supervisor died or
//     their deadline passed;
//   - has no timer while the agent is connected and the node has no pods;
//   - exits on SIGTERM, or 30 seconds after the agent and the last supervisor have exited.
package guard
