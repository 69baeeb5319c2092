// Package supervisor implements the process that runs the containers of one pod, and the [Client] through which the agent controls it.
//
// A supervisor outlives the agent, so pods survive agent restarts. It starts and reaps containers, writes their logs, and records
// their exit codes. For a fenced pod it also arms a POSIX timer that kills the supervisor, and with it the pod, when the node's
// lease expires (fence.go). It has no restart policy: agent/container/process sends it requests over a Unix socket (wire.go).
//
// A pod consists of these processes:
//
//	supervisor            serves the agent; runs outside the pod's PID namespace (pod.go, instance.go)
//	 ├─ holder            PID 1 of the pod; when it dies, the kernel kills the whole pod (holder.go)
//	 ├─ setup             creates a container's mounts, forks its init, and exits (setup.go, mounts.go, image.go)
//	 └─ init              forks into the container; has its user, privileges and limits, but is invisible to it (init.go)
//	     ├─ pause         PID 1 of a container without an image
//	     ├─ command       the main process, and PID 1 in an image; when it exits, the container's other processes are killed
//	     └─ execs         probes, hooks and "muster exec" (exec.go)
//
// Each init is PID 1 of a namespace between the pod's and the container's. If the containers share the pod's namespace, the inits
// run outside it. Pods of a non-root agent have no holder. Their inits die with the supervisor. Without namespaces, an init is an
// ordinary process that acts as a subreaper. See [Isolation] for the guarantees of each mode.
//
// A supervisor must start in milliseconds and use less than a megabyte of memory. This package therefore avoids large imports
// such as net/http, crypto and encoding/gob.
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
