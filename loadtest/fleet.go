package loadtest

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// fleetJob is what the process of simulated agents is told, as an engine is its job.
type fleetJob struct {
	// Config is an admin's client config; Coordinator the coordinator's process. Given is a coordinator that is not the test's own, which
	// the agents leave as they found it.
	Config         string
	CoordinatorPID int
	External       *clientconfig.Context
	// Agents have Pods pods each, and those Probes probes, 1 to 3.
	Agents, Pods, Probes     int
	Period, Warmup, Duration time.Duration
	// LeaseTTL is the coordinator's, and Guard where the guards of all nodes are asked: not in the process of the agents, as each is one
	// of its own that has little to do. Both are unset for a given coordinator, which may be on another machine.
	LeaseTTL time.Duration
	Guard    string
	Runs     int
	Seed     uint64
	// Churn and Restart come after the runs: pods replaced and connections cut for Duration, and the coordinator killed.
	Churn, Restart bool
}

// fleetUpdate is what it is told besides, after a kill: the coordinator's new process, once it serves, and that a watcher has seen every
// verdict right again.
type fleetUpdate struct {
	CoordinatorPID int  `json:",omitempty"`
	Recovered      bool `json:",omitempty"`
}

// fleetMessage is a line that it writes: one of these.
type fleetMessage struct {
	// Activity says what goes on before anything is measured.
	Activity string `json:",omitempty"`
	// External is said of a given coordinator, Refused instead of that when there can be no test with it.
	External *ExternalCoordinator `json:",omitempty"`
	Refused  string               `json:",omitempty"`
	Sample   *IngestSample        `json:",omitempty"`
	Run      *ingestRun           `json:",omitempty"`
	// Churned is what came of it, Kill asks for the coordinator's end by force and its restart, and Restarted is what came of that.
	Churned   *churnStats   `json:",omitempty"`
	Kill      bool          `json:",omitempty"`
	Restarted *restartStats `json:",omitempty"`
}

// IngestSample is how a coordinator does, told once a second.
type IngestSample struct {
	// Offered are results that the agents had in Seconds, CPU is what the coordinator used in them, in seconds; it and RSS are negative
	// where they are unknown.
	Offered, Seconds, CPU float64
	RSS                   int64
	WarmUp                bool
	// Changes are the changes of a verdict that a watching client was told of in them, WatcherP50 and WatcherMax how long that took,
	// in ms.
	Changes                int64
	WatcherP50, WatcherMax float64
	// At is since the first sample, in seconds, Phase what went on, Run which run, from 1, was measured; 0: none.
	At    float64
	Phase string
	Run   int
}

// ingestRun is what one run has measured. CPU, RSS and Anon are negative where they are unknown.
type ingestRun struct {
	Seconds           float64
	Offered, Ingested int64
	CPU               time.Duration
	// CPUSeconds is how long CPU was measured.
	CPUSeconds float64
	RSS, Anon  int64
	// Writes are the store's revisions.
	Writes  int64
	Watcher watcherTimes
}

// coordinatorJob is what a coordinator of a test is told. Listen is where it serves; port 0: a free one.
type coordinatorJob struct {
	Dir, Listen string
	LeaseTTL    time.Duration
}

// RunCoordinator is the process that takes results in: a coordinator in a directory of its own, which the first line of in names,
// and which goes with it; heap is its Config.Heap. It writes a line once it serves, and ends with in. It is not for people to call.
func RunCoordinator(ctx context.Context, in io.Reader, out io.Writer, heap coordinator.Heap) error {
	signal.Ignore(syscall.SIGPIPE) // who listens may be gone: there is a directory to take away nevertheless
	var j coordinatorJob
	ctx, cancel, _, err := readJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	dir := j.Dir
	c, err := coordinator.New(coordinator.Config{
		DataDir: dir, Listen: j.Listen, HTTPListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", Advertise: "127.0.0.1", Name: "loadtest",
		LeaseTTL: j.LeaseTTL, AgentGrace: 10 * time.Second, Heap: heap, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.Run(ctx) })
	g.Go(func() error {
		for sleep(ctx, 20*time.Millisecond) {
			if _, err := os.Stat(filepath.Join(dir, "client.yaml")); err == nil {
				_, err := io.WriteString(out, "{}\n")
				return err
			}
		}
		return nil
	})
	return errors.Join(g.Wait(), os.RemoveAll(dir))
}

// readJob reads what a part is told, one line of JSON, and returns a context that ends with in, and what else is said: one line is
// kept until somebody reads it, and those that come meanwhile are dropped.
func readJob(ctx context.Context, in io.Reader, into any) (context.Context, context.CancelFunc, <-chan []byte, error) {
	lines := bufio.NewReaderSize(in, 1<<16)
	line, err := lines.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, into)
	}
	if err != nil {
		return nil, nil, nil, fmt.Errorf("read the job: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	more := make(chan []byte, 1)
	go func() { // ends with the process: a read of stdin can't be ended
		defer cancel()
		for {
			line, err := lines.ReadBytes('\n')
			if err != nil {
				return
			}
			select {
			case more <- line:
			default: // nobody asked
			}
		}
	}()
	return ctx, cancel, more, nil
}

// agentsGCPercent lets the heap of all simulated agents grow to five times of what is alive: they share the processors with the coordinator,
// and real agents collect their garbage elsewhere.
const agentsGCPercent = 400

// pauseGC has none collected until release is called, unless it fills a third of the machine: collecting that of 5,000 agents makes their
// renewals late by a second, and a steady fleet would write that nodes are unreachable.
func pauseGC() (release func()) {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	was := debug.SetMemoryLimit(max(int64(m.Sys)*2, thisMachine().MemoryBytes/3)) //nolint:gosec // no machine has that much
	debug.SetGCPercent(-1)
	return func() {
		debug.SetGCPercent(agentsGCPercent)
		debug.SetMemoryLimit(was)
	}
}

// RunAgents is the process of the simulated agents. It is not for people to call.
func RunAgents(ctx context.Context, in io.Reader, out io.Writer) error {
	signal.Ignore(syscall.SIGPIPE) // who listens may be gone: a given coordinator is left as it was nevertheless
	var j fleetJob
	ctx, cancel, more, err := readJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	debug.SetGCPercent(agentsGCPercent)
	enc := json.NewEncoder(out)
	f := &fleet{job: &j, label: rand.Text(), updates: more, send: func(s fleetMessage) error { return enc.Encode(s) }}
	err = f.run(ctx)
	if ctx.Err() != nil { // it was told to end: what it has measured is told
		err = nil
	}
	switch {
	case f.needsCleanup:
		err = errors.Join(err, f.cleanUp(ctx))
	case j.External != nil && err != nil:
		err = f.send(fleetMessage{Refused: err.Error()})
	}
	f.close()
	return err
}

// close ends the agents' sessions.
func (f *fleet) close() {
	all := slices.Concat(f.agents, f.lost)
	for _, a := range all {
		if a.stop != nil {
			a.stop()
		}
	}
	for _, a := range all {
		a.close()
	}
	if f.conn != nil {
		f.conn.Close()
	}
}

// fleet is a coordinator's simulated agents.
type fleet struct {
	job     *fleetJob
	updates <-chan []byte
	watcher *watcher
	unwatch context.CancelFunc
	// changing are the probes whose verdicts change, by agent; they have no results.
	changing       map[*simulatedAgent]spec.ProbeID
	order          []*simulatedAgent
	changesStopped atomic.Bool
	send           func(fleetMessage) error
	conn           *grpc.ClientConn
	target         clientconfig.Context
	agents         []*simulatedAgent
	// lost are those that were.
	lost []*simulatedAgent
	// label is what simulatedLabel is on the nodes and pods: another one in each test.
	label string
	// tokens are those that the test has made.
	tokens []string
	// metrics are a given coordinator's; nil: unknown. met is whether what it has with the test's names is the test's.
	metrics      *metricsClient
	needsCleanup bool
	offered      atomic.Int64
	// backgroundRate is how many results a second a given coordinator has of agents that are not the test's.
	backgroundRate float64
}

// run joins the agents, gives them their pods, and measures.
func (f *fleet) run(ctx context.Context) error {
	if err := f.dial(); err != nil {
		return err
	}
	if f.job.External != nil {
		if err := f.checkExternal(ctx); err != nil {
			return err
		}
		f.needsCleanup = true
	}
	if err := f.send(fleetMessage{Activity: fmt.Sprintf("joining %d agents", f.job.Agents)}); err != nil {
		return err
	}
	if err := f.join(ctx); err != nil {
		return err
	}
	for _, a := range f.agents {
		a.start(ctx)
	}
	if f.job.External != nil {
		if err := f.taintNodes(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	f.watcher = &watcher{target: f.target, took: newHistogram(), recent: newHistogram()}
	g.Go(func() error {
		defer cancel()
		if err := f.send(fleetMessage{Activity: fmt.Sprintf("placing %d pods", f.job.Agents*f.job.Pods)}); err != nil {
			return err
		}
		if err := f.place(ctx); err != nil {
			return err
		}
		f.pickChanging()
		watching, unwatch := context.WithCancel(ctx)
		defer unwatch()
		f.unwatch = unwatch
		g.Go(func() error { return f.watcher.run(watching) })
		if err := f.settle(ctx); err != nil {
			return err
		}
		if err := f.measureBackground(ctx); err != nil {
			return err
		}
		g.Go(func() error { return f.toggleVerdicts(ctx) })
		for i, a := range f.agents {
			var skip *spec.ProbeID
			if id, ok := f.changing[a]; ok {
				skip = &id
			}
			g.Go(func() error {
				a.feed(ctx, skip, f.job.Period, f.job.Seed+uint64(i), func(n int) { f.offered.Add(int64(n)) })
				return nil
			})
		}
		release := func() {}
		if f.job.Churn { // a fleet, which is steady before that
			release = pauseGC()
		}
		if _, err := f.sampleFor(ctx, f.job.Warmup, true); err != nil {
			return err
		}
		for range f.job.Runs {
			r, err := f.measure(ctx)
			if err != nil {
				return err
			}
			if err := f.send(fleetMessage{Run: r}); err != nil {
				return err
			}
		}
		release()
		if f.job.Churn {
			if err := f.churn(ctx); err != nil {
				return err
			}
		}
		if f.job.Restart {
			return f.restart(ctx)
		}
		return nil
	})
	return g.Wait()
}

// dial connects to the coordinator as its admin.
func (f *fleet) dial() (err error) {
	if f.job.External != nil {
		f.target = *f.job.External
	} else {
		conf, err := clientconfig.Load(f.job.Config)
		if err != nil {
			return err
		}
		if f.target, err = conf.Context(""); err != nil {
			return err
		}
	}
	f.conn, err = f.target.Dial()
	return err
}

// testNamespace has the pods.
const testNamespace = "loadtest"

// nodeName is an agent's.
func (f *fleet) nodeName(i int) string { return fmt.Sprintf("loadtest-%d", i) }

// join gets each agent its certificate, as a node that comes with a token does.
func (f *fleet) join(ctx context.Context) error {
	for from := 0; from < f.job.Agents; from += maxTokenUses {
		if err := f.joinBatch(ctx, from, min(f.job.Agents, from+maxTokenUses)); err != nil {
			return err
		}
	}
	return nil
}

// maxTokenUses are the most that one token has.
const maxTokenUses = 1000

func (f *fleet) joinBatch(ctx context.Context, from, to int) error {
	var made *musterv1.CreateTokenResponse
	err := uninterrupted(ctx, func(ctx context.Context) (err error) {
		made, err = musterv1.NewClusterServiceClient(f.conn).CreateToken(ctx, &musterv1.CreateTokenRequest{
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
	f.tokens = append(f.tokens, token.ID)
	conn, err := grpc.NewClient("passthrough:///"+f.target.Server, grpc.WithTransportCredentials(credentials.NewTLS(identity.JoinTLS(token))))
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := from; i < to; i++ {
		if i > 0 && i%100 == 0 {
			if err := f.send(fleetMessage{Activity: fmt.Sprintf("joining %d agents: %d have", f.job.Agents, i)}); err != nil {
				return err
			}
		}
		node := f.nodeName(i)
		key, err := identity.NewKey()
		if err != nil {
			return err
		}
		csr, err := identity.Request(key, node)
		if err != nil {
			return err
		}
		resp, err := agentv1.NewAgentServiceClient(conn).Join(ctx, &agentv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Node: node, Csr: csr})
		if err != nil {
			return fmt.Errorf("join as %s: %w", node, err)
		}
		creds, err := identity.NewCredentials(key, resp.GetCertificate(), resp.GetCa())
		if err != nil {
			return fmt.Errorf("join as %s: %w", node, err)
		}
		guard := f.job.Guard
		if i >= f.job.Agents-f.nodesToLose() {
			guard = closedPort
		}
		f.agents = append(f.agents, newSimulatedAgent(node, f.label, f.podCapacity(), f.job.External == nil, guard, f.target.Server, creds))
	}
	return nil
}

// pod is one of the pods: its probes are never made.
func (f *fleet) pod(i int) *spec.Pod {
	c := spec.Container{Name: "main", Command: []string{"sleep", "1000000"}}
	for n, at := range []**spec.Probe{&c.Readiness, &c.Liveness, &c.Startup}[:f.job.Probes] {
		*at = &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: int32(80 + n)}}}, Period: f.job.Period, Timeout: probeTimeout}
	}
	p := &spec.Pod{
		Meta: spec.Meta{Namespace: testNamespace, Name: fmt.Sprintf("pod-%d", i), Labels: map[string]string{simulatedLabel: f.label}},
		Spec: spec.PodSpec{Containers: []spec.Container{c}},
	}
	if f.job.External != nil { // it has other nodes
		p.Spec.NodeSelector = map[string]string{simulatedLabel: f.label}
		p.Spec.Tolerations = []spec.Toleration{{Key: simulatedLabel, Operator: spec.TolerationExists}}
	}
	return p
}

// place makes the pods, and waits until the agents have them all.
func (f *fleet) place(ctx context.Context) error {
	all := f.job.Agents * f.job.Pods
	reporting, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for sleep(reporting, sampleInterval) {
			_ = f.send(fleetMessage{Activity: fmt.Sprintf("placing %d pods: %d are assigned", all, f.assigned())}) // who listens may be gone
		}
	}()
	defer func() { stop(); <-done }()
	if err := f.deploy(ctx, "1"); err != nil {
		return fmt.Errorf("create a Deployment: %w", err)
	}
	g, creating := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrentCalls)
	for i := range all - f.rolloutPods() {
		g.Go(func() error {
			if err := f.createPod(creating, i); err != nil {
				return fmt.Errorf("create a pod: %w", err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	limit := time.Now().Add(time.Minute + time.Duration(all)*20*time.Millisecond)
	for {
		held := f.assigned()
		switch {
		case held == all:
			return nil
		case time.Now().After(limit):
			return fmt.Errorf("place the pods: %d of %d are assigned", held, all)
		case !sleep(ctx, 100*time.Millisecond):
			return ctx.Err()
		}
	}
}

// createPod makes a pod.
func (f *fleet) createPod(ctx context.Context, i int) error {
	return uninterrupted(ctx, func(ctx context.Context) error {
		_, err := musterv1.NewPodServiceClient(f.conn).CreatePod(ctx, &musterv1.CreatePodRequest{Pod: wire.PodToProto(f.pod(i))})
		return err
	})
}

// uninterrupted makes a request that makes something, unless ctx has ended. It is not given up half way: it might make that after all else was
// taken away.
func uninterrupted(ctx context.Context, request func(context.Context) error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	return request(ctx)
}

// requestTimeout is how long that may take.
const requestTimeout = 30 * time.Second

// assigned is how many pods the agents have.
func (f *fleet) assigned() (n int) {
	for _, a := range f.agents {
		n += a.pods.count()
	}
	return n
}

// sampleFor tells samples for so long, and returns the most memory that the coordinator had.
func (f *fleet) sampleFor(ctx context.Context, d time.Duration, warmUp bool) (peak usage, err error) {
	peak = unknownUsage
	end := time.Now().Add(d)
	at, offered := time.Now(), f.offered.Load()
	before, err := f.coordinatorUsage(ctx)
	if err != nil {
		return peak, err
	}
	for left := d; left > 0; left = time.Until(end) {
		if !sleep(ctx, min(left, sampleInterval)) {
			return peak, ctx.Err()
		}
		now, n := time.Now(), f.offered.Load()
		u, err := f.coordinatorUsage(ctx)
		if err != nil {
			return peak, err
		}
		peak.RSS, peak.Anon = max(peak.RSS, u.RSS), max(peak.Anon, u.Anon)
		s := &IngestSample{Offered: float64(n - offered), Seconds: now.Sub(at).Seconds(), CPU: u.cpuSince(before).Seconds(), RSS: u.RSS, WarmUp: warmUp}
		f.watcher.sample(s)
		if err := f.send(fleetMessage{Sample: s}); err != nil {
			return peak, err
		}
		at, offered, before = now, n, u
	}
	return peak, nil
}

// measure makes one run.
func (f *fleet) measure(ctx context.Context) (*ingestRun, error) {
	f.watcher.reset()
	revision, taken, err := f.counters(ctx)
	if err != nil {
		return nil, err
	}
	began, offered := time.Now(), f.offered.Load()
	was, err := f.coordinatorUsage(ctx)
	if err != nil {
		return nil, err
	}
	from := time.Now()
	peak, err := f.sampleFor(ctx, f.job.Duration, false)
	if err != nil {
		return nil, err
	}
	is, err := f.coordinatorUsage(ctx)
	if err != nil {
		return nil, err
	}
	r := &ingestRun{CPU: is.cpuSince(was), CPUSeconds: time.Since(from).Seconds(), RSS: peak.RSS, Anon: peak.Anon}
	revisionNow, takenNow, err := f.counters(ctx)
	r.Seconds, r.Watcher = time.Since(began).Seconds(), f.watcher.times()
	r.Writes, r.Offered = revisionNow-revision, f.offered.Load()-offered
	r.Ingested = max(0, takenNow-taken-int64(f.backgroundRate*r.Seconds))
	return r, err
}
