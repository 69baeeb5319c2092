package command

import (
	"context"
	"fmt"
	"io"

	"github.com/musterhq/muster/internal/apicall/object"
)

// WriteAll calls write concurrently for each i from 0 to n-1, and passes the results to report in
// that order. It reports whether all results were passed.
//
// After ctx has ended, no further write starts. Hundreds may be on their way, so one line on stderr
// replaces their results. report still gets the first of them, to name the cause.
func WriteAll[T any](ctx context.Context, stderr io.Writer, n int, write func(i int) T, report func(i int, result T)) (complete bool) {
	type attempt struct {
		result            T
		started, finished bool
	}
	unknown, untried := 0, 0
	namedCause := false
	object.InOrder(n, object.MaxConcurrentWrites, func(i int) attempt {
		if ctx.Err() != nil {
			return attempt{}
		}
		result := write(i)
		return attempt{result: result, started: true, finished: ctx.Err() == nil}
	}, func(i int, a attempt) bool {
		switch {
		case a.finished:
			report(i, a.result)
		case !a.started:
			untried++
		case !namedCause:
			namedCause = true
			report(i, a.result)
		default:
			unknown++
		}
		return true
	})
	if unknown+untried == 0 {
		return true
	}
	fmt.Fprintf(stderr, "stopped early: %d more may have changed, and the rest was not tried\n", unknown)
	return false
}
