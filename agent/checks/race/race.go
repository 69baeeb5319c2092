// Package race tries several addresses or name servers, so that a silent one causes only a short
// delay (RFC 8305, "Happy Eyeballs").
package race

import (
	"context"
	"io"
	"sync"
	"time"
)

// HeadStart is the longest time for which one address or name server is tried before the next one
// is tried too (RFC 8305, 5).
const HeadStart = 250 * time.Millisecond

// Fault is the reason why a candidate has not succeeded. The zero value means success.
type Fault interface {
	comparable
	// IsLocal reports whether the fault is the node's own. Such a fault proves nothing about the
	// target.
	IsLocal() bool
}

// Result is the result of one candidate.
type Result[C, V any, F Fault] struct {
	Candidate C
	Value     V
	Fault     F
}

// Run tries one or more candidates in order. The next candidate starts when the previous candidate
// has failed or has run for the given delay. A success cancels all other candidates. Run returns
// when all calls of try have returned.
//
// Run returns the result of the first candidate that has succeeded. Without a success, it returns
// the first result whose fault is not the node's own (see Fault.IsLocal). If there is no such
// result, it returns the first candidate's result. If several candidates succeed and their values
// are io.Closers, Run closes the unused values.
func Run[C, V any, F Fault](ctx context.Context, candidates []C, delay time.Duration, try func(context.Context, C) (V, F)) Result[C, V, F] {
	first := Result[C, V, F]{Candidate: candidates[0]}
	if len(candidates) == 1 {
		first.Value, first.Fault = try(ctx, first.Candidate)
		return first
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var other Result[C, V, F]
	var othersDone sync.WaitGroup
	othersDone.Add(1)
	tryOthers := func() {
		defer othersDone.Done()
		other = Run(ctx, candidates[1:], delay, try)
		if isSuccess(other.Fault) {
			cancel()
		}
	}
	timer := time.AfterFunc(delay, tryOthers)
	first.Value, first.Fault = try(ctx, first.Candidate)
	if isSuccess(first.Fault) {
		cancel()
	}
	ranTogether := !timer.Stop()
	if ranTogether {
		othersDone.Wait()
	} else if !isSuccess(first.Fault) {
		tryOthers()
	}
	if ranksBefore(other.Fault, first.Fault) {
		return other
	}
	// Two candidates can both succeed only if they have run at the same time.
	if ranTogether {
		if unused, ok := any(other.Value).(io.Closer); ok {
			unused.Close()
		}
	}
	return first
}

func isSuccess[F Fault](fault F) bool {
	var none F
	return fault == none
}

// ranksBefore reports whether a comes before b in this order: a success, a fault that is not local,
// a local fault.
func ranksBefore[F Fault](a, b F) bool {
	switch {
	case isSuccess(b):
		return false
	case isSuccess(a):
		return true
	}
	return !a.IsLocal() && b.IsLocal()
}

// TimeLeft returns the time until the deadline of ctx, which must have a deadline. Callers use it
// to compute the delay for Run.
func TimeLeft(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline)
}
