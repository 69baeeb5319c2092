package reportpage

import (
	"context"
	"errors"
	"time"

	"golang.org/x/time/rate"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/report"
)

const (
	// maxChecks limits the checks of a report on the page. With their outages, they take up to
	// about 50 MB.
	maxChecks = 1000
	// readInterval is the shortest time between two reads of a report, by all visitors together.
	// lifetime is how long the last report is served again, so that its files have the figures that
	// the visitor has just seen.
	readInterval, lifetime = 500 * time.Millisecond, 5 * time.Second
	// readTimeout limits the wait for a turn and the read.
	readTimeout = 15 * time.Second
)

var errBusy = errors.New("too many reports are requested at once")

// Reader reads one report at a time, and keeps the last one.
type Reader struct {
	checks musterv1.CheckServiceClient
	pace   *rate.Limiter
	// turn is a semaphore that guards the fields below.
	turn    chan struct{}
	query   report.Query
	last    *report.Report
	expires time.Time
}

// NewReader returns a Reader that calls the given client.
func NewReader(checks musterv1.CheckServiceClient) *Reader {
	return &Reader{checks: checks, pace: rate.NewLimiter(rate.Every(readInterval), 1), turn: make(chan struct{}, 1)}
}

// Read returns a report, which the caller must not modify. It may be up to 5 s old. Read fails if
// it gets no turn within 15 s.
func (r *Reader) Read(ctx context.Context, query report.Query) (*report.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return nil, errBusy
	}
	if query == r.query && time.Now().Before(r.expires) {
		return r.last, nil
	}
	if err := r.pace.Wait(ctx); err != nil {
		return nil, errBusy
	}
	read, err := report.Read(ctx, r.checks, query, maxChecks)
	if err == nil {
		r.query, r.last, r.expires = query, read, time.Now().Add(lifetime)
	}
	return read, err
}
