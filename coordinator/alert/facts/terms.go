package facts

import (
	"context"
	"encoding/json"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// endTimeout limits how long EndInOrder delays the end of a term. If the store is slower, the
	// next term counts as unplanned.
	endTimeout = 500 * time.Millisecond
	// rewriteDelay is the pause before the terms are written again: after an error, and after an
	// announced end that has not come. It is longer than a hand-over or a shutdown takes.
	rewriteDelay = 10 * time.Second
)

// termsKey is the key under which rules.Terms is stored, as JSON.
var termsKey = store.Key{Family: store.Config, Name: "terms"}

// beginTerm returns the stored history of the leadership, with the term that begins now.
func beginTerm(deps Deps) rules.Terms {
	var terms rules.Terms
	if err := json.Unmarshal(storedJSON(deps.Cache, termsKey), &terms); err != nil {
		deps.Log.Warn("cannot read the stored terms: their count begins again", "err", err)
	}
	// A user who has stopped and started the whole cluster has ended the earlier terms on purpose.
	if n := len(terms.Recent); n > 0 && terms.Recent[n-1].Start.Before(deps.PlannedStart) {
		terms = rules.Terms{}
	}
	now := deps.Clock.Read()
	return terms.Begin(deps.Self, drainsAt(deps.Cache.View(), now.Wall), now.Steady())
}

// keepTerms stores the history of the leadership at the start of the term, and for each call of
// EndInOrder, until ctx ends.
func (c *Collector) keepTerms(ctx context.Context) {
	terms := c.terms
	var written chan struct{}
	for {
		terms.EndsInOrder = written != nil
		err := c.storeJSON(ctx, termsKey, terms)
		if written != nil {
			close(written)
			written = nil
		}
		var rewrite <-chan time.Time
		if err != nil || terms.EndsInOrder {
			rewrite = time.After(rewriteDelay)
		}
		select {
		case <-ctx.Done():
			return
		case <-rewrite:
		case written = <-c.ending:
		}
	}
}

// EndInOrder stores that this leader is about to end its term on purpose. The next term then does
// not count for LeaderFlapping. It takes at most 500 ms, and is safe for concurrent use.
func (c *Collector) EndInOrder(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	written := make(chan struct{})
	select {
	case c.ending <- written:
		wake.Wait(ctx, written)
	case <-ctx.Done():
	}
}

// Warnings returns a warning for "muster status" while the leader changes too often. It is safe for
// concurrent use.
func (c *Collector) Warnings() []string {
	if !c.terms.ChangesTooOften(c.deps.Clock.Read().Steady()) {
		return nil
	}
	return []string{c.terms.Summary() + "; the coordinators' logs have the causes"}
}
