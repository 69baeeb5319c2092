// Package harness has what the load tests share: child processes, readings of the machine,
// statistics, summaries and report pages.
//
// The measured component and its load run in separate child processes, so that their CPU time and
// memory don't mix.
// Parent and child exchange lines of JSON, and a child exits when its stdin is closed. In the
// packages of the load tests, functions such as RunEngine and RunAgents are the entry points of the
// children.
package harness

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// Limits of the tests' settings.
const (
	MaxRuns = 100
	// MinPeriod is the shortest probe period that the API allows.
	MinPeriod   = 100 * time.Millisecond
	MaxPeriod   = time.Hour
	MaxDuration = 24 * time.Hour
)

// ProbeTimeout is the usual timeout of a probe in a load test. It is Kubernetes' default.
const ProbeTimeout = time.Second

// SampleInterval is the time between progress samples.
const SampleInterval = time.Second

// ErrNoData means that a test ended before it measured anything, or that no probe was due during
// the measurement.
var ErrNoData = errors.New("nothing was measured: the test ended early, or no probe was due during the measurement")

// ErrUnsupported means that the test can't run on this machine or as this user.
var ErrUnsupported = errors.New("not supported")

// CheckRange returns an error if v is less than lo or greater than hi. The error contains the name
// of the setting.
func CheckRange[T int | time.Duration](name string, v, lo, hi T) error {
	if v < lo || v > hi {
		return fmt.Errorf("%s %v: must be %v to %v", name, v, lo, hi)
	}
	return nil
}

// Parallel calls do for each index from 0 to n-1, with at most limit calls at a time. The first
// error cancels the context of the other calls, and is returned.
func Parallel(ctx context.Context, limit, n int, do func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	for i := range n {
		g.Go(func() error { return do(ctx, i) })
	}
	return g.Wait()
}

var errFinished = errors.New("finished")

// During calls the function main, which may start background goroutines in the group g. The context
// is canceled when main returns or a goroutine fails. During then waits for all goroutines. It
// returns the error that has caused the cancellation, or nil if main has succeeded.
func During(ctx context.Context, main func(ctx context.Context, g *errgroup.Group) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := main(ctx, g); err != nil {
			return err
		}
		return errFinished // an error makes the group cancel the background work
	})
	if err := g.Wait(); !errors.Is(err, errFinished) {
		return err
	}
	return nil
}
