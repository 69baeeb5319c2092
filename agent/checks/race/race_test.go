package race

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// fault is "local", "remote", or empty for a success.
type fault string

func (f fault) IsLocal() bool { return f == "local" }

// candidate ends with its fault after a number of seconds. If it is canceled earlier, its fault is
// local, unless it ignores that.
type candidate struct {
	seconds       time.Duration
	fault         fault
	ignoresCancel bool
}

type connection struct{ closed bool }

func (c *connection) Close() error {
	c.closed = true
	return nil
}

func TestBestCandidateWinsAndUnusedValuesAreClosed(t *testing.T) {
	const delay = 10 * time.Second
	for name, tc := range map[string]struct {
		candidates []candidate
		winner     int
		seconds    time.Duration
	}{
		"a quick success starts no other":        {[]candidate{{9, "", false}, {5, "", true}}, 0, 9},
		"the next starts after the delay":        {[]candidate{{99, "", false}, {1, "", false}}, 1, 11},
		"the third starts after two delays":      {[]candidate{{99, "", false}, {99, "", false}, {1, "", false}}, 2, 21},
		"the next starts after a fault":          {[]candidate{{1, "remote", false}, {1, "", false}}, 1, 2},
		"a late success cancels the others":      {[]candidate{{11, "", false}, {99, "", false}}, 0, 11},
		"the first of two successes":             {[]candidate{{11, "", false}, {5, "", true}}, 0, 15},
		"a fault of the next cancels nothing":    {[]candidate{{20, "", false}, {1, "remote", false}}, 0, 20},
		"a remote fault beats a local one":       {[]candidate{{1, "local", false}, {1, "remote", false}}, 1, 2},
		"a local fault never beats a remote one": {[]candidate{{1, "remote", false}, {1, "local", false}}, 0, 2},
		"the first of two remote faults":         {[]candidate{{1, "remote", false}, {1, "remote", false}}, 0, 2},
		"the first of two local faults":          {[]candidate{{1, "local", false}, {1, "local", false}}, 0, 2},
		"a single candidate":                     {[]candidate{{99, "remote", false}}, 0, 99},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start, opened := time.Now(), make([]*connection, len(tc.candidates))
				got := Run(t.Context(), []int{0, 1, 2}[:len(opened)], delay, func(ctx context.Context, i int) (any, fault) {
					c := tc.candidates[i]
					if c.ignoresCancel {
						ctx = context.WithoutCancel(ctx)
					}
					select {
					case <-ctx.Done():
						return nil, "local"
					case <-time.After(c.seconds * time.Second):
					}
					if c.fault != "" {
						return nil, c.fault
					}
					opened[i] = &connection{}
					return opened[i], ""
				})
				if got.Candidate != tc.winner || got.Fault != tc.candidates[tc.winner].fault || time.Since(start) != tc.seconds*time.Second {
					t.Errorf("got %+v after %v, want candidate %d after %d s", got, time.Since(start), tc.winner, tc.seconds)
				}
				for i, c := range opened {
					if c != nil && c.closed == (i == tc.winner) {
						t.Errorf("candidate %d: closed is %t", i, c.closed)
					}
				}
			})
		})
	}
}
