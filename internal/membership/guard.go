package membership

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/fence"
)

const (
	// guardTimeout is how long a guard has to be reached and to answer.
	guardTimeout = 400 * time.Millisecond
	// refusedRetryDelay is when a port that refused is tried once more: an agent may be about to start a guard.
	refusedRetryDelay = 200 * time.Millisecond
)

// GuardState is how a node's guard behaved.
type GuardState string

// The guard states.
const (
	// GuardAnswered means that the guard said something that can be understood: the machine lives.
	GuardAnswered GuardState = "answered"
	// GuardRefused means that its port refused twice, 200 ms apart: the kernel lives, and nothing listens.
	GuardRefused GuardState = "refused"
	// GuardSilent means that neither came: a connection alone proves nothing, for a stopped process's socket accepts.
	GuardSilent GuardState = "silent"
)

// GuardResult is what was heard of a node's guard.
type GuardResult struct {
	State GuardState
	// Answer is set when State is GuardAnswered.
	Answer fence.GuardStatus
}

// QueryGuard asks a node's guard at HOST:PORT over TCP. It takes at most 400 ms, and 200 ms more where the port refuses.
func QueryGuard(ctx context.Context, address string) GuardResult {
	sign := queryGuardOnce(ctx, address)
	if sign.State != GuardRefused {
		return sign
	}
	select {
	case <-ctx.Done():
		return GuardResult{State: GuardSilent}
	case <-time.After(refusedRetryDelay):
		return queryGuardOnce(ctx, address)
	}
}

func queryGuardOnce(ctx context.Context, address string) GuardResult {
	ctx, cancel := context.WithTimeout(ctx, guardTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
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
