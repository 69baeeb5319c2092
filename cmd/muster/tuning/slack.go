package tuning

import (
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
)

const (
	// agentSlack is the timer slack of the agent's threads, which is how long the kernel may delay a timer. Millisecond precision
	// is enough for all timers of the agent. Go's sysmon thread sleeps for only 20 µs at a time. With the default slack of 50 µs,
	// its wakeups take a quarter of the agent's CPU time.
	agentSlack = time.Millisecond
	// envSlack is the environment variable that passes the original timer slack, in nanoseconds, to the re-executed agent. Pods
	// run with that original value.
	envSlack = supervisor.EnvTimerSlack
)

// RaiseTimerSlack sets the timer slack of all threads to 1 ms and returns the original value.
//
// A new value does not affect other threads that already exist. RaiseTimerSlack therefore re-executes the program, and returns
// only when the new program calls it again. If re-executing is impossible or unnecessary, it changes nothing and returns 0.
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
