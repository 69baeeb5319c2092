package prober

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxExtraInFlight limits the concurrent attempts of RunExtra. They don't count against
	// MaxInFlight, so users can't delay the regular attempts.
	maxExtraInFlight = 16
	// extraTimeout limits a call of RunExtra, because a probe's own timeout has no upper bound.
	extraTimeout = 30 * time.Second
)

// RunExtra makes one attempt of each enabled probe of a pod, for "muster probe now". It changes no
// verdict, schedule or history. It blocks for at most 30 s, and sorts by container and kind.
func (p *Prober) RunExtra(ctx context.Context, podUID string) []spec.ProbeAttempt {
	ctx, cancel := context.WithTimeout(ctx, extraTimeout)
	defer cancel()
	var results []spec.ProbeAttempt
	var requests []*attempt.Request
	p.mu.Lock()
	for id, w := range p.entries {
		if id.PodUID == podUID && w.tracker.Enabled() {
			results = append(results, spec.ProbeAttempt{ID: id})
			requests = append(requests, w.request.Clone())
		}
	}
	p.mu.Unlock()
	var running sync.WaitGroup
	for i, q := range requests {
		running.Go(func() { results[i].Attempt = p.extraAttempt(ctx, q) })
	}
	running.Wait()
	slices.SortFunc(results, func(a, b spec.ProbeAttempt) int {
		return cmp.Or(cmp.Compare(a.ID.Container, b.ID.Container), cmp.Compare(a.ID.Kind, b.ID.Kind))
	})
	return results
}

func (p *Prober) extraAttempt(ctx context.Context, q *attempt.Request) spec.Attempt {
	var res attempt.Result
	start := time.Now()
	select {
	case p.extraSlots <- struct{}{}:
		start = time.Now()
		res = p.attempt(ctx, q)
		<-p.extraSlots
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		res = attempt.Result{Outcome: spec.OutcomeErrored, Output: fmt.Sprintf("no result within %v", extraTimeout), CPU: -1}
	}
	return spec.Attempt{
		Start: start, Outcome: res.Outcome, Result: resultOf(res.Outcome), Duration: time.Since(start), CPU: res.CPU, Lag: -1,
		Instance: string(q.Instance), Output: sanitizeOutput(res.Output), HTTPStatus: res.HTTPStatus, Answer: res.Answer,
	}
}
