package failover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/cpuload"
	"github.com/musterhq/muster/test/bench/outage"
)

const (
	// leaseTTL is the coordinator's lease TTL in a failover test. Every implementation of Machines
	// must use this value.
	leaseTTL = 5 * time.Second
	// readyTimeout is how long the test waits for all nodes and pods to become Ready.
	readyTimeout = 2 * time.Minute
	// moveTimeout is how long the test waits for the pods of a lost node to become Ready on other
	// nodes.
	moveTimeout = time.Minute
	// podBatchSize is how many pods of each failover class the test starts at a time.
	podBatchSize = 5
	// staleWriteWindow is how long the test waits after a node has recovered, to detect old pod
	// instances that still run there. It must exceed slowWriteInterval, the interval at which a
	// running instance appends a line to a file.
	staleWriteWindow = 500 * time.Millisecond
	// pollInterval is how often the test checks the pods' journal files and the state of nodes and
	// pods.
	pollInterval = 10 * time.Millisecond
)

// Machines is a local cluster that supports fault injection. Its nodes are named node-1, node-2 and
// so on.
type Machines interface {
	// Start starts the cluster, waits until all nodes are Ready, and returns an admin connection.
	// The Stop method closes the connection.
	Start(ctx context.Context) (*grpc.ClientConn, error)
	// Kill, Hang, Cut and PowerOff inject a fault into a node. They call onFault immediately before
	// the fault. Cut and PowerOff require a network namespace per node.
	Kill(ctx context.Context, node string, onFault func()) error
	Hang(ctx context.Context, node string, onFault func()) error
	Cut(ctx context.Context, node string, onFault func()) error
	PowerOff(ctx context.Context, node string, onFault func()) error
	// Boot undoes Kill and PowerOff, Wake undoes Hang, Heal undoes Cut.
	Boot(node string) error
	Wake(node string) error
	Heal(node string) error
	// BlockUDP drops UDP between the machines, except the tunnel. It requires a network namespace
	// per node.
	BlockUDP() error
	// RestartExited restarts agents that exited unexpectedly.
	RestartExited() error
	// Stop shuts the cluster down. It may be called after Start has failed.
	Stop(ctx context.Context) error
}

// job is the input of RunCluster.
type job struct {
	Config
	// Dir is the data directory of the cluster.
	Dir string
}

// message is one line of RunCluster's output: either progress or the result of a round.
type message struct {
	Activity string `json:",omitempty"`
	Round    int    `json:",omitempty"`
	Loss     *Loss  `json:",omitempty"`
}

// needsHosts reports whether any of the faults requires a network namespace per node.
func needsHosts(kinds []string) bool {
	return slices.Contains(kinds, LossCut) || slices.Contains(kinds, LossPower) || slices.Contains(kinds, LossFull)
}

// RunCluster implements the child process that runs the cluster and injects faults. When the test
// is complete or the input is closed, it stops the cluster and removes the cluster's directory.
func RunCluster(
	ctx context.Context, in io.Reader, out io.Writer, machines func(cfg Config, dir string, hosts bool, log io.Writer) (Machines, error),
	discard func(context.Context, string) error,
) (err error) {
	pipe := make(chan os.Signal, 1)
	// Catch SIGPIPE, so that this process can still remove the cluster after the parent has exited.
	// Do not use signal.Ignore, because child processes would inherit that setting.
	signal.Notify(pipe, syscall.SIGPIPE)
	var j job
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	defer func() { err = errors.Join(err, discard(ctx, j.Dir)) }()
	log := &harness.TailBuffer{}
	m, err := machines(j.Config, j.Dir, needsHosts(j.Kinds), log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Stop(ctx)) }()
	enc := json.NewEncoder(out)
	f := &failover{
		job: &j, machines: m, send: func(s message) error { return enc.Encode(s) },
		pods: map[string]*watchedPod{}, nodes: map[string]*musterv1.Node{},
	}
	busy, err := cpuload.Track()
	if err != nil {
		return err
	}
	err = f.run(ctx)
	if err == nil || ctx.Err() != nil {
		return nil //nolint:nilerr // an interruption is not a failure
	}
	why := ""
	if used, unknown := busy(); unknown == nil && used > overloadThreshold {
		why = fmt.Sprintf("; CPU usage was %.0f%%, so this machine may be too small or too busy for %d agents", 100*used, j.Agents)
	}
	tail := log.String() // shortened below, because the parent process keeps only the last 4 KiB of stderr
	return fmt.Errorf("%w%s; the cluster's log ends with\n%s", err, why, tail[max(0, len(tail)-2048):])
}

// watchedPod combines a pod's state in the API with its journal, the file to which the pod
// periodically writes.
type watchedPod struct {
	name, class, node string
	epoch             int64
	ready             bool
	// boundAt is when the test first saw the pod's current binding, on the monotonic clock.
	boundAt time.Duration
	// readyAt is when the test first saw the pod Ready on its current node, on the monotonic clock.
	// It is 0 until then.
	readyAt time.Duration
	journal journal
}

// failover is the state of a running failover test.
type failover struct {
	job      *job
	machines Machines
	send     func(message) error
	conn     *grpc.ClientConn
	// wantPods is the number of pods with a journal that the test has created.
	wantPods int
	// seen is the log of the clients. It is nil until the first power loss.
	seen *outage.Log

	mu sync.Mutex
	// pods is keyed by UID.
	pods  map[string]*watchedPod
	nodes map[string]*musterv1.Node
	// lost is the name of the node that fails in this round.
	lost string
	// detectedAt is when the API first showed the lost node as not Ready, on the monotonic clock.
	// It is 0 until then.
	detectedAt time.Duration
	// lostAt is like detectedAt, for the verdict Lost.
	lostAt time.Duration
	// doubled counts how often two instances of a fenced pod ran at the same time, in all completed
	// rounds.
	doubled int
}

func (f *failover) journalDir() string { return filepath.Join(f.job.Dir, "writers") }

func (f *failover) run(ctx context.Context) error {
	if err := os.Chmod(f.job.Dir, 0o711); err != nil { //nolint:gosec // pods must traverse the directory
		return err
	}
	if err := os.Mkdir(f.journalDir(), 0o777); err != nil { //nolint:gosec // any user's pod may write
		return err
	}
	if err := os.Chmod(f.journalDir(), 0o777); err != nil { //nolint:gosec // overrides the umask
		return err
	}
	if err := f.send(message{Activity: fmt.Sprintf("starting %d agents", f.job.Agents)}); err != nil {
		return err
	}
	if f.job.BlockUDP {
		if err := f.machines.BlockUDP(); err != nil {
			return err
		}
	}
	var err error
	if f.conn, err = f.machines.Start(ctx); err != nil {
		return err
	}
	return harness.During(ctx, func(ctx context.Context, g *errgroup.Group) error {
		g.Go(func() error { return f.watchNodes(ctx) })
		g.Go(func() error { return f.watchPods(ctx) })
		return f.measure(ctx)
	})
}

func (f *failover) measure(ctx context.Context) error {
	if err := f.send(message{Activity: fmt.Sprintf("starting %d pods", 2*f.job.Pods)}); err != nil {
		return err
	}
	for n := 0; n < f.job.Pods; {
		first := n
		n = min(n+podBatchSize, f.job.Pods)
		if err := f.createPods(ctx, first, n); err != nil {
			return err
		}
		f.wantPods = 2 * n
		if err := f.waitReady(ctx); err != nil {
			return err
		}
	}
	r := rand.New(rand.NewPCG(f.job.Seed, 0)) //nolint:gosec // must be reproducible
	for i, kind := range schedule(f.job.Kinds, f.job.Rounds) {
		if kind == LossPower && f.seen == nil {
			if err := f.startServersAndClients(ctx); err != nil {
				return err
			}
		}
		if kind == LossFull && f.nodeOf(sleepers) == "" {
			if err := f.startSleepers(ctx); err != nil {
				return err
			}
		}
		loss, err := f.round(ctx, r, i+1, kind)
		if err != nil {
			return fmt.Errorf("round %d: %w", i+1, err)
		}
		if err := f.send(message{Loss: loss}); err != nil {
			return err
		}
	}
	return nil
}

// schedule returns the fault of each round. The power losses come after the other faults, which
// could hit the clients' node. The full node comes last, because its pods stay.
func schedule(kinds []string, rounds int) []string {
	phase := map[string]int{LossPower: 1, LossFull: 2}
	all := slices.Repeat(kinds, rounds)
	slices.SortStableFunc(all, func(a, b string) int { return cmp.Compare(phase[a], phase[b]) })
	return all
}

// podSpec returns the spec that all pods of the test share.
func (f *failover) podSpec() spec.PodSpec {
	// Mount the program into the pod. It may be in the node's /tmp, which pods cannot see
	// otherwise.
	program := f.job.WriterArgv[0]
	return spec.PodSpec{
		Containers: []spec.Container{{
			Name: "writer", Command: append(slices.Clone(f.job.WriterArgv), f.journalDir()),
			Mounts: []spec.Mount{{Volume: "writers", Path: f.journalDir()}, {Volume: "program", Path: program}},
		}},
		Volumes: []spec.Volume{
			{Name: "writers", HostPath: f.journalDir(), HostPathType: "Directory"},
			{Name: "program", HostPath: program, HostPathType: "File"},
		},
		TerminationGrace: time.Second,
	}
}

// createPods adds pods until the failover classes "fast" and "fenced" have n pods each. The
// argument first is the number of pods that each class already has.
func (f *failover) createPods(ctx context.Context, first, n int) error {
	if err := f.deploy(ctx, "fast", n, f.podSpec()); err != nil {
		return err
	}
	fenced := map[string]string{spec.AnnotationFailover: string(spec.Fenced)} // the nodes share the hostPath
	for i := first; i < n; i++ {
		meta := spec.Meta{Namespace: "default", Name: fmt.Sprintf("fenced-%d", i+1), Annotations: fenced}
		if err := f.createPod(ctx, meta, f.podSpec()); err != nil {
			return err
		}
	}
	return nil
}

// deploy creates or updates a Deployment with n replicas.
func (f *failover) deploy(ctx context.Context, name string, n int, pod spec.PodSpec) error {
	labels := map[string]string{"app": name}
	request := &musterv1.UpdateDeploymentRequest{AllowMissing: true, Deployment: wire.DeploymentToProto(&spec.Deployment{
		Meta: spec.Meta{Namespace: "default", Name: name},
		Spec: spec.DeploymentSpec{
			Replicas: int32(n), Selector: spec.Selector{Labels: labels}, Template: spec.PodTemplate{Labels: labels, Spec: pod},
		},
	})}
	if _, err := musterv1.NewDeploymentServiceClient(f.conn).UpdateDeployment(ctx, request); err != nil {
		return fmt.Errorf("create a Deployment: %w", err)
	}
	return nil
}

func (f *failover) createPod(ctx context.Context, meta spec.Meta, pod spec.PodSpec) error {
	request := &musterv1.CreatePodRequest{Pod: wire.PodToProto(&spec.Pod{Meta: meta, Spec: &pod})}
	if _, err := musterv1.NewPodServiceClient(f.conn).CreatePod(ctx, request); err != nil {
		return fmt.Errorf("create a pod: %w", err)
	}
	return nil
}

func (f *failover) watchNodes(ctx context.Context) error {
	stream, err := musterv1.NewNodeServiceClient(f.conn).WatchNodes(ctx, &musterv1.WatchNodesRequest{})
	return harness.Follow(stream, err, func(r *musterv1.WatchNodesResponse) {
		if r.GetNode() != nil {
			f.updateNode(r.GetNode(), outage.Now())
		}
	})
}

func (f *failover) watchPods(ctx context.Context) error {
	stream, err := musterv1.NewPodServiceClient(f.conn).WatchPods(ctx, &musterv1.WatchPodsRequest{})
	return harness.Follow(stream, err, func(r *musterv1.WatchPodsResponse) {
		if r.GetPod() != nil && r.GetPod().GetMeta().GetName() != clientsPod {
			f.updatePod(r.GetPod(), r.GetType() == musterv1.ChangeType_CHANGE_TYPE_DELETED, outage.Now())
		}
	})
}

func (f *failover) updateNode(n *musterv1.Node, at time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := n.GetMeta().GetName()
	f.nodes[name] = n
	if name == f.lost && f.detectedAt == 0 && n.GetStatus().GetVerdict() != musterv1.NodeVerdict_NODE_VERDICT_READY {
		f.detectedAt = at
	}
	if name == f.lost && f.lostAt == 0 && n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_LOST {
		f.lostAt = at
	}
}

func (f *failover) updatePod(p *musterv1.Pod, deleted bool, at time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	uid := p.GetMeta().GetUid()
	if deleted {
		delete(f.pods, uid)
		return
	}
	w := f.pods[uid]
	if w == nil {
		w = &watchedPod{name: p.GetMeta().GetName(), class: ClassFenced, journal: journal{path: filepath.Join(f.journalDir(), uid)}}
		if p.GetFailoverClass() == musterv1.FailoverClass_FAILOVER_CLASS_FAST {
			w.class = ClassFast
		}
		f.pods[uid] = w
	}
	if p.GetEpoch() != w.epoch {
		w.epoch = p.GetEpoch()
		w.node = p.GetNode()
		w.boundAt = at
		w.readyAt = 0
	}
	w.ready = slices.ContainsFunc(p.GetStatus().GetConditions(), func(c *musterv1.Condition) bool {
		return c.GetType() == "Ready" && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE
	})
	if w.ready && w.readyAt == 0 {
		w.readyAt = at
	}
}

// waitFor polls a condition with f.mu held. The callback returns "" if the condition is met, and
// otherwise describes what is missing. An error from the callback ends the wait. After a timeout,
// the returned error includes the last description.
func (f *failover) waitFor(ctx context.Context, limit time.Duration, what string, cond func() (pending string, err error)) error {
	end := time.Now().Add(limit)
	for {
		f.mu.Lock()
		pending, err := cond()
		f.mu.Unlock()
		switch {
		case err != nil || pending == "":
			return err
		case time.Now().After(end):
			why := ""
			if s, err := musterv1.NewClusterServiceClient(f.conn).GetStatus(ctx, &musterv1.GetStatusRequest{}); err == nil && s.GetFrozen() {
				why = "; failover is frozen: " + s.GetFrozenReason()
			}
			return fmt.Errorf("wait until %s: timed out after %v: %s%s", what, limit, pending, why)
		case !wake.Sleep(ctx, pollInterval):
			return ctx.Err()
		}
	}
}

// waitReady waits until all nodes and f.wantPods pods are Ready. Every pod must have shown that it
// is running, by writing to its journal file.
func (f *failover) waitReady(ctx context.Context) error {
	return f.waitFor(ctx, readyTimeout, "all nodes and pods are Ready", func() (string, error) {
		var pending []string
		if err := f.machines.RestartExited(); err != nil {
			return "", err
		}
		ready := 0
		for name, n := range f.nodes {
			if n.GetSessionUp() && n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY {
				ready++
			} else {
				pending = append(pending, "node "+name)
			}
		}
		if ready < f.job.Agents {
			pending = append(pending, fmt.Sprintf("%d of %d nodes are Ready", ready, f.job.Agents))
		}
		if len(f.pods) != f.wantPods {
			pending = append(pending, fmt.Sprintf("there are %d pods", len(f.pods)))
		}
		for _, p := range f.pods {
			if len(pending) == 0 { // reading a file for every pod is expensive, so do it only if all checks so far have passed
				if err := p.journal.read(); err != nil {
					return "", err
				}
			}
			if !p.ready || len(p.journal.seen) == 0 {
				pending = append(pending, "pod "+p.name)
			}
		}
		return strings.Join(pending, ", "), nil
	})
}

// pickVictim returns a random node that has pods. It prefers nodes that have both fast and fenced
// pods.
func (f *failover) pickVictim(r *rand.Rand) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	classes := map[string]map[string]bool{}
	for _, p := range f.pods {
		if classes[p.node] == nil {
			classes[p.node] = map[string]bool{}
		}
		classes[p.node][p.class] = true
	}
	most := 0
	nodes := []string{}
	for node, has := range classes {
		if len(has) > most {
			most = len(has)
			nodes = nil
		}
		if len(has) == most {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes) // sort, so that the same seed always picks the same node
	return nodes[r.IntN(len(nodes))]
}

// speedUpWrites makes the pods of a node write to their journal files every fastWriteInterval, so
// that the test notices even a short overlap of two instances. The pods keep this interval after a
// move. The returned function restores the normal interval.
func (f *failover) speedUpWrites(node string) (restore func(), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var files []string
	for _, p := range f.pods {
		if p.node == node {
			files = append(files, p.journal.path+fastSuffix)
			err = errors.Join(err, os.WriteFile(files[len(files)-1], nil, 0o644)) //nolint:gosec // pods may run as any user
		}
	}
	return func() {
		for _, file := range files {
			os.Remove(file) // on failure, the file is removed with the test's directory
		}
	}, err
}

// round injects a fault into one node, measures how its pods move, and then restores the node.
func (f *failover) round(ctx context.Context, r *rand.Rand, n int, kind string) (*Loss, error) {
	node := f.pickVictim(r)
	switch kind {
	case LossPower:
		if err := f.waitForClients(ctx); err != nil {
			return nil, err
		}
		node = f.nodeOf(serverName(ClassFenced))
	case LossFull:
		node = f.nodeOf(sleepers)
	}
	// Agents renew their lease every second. Inject the fault at a random point between two
	// renewals.
	if !wake.Sleep(ctx, time.Duration(r.Int64N(int64(time.Second)))) {
		return nil, ctx.Err()
	}
	if err := f.send(message{Activity: kind + " " + node, Round: n}); err != nil {
		return nil, err
	}
	var begun time.Duration
	type moving struct {
		*watchedPod
		was     int64
		doubled int
		started time.Duration
	}
	var moves []*moving
	onFault := func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, p := range f.pods {
			if p.node == node {
				moves = append(moves, &moving{watchedPod: p, was: p.epoch, doubled: len(p.journal.overlapping)})
			}
		}
		f.lost = node
		f.detectedAt = 0
		f.lostAt = 0
		begun = outage.Now()
	}
	inject, undo := f.machines.Kill, f.machines.Boot
	switch kind {
	case LossHang:
		inject, undo = f.machines.Hang, f.machines.Wake
	case LossCut:
		inject, undo = f.machines.Cut, f.machines.Heal
	case LossPower, LossFull:
		inject = f.machines.PowerOff
	}
	restore, err := f.speedUpWrites(node)
	defer restore()
	if err != nil {
		return nil, err
	}
	busy, err := cpuload.Track()
	if err != nil {
		return nil, err
	}
	if err := inject(ctx, node, onFault); err != nil {
		return nil, fmt.Errorf("%s %s: %w", kind, node, err)
	}
	err = f.waitFor(ctx, moveTimeout, "the pods of "+node+" run elsewhere", func() (string, error) {
		var pending []string
		for _, m := range moves {
			// Reading each journal in each poll would take CPU time from the pods that start.
			hasMoved := m.epoch != m.was && m.ready
			if hasMoved && m.started == 0 {
				if err := m.journal.read(); err != nil {
					return "", err
				}
				m.started = m.journal.startAfter(m.was)
			}
			if !hasMoved || m.started == 0 {
				pending = append(pending, m.name)
			}
		}
		if f.lostAt == 0 {
			pending = append(pending, node+" is not Lost")
		}
		return strings.Join(pending, ", "), nil
	})
	if err != nil {
		return nil, err
	}
	since := func(at time.Duration) float64 { return float64(at-begun) / float64(time.Millisecond) }
	loss := &Loss{Kind: kind, Node: node}
	if loss.Busy, err = busy(); err != nil {
		return nil, err
	}
	f.mu.Lock()
	loss.Detected = since(f.detectedAt)
	loss.Lost = since(f.lostAt)
	f.lost = ""
	for _, m := range moves {
		loss.Moves = append(loss.Moves, Move{
			Pod: m.name, Class: m.class, To: m.node, Bound: since(m.boundAt), Started: since(m.started), Ready: since(m.readyAt),
		})
	}
	f.mu.Unlock()
	if kind == LossPower { // before the boot, because the new kernel could reset the old connections
		if loss.Outages, err = f.measureOutages(ctx, begun, loss.Moves); err != nil {
			return nil, err
		}
	}
	if err := undo(node); err != nil {
		return nil, fmt.Errorf("restore %s: %w", node, err)
	}
	if err := f.waitReady(ctx); err != nil {
		return nil, err
	}
	// Check whether old pod instances still run on the restored node. Every running instance
	// regularly appends a line to a file, so wait long enough for such a line to appear.
	if !wake.Sleep(ctx, staleWriteWindow) {
		return nil, ctx.Err()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	double := 0
	for _, p := range f.pods {
		if err := p.journal.read(); err != nil {
			return nil, err
		}
		if p.class == ClassFenced {
			double += len(p.journal.overlapping)
		}
	}
	loss.Doubled = double - f.doubled
	f.doubled = double
	for i, m := range moves {
		loss.Moves[i].Doubled = len(m.journal.overlapping) > m.doubled
	}
	slices.SortFunc(loss.Moves, func(a, b Move) int { return cmp.Compare(a.Pod, b.Pod) })
	return loss, nil
}
