package tuning

import (
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/cmd/muster/cli"
)

const (
	// agentSlack is the timer slack of an agent's threads: no timer of an agent has to be kept better than to a millisecond.
	// Go's own monitor thread sleeps 20 µs at a time while anything goes on; with the usual slack of 50 µs that is a quarter
	// of what an agent uses.
	agentSlack = time.Millisecond
	// envSlack tells the agent which slack it was started with, in ns: its pods have that.
	envSlack = supervisor.EnvTimerSlack
)

// calm gives every thread of this process a coarse timer slack, and returns the one that the process was started with.
// Threads inherit it, so the program is started anew with it: its process id stays. Where that can not be, all stays as it
// was, and 0 is returned.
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
	_ = env.Exec(append(env.Environ(), envSlack+"="+strconv.Itoa(original))) // returns only when it fails
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(original), 0, 0, 0)
	return 0
}
