package runner

import (
	"sync"

	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// ProbeReports is a queue that passes probe reports from the prober to the Runner. It has its own
// lock. Using Runner.mu could deadlock, because the Runner holds Runner.mu while it calls the
// prober.
type ProbeReports struct {
	added chan struct{}

	mu     sync.Mutex
	latest map[spec.ProbeID]prober.Report
}

// NewProbeReports returns an empty queue.
func NewProbeReports() *ProbeReports {
	return &ProbeReports{added: make(chan struct{}, 1), latest: map[spec.ProbeID]prober.Report{}}
}

// Add queues a report without blocking. It replaces any queued report of the same probe.
func (q *ProbeReports) Add(rep prober.Report) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.latest[rep.ID] = rep
	wake.Notify(q.added)
}

// take empties the queue and returns the reports by pod UID.
func (q *ProbeReports) take() map[string][]prober.Report {
	q.mu.Lock()
	reports := q.latest
	q.latest = map[spec.ProbeID]prober.Report{}
	q.mu.Unlock()
	byUID := map[string][]prober.Report{}
	for id, rep := range reports {
		byUID[id.PodUID] = append(byUID[id.PodUID], rep)
	}
	return byUID
}
