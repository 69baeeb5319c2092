// Package failover takes traffic and pods off the dead Nodes of a Kubernetes. "muster operator"
// runs it next to the leading coordinator.
//
// checks.go keeps the checks with which the outposts probe each kubelet, and reads their votes.
// Each Node that fails or has muster's taint gets an incident (incident.go). It repeats three
// things: collect the facts (facts.go), let package plan decide, and make the writes (writes.go).
// notes.go explains each step and each refusal.
package failover

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/telemetry"
)

const (
	// OwnerLabel marks the outposts that have joined with the operator's token, and its value is
	// Config.Name. An outpost can't set this label itself, because its labels come only from its
	// join token or from an admin.
	OwnerLabel = "muster.dev/kubernetes"
	// minTimeout limits a request. It is short, because the dead Node may have run one of the API
	// servers.
	minTimeout = 2 * time.Second
	// tolerableFailures is the number of recent failures that are only retried. Further ones are
	// reported, and double the timeout.
	tolerableFailures = 2
	// maxDoublings limits the timeout to 16 s. An admission webhook on the dead Node delays a write
	// by 10 s.
	maxDoublings = 3
	// maxConcurrentRounds limits the Nodes that are examined at the same time.
	maxConcurrentRounds = 32
)

// Config has the settings and the clients of Run.
type Config struct {
	Mode plan.Mode
	// Name is the name of the chart's release. The checks are called NAME-kubelets, NAME-kubelets-2
	// and so on.
	Name   string
	Kube   *kubeclient.Client
	Muster *client.Client
	Log    *slog.Logger
}

// controller is the state of one call of Run.
type controller struct {
	Config
	running sync.WaitGroup
	// rounds has an element for each running round of an incident.
	rounds chan struct{}
	// checkChanged is notified if someone else has changed one of the checks.
	checkChanged chan struct{}

	mu sync.Mutex
	// nodes has the name of each probed Node, by the URL of its target. The map is replaced, and
	// never changed.
	nodes map[string]string
	// written has the checks as the operator has written them, by name. The map is replaced, and
	// never changed.
	written map[string]*musterv1.Check
	// watched has the latest state of the checks' targets. isSynced is false while it may be
	// incomplete.
	watched  map[targetKey]plan.Target
	isSynced bool
	// incidents has the channel that wakes each running incident, by the Node's name.
	incidents map[string]chan struct{}
}

// Run blocks until ctx ends. It logs and retries each failure. Two calls for the same cluster may
// overlap, because each write has a precondition. Their Events are then doubled.
func Run(ctx context.Context, cfg Config) {
	c := &controller{
		Config: cfg, rounds: make(chan struct{}, maxConcurrentRounds), checkChanged: make(chan struct{}, 1),
		watched: map[targetKey]plan.Target{}, incidents: map[string]chan struct{}{},
	}
	c.running.Go(func() { c.keepChecks(ctx) })
	c.running.Go(func() { c.watchTargets(ctx) })
	c.running.Wait()
}

// examineLocked starts an incident for a Node, unless it has one.
func (c *controller) examineLocked(ctx context.Context, node string) {
	if c.incidents[node] != nil {
		return
	}
	i := newIncident(c, node)
	c.incidents[node] = i.woken
	c.running.Go(func() { i.run(ctx) })
}

// examineFailingLocked starts an incident for each failing Node.
func (c *controller) examineFailingLocked(ctx context.Context) {
	targets := c.targetsLocked()
	for node := range targets {
		if targets.IsFailing(node) {
			c.examineLocked(ctx, node)
		}
	}
}

// failures counts the recent failures of a loop.
type failures struct {
	count   int
	repeats telemetry.Repeats
}

// persist reports whether the failures are more than a passing fault.
func (f *failures) persist() bool { return f.count > tolerableFailures }

// timeout returns the limit for the loop's next requests.
func (f *failures) timeout() time.Duration { return minTimeout << max(0, f.count-tolerableFailures) }

// record counts the result of one try. It reports whether the error must be named now. That is once
// a minute for each HTTP status.
func (f *failures) record(err error) bool {
	if err == nil {
		// A success undoes only one failure, because the next request may need the longer timeout
		// too.
		f.count = max(0, f.count-1)
		return false
	}
	f.count = min(f.count+1, tolerableFailures+maxDoublings)
	return f.persist() && f.repeats.Due(strconv.Itoa(kubeclient.Code(err)))
}
