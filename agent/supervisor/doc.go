// Package supervisor implements the process that runs the containers of one pod, and the [Client]
// through which the agent controls it.
//
// A supervisor outlives the agent, so pods survive agent restarts. It starts and reaps containers,
// writes their logs, and records their exit codes. A fenced pod (one that must never run twice)
// must stop when the node's lease expires. For such a pod, a POSIX timer kills the supervisor at
// that time, and the pod dies with it (fence.go). A supervisor has no restart policy:
// agent/container/process sends it requests over a Unix socket (wire.go).
//
// A pod consists of these processes:
//
//	supervisor            serves the agent; runs outside the pod's PID namespace (pod.go, instance.go)
//	 ├─ holder            PID 1 of the pod; when it dies, the kernel kills the whole pod (holder.go)
//	 ├─ setup             creates a container's mounts, forks its init, and exits (setup.go, mounts.go, image.go)
//	 └─ init              forks into the container; has its user, privileges and limits, but is invisible to it (init.go)
//	     ├─ pause         PID 1 of a container without an image
//	     ├─ command       the main process, and PID 1 in an image; when it exits, the container's other processes are killed
//	     └─ execs         probes, hooks and "muster exec" (exec.go); if the command is PID 1, each runs below a reaper (reaper.go)
//
// Usually there are three nested PID namespaces: the pod's, one in which the init process is PID 1,
// and the container's. If the containers share the pod's namespace, the init processes run outside
// it. Pods of a non-root agent have no holder, and their init processes die with the supervisor.
// Without namespaces, an init process is an ordinary process that acts as a subreaper. See
// [Isolation] for the guarantees of each mode.
//
// A supervisor must start in milliseconds and use less than a megabyte of memory. This package
// therefore avoids large imports such as net/http, crypto and encoding/gob.
//
// # The main thread owns the pod's namespaces
//
// The containers of a pod share UTS, IPC and network namespaces, which must outlive each container.
// The supervisor's main thread creates them at startup and forks all containers. The other threads
// stay outside. When the supervisor dies, the kernel removes the namespaces with their network
// links and memory mounts, so no cleanup is needed after SIGKILL. The exception is an emptyDir in
// memory, which the agent mounts (decision 55).
//
// Three other designs were rejected. A pause process that owns the namespaces costs memory for each
// pod. Bind mounts of the namespace files survive a crash and need cleanup. A supervisor that
// starts inside the namespaces has all of its threads there.
//
// # A separate process is PID 1
//
// A PID namespace ends when its PID 1 exits, so a small process, the holder, has that role. It
// starts with the first container and dies with the supervisor. With shareProcessNamespace, it also
// reaps orphans, and containers see it as /pause. The init process of the first container can't be
// PID 1, because its exit would kill the other containers. The supervisor can't be PID 1 either: a
// timer must kill the supervisor when the node's lease expires, and the kernel ignores that timer's
// signal for a PID 1. Decision 46 explains why pods without shareProcessNamespace have a holder
// too.
//
// # Finding leftover processes
//
// A pod without a PID namespace can leave processes behind. [KillPod] finds them by the environment
// variable MUSTER_POD_DIR, which a manifest can't override. Its value is a path that identifies the
// node, the pod's UID and the epoch (a number that grows each time the pod is placed on a node).
// The UID alone is not enough, because a pod keeps its UID when it moves. With several agents on
// one machine, the cleanup could then kill the pod's new instance.
//
// # Files of a pod
//
// The pod's directory DATA/pods/UID-EPOCH contains:
//
//	pod                     the PodRecord, written by the agent before it starts the supervisor
//	supervisor              the supervisor's ProcessRecord
//	lock                    locked by the supervisor for its whole lifetime
//	sock                    the supervisor's socket
//	fenced                  created when the lease expires
//	work/                   MUSTER_POD_DIR, with epoch, home/ and tmp/
//	c/NAME_INSTANCE/        a container instance's state, log, log.1 and termination-log
//	c/NAME_INSTANCE/upper/  the writable layer of an image
//	c/NAME_INSTANCE/tmp/    the overlayfs work directory, or the private /tmp if there is no image
//	volumes/NAME/           a volume; it outlives the supervisor
//	last_NAME_INSTANCE/     the log of a container's last instance under an earlier supervisor
package supervisor
