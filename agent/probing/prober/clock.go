package prober

import "time"

// moment is a reading of a clock, in nanoseconds since 1970.
type moment int64

func (m moment) add(d time.Duration) moment { return m + moment(d) }

func (m moment) sub(n moment) time.Duration { return time.Duration(m - n) }

// clock is a monotonic clock whose initial value is the wall-clock time. Later changes of the
// system time do not affect it.
type clock struct{ start time.Time }

func (c clock) of(t time.Time) moment { return moment(c.start.UnixNano()).add(t.Sub(c.start)) }

func (c clock) now() moment { return c.of(time.Now()) }
