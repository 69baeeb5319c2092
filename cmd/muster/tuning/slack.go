package tuning

import (
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
)

const (
	// agentSlack is how long the kernel may delay the agent's timers. The agent needs only millisecond precision. A large slack
	// saves CPU time, because Go's sysmon thread wakes up less often. With the default of 50 µs, these wakeups take a quarter of
	// the agent's CPU time.
	agentSlack = time.Millisecond
	// envSlack is the environment variable that passes the original timer slack, in nanoseconds, to the re-executed agent. Pods
	// run with that original value.
	envSlack = supervisor.EnvTimerSlack
)

// RaiseTimerSlack sets the timer slack of all threads to 1 ms and returns the original value.
//
// Threads inherit their slack when they are created, so RaiseTimerSlack must re-execute the program. The first call then never
// returns, and the call in the new program returns the result. If re-executing is impossible or unnecessary, RaiseTimerSlack
// changes nothing and returns 0.
func RaiseTimerSlack(env cli.Env) time.Duration {
	if given, err := strconv.Atoi(env.Getenv(envSlack)); err == nil && given > 0 {
		return time.Duration(given)
	}
	if env.Exec == nil {
		return 0
	}
	original, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || time.Duration(original) >= agentSlack || unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(agentSlack), 0, 0, 0) != nil {
		return 0
	}
	_ = env.Exec(append(env.Environ(), envSlack+"="+strconv.Itoa(original))) // returns only on failure
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(original), 0, 0, 0)
	return 0
}
