package tuning

import (
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
)

const (
	// serverSlack is how long the kernel may delay a server's timers. A server needs only
	// millisecond precision. A larger value saves CPU time, because Go's sysmon thread wakes up
	// less often. With Linux's default of 50 µs, these wakeups take a quarter of the agent's CPU
	// time.
	serverSlack = time.Millisecond
	// envSlack is the environment variable in which RaiseTimerSlack saves the original timer slack,
	// in nanoseconds, before it re-executes the server. Pods run with that original value.
	envSlack = supervisor.EnvTimerSlack
)

// RaiseTimerSlack lets the kernel delay the timers of all threads by up to 1 ms. This allowed delay
// is the timer slack.
//
// The slack is a per-thread setting. To apply it to all threads, RaiseTimerSlack sets it and then
// re-executes the program. In the re-executed program, RaiseTimerSlack returns the original slack.
// If re-executing is impossible or unnecessary, it changes nothing and returns 0.
//
// reexec executes the program again with one more environment variable. It may be nil.
func RaiseTimerSlack(getenv func(string) string, reexec func(variable string) error) time.Duration {
	if given, err := strconv.Atoi(getenv(envSlack)); err == nil && given > 0 {
		return time.Duration(given)
	}
	if reexec == nil {
		return 0
	}
	original, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || time.Duration(original) >= serverSlack || unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(serverSlack), 0, 0, 0) != nil {
		return 0
	}
	_ = reexec(envSlack + "=" + strconv.Itoa(original)) // returns only on failure
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(original), 0, 0, 0)
	return 0
}
