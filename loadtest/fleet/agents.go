package fleet

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/agent/session"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/membership/simnode"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/fleet/filetable"
	"github.com/musterhq/muster/loadtest/harness"
)

// job configures the process that runs the simulated agents. Only Config is set if the coordinator
// is external.
type job struct {
	Config
	// ClientConfig is the path of an admin's client config.
	ClientConfig string
	// PIDs maps the name of each running coordinator to its process ID.
	PIDs map[string]int
	// Ports are the ports at which the parent process simulates each node's gossip and guard. A
	// guard is the small process that shows that a node's machine is alive. If Ports is nil, the
	// nodes do not gossip.
	Ports *simnode.Ports
	// Guard is the address (HOST:PORT) of a guard process, which shows that a node's machine is
	// alive. If Ports is nil, all nodes report this address as their guard. The cluster tests set
	// it.
	Guard string
	// AgentsPerTable is the number of agents whose connections fit into the limit of open files.
	// Further agents use further tables of file descriptors. The value 0 means no limit.
	AgentsPerTable int
}

// parentMessage is a message to the process that runs the simulated agents. At most one field is
// set.
type parentMessage struct {
	// PIDs replaces job.PIDs. The parent sends it as the response to each request of the agents'
	// process.
	PIDs map[string]int `json:",omitempty"`
	// Recovered means that the load test's main process has received all probe verdicts from the
	// new coordinator.
	Recovered bool `json:",omitempty"`
}

// agentsMessage is one line of output from the agents' process. Exactly one field is set.
type agentsMessage struct {
	// Activity describes the current step, for the progress line.
	Activity string `json:",omitempty"`
	// External describes the user's own coordinator, which the test did not start.
	External *ExternalCoordinator `json:",omitempty"`
	// Failed is the error that has ended the test. If the test has to clean up an external cluster,
	// this field is not used, and RunAgents returns the error instead.
	Failed string       `json:",omitempty"`
	Phase  *Phase       `json:",omitempty"`
	Sample *Sample      `json:",omitempty"`
	Run    *measurement `json:",omitempty"`
	// JoinGossip asks the main process to add all simulated nodes to the gossip of the given
	// cluster.
	JoinGossip *simnode.Cluster `json:",omitempty"`
	// Lost asks the main process to simulate the death of these nodes' machines. Their gossip and
	// their guards stop responding.
	Lost []string `json:",omitempty"`
	// AddFollowers asks the load test's main process to start two more coordinators.
	AddFollowers bool `json:",omitempty"`
	// Throttle asks the main process to limit the coordinators' CPU time, for the duration
	// Config.Throttle.
	Throttle bool `json:",omitempty"`
	// Killed names the leader that was just killed or suspended. The main process then measures the
	// recovery. If the leader was the only coordinator, the main process also restarts it.
	Killed string `json:",omitempty"`
	// Churned has the results of churn, rollout and node loss.
	Churned *ChurnResult `json:",omitempty"`
	// Restarted describes the recovery after the leader was killed. It is the last message of the
	// test. The agents' process sets only the fields about leases and sessions, and the main
	// process adds the others.
	Restarted *RestartResult `json:",omitempty"`
}

// Sample contains the coordinator's statistics for one interval of a load test. An interval lasts
// about one second.
type Sample struct {
	// Offered is the number of probe results that the agents produced.
	Offered float64
	// Seconds is the length of the sample.
	Seconds float64
	// CPU is the coordinator's CPU time in seconds, or negative if unknown.
	CPU float64
	// RSS is the coordinator's resident memory, or negative if unknown.
	RSS    int64
	WarmUp bool
	// Changes is the number of probe verdict changes that the test received through its API watch.
	Changes int64
	// WatcherP50 and WatcherMax are the median and maximum time, in ms, that a changed probe
	// verdict took to reach the API watch.
	WatcherP50, WatcherMax float64
	// At is the time since the first sample, in seconds.
	At    float64
	Phase string
	// Run is the number of the current measurement, starting at 1. It is 0 outside the measuring
	// phase.
	Run int
}

// measurement is the raw result of one measurement of the coordinator. Negative CPU and memory
// values mean unknown.
type measurement struct {
	Seconds           float64
	Offered, Ingested int64
	CPU               time.Duration
	// CPUSeconds is the elapsed real time between the two readings of the coordinator's CPU time.
	CPUSeconds float64
	RSS, Anon  int64
	// Each has the CPU time of each coordinator, by name. It is empty for an external coordinator.
	// Leader is the name of the leader.
	Each   map[string]time.Duration
	Leader string
	// Writes is the number of writes to the store, measured as the increase of the store's
	// revision.
	Writes  int64
	Watcher watcherTimes
	// RenewalGap is the longest time that an agent went without an acknowledged lease renewal. It
	// is set only in the phase "steady state".
	RenewalGap time.Duration
}

// ingestGCPercent is the simulator's GOGC with Config.IngestOnly. A high value leaves more CPU time
// for the coordinator.
const ingestGCPercent = 400

// RunAgents implements the child process that runs the simulated agents. Its input is a job, and
// its output is a stream of measurements.
func RunAgents(ctx context.Context, in io.Reader, out io.Writer) error {
	signal.Ignore(syscall.SIGPIPE) // keep running after the parent exits, in order to clean up an external cluster
	var j job
	ctx, cancel, more, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	debug.SetGCPercent(ingestGCPercent)
	// With 5,000 agents, a garbage collection delays the agents' lease renewals by a second. So
	// collect garbage only when the process nears its memory limit, a third of the machine's
	// memory.
	if !j.IngestOnly {
		debug.SetMemoryLimit(harness.ThisMachine().MemoryBytes / 3)
		debug.SetGCPercent(-1)
	}
	enc := json.NewEncoder(out)
	f := &fleet{job: &j, label: rand.Text(), updates: more, send: func(s agentsMessage) error { return enc.Encode(s) }}
	err = f.run(ctx)
	if ctx.Err() != nil { // an interruption is not a failure
		err = nil
	}
	switch {
	case f.needsCleanup:
		err = errors.Join(err, f.cleanUp(ctx))
	case err != nil:
		err = f.send(agentsMessage{Failed: err.Error()})
	}
	f.close()
	return err
}

// close closes all agent sessions, the admin connection and the tables of file descriptors.
func (f *fleet) close() {
	for _, a := range f.agents {
		if a.stop != nil {
			a.stop()
		}
	}
	for _, a := range f.agents {
		a.close()
	}
	if f.conn != nil {
		f.conn.Close()
	}
	for _, table := range f.tables {
		table.Close()
	}
}

// fleet runs the simulated agents and measures their coordinator.
type fleet struct {
	job     *job
	updates <-chan []byte
	watcher *watcher
	unwatch context.CancelFunc
	// changing maps an agent to the probe whose verdict the test repeatedly changes. The test
	// simulates no attempts for this probe.
	changing       map[*simulatedAgent]spec.ProbeID
	order          []*simulatedAgent
	changesStopped atomic.Bool
	// toggling is a lock that toggleVerdicts holds while it reads changesStopped and changes a
	// verdict. stopChanges sets changesStopped under the same lock, so no verdict is toggled after
	// that.
	toggling sync.Mutex
	send     func(agentsMessage) error
	conn     *grpc.ClientConn
	target   clientconfig.Context
	agents   []*simulatedAgent
	// tables have the connections of all agents after the first job.AgentsPerTable.
	tables []*filetable.Table
	// rack has the nodes that loseNodes kills.
	rack rack
	// welcome is the latest Welcome message that any agent has received.
	welcome atomic.Pointer[session.Welcome]
	// label is the value of simulatedLabel on this test's nodes and pods. It is random.
	label string
	// tokens are the IDs of the join tokens that the test created.
	tokens []string
	// metrics reads the metrics of an external coordinator. It is nil if the metrics are
	// unavailable.
	metrics *harness.Metrics
	// needsCleanup means that the test must delete its objects from an external cluster. It stays
	// false until checkExternal has found no name conflicts, so that the cleanup never deletes the
	// objects of another test.
	needsCleanup bool
	offered      atomic.Int64
	// backgroundRate is the number of results per second that an external coordinator receives from
	// its real agents.
	backgroundRate float64
	monitor        monitor
	// latency is the time that verdict changes took to reach the API watch. measureChanges sets it.
	latency watcherTimes
	// churned collects the results of churn, rollout and node loss.
	churned ChurnResult
	// killed is when the test killed the leader.
	killed time.Time
	// leaderCPU is the total CPU time that the coordinators have used while they were the leader.
	// lastCPU has the previous reading of each coordinator's CPU time, by PID. The method
	// leaderUsage updates both fields.
	leaderCPU time.Duration
	lastCPU   map[int]time.Duration

	pods        musterv1.PodServiceClient
	deployments musterv1.DeploymentServiceClient
	nodes       musterv1.NodeServiceClient
	cluster     musterv1.ClusterServiceClient
}

// run adds the agents to the cluster, creates their pods, and runs all phases of the test.
func (f *fleet) run(ctx context.Context) error {
	f.rack.nodes = map[string]bool{}
	for _, name := range nodeNames(f.job.Agents-f.nodesToLose(), f.job.Agents) {
		f.rack.nodes[name] = true
	}
	defer f.rack.closeSockets()
	if err := f.openTables(); err != nil {
		return err
	}
	if err := f.dial(); err != nil {
		return err
	}
	if f.job.External != nil {
		if err := f.checkExternal(ctx); err != nil {
			return err
		}
		f.needsCleanup = true
	}
	f.watcher = &watcher{target: f.target, sent: map[probeKey]sentChange{}, took: harness.NewHistogram(3), recent: harness.NewHistogram(3)}
	return harness.During(ctx, func(ctx context.Context, g *errgroup.Group) error {
		g.Go(func() error { return f.monitor.measureLag(ctx) })
		g.Go(func() error { return f.monitor.followTerms(ctx, musterv1.NewCoordinatorServiceClient(f.conn)) })
		if err := f.phase(ctx, "join", time.Duration(f.job.Agents)*timePerObject, f.join); err != nil {
			return err
		}
		g.Go(func() error { return f.monitor.watchNodes(ctx, f.nodes) })
		if err := f.phase(ctx, "placement", time.Duration(f.job.Agents*f.job.Pods)*timePerObject, f.place); err != nil {
			return err
		}
		f.pickChanging()
		watching, unwatch := context.WithCancel(ctx)
		defer unwatch()
		f.unwatch = unwatch
		g.Go(func() error { return f.watcher.run(watching) })
		if err := f.phase(ctx, "preparation", settleTimeout+f.timeToOpenSpares(), f.prepare); err != nil {
			return err
		}
		// Copy the slice for the goroutine below, because loseNodes changes f.agents.
		agents := f.agents
		g.Go(func() error { return f.toggleVerdicts(ctx) })
		g.Go(func() error { return f.feed(ctx, agents) })
		return f.runPhases(ctx)
	})
}

// openTables makes room for the connections that exceed the limit of open files. It must run before
// the first connection opens.
func (f *fleet) openTables() error {
	for range f.tableOf(f.job.Agents - 1) {
		table, err := filetable.Open()
		if err != nil {
			return fmt.Errorf("the limit of open files allows only %d agents, so raise it with \"ulimit -n\": %w", f.job.AgentsPerTable, err)
		}
		f.tables = append(f.tables, table)
	}
	return nil
}

// tableOf returns the number of the table that has the connections of the i-th agent. The process's
// own table has the number 0.
func (f *fleet) tableOf(i int) int {
	if f.job.AgentsPerTable == 0 {
		return 0
	}
	return i / f.job.AgentsPerTable
}

// dial connects to the coordinator as an admin.
func (f *fleet) dial() (err error) {
	if f.job.External != nil {
		f.target = *f.job.External
	} else if f.target, err = harness.LoadContext(f.job.ClientConfig); err != nil {
		return err
	}
	f.conn, err = f.target.Dial(grpc.WithChainUnaryInterceptor(f.retry))
	f.pods, f.deployments = musterv1.NewPodServiceClient(f.conn), musterv1.NewDeploymentServiceClient(f.conn)
	f.nodes, f.cluster = musterv1.NewNodeServiceClient(f.conn), musterv1.NewClusterServiceClient(f.conn)
	return err
}

// retry is a gRPC interceptor that repeats a call if a change of the leader has interrupted it.
// Such changes can happen at any time, because the coordinators share one busy machine. The
// interrupted call may already have created or deleted its object, so AlreadyExists and NotFound
// count as success on a retry.
func (f *fleet) retry(
	ctx context.Context, name string, in, out any, c *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
) error {
	err := call(ctx, name, in, out, c, o...)
	for f.job.Coordinators > 1 && status.Code(err) == codes.Unavailable {
		if !wake.Sleep(ctx, harness.SampleInterval) {
			break
		}
		if err = call(ctx, name, in, out, c, o...); status.Code(err) == codes.AlreadyExists || status.Code(err) == codes.NotFound {
			return nil
		}
	}
	return err
}

// ask sends a request to the parent process, and waits until the parent has carried out the
// request.
func (f *fleet) ask(ctx context.Context, m agentsMessage) error {
	if err := f.send(m); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case line := <-f.updates:
		var response parentMessage
		err := json.Unmarshal(line, &response)
		f.job.PIDs = response.PIDs
		return err
	}
}

// progress reports the current step to the parent. It ignores write errors, because the parent's
// exit cancels the test anyway.
func (f *fleet) progress(format string, args ...any) {
	_ = f.send(agentsMessage{Activity: fmt.Sprintf(format, args...)})
}

// testNamespace is the namespace of the test's pods.
const testNamespace = "loadtest"

func nodeName(i int) string { return fmt.Sprintf("loadtest-%d", i) }

// nodeNames returns the names of the nodes from the index first up to, but not including, end.
func nodeNames(first, end int) []string {
	var names []string
	for i := first; i < end; i++ {
		names = append(names, nodeName(i))
	}
	return names
}

// join uses join tokens to obtain a certificate for each agent, as real agents do. It then connects
// the agents.
func (f *fleet) join(ctx context.Context) error {
	agents := make([]*simulatedAgent, f.job.Agents)
	tokens := make([]string, (len(agents)+tokenUses-1)/tokenUses)
	err := harness.Parallel(ctx, maxConcurrentCalls, len(tokens), func(ctx context.Context, i int) error {
		return f.joinBatch(ctx, agents, i*tokenUses, &tokens[i])
	})
	f.agents = slices.DeleteFunc(agents, func(a *simulatedAgent) bool { return a == nil })
	f.tokens = slices.DeleteFunc(tokens, func(id string) bool { return id == "" })
	if err != nil {
		return err
	}
	f.progress("connecting %d agents", len(f.agents))
	if err := f.agents[0].connect(ctx); err != nil {
		return err
	}
	if err := f.joinGossip(ctx); err != nil {
		return err
	}
	others := f.agents[1:]
	err = harness.Parallel(ctx, maxConnecting, len(others), func(ctx context.Context, i int) error { return others[i].connect(ctx) })
	if err != nil || f.job.External == nil {
		return err
	}
	return f.taintNodes(ctx)
}

// joinGossip makes all nodes gossip members, if the parent process simulates their gossip. Call it
// after the first agent has connected, because the gossip key comes from that agent's session.
func (f *fleet) joinGossip(ctx context.Context) error {
	if f.job.Ports == nil {
		return nil
	}
	w := f.welcome.Load()
	if len(w.GossipSeeds) == 0 {
		return errors.New("join the gossip: the coordinator has sent no address")
	}
	return f.ask(ctx, agentsMessage{JoinGossip: &simnode.Cluster{ID: w.ClusterID, Key: w.GossipKey, Seed: w.GossipSeeds[0]}})
}

// tokenUses is the number of agents that share one join token. These agents join one after another.
// maxConnecting limits how many agents open their sessions at the same time.
const tokenUses, maxConnecting = 100, 48

// joinBatch creates one join token, and uses it to join up to tokenUses agents. The parameter
// "from" is the index of the first of these agents.
func (f *fleet) joinBatch(ctx context.Context, agents []*simulatedAgent, from int, tokenID *string) error {
	to := min(len(agents), from+tokenUses)
	var made *musterv1.CreateTokenResponse
	err := harness.Uninterrupted(ctx, func(ctx context.Context) (err error) {
		made, err = f.cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{
			Role: musterv1.Role_ROLE_NODE, Ttl: durationpb.New(time.Hour), Uses: int32(to - from),
		})
		return err
	})
	if err != nil {
		return fmt.Errorf("create a token: %w", err)
	}
	token, err := identity.ParseToken(made.GetToken())
	if err != nil {
		return err
	}
	*tokenID = token.ID
	for i := from; i < to; i++ {
		node := nodeName(i)
		key, err := identity.NewKey()
		if err != nil {
			return err
		}
		csr, err := identity.Request(key, node)
		if err != nil {
			return err
		}
		req := &agentv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Node: node, Csr: csr, Capability: int32(spec.OwnCapability)}
		resp := &agentv1.JoinResponse{}
		// Each join has its own connection, because the coordinator closes one without a
		// certificate after a minute.
		err = locator.Join(ctx, f.target.Server, identity.JoinTLS(token), agentv1.AgentService_Join_FullMethodName, req, resp)
		if err != nil {
			return fmt.Errorf("join as %s: %w", node, err)
		}
		creds, err := identity.NewCredentials(key, resp.GetCertificate(), resp.GetCa())
		if err != nil {
			return fmt.Errorf("join as %s: %w", node, err)
		}
		agents[i] = f.newAgent(i, creds)
	}
	return nil
}

// pod returns the i-th test pod. Its probes are simulated and never run.
func (f *fleet) pod(i int) *spec.Pod {
	c := spec.Container{Name: "main", Command: []string{"sleep", "1000000"}}
	for n, at := range []**spec.Probe{&c.Readiness, &c.Liveness, &c.Startup}[:f.job.Probes] {
		*at = &spec.Probe{
			Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: int32(80 + n)}}},
			Period:  f.job.Period, Timeout: harness.ProbeTimeout,
		}
	}
	p := &spec.Pod{
		Meta: spec.Meta{Namespace: testNamespace, Name: fmt.Sprintf("pod-%d", i), Labels: map[string]string{simulatedLabel: f.label}},
		Spec: &spec.PodSpec{Containers: []spec.Container{c}},
	}
	if f.job.External != nil { // keep the pod off the cluster's real nodes
		p.Spec.NodeSelector = map[string]string{simulatedLabel: f.label}
		p.Spec.Tolerations = []spec.Toleration{{Key: simulatedLabel, Operator: spec.TolerationExists}}
	}
	return p
}

// place creates the pods and waits until all of them are assigned to agents.
func (f *fleet) place(ctx context.Context) error {
	all := f.job.Agents * f.job.Pods
	if err := f.deploy(ctx, "1"); err != nil {
		return fmt.Errorf("create a Deployment: %w", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return harness.Parallel(ctx, maxConcurrentCalls, all-f.rolloutPods(), f.createPod) })
	g.Go(func() error { return f.waitAssigned(ctx) })
	return g.Wait()
}

// waitAssigned waits until all pods of the test are assigned to agents.
func (f *fleet) waitAssigned(ctx context.Context) error {
	return f.waitFor(ctx, "pods without a node", func() (int, error) {
		missing := f.job.Agents * f.job.Pods
		for _, a := range f.agents {
			missing -= a.pods.count()
		}
		return missing, nil
	})
}

func (f *fleet) createPod(ctx context.Context, i int) error {
	return harness.Uninterrupted(ctx, func(ctx context.Context) error {
		_, err := f.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: wire.PodToProto(f.pod(i))})
		return err
	})
}

// sampleFor measures the coordinator for the duration d, and sends a sample to the parent process
// every second. It returns the coordinator's peak memory usage.
func (f *fleet) sampleFor(ctx context.Context, d time.Duration, warmUp bool) (peak harness.Usage, err error) {
	peak = harness.UnknownUsage
	end := time.Now().Add(d)
	at := time.Now()
	offered := f.offered.Load()
	before, err := f.coordinatorUsage(ctx)
	if err != nil {
		return peak, err
	}
	for left := d; left > 0; left = time.Until(end) {
		if !wake.Sleep(ctx, min(left, harness.SampleInterval)) {
			return peak, ctx.Err()
		}
		now := time.Now()
		n := f.offered.Load()
		u, err := f.coordinatorUsage(ctx)
		if err != nil {
			return peak, err
		}
		peak.RSS, peak.Anon = max(peak.RSS, u.RSS), max(peak.Anon, u.Anon)
		s := &Sample{
			Offered: float64(n - offered), Seconds: now.Sub(at).Seconds(), CPU: u.CPUSince(before).Seconds(), RSS: u.RSS, WarmUp: warmUp,
		}
		f.watcher.sample(s)
		if err := f.send(agentsMessage{Sample: s}); err != nil {
			return peak, err
		}
		at = now
		offered = n
		before = u
	}
	return peak, nil
}

// measure measures the coordinator once, for the configured duration.
func (f *fleet) measure(ctx context.Context) (*measurement, error) {
	f.watcher.reset()
	revision, taken, err := f.counters(ctx)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	offered := f.offered.Load()
	was, err := f.coordinatorUsage(ctx)
	if err != nil {
		return nil, err
	}
	from := time.Now()
	eachWas := f.cpuOfEach()
	peak, err := f.sampleFor(ctx, f.job.Duration, false)
	if err != nil {
		return nil, err
	}
	is, err := f.coordinatorUsage(ctx)
	if err != nil {
		return nil, err
	}
	r := &measurement{CPU: is.CPUSince(was), CPUSeconds: time.Since(from).Seconds(), RSS: peak.RSS, Anon: peak.Anon}
	r.Each = f.cpuOfEach()
	for name := range r.Each {
		r.Each[name] -= eachWas[name]
	}
	r.Leader = f.monitor.leader()
	revisionNow, takenNow, err := f.counters(ctx)
	r.Seconds, r.Watcher = time.Since(began).Seconds(), f.watcher.times()
	r.Writes, r.Offered = revisionNow-revision, f.offered.Load()-offered
	r.Ingested = max(0, takenNow-taken-int64(f.backgroundRate*r.Seconds))
	return r, err
}
