package supervisor

import (
	"os"
	"runtime"
	"strconv"
)

// Subcommand is the muster subcommand that acts as the supervisor binary.
const Subcommand = "pod-supervisor"

// A supervisor's main goroutine must stay on the main thread. Go guarantees this only if the thread
// is locked in an init function. Other muster commands do not need the lock.
func init() {
	if len(os.Args) > 1 && os.Args[1] == Subcommand {
		runtime.LockOSThread()
	}
	// If a pod's containers share a PID namespace, this binary also runs as their PID 1. Its
	// command line is then only "/pause", without a subcommand, so detect that case here.
	if len(os.Args) == 1 && os.Args[0] == pausePath {
		os.Exit(runHolder())
	}
}

// Main runs a subcommand of the supervisor binary and returns its exit status. The parameter self
// is the part of the command line before args, such as {"muster", "pod-supervisor"}. Child
// processes execute /proc/self/exe with the same prefix.
//
//	pod DATA POD_DIR            supervise a pod; report "ok" or an error on file descriptor 3
//	init DATA POD_UID           set up a container instance and fork its init process
//	hold                        keep a pod's namespace alive
//	image DIR ISOLATION ID IDS  test whether images can run; see TryImageCommand
//	isolation                   print the best available isolation: full, user or none
//
// The arguments of "init" only identify the process in ps output.
//
// Main must be called on the main goroutine. The program must have called runtime.LockOSThread
// during package initialization.
func Main(self, args []string) int {
	runtime.LockOSThread()
	switch {
	case len(args) == 3 && args[0] == "pod":
		return runPod(self, args[1], args[2])
	case len(args) == 1 && args[0] == "hold":
		return runHolder()
	case len(args) == 3 && args[0] == "init":
		return runSetup()
	case len(args) == 5 && args[0] == "image":
		first, _ := strconv.Atoi(args[3])
		size, _ := strconv.Atoi(args[4])
		return tryImage(self, args[1], Isolation(args[2]), IDRange{first, size})
	case len(args) == 1 && args[0] == "isolation":
		os.Stdout.WriteString(string(detectIsolation(self)) + "\n")
		return 0
	case len(args) == 1 && args[0] == "noop":
		return tryNamespaces()
	}
	os.Stderr.WriteString("usage: muster-supervisor pod DATA POD_DIR | guard DATA … | isolation\n")
	return 2
}
