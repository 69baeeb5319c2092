package membership

import (
	"bufio"
	"context"
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// guardTimeout limits the time to connect to a near guard and read its status.
	guardTimeout = 400 * time.Millisecond
	// refusedRetryDelay is the delay before retrying a refused connection. The retry is needed
	// because the agent may be restarting its guard.
	refusedRetryDelay = 200 * time.Millisecond
)

// GuardState is the outcome of a query to a node's guard. The guard is a small process that
// outlives the agent, so its answer distinguishes a dead agent from a dead machine.
type GuardState string

// The guard states.
const (
	// GuardAnswered means that the guard returned a valid status, so the machine is up.
	GuardAnswered GuardState = "answered"
	// GuardRefused means that two connections, 200 ms apart, were refused. The kernel is up, but no
	// guard is listening.
	GuardRefused GuardState = "refused"
	// GuardSilent covers all other outcomes, including a connection that is accepted but gets no
	// response. Such a connection does not prove that the guard works, because the kernel also
	// accepts connections for a stopped process.
	GuardSilent GuardState = "silent"
)

// GuardResult is the result of QueryGuard.
type GuardResult struct {
	State GuardState `json:"State"`
	// Answer is set when State is GuardAnswered.
	Answer fence.GuardStatus `json:"Answer"`
}

// QueryGuard reads the status of a node's guard at HOST:PORT over TCP, with a timeout of 400 ms and
// two round trips. It retries a refused connection once, after 200 ms.
func QueryGuard(ctx context.Context, address string, roundTrip time.Duration) GuardResult {
	timeout := guardTimeout + spec.TravelTime(2, roundTrip)
	result := queryGuardOnce(ctx, address, timeout)
	if result.State != GuardRefused {
		return result
	}
	if !wake.Sleep(ctx, refusedRetryDelay) {
		return GuardResult{State: GuardSilent}
	}
	return queryGuardOnce(ctx, address, timeout)
}

func queryGuardOnce(ctx context.Context, address string, timeout time.Duration) GuardResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := shortDialer(timeout).DialContext(ctx, "tcp", address)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return GuardResult{State: GuardRefused}
	}
	if err != nil {
		return GuardResult{State: GuardSilent}
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return GuardResult{State: GuardSilent}
	}
	line, err := bufio.NewReaderSize(io.LimitReader(conn, fence.MaxGuardStatusBytes), fence.MaxGuardStatusBytes).ReadString('\n')
	if err != nil {
		return GuardResult{State: GuardSilent}
	}
	answer, err := fence.ParseGuardStatus(line)
	if err != nil {
		return GuardResult{State: GuardSilent}
	}
	return GuardResult{State: GuardAnswered, Answer: answer}
}
