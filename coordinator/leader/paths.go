package leader

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/leader/connectivity"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// roundsPerSecond limits the rate of rounds. A round tests all network paths to one healthy
	// node. The limit matters after a leader change, when all nodes are due for a round at once.
	roundsPerSecond = 50
	// roundTimeout limits the wait for a node that tests all network paths to another node.
	// questionTimeout limits the wait for a node that tests them with small packets, in a survey.
	// Each timeout is at least one second longer than the test may take. askWitness adds the time
	// for the distance.
	roundTimeout, questionTimeout = 3 * time.Second, 2 * time.Second
	// maxQuestions limits the concurrent requests during a survey, which finds out which nodes can
	// reach each other.
	maxQuestions = 512
)

// networkTests runs the tests that package connectivity asks for. A round tests all paths to one
// node. A survey finds out which nodes can reach each other. Only the leader loop calls the methods
// of networkTests.
type networkTests struct {
	deps    *Deps
	now     func() time.Duration
	tracker *connectivity.Tracker
	results *pathResults
	// nodes contains the tracker's state for each node, in the same order as loop.signals.
	nodes   []*connectivity.Node
	rate    *rate.Limiter
	running sync.WaitGroup

	mu sync.Mutex
	// finished contains one function for each test that has ended. The function passes the test's
	// result to the tracker. Only the leader loop may use the tracker, so collect calls these
	// functions later.
	finished []func()
}

func newNetworkTests(deps *Deps, now func() time.Duration, results *pathResults) *networkTests {
	random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	return &networkTests{
		deps: deps, now: now, tracker: connectivity.NewTracker(random), rate: rate.NewLimiter(roundsPerSecond, roundsPerSecond),
		results: results,
	}
}

// start begins the tests that are due. They use the nodes' addresses from v.
func (n *networkTests) start(ctx context.Context, now time.Duration, v *store.View) {
	if survey := n.tracker.NextSurvey(now); survey != nil {
		n.running.Go(func() { n.runSurvey(ctx, v, survey) })
	}
	clock := time.Time{}.Add(now)
	for n.rate.TokensAt(clock) >= 1 {
		round := n.tracker.NextRound(now)
		if round == nil {
			return
		}
		n.rate.AllowN(clock, 1)
		n.running.Go(func() { n.runRound(ctx, v, round) })
	}
}

// finish queues a result for collect. It does not wake the loop, which runs every second anyway.
func (n *networkTests) finish(record func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.finished = append(n.finished, record)
}

// collect passes the results of the finished tests to the tracker.
func (n *networkTests) collect() {
	n.mu.Lock()
	finished := n.finished
	n.finished = nil
	n.mu.Unlock()
	for _, record := range finished {
		record()
	}
}

func (n *networkTests) runRound(ctx context.Context, v *store.View, r *connectivity.Round) {
	node, _ := fleet.LookupNode(v, r.Node)
	test := n.deps.pathTest(&node, spec.TestEach, r.Paths...)
	r.Ports = connectivity.Ports{
		Guard: portOf(test.GuardAddress), Gossip: portOf(test.GossipAddress), CoordinatorGossip: portOf(n.deps.GossipAddress),
		PodNetwork: netmode.Mode(v),
	}
	// The errors below are ignored. A failed request returns an empty report, and the tracker draws
	// no conclusion from that.
	var asking sync.WaitGroup
	for i, witness := range r.Witnesses {
		asking.Go(func() {
			r.FromWitnesses[i], _ = n.deps.askWitness(ctx, n.deps.AskInSession, witness, test, roundTimeout)
		})
	}
	if r.TestCoordinator {
		back := spec.NodePathTest{
			Mode: spec.TestEach, Paths: []spec.NodePath{spec.PathGossipTCP}, Target: n.deps.GossipName, GossipAddress: n.deps.GossipAddress,
		}
		asking.Go(func() { r.ToCoordinator, _ = n.deps.askWitness(ctx, n.deps.AskInSession, r.Node, back, roundTimeout) })
	}
	own := test
	own.Paths = slices.DeleteFunc(slices.Clone(r.Paths), func(path spec.NodePath) bool { return path == spec.PathPodNetwork })
	r.FromCoordinator = n.deps.TestPaths(ctx, &own)
	asking.Wait()
	ended := n.now()
	n.finish(func() {
		n.tracker.FinishRound(r, ended)
		n.results.record(v, r)
	})
}

func (n *networkTests) runSurvey(ctx context.Context, v *store.View, s *connectivity.Survey) {
	s.Mode = netmode.Mode(v)
	s.Run(func(questions []connectivity.Question) []spec.NodePathReport {
		answers := make([]spec.NodePathReport, len(questions))
		var asking errgroup.Group
		asking.SetLimit(maxQuestions)
		for i, q := range questions {
			asking.Go(func() error {
				answers[i] = n.ask(ctx, v, q, s.FullSize)
				return nil
			})
		}
		_ = asking.Wait() // the goroutines never fail
		return answers
	})
	ended := n.now()
	n.finish(func() { n.tracker.FinishSurvey(s, ended) })
}

func (n *networkTests) ask(ctx context.Context, v *store.View, q connectivity.Question, fullSize bool) spec.NodePathReport {
	target, _ := fleet.LookupNode(v, q.Target)
	test := n.deps.pathTest(&target, spec.TestPoll, spec.AllNodePaths...)
	timeout := questionTimeout
	if fullSize {
		test.Mode = spec.TestEach
		timeout = roundTimeout
	}
	report, err := n.deps.askWitness(ctx, n.deps.AskInSession, q.Witness, test, timeout)
	if err != nil {
		return spec.NodePathReport{}
	}
	return report
}

// pathTest returns a test of the given paths to a node. If the node has been deleted, the test has
// no addresses and proves nothing.
func (d *Deps) pathTest(n *fleet.Node, mode spec.NodePathTestMode, paths ...spec.NodePath) spec.NodePathTest {
	test := spec.NodePathTest{Mode: mode, Paths: paths, Target: n.Name}
	if n.Info == nil {
		return test
	}
	test.RoundTrip = d.roundTripToTarget(n.Name)
	test.BootID = n.Info.BootID
	test.Address = n.Info.Address
	test.GuardAddress = n.Info.GuardAddress
	test.GossipAddress = n.Info.GossipAddress
	if hasPodNetwork(n) {
		test.PodCIDR = n.Network.PodCIDR.String()
		// If the node's own test fails for another reason than forwarding or DNS, its listener may
		// not be attached to the pod network.
		isAttached := n.Info.NetworkUnavailable == "" || n.Info.ForwardingFails || n.Info.OnlyDNSFails
		test.PodsListen = n.Info.Capability >= spec.CapabilityTunnel && isAttached
	}
	return test
}

// hasPodNetwork reports whether the node is part of the pod network, and has its pod CIDR.
func hasPodNetwork(n *fleet.Node) bool {
	return n.InNetwork() && n.Network != nil
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// Suspect records that the node suspect has not answered the gossip probes of the node reporter. It
// never blocks. If a reporter calls it several times between two passes of the leader loop, only
// the last call counts.
func (l *Leader) Suspect(reporter, suspect string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.suspects[reporter] = suspect
}

// Split reports whether the network has split the nodes into groups of which none is a majority. If
// so, it returns a sentence that describes the groups, and a list of all their nodes. Otherwise it
// returns "". The caller must not change the list.
func (l *Leader) Split() (groups string, nodes []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.splitGroups, l.splitNodes
}

// updateConnectivity passes the results of network tests and the failed gossip probes to the
// tracker. If the nodes have split into groups without a majority, it records that for
// Leader.Split, and reports it in an event.
func (t *loop) updateConnectivity() {
	t.network.collect()
	groups, nodes := t.network.tracker.Split()
	t.mu.Lock()
	for reporter, suspect := range t.suspects {
		t.network.tracker.Suspect(reporter, suspect)
	}
	clear(t.suspects)
	wasSplit := t.splitGroups != ""
	t.splitGroups = groups
	t.splitNodes = nodes
	t.mu.Unlock()
	switch {
	case groups != "" && !wasSplit:
		t.deps.Log.Error("the nodes have fallen into groups", "groups", groups)
		t.deps.Events.Record(clusterRef, spec.EventWarning, "NetworkSplit", groups)
	case groups == "" && wasSplit:
		t.deps.Log.Info("the nodes have a majority again")
	}
}
