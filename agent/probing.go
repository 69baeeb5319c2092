package agent

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/history"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// Probing combines a prober with its history and metrics. It is exported so that the load test
// measures the same code as the agent runs.
type Probing struct {
	*prober.Prober
	*history.History
	// Metrics serves only the probe metrics.
	Metrics http.Handler

	counters *metrics
}

// NewProbing builds a prober that records its attempts in a history and in metrics. It overwrites
// cfg.Last, cfg.Removed and cfg.Metrics. If file is nil, the history is kept in memory only.
// Probing starts when Run is called.
func NewProbing(cfg prober.Config, registry *telemetry.Metrics, file *history.File) (*Probing, error) {
	metrics, err := newMetrics(registry)
	if err != nil {
		return nil, err
	}
	attempts := history.New(file)
	next := cfg.Result
	cfg.Last = attempts.Newest
	cfg.Metrics = metrics
	cfg.Result = func(id spec.ProbeID, a spec.Attempt) {
		attempts.Add(id, a)
		next(id, a)
	}
	cfg.Removed = func(pod spec.ObjectName, id spec.ProbeID) {
		attempts.Forget(id)
		metrics.Forget(pod, id)
	}
	return &Probing{Prober: prober.New(cfg), History: attempts, Metrics: metrics.handler(), counters: metrics}, nil
}

// buildProber builds the prober and its two output queues: a.reports for the agent's pod runner,
// and a.results for the coordinator.
func (a *Agent) buildProber(context.Context) (err error) {
	a.attempter = attempt.New(a.runtime)
	a.reports = runner.NewProbeReports()
	a.results = session.NewResults()
	a.onStop(a.attempter.Wait)
	a.probing, err = NewProbing(prober.Config{
		Attempt: a.attempter.Attempt, Begin: a.attempter.Begin, Report: a.reports.Add,
		Result: a.results.AddAttempt, StateChanged: a.results.SetState, Overload: a.reportOverload, Log: a.log,
	}, a.metrics, a.historyFile(a.path("state/probes")))
	if err != nil {
		return err
	}
	a.probing.export(a.metrics, a.cfg.Node)
	return nil
}

// historyFile opens the probe history file. It returns nil if the file is disabled or cannot be
// opened. That is not fatal, because pods can run without the file.
func (a *Agent) historyFile(path string) *history.File {
	if a.cfg.ProbeHistoryMiB == 0 {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	var f *history.File
	if err == nil {
		f, err = history.OpenFile(path, int64(a.cfg.ProbeHistoryMiB)<<20, a.log)
	}
	if err != nil {
		a.log.Warn("cannot open the probe history file: keeping the history in memory only", "path", path, "err", err)
		return nil
	}
	a.onStop(f.Close)
	return f
}

// reportOverload records a node event when the prober falls behind or catches up.
func (a *Agent) reportOverload(l spec.ProbeLateness) {
	if !l.Overloaded {
		a.nodeEvent(false, "ProbesOnTime", "Probes run on time again")
		return
	}
	a.nodeEvent(true, "ProbesLate", fmt.Sprintf(
		"%d of the last %d probe attempts started late, by up to %v: the agent has too little CPU or too many probes. "+
			"All probes run less often; skipped attempts do not count as failures", l.Late, l.Started, l.Max.Round(10*time.Millisecond)))
}
