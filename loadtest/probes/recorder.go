package probes

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/loadtest/harness"
)

// newTotals returns empty totals whose histograms have the given number of significant digits.
func newTotals(digits int) totals {
	return totals{lag: harness.NewHistogram(digits), latency: harness.NewHistogram(digits)}
}

// totals contains statistics about the probe attempts in a time interval.
type totals struct {
	attempts, failed, missed int64
	// unexpected has the failed attempts that the job has not asked for.
	unexpected harness.Failures
	// commands is the CPU time used by the commands that exec probes run.
	commands     time.Duration
	lag, latency *hdrhistogram.Histogram
}

// recorder collects statistics about probe attempts during a measurement window. It counts:
//   - an attempt, if the attempt ends in the window;
//   - an attempt's lag (start delay), if the attempt was due in the window;
//   - a missed attempt, if its deadline is in the window. The deadline is one period after the due
//     time.
type recorder struct {
	job *EngineJob
	// period is the probe period in ns. It is 0 if the test probes as fast as possible.
	period  int64
	created time.Time

	mu        sync.Mutex
	schedules []schedule
	// The field "from" is the start of the measurement window, and the field "to" is its end, in
	// Unix nanoseconds. Each field is 0 until that time is reached.
	from, to int64
	window   totals
	// finished is true after the call to recorder.result. Later attempts don't change the
	// statistics.
	finished bool
	// recent contains the statistics since the last call to recorder.sample. Its histograms are
	// read every second, which adds to the measured CPU time. To make that cheaper, they have only
	// two significant digits.
	recent totals
	// all is the total number of attempts, including attempts outside the measurement window.
	all int64
}

func newRecorder(j *EngineJob) *recorder {
	return &recorder{
		job: j, period: int64(j.Period), created: time.Now(), schedules: make([]schedule, j.Targets),
		window: newTotals(3), recent: newTotals(2),
	}
}

// nanos converts t to Unix nanoseconds using the monotonic clock, so that a change of the system
// time does not appear as lag.
func (r *recorder) nanos(t time.Time) int64 { return r.created.UnixNano() + int64(t.Sub(r.created)) }

// podUID returns a UUID that encodes the probe index i and the seed. The prober uses the UID to
// choose when a probe runs within its period. A different seed therefore gives a different
// schedule.
func podUID(i int, seed uint64) string {
	return fmt.Sprintf("%08x-6d75-4573-8465-%012x", i, seed&(1<<48-1))
}

// probeIndex returns the probe index that podUID has encoded in uid. It returns -1 if uid has
// another format.
func probeIndex(uid string) int {
	if len(uid) < 8 {
		return -1
	}
	i, err := strconv.ParseUint(uid[:8], 16, 32)
	if err != nil {
		return -1
	}
	return int(i)
}

// observe records an attempt that has just finished.
func (r *recorder) observe(id spec.ProbeID, a *spec.Attempt) {
	now, start := r.nanos(time.Now()), r.nanos(a.Start)
	i := probeIndex(id.PodUID)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all++
	if r.finished {
		return
	}
	startedBeforeEnd := r.to == 0 || start < r.to
	if r.period > 0 && i >= 0 && i < len(r.schedules) && startedBeforeEnd {
		r.schedules[i].began(start, int64(a.Lag), r.period, r.addLagLocked)
	}
	if r.to != 0 && now >= r.to {
		return
	}
	failed := a.Outcome != spec.OutcomeSuccess && a.Outcome != spec.OutcomeWarning
	r.recent.add(a, failed)
	if r.from == 0 {
		return
	}
	r.window.add(a, failed)
	if failed && !r.job.asksForFailure(i, a) {
		r.window.unexpected.Add(a.Output, 1)
	}
}

func (t *totals) add(a *spec.Attempt, failed bool) {
	t.attempts++
	if failed {
		t.failed++
	}
	t.commands += max(a.CPU, 0)
	harness.Record(t.latency, int64(a.Duration))
}

func (r *recorder) addLagLocked(l dueAttempt) {
	within := func(at int64) bool {
		beforeEnd := r.to == 0 || at <= r.to
		return r.from != 0 && at > r.from && beforeEnd
	}
	harness.Record(r.recent.lag, l.lag)
	if within(l.due) {
		harness.Record(r.window.lag, l.lag)
	}
	if l.missed {
		r.recent.missed++
		if within(l.due + r.period) {
			r.window.missed++
		}
	}
}

// begin starts the measurement window, and returns its start time. It reads the clock while it
// holds the lock, so that no attempt can be recorded between that time and the update of r.from.
func (r *recorder) begin() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.from = r.nanos(now)
	return now
}

// end is like begin, but closes the window. If a probe attempt is still running, its start delay
// can still be counted when it finishes.
func (r *recorder) end() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.to = r.nanos(now)
	return now
}

// empty reports whether no attempt has ended in the measurement window.
func (r *recorder) empty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.window.attempts == 0
}

// result stops the recording and returns the totals of the measurement window. If a probe never
// ran, result assumes that its first attempt was due at the given time.
func (r *recorder) result(latest time.Time) totals {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = true
	if r.period > 0 {
		for i := range r.schedules {
			if r.schedules[i].due == 0 {
				r.schedules[i].due = r.nanos(latest)
			}
			r.schedules[i].ended(r.to, r.period, r.addLagLocked)
		}
	}
	return r.window
}

// total returns the number of finished attempts.
func (r *recorder) total() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all
}

// sample copies the totals that were collected since the previous call into s. It then resets these
// totals.
func (r *recorder) sample(s *Sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := &r.recent
	s.Attempts, s.Failed, s.Missed = t.attempts, t.failed, t.missed
	s.LatencyP99 = harness.Millis(t.latency.ValueAtQuantile(99))
	s.LagP99, s.LagMax = harness.Millis(t.lag.ValueAtQuantile(99)), harness.Millis(t.lag.Max())
	t.attempts, t.failed, t.missed = 0, 0, 0
	t.latency.Reset()
	t.lag.Reset()
}

// spread measures how evenly the probes are scheduled. It divides the period into time slots of the
// given length, and counts the probes in each slot. It returns the highest count divided by the
// mean count. The result is 1 for a perfectly even schedule, and 0 if no probe is scheduled.
func (r *recorder) spread(slot time.Duration) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	slots := int(time.Duration(r.period) / slot)
	if slots < 1 {
		return 0
	}
	counts := make([]int, slots)
	scheduled := 0
	for _, s := range r.schedules {
		if s.due != 0 {
			counts[min(int(s.due%r.period/int64(slot)), slots-1)]++
			scheduled++
		}
	}
	if scheduled == 0 {
		return 0
	}
	return float64(slices.Max(counts)) * float64(slots) / float64(scheduled)
}

// correctOmission returns a copy of the latency histogram h, corrected for "coordinated omission".
// When the test probes as fast as possible, a slow attempt blocks later attempts, so h contains too
// few high latencies. The correction adds the blocked attempts. The last argument is the expected
// time between attempts, in µs.
func correctOmission(h *hdrhistogram.Histogram, interval int64) *hdrhistogram.Histogram {
	out := harness.NewHistogram(3)
	for _, bar := range h.Distribution() {
		if bar.Count == 0 {
			continue
		}
		_ = out.RecordValues(bar.To, bar.Count)
		for v := bar.To - interval; interval > 0 && v >= interval; v -= interval {
			_ = out.RecordValues(v, bar.Count)
		}
	}
	return out
}
