package loadtest

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/spec"
)

// observers are clients of the coordinator that comes after one that was killed. One asks for the status again and again, one watches
// every probe, one every node. They are not in the process of the agents, which yields its processors and has thousands of sessions to open.
type observers struct {
	target clientconfig.Context
	killed time.Time

	stop    context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	tracker *recoveryTracker
	// result has what is not the judge's.
	result observations
}

// observations is what they were told. Times are since the kill.
type observations struct {
	// ServingAfter is when the coordinator did.
	ServingAfter time.Duration
	// Polled is what the one who asks was told, the others are what the one who watches the probes was: when the last verdict was right, how
	// many were so after a period, were not any more, never were, and are not at the end. Watches is how often that watch was opened.
	Polled                              pollResult
	LastVerdict                         time.Duration
	LateVerdicts, Flips, Missing, Wrong int
	Watches                             int
	// NodeFlips are verdicts of nodes but Ready, Causes the coordinator's for those, maxCauses at most.
	NodeFlips int
	Causes    map[string]int
}

const maxCauses = 20

// startObservers begins, with probes whose verdicts are all success in truth.
func startObservers(target clientconfig.Context, period time.Duration, probes int, killed time.Time) *observers {
	ctx, cancel := context.WithCancel(context.Background())
	o := &observers{target: target, killed: killed, stop: cancel, tracker: newRecoveryTracker(period, probes)}
	for _, see := range []func(context.Context) error{o.pollStatus, o.watchProbes, o.watchNodes} {
		o.running.Go(func() { _ = see(ctx) }) // only a client config that does not parse fails, and this one has served before
	}
	return o
}

// finish ends them, and returns what they were told. It may be called again.
func (o *observers) finish() observations {
	o.stop()
	o.running.Wait()
	out, j := o.result, o.tracker
	out.LastVerdict, out.LateVerdicts, out.Flips, out.Missing, out.Wrong = j.last, j.late, j.flips, j.missing(), j.wrong()
	return out
}

// setServingAfter notes when the coordinator served.
func (o *observers) setServingAfter(after time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.result.ServingAfter = after
}

// recovered tells whether every probe has been right for the one who watches.
func (o *observers) recovered() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.tracker.missing() == 0
}

func (o *observers) watchProbes(ctx context.Context) error {
	open := func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[musterv1.WatchProbesResponse], error) {
		stream, err := watchAllProbes(ctx, conn)
		if err == nil {
			o.mu.Lock()
			o.result.Watches++
			o.mu.Unlock()
		}
		return stream, err
	}
	return follow(ctx, o.target, open, func(m *musterv1.WatchProbesResponse) {
		verdict := m.GetProbe().GetVerdict()
		switch m.GetType() {
		case musterv1.ChangeType_CHANGE_TYPE_SYNCED:
			return
		case musterv1.ChangeType_CHANGE_TYPE_DELETED:
			verdict = musterv1.ProbeResult_PROBE_RESULT_UNKNOWN
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.tracker.observe(keyOf(m.GetProbe()), verdict, time.Since(o.killed))
	})
}

func (o *observers) watchNodes(ctx context.Context) error {
	open := func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[musterv1.WatchNodesResponse], error) {
		return musterv1.NewNodeServiceClient(conn).WatchNodes(ctx, &musterv1.WatchNodesRequest{})
	}
	return follow(ctx, o.target, open, func(m *musterv1.WatchNodesResponse) {
		s := m.GetNode().GetStatus()
		if m.GetNode() == nil || s.GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY {
			return
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.result.NodeFlips++
		if o.result.Causes == nil {
			o.result.Causes = map[string]int{}
		}
		cause := s.GetVerdict().String() + ": " + s.GetCause()
		if _, known := o.result.Causes[cause]; known || len(o.result.Causes) < maxCauses {
			o.result.Causes[cause]++
		}
	})
}

// fastPollInterval is the pause between two questions until all is right, slowPollInterval after that.
const fastPollInterval, slowPollInterval = 100 * time.Millisecond, time.Second

func (o *observers) pollStatus(ctx context.Context) error {
	conn, err := dialEagerly(o.target)
	if err != nil {
		return err
	}
	defer conn.Close()
	for pause := fastPollInterval; ; {
		if r, err := musterv1.NewClusterServiceClient(conn).GetStatus(ctx, &musterv1.GetStatusRequest{}); err == nil {
			o.result.Polled.observe(r.GetProbes(), o.tracker.expected, time.Since(o.killed))
		}
		if o.result.Polled.CorrectAfter > 0 {
			pause = slowPollInterval
		}
		if !sleep(ctx, pause) {
			return nil
		}
	}
}

// pollResult is what somebody is told who asks for the status again and again after a coordinator was killed.
type pollResult struct {
	// CorrectAfter is how long after the kill every probe's verdict was success, as in truth; 0: it never was.
	CorrectAfter time.Duration
	// Wrong is how many verdicts were failure in one answer, or not success after Right: the most of all answers.
	Wrong int
}

// observe takes an answer, at so long after the kill. It knows no clock.
func (a *pollResult) observe(probes map[string]int32, expected int, at time.Duration) {
	success, failure := int(probes[spec.ResultSuccess.String()]), int(probes[spec.ResultFailure.String()])
	if a.CorrectAfter > 0 {
		a.Wrong = max(a.Wrong, expected-success)
	} else if success == expected {
		a.CorrectAfter = at
	}
	a.Wrong = max(a.Wrong, failure)
}

// recoveryTracker counts how verdicts come back after a coordinator was killed: all are success in truth. It knows no clock.
type recoveryTracker struct {
	// period is how long after the kill a verdict may be unknown; expected is how many probes there are.
	period      time.Duration
	expected    int
	correct     map[probeKey]bool
	everCorrect map[probeKey]bool
	// last is when the last one was right for the first time; late are those that were so after period, flips are verdicts that
	// were wrong, or unknown once they had been right.
	last        time.Duration
	late, flips int
}

func newRecoveryTracker(period time.Duration, expected int) *recoveryTracker {
	return &recoveryTracker{period: period, expected: expected, correct: map[probeKey]bool{}, everCorrect: map[probeKey]bool{}}
}

// observe takes what a watcher is told of a probe, at so long after the kill. A probe that is gone is unknown.
func (j *recoveryTracker) observe(k probeKey, verdict musterv1.ProbeResult, at time.Duration) {
	if verdict == musterv1.ProbeResult_PROBE_RESULT_SUCCESS {
		j.correct[k] = true
		if !j.everCorrect[k] {
			j.everCorrect[k], j.last = true, max(j.last, at)
			if at > j.period {
				j.late++
			}
		}
		return
	}
	if j.correct[k] || verdict == musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		j.flips++
	}
	j.correct[k] = false
}

// missing are the probes that have never been right.
func (j *recoveryTracker) missing() int { return max(0, j.expected-len(j.everCorrect)) }

// wrong are those that are not right now.
func (j *recoveryTracker) wrong() int {
	n := j.missing()
	for k := range j.everCorrect {
		if !j.correct[k] {
			n++
		}
	}
	return n
}
