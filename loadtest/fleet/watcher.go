package fleet

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// probeKey identifies a probe in watch events. It uses the pod's UID, because names can be reused.
type probeKey struct {
	uid  string
	kind musterv1.ProbeKind
}

func keyOf(p *musterv1.ProbeState) probeKey { return probeKey{p.GetPod().GetUid(), p.GetKind()} }

// watcher is an API client that watches all probes of the test and measures the latency of verdict
// changes.
type watcher struct {
	target clientconfig.Context

	mu sync.Mutex
	// sent contains the verdict changes that the agents have sent, but the watch has not delivered
	// yet.
	sent map[probeKey]sentChange
	// took contains the latencies of the delivered verdict changes.
	took *hdrhistogram.Histogram
	// recent contains the latencies that were recorded since the last call of sample().
	recent *hdrhistogram.Histogram
	synced bool
}

type sentChange struct {
	verdict musterv1.ProbeResult
	at      time.Time
}

// run watches until ctx is canceled.
func (w *watcher) run(ctx context.Context) error {
	return followProbes(ctx, w.target, func() {}, func(m *musterv1.WatchProbesResponse) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if m.GetType() == musterv1.ChangeType_CHANGE_TYPE_SYNCED {
			w.synced = true
			return
		}
		k := keyOf(m.GetProbe())
		if s, ok := w.sent[k]; ok && s.verdict == m.GetProbe().GetVerdict() {
			delete(w.sent, k)
			took := int64(time.Since(s.at))
			harness.Record(w.took, took)
			harness.Record(w.recent, took)
		}
	})
}

// followProbes watches all probes in the test's namespace until ctx is canceled. It reopens the
// watch after any error.
func followProbes(ctx context.Context, target clientconfig.Context, opened func(), take func(*musterv1.WatchProbesResponse)) error {
	conn, err := dialEagerly(target)
	if err != nil {
		return err
	}
	defer conn.Close()
	for {
		stream, err := musterv1.NewProbeServiceClient(conn).WatchProbes(ctx, &musterv1.WatchProbesRequest{
			Filter: &musterv1.ProbeFilter{Namespace: testNamespace},
		})
		if err == nil {
			opened()
		}
		_ = harness.Follow(stream, err, take) // errors are expected, because the test kills the coordinator
		if !wake.Sleep(ctx, 50*time.Millisecond) {
			return nil
		}
	}
}

// dialEagerly returns a connection that retries every 5 ms, so that gRPC's backoff does not add to
// the measured recovery time.
func dialEagerly(target clientconfig.Context) (*grpc.ClientConn, error) {
	return target.Dial(
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			for {
				conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
				if err == nil || !wake.Sleep(ctx, 5*time.Millisecond) {
					return conn, err
				}
			}
		}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: time.Hour}),
	)
}

// change makes the agent report a new verdict for a probe, and starts timing its delivery.
func (w *watcher) change(a *simulatedAgent, id spec.ProbeID, verdict spec.Result) {
	kind := wire.ProbeKindToProto(id.Kind)
	v := musterv1.ProbeResult_PROBE_RESULT_SUCCESS
	if verdict == spec.ResultFailure {
		v = musterv1.ProbeResult_PROBE_RESULT_FAILURE
	}
	now := time.Now()
	w.mu.Lock()
	w.sent[probeKey{id.PodUID, kind}] = sentChange{v, now}
	w.mu.Unlock()
	a.setState(spec.ProbeState{ID: id, Verdict: verdict, Since: now, RunLength: 1})
}

// pending reports whether the probe has a verdict change that the watch has not delivered yet.
func (w *watcher) pending(id spec.ProbeID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, waits := w.sent[probeKey{id.PodUID, wire.ProbeKindToProto(id.Kind)}]
	return waits
}

// reset discards the recorded latencies.
func (w *watcher) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.took.Reset()
	w.recent.Reset()
}

// sample fills s with the latencies that were recorded since the previous call.
func (w *watcher) sample(s *Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Changes = w.recent.TotalCount()
	s.WatcherP50 = harness.Millis(w.recent.ValueAtQuantile(50))
	s.WatcherMax = harness.Millis(w.recent.Max())
	w.recent.Reset()
}

// times summarizes how long verdict changes took to reach the watcher since the last reset, in ms.
// It also includes slow changes that have not arrived yet: those whose delay so far exceeds the
// median.
func (w *watcher) times() watcherTimes {
	w.mu.Lock()
	defer w.mu.Unlock()
	usual := w.took.ValueAtQuantile(50)
	for _, s := range w.sent {
		if late := time.Since(s.at); late.Microseconds() > usual {
			harness.Record(w.took, int64(late))
		}
	}
	t := watcherTimes{P50: harness.Millis(w.took.ValueAtQuantile(50)), P99: harness.Millis(w.took.ValueAtQuantile(99)), N: w.took.TotalCount()}
	if t.N == 0 {
		return t
	}
	for _, q := range []float64{0, 10, 25, 50, 75, 90, 95, 99, 99.9, 100} {
		t.Curve = append(t.Curve, harness.Point{Percentile: q, Latency: harness.Millis(w.took.ValueAtQuantile(q))})
	}
	return t
}

type watcherTimes struct {
	P50, P99 float64
	N        int64
	// Curve contains the latency at selected percentiles. The report plots it.
	Curve []harness.Point
}
