// Package supervisor is the code of the tiny binary: the supervisor of each pod, and the processes that it starts for each container.
// It imports the standard library (without net/http, crypto and encoding/gob), golang.org/x/sys and internal/fence only, so that a
// supervisor starts in milliseconds and needs less than a megabyte.
//
// The supervisor outlives the agent. It is parent and reaper of its containers' inits, owns their log pipes and exit
// codes, and carries the fence: a POSIX timer with SIGKILL on itself. It decides nothing: agent/container/process drives
// it over a unix socket with the messages of wire.go, through Client.
//
//	agent ──socket── supervisor (session leader, subreaper, outside the namespaces; fence timer on itself)
//	                   ├─ holder: PID 1 of the pod, outside all limits; dies with the supervisor, and the pod with it (holder.go)
//	                   ├─ setup: makes a container's mounts, forks the init, and exits (setup.go, mounts.go, image.go)
//	                   ├─ init: PID 1 of the container, with the container's user, rights and limits (init.go)
//	                   │    ├─ the command: when it ends, everything else in the container is killed
//	                   │    └─ exec server: runs probes, hooks and "muster exec"; starts with the first of them (exec.go)
//	                   └─ init …
//
// An ordinary user's pod has no holder: its inits die with the supervisor. Where the kernel refuses namespaces, an init is an ordinary
// process and a subreaper; see Isolation for what that does and does not guarantee.
//
// # Files of a pod
//
// All live in the pod's directory, DATA/pods/UID-EPOCH:
//
//	pod           what the agent wants (PodRecord), written before the supervisor is started
//	supervisor    who supervises it (SupervisorRecord)
//	lock          flocked by the supervisor as long as it lives
//	sock          the socket, bound by relative name because a path may be longer than sun_path
//	fenced        exists once the fence has begun to stop the pod
//	work/         MUSTER_POD_DIR: epoch, home/, tmp/
//	c/NAME_INSTANCE/{state,log,log.1,termination-log}
//	c/NAME_INSTANCE/upper/   the writable layer of an image
//	c/NAME_INSTANCE/tmp/     the work directory of overlayfs; without an image, the private /tmp
package supervisor
