package supervisor

import (
	"os"
	"runtime"
	"strconv"
)

// Subcommand is under which the muster binary offers the tiny binary's commands.
const Subcommand = "pod-supervisor"

// The main goroutine starts on the process's main thread and must stay there; only the process that is to be a
// supervisor or an init pays for it.
func init() {
	if len(os.Args) > 1 && os.Args[1] == Subcommand {
		runtime.LockOSThread()
	}
}

// Main runs one of the tiny binary's commands and returns its exit status. self is how this binary is called up to
// args, such as os.Args[:1] or {"muster", "pod-supervisor"}; it starts its children with it, from /proc/self/exe.
//
//	pod DATA POD_DIR            supervise one pod; says "ok" or what is wrong on descriptor 3 and closes it
//	init DATA POD_UID NAME      set up a container instance and fork its init; only the supervisor calls it
//	exec DATA POD_UID NAME      be its exec server; only the init calls it
//	hold                        keep a namespace of a pod; only the supervisor calls it
//	image DIR ISOLATION ID IDS  print why images can't run here, or nothing; see TryImageCommand
//	isolation                   print full, user or none
//
// DATA is there to be seen in the command line. It is called on the main goroutine, which must have been locked to its
// thread in an init function.
func Main(self, args []string) int {
	runtime.LockOSThread()
	switch {
	case len(args) == 3 && args[0] == "pod":
		return runPod(self, args[1], args[2])
	case len(args) == 4 && args[0] == "exec":
		return runExecServer()
	case len(args) == 1 && args[0] == "hold":
		return runHolder()
	case len(args) == 4 && args[0] == "init":
		return runSetup(self, args[1:])
	case len(args) == 5 && args[0] == "image":
		first, _ := strconv.Atoi(args[3])
		size, _ := strconv.Atoi(args[4])
		return tryImage(self, args[1], Isolation(args[2]), IDRange{first, size})
	case len(args) == 1 && args[0] == "isolation":
		os.Stdout.WriteString(string(detectIsolation(self)) + "\n")
		return 0
	case len(args) == 1 && args[0] == "noop":
		return noop()
	}
	os.Stderr.WriteString("usage: muster-supervisor pod DATA POD_DIR | guard DATA … | isolation\n")
	return 2
}
