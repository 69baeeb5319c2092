// Package usage keeps the latest CPU and memory usage of each node and its containers. Package
// agentapi adds the agents' reports, and the API reads them. Reports are kept only in memory. A
// report expires after MaxAge, or when the agent's session closes.
//
// Each agent measures its containers every 15 s and pushes one message, which has about 250 bytes
// for 30 containers. The reports of 5,000 nodes cost the coordinator 1.2% of a core. Asking the
// agents on demand would save little: CPU usage needs two measurements, so they would measure all
// the time anyway. One "muster top" would also send 5,000 requests and wait for the slowest node.
// The reports are not part of lease renewals, because those must stay small, and their handler must
// touch only the lease.
package usage

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// MaxAge is the age at which a report expires. A healthy agent sends three reports in that time.
const MaxAge = 45 * time.Second

// Container is the resource usage of one container.
type Container struct {
	// UID identifies the pod. Epoch identifies one placement of that pod on a node, and increases
	// when the pod moves.
	UID   string
	Epoch int64
	Name  string
	spec.Usage
}

// Report is one usage report of an agent. It must not be modified after Put.
type Report struct {
	// Session is the number of the session that delivered the report.
	Session int64
	// At is the time of the measurement on the coordinator's clock.
	At time.Time
	// Window is the period over which CPU usage was averaged.
	Window                      time.Duration
	Machine, Agent, Supervisors spec.Usage
	Probes                      spec.ProbeLateness
	// Containers lists the usage of each container. Table.Put sorts the list by UID.
	Containers []Container
}

// Table contains the latest report of each node. It is safe for concurrent use.
type Table struct {
	mu    sync.Mutex
	nodes map[string]*Report
}

// New returns an empty table.
func New() *Table { return &Table{nodes: map[string]*Report{}} }

// Put replaces a node's report, unless the existing report is from a later session.
func (t *Table) Put(node string, r *Report) {
	slices.SortStableFunc(r.Containers, func(a, b Container) int { return cmp.Compare(a.UID, b.UID) })
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.nodes[node]; old == nil || old.Session <= r.Session {
		t.nodes[node] = r
	}
}

// Forget removes a node's report if it came from the given session.
func (t *Table) Forget(node string, session int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.nodes[node]; r != nil && r.Session == session {
		delete(t.nodes, node)
	}
}

// Node returns a node's report, or nil if it is missing or older than MaxAge.
func (t *Table) Node(node string, now time.Time) *Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.nodes[node]; r != nil && now.Sub(r.At) <= MaxAge {
		return r
	}
	return nil
}

// Container returns the usage of a container. It returns spec.UnknownUsage if r is nil or does not
// include the container.
func (r *Report) Container(uid string, epoch int64, name string) spec.Usage {
	if r == nil {
		return spec.UnknownUsage
	}
	i, _ := slices.BinarySearchFunc(r.Containers, uid, func(c Container, uid string) int { return cmp.Compare(c.UID, uid) })
	for ; i < len(r.Containers) && r.Containers[i].UID == uid; i++ {
		if c := &r.Containers[i]; c.Epoch == epoch && c.Name == name {
			return c.Usage
		}
	}
	return spec.UnknownUsage
}
