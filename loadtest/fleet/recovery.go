package fleet

import (
	"context"
	"sync"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// observers are two API clients that measure how the coordinator recovers after it is killed. One
// polls the cluster status, and one watches all probes. They run in the load test's main process,
// because the agents' process is busy reconnecting.
type observers struct {
	target clientconfig.Context
	killed time.Time

	stop    context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	tracker *recoveryTracker
	polled  pollResult
	result  RestartResult
}

// startObservers starts the API clients that measure the coordinator's recovery. They expect the
// given number of probes, all with the verdict "success".
func startObservers(target clientconfig.Context, period time.Duration, probes int, killed time.Time) *observers {
	ctx, cancel := context.WithCancel(context.Background())
	o := &observers{target: target, killed: killed, stop: cancel, tracker: newRecoveryTracker(period, probes)}
	for _, see := range []func(context.Context) error{o.pollStatus, o.watchProbes} {
		o.running.Go(func() { _ = see(ctx) }) // can't fail, because the client config is known to be valid
	}
	return o
}

// close stops the observers and waits for them. It may be called more than once.
func (o *observers) close() {
	o.stop()
	o.running.Wait()
}

// finish stops the observers. It returns their observations, together with the lease
// acknowledgements that the agents measured.
func (o *observers) finish(acks *RestartResult) *RestartResult {
	o.close()
	r, t := &o.result, o.tracker
	r.LastAck, r.LateAcks, r.LastSync = acks.LastAck, acks.LateAcks, acks.LastSync
	r.RenewalGap = acks.RenewalGap
	r.LastVerdict = msOf(t.last)
	if t.upToDate() {
		r.UpToDate = new(msOf(t.lastCurrent))
	}
	r.SinceServing = r.sinceServing()
	r.LateVerdicts = t.late()
	r.Flips = max(t.flips, o.polled.Wrong)
	r.Missing = t.missing()
	r.wrong = t.wrong()
	if o.polled.CorrectAfter > 0 {
		r.CorrectAfter = new(msOf(o.polled.CorrectAfter))
	}
	return r
}

// setServingAfter records when a coordinator serves again. Only the first call counts.
func (o *observers) setServingAfter(after time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.result.ServingAfter == 0 {
		o.result.ServingAfter = msOf(after)
	}
}

// recovered reports whether the probe watch is up to date.
func (o *observers) recovered() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.tracker.upToDate()
}

func (o *observers) watchProbes(ctx context.Context) error {
	// The counter Watches needs no lock, because the method finish reads it only after this
	// goroutine has ended.
	opened := func() { o.result.Watches++ }
	return followProbes(ctx, o.target, opened, func(m *musterv1.WatchProbesResponse) {
		// A new leader delays GetStatus by up to 1 s, while it waits for the dead coordinator. So
		// the watch often gets the first response.
		o.setServingAfter(time.Since(o.killed))
		verdict := m.GetProbe().GetVerdict()
		switch m.GetType() {
		case musterv1.ChangeType_CHANGE_TYPE_SYNCED:
			return
		case musterv1.ChangeType_CHANGE_TYPE_DELETED:
			verdict = musterv1.ProbeResult_PROBE_RESULT_UNKNOWN
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.tracker.observe(keyOf(m.GetProbe()), verdict, m.GetProbe().GetStale(), time.Since(o.killed))
	})
}

// pollStatus uses the fast interval until all probes have the verdict "success", and the slow
// interval afterwards.
const fastPollInterval, slowPollInterval = 100 * time.Millisecond, time.Second

func (o *observers) pollStatus(ctx context.Context) error {
	conn, err := dialEagerly(o.target)
	if err != nil {
		return err
	}
	defer conn.Close()
	for pause := fastPollInterval; ; {
		if r, err := musterv1.NewClusterServiceClient(conn).GetStatus(ctx, &musterv1.GetStatusRequest{}); err == nil {
			o.setServingAfter(time.Since(o.killed))
			o.polled.observe(r.GetProbes(), o.tracker.expected, time.Since(o.killed))
		}
		if o.polled.CorrectAfter > 0 {
			pause = slowPollInterval
		}
		if !wake.Sleep(ctx, pause) {
			return nil
		}
	}
}

// pollResult summarizes the responses of GetStatus after the coordinator was killed.
type pollResult struct {
	// CorrectAfter is the time from killing the coordinator until all probes had the verdict
	// "success". It is 0 if that never happened.
	CorrectAfter time.Duration
	// Wrong is the highest number of wrong probe verdicts in one GetStatus response. The verdict
	// "failure" is always wrong.
	// Unknown and missing verdicts are wrong only after all probes have reached "success".
	Wrong int
}

// observe records one GetStatus response. The map contains the number of probes with each verdict.
// The duration is the time since the coordinator was killed.
func (a *pollResult) observe(probes map[string]int32, expected int, at time.Duration) {
	success, failure := int(probes[spec.ResultSuccess.String()]), int(probes[spec.ResultFailure.String()])
	if a.CorrectAfter > 0 {
		a.Wrong = max(a.Wrong, expected-success)
	} else if success == expected {
		a.CorrectAfter = at
	}
	a.Wrong = max(a.Wrong, failure)
}

// recoveryTracker measures how quickly a probe watch delivers correct verdicts after the
// coordinator is killed. In this test, the correct verdict is always "success".
type recoveryTracker struct {
	// period is the probe period. A verdict is late if it takes longer than this to become current:
	// "success", and not stale.
	period      time.Duration
	expected    int
	correct     map[probeKey]bool
	everCorrect map[probeKey]bool
	everCurrent map[probeKey]bool
	// last is the longest time from killing the coordinator until a probe's first "success"
	// verdict.
	last time.Duration
	// lastCurrent is like last, for a probe's first current verdict.
	lastCurrent time.Duration
	// punctual counts the probes whose verdict was current within one period after the coordinator
	// was killed.
	punctual int
	// flips counts the "failure" verdicts, plus the changes from "success" to "unknown".
	flips int
}

func newRecoveryTracker(period time.Duration, expected int) *recoveryTracker {
	return &recoveryTracker{
		period: period, expected: expected, correct: map[probeKey]bool{}, everCorrect: map[probeKey]bool{}, everCurrent: map[probeKey]bool{},
	}
}

// observe records a verdict. The last argument is the time since the coordinator was killed. For a
// deleted probe, callers pass the verdict "unknown".
func (j *recoveryTracker) observe(k probeKey, verdict musterv1.ProbeResult, stale bool, at time.Duration) {
	if verdict == musterv1.ProbeResult_PROBE_RESULT_SUCCESS {
		j.correct[k] = true
		if !j.everCorrect[k] {
			j.everCorrect[k] = true
			j.last = max(j.last, at)
		}
		if !stale && !j.everCurrent[k] {
			j.everCurrent[k] = true
			j.lastCurrent = max(j.lastCurrent, at)
			if at <= j.period {
				j.punctual++
			}
		}
		return
	}
	if j.correct[k] || verdict == musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		j.flips++
	}
	j.correct[k] = false
}

// upToDate reports whether the watch has delivered a current verdict of every probe.
func (j *recoveryTracker) upToDate() bool { return len(j.everCurrent) >= j.expected }

// late returns the number of probes whose correct verdict has arrived, but was not current within
// one period.
func (j *recoveryTracker) late() int { return len(j.everCorrect) - j.punctual }

// missing returns the number of probes for which the watch has never delivered the correct verdict,
// "success".
func (j *recoveryTracker) missing() int { return max(0, j.expected-len(j.everCorrect)) }

// wrong returns the number of probes whose verdict is currently incorrect or missing.
func (j *recoveryTracker) wrong() int {
	n := j.missing()
	for k := range j.everCorrect {
		if !j.correct[k] {
			n++
		}
	}
	return n
}
