package ui

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/client"
)

// clockInterval is the time between two readings of the coordinator's clock.
const clockInterval = 15 * time.Second

// clusterClock estimates the coordinator's time, with which the page compares the times in the
// cluster's state. It is safe for concurrent use. The zero value shows the local time.
type clusterClock struct {
	// offset is the coordinator's time minus the local time, in nanoseconds.
	offset atomic.Int64
}

func (c *clusterClock) now() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }

// adjust reads the coordinator's clock. It takes the smallest offset that explains the reading, so
// a slow call does not move a correct clock.
func (c *clusterClock) adjust(ctx context.Context, api *client.Client) error {
	asked := time.Now()
	reading, err := api.Now(ctx)
	if err != nil {
		return err
	}
	ahead := max(0, time.Until(reading))
	behind := max(0, asked.Sub(reading))
	c.offset.Store(int64(ahead - behind))
	return nil
}
