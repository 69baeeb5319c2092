package prober

import "time"

// moment is a reading of a clock, in nanoseconds since 1970.
type moment int64

func (m moment) add(d time.Duration) moment { return m + moment(d) }

func (m moment) sub(n moment) time.Duration { return time.Duration(m - n) }

// clock starts at wall-clock time and then advances monotonically, so setting the system time does not affect the schedule.
type clock struct{ start time.Time }

func (c clock) of(t time.Time) moment { return moment(c.start.UnixNano()).add(t.Sub(c.start)) }

func (c clock) now() moment { return c.of(time.Now()) }
