// Package checks implements "muster loadtest checks". The test first measures a cluster without
// checks. It then creates checks, serves their targets, and measures the cluster again. Finally, it
// makes some targets fail, and measures how soon an API watch shows them as Down.
package checks

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// namespace contains the test's checks. label is the key of a label on these checks and on the
// simulated agents. The label's value is a random ID of the test.
const namespace, label = "loadtest", "muster.dev/loadtest"

// maxIdle limits how long the test measures the idle cluster, before it creates its checks.
const maxIdle = 20 * time.Second

// errNotDone means that a phase without a fixed length has reached its time limit.
var errNotDone = errors.New("not done")

// maxCalls limits the concurrent API calls.
const maxCalls = 16

// Config configures the test. The flags of "muster loadtest checks" explain its fields.
type Config struct {
	Agents, Targets, PerCheck, Failures int
	Period, Duration                    time.Duration
	Simulated                           bool
	Listen                              string
	// Cluster has the address and an admin's credentials.
	Cluster *clientconfig.Context
	// Dir is the directory of the temporary cluster that was started for the test. It is empty if
	// the test uses an existing cluster. Simulated agents keep their data in Dir.
	Dir string
}

// Result is the result of the test.
type Result struct {
	harness.Answer
	Test    string          `json:"test"`
	Version string          `json:"version"`
	Machine harness.Machine `json:"machine"`
	// Agents counts the agents whose CPU time is measured.
	Agents    int     `json:"agents"`
	Simulated bool    `json:"simulated"`
	Targets   int     `json:"targets"`
	Period    float64 `json:"period_seconds"`
	// Idle describes the cluster before the checks exist. Loaded describes the cluster with the
	// checks, while all their targets are Up.
	Idle   Figures `json:"idle"`
	Loaded Figures `json:"loaded"`
	// Down has percentiles of the time from a target's failure until an API watch showed the target
	// as Down, in ms. The keys are names such as "p50". Down is empty if these times were not
	// measured.
	Down map[string]float64 `json:"failure_to_watcher_ms"`
	// Series has about one sample per second, for the HTML report.
	Series []Sample `json:"-"`
}

// Figures describe the cluster during an interval. Attempts is the number of requests per second
// that the targets received. RSS is the coordinator's peak memory. Writes is the number of store
// writes, measured as the increase of the store's revision.
type Figures struct {
	Seconds     float64 `json:"seconds"`
	Attempts    float64 `json:"attempts_per_second"`
	Coordinator float64 `json:"coordinator_cores"`
	Agents      float64 `json:"agents_cores"`
	RSS         int64   `json:"coordinator_rss_bytes"`
	Writes      int64   `json:"store_writes"`
}

// since returns the rates for the interval between the earlier reading b and the later reading f.
// Both readings must come from test.totals, so that their fields are counters and not rates.
func (f Figures) since(b Figures) Figures {
	s := f.Seconds - b.Seconds
	return Figures{s, (f.Attempts - b.Attempts) / s, (f.Coordinator - b.Coordinator) / s, (f.Agents - b.Agents) / s, f.RSS,
		f.Writes - b.Writes}
}

// Sample is the progress of the test. At is in seconds, and Done is the completed share of the
// phase.
type Sample struct {
	Phase    string
	At, Done float64
	Figures
}

type test struct {
	*Config
	result   Result
	id       string
	start    time.Time
	progress func(Sample)
	conn     grpc.ClientConnInterface
	cluster  musterv1.ClusterServiceClient
	checks   musterv1.CheckServiceClient
	// metrics has a client for the metrics of each measured server. The first is for the
	// coordinator, and the others are for the real agents.
	metrics []*harness.Metrics
	// attempts counts the requests to all targets. failing is the number of failing targets. The
	// targets are numbered from 0, and each target whose number is less than that value responds
	// with an error.
	attempts, failing atomic.Int64

	meter *harness.CPUMeter
	// supply is the CPU time of the whole test during the latest phase.
	supply harness.CPUSupply
	// load describes the phase that Result.Loaded has measured.
	load load

	// err is the first failure. Once it is set, the current phase ends, and the later ones return
	// at once.
	err error

	mu sync.Mutex
	// seen has the time at which the API watch first showed each target as Up. When the test makes
	// targets fail, it clears the map. From then on, the map has the time at which each target was
	// first shown as Down.
	seen map[string]time.Time
	// problem is the latest message about a target that the API watch has delivered. If a phase
	// times out, its error includes this message.
	problem string
	// votes counts the pairs of a target and a node that probes it, over the targets that the watch
	// has shown as Up.
	votes int
	// relapses has a message for each target that was Up, and then had a problem before the test
	// made any target fail.
	relapses map[string]string
}

// Run runs the test and reports each sample to the callback. After an error or a cancellation, it
// returns a result only if it has measured the cluster with the checks. Failed attempts are no
// error of Run; Result.Err reports them.
// If the test uses an existing cluster, Run always deletes its checks at the end.
func (c *Config) Run(ctx context.Context, progress func(Sample)) (_ *Result, err error) {
	conn, err := c.Cluster.Dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	t := &test{
		Config: c, id: strings.ToLower(rand.Text()[:8]), start: time.Now(), progress: progress, cluster: musterv1.NewClusterServiceClient(conn),
		checks: musterv1.NewCheckServiceClient(conn), seen: map[string]time.Time{}, relapses: map[string]string{},
		conn: conn, meter: harness.NewCPUMeter(),
		result: Result{Test: "checks", Version: version.Version, Machine: harness.ThisMachine(), Simulated: c.Simulated, Targets: c.Targets,
			Period: c.Period.Seconds(), Down: map[string]float64{}},
	}
	about, err := t.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return nil, err
	}
	coordinator, err := harness.CoordinatorMetrics(c.Cluster, about.GetAddresses())
	if err != nil {
		return nil, err
	}
	t.metrics = []*harness.Metrics{coordinator}
	pair, _ := tls.X509KeyPair([]byte(c.Cluster.Certificate), []byte(c.Cluster.Key)) // Dial has checked it
	nodeTLS := &tls.Config{ServerName: identity.AnyNode, RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	nodeTLS.RootCAs.AppendCertsFromPEM([]byte(c.Cluster.CA))
	for n, unlisted := range client.List[*musterv1.Node](ctx, conn, &musterv1.ListNodesRequest{}) {
		m := harness.NewMetrics(n.GetInfo().GetHttpAddress(), nodeTLS)
		t.err = unlisted
		// Measure only the nodes whose metrics are readable. Lost nodes and outposts serve no
		// metrics.
		if _, err := m.Usage(ctx); err == nil && !c.Simulated {
			t.metrics = append(t.metrics, m)
			t.result.Agents++
		}
	}
	if err = harness.During(ctx, t.measure); ctx.Err() != nil { // an interruption is not a failure
		err = nil
	}
	if c.Dir == "" {
		err = errors.Join(err, t.eachCheck(context.WithoutCancel(ctx), t.deleteCheck))
	}
	t.result.Machine.LoadAfter = harness.LoadAverage()
	if t.result.Loaded.Seconds == 0 {
		if err == nil {
			err = harness.ErrNoData
		}
		return nil, err
	}
	external := c.Dir == ""
	t.result.Answer = harness.NewAnswer("checks", t.result.finding(t.load, external), t.load.supply.Starvation(external), t.load.failures)
	return &t.result, err
}

// measure runs the phases of the test. It starts its background goroutines in the group g.
func (t *test) measure(ctx context.Context, g *errgroup.Group) error {
	listener, err := net.Listen("tcp", t.Listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(t.respond(r.URL.Path)) })
	go http.Serve(listener, respond) //nolint:errcheck,gosec // ends with the listener
	r := &t.result
	failures := min(t.Failures, t.Targets)
	// The targets keep the host of --listen, so that each attempt resolves it if it is a name.
	// net.Listen has validated both addresses.
	host, _, _ := net.SplitHostPort(t.Listen)
	listenerHost, port, _ := net.SplitHostPort(listener.Addr().String())
	t.Listen = net.JoinHostPort(cmp.Or(host, listenerHost), port)
	if t.Simulated {
		r.Agents = t.Agents
		t.err = t.simulateAgents(ctx, g)
	}
	t.phase(ctx, "starting", 0, 0)
	r.Idle = t.phase(ctx, "without checks", min(t.Duration, maxIdle), 0)
	g.Go(func() error { return t.watch(ctx) })
	// If a check can't be created, g cancels ctx, which ends the phase below.
	g.Go(func() error { return t.eachCheck(ctx, t.createCheck) })
	t.measureLoad(ctx)
	t.mu.Lock()
	failedAt := time.Now()
	clear(t.seen)
	t.failing.Store(int64(failures))
	t.mu.Unlock()
	t.phase(ctx, "failing targets", 0, failures)
	t.mu.Lock()
	defer t.mu.Unlock()
	if times := slices.SortedFunc(maps.Values(t.seen), time.Time.Compare); t.err == nil && failures > 0 {
		for _, q := range []int{1, 10, 25, 50, 75, 90, 99, 100} {
			r.Down[fmt.Sprint("p", q)] = float64(times[(len(times)*q-1)/100].Sub(failedAt).Milliseconds())
		}
	}
	return t.err
}

// measureLoad waits until all targets are Up, and then measures the cluster. If some targets never
// become Up, the result has the figures of that wait, so that the report can give the cause.
func (t *test) measureLoad(ctx context.Context) {
	if t.err != nil {
		return
	}
	creating := t.phase(ctx, "creating checks", 0, t.Targets)
	switch {
	case errors.Is(t.err, errNotDone):
		t.result.Loaded = creating
	case t.err != nil:
		return
	default:
		t.load.settled = true
		t.result.Loaded = t.phase(ctx, "with checks", t.Duration, 0)
	}
	t.load.supply = t.supply
	t.mu.Lock()
	t.load.votes = t.votes
	relapses := maps.Clone(t.relapses)
	t.mu.Unlock()
	var err error
	t.load.failures, err = t.failedAttempts(ctx, relapses)
	t.fail(err)
}

// phase takes a sample every second, and returns the figures of the whole phase. After an error, it
// returns the figures up to that error.
//
// If length is 0, the phase has no fixed length. It then ends when the API watch has shown the
// given number of targets with the expected verdict (see t.seen). In a temporary cluster, such a
// phase also waits for a sample without store writes.
func (t *test) phase(ctx context.Context, name string, length time.Duration, targets int) (all Figures) {
	timeLimit := time.Minute + 2*t.Period + time.Duration(t.Targets)*10*time.Millisecond
	first := t.totals(ctx)
	t.meter.Next()
	t.supply = harness.CPUSupply{}
	for last := first; t.err == nil; {
		wake.Sleep(ctx, harness.SampleInterval)
		next := t.totals(ctx)
		peak := all.RSS
		if t.err != nil {
			break
		}
		t.supply.Add(t.meter.Next())
		t.mu.Lock()
		s := Sample{name, next.Seconds, float64(len(t.seen)+1) / float64(targets+1), next.since(last)}
		problem := t.problem
		t.mu.Unlock()
		all = next.since(first)
		last = next
		all.RSS = max(all.RSS, peak)
		if length > 0 {
			s.Done = all.Seconds / length.Seconds()
		}
		t.result.Series = append(t.result.Series, s)
		t.progress(s)
		awaitsQuietStore := length == 0 && t.Dir != "" && s.Writes != 0
		if s.Done >= 1 && !awaitsQuietStore {
			break
		}
		if length == 0 && all.Seconds > timeLimit.Seconds() {
			t.err = fmt.Errorf("%s: %w after %v: all nodes must reach %s (--listen): %s", name, errNotDone, timeLimit, t.Listen, problem)
		}
	}
	return all
}

// totals returns Figures whose fields are counters since an arbitrary start, and not rates.
// Figures.since turns two of them into rates.
func (t *test) totals(ctx context.Context) Figures {
	about, err := t.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	t.fail(err)
	f := Figures{Seconds: time.Since(t.start).Seconds(), Attempts: float64(t.attempts.Load()), Writes: about.GetRevision()}
	if t.Simulated {
		f.Agents = harness.SelfCPUTime().Seconds()
	}
	for i, m := range t.metrics {
		u, err := m.Usage(ctx)
		t.fail(err)
		if i == 0 {
			f.Coordinator = u.CPU.Seconds()
			f.RSS = u.RSS
		} else {
			f.Agents += u.CPU.Seconds()
		}
	}
	return f
}

// fail sets t.err to err, unless an earlier failure has set it.
func (t *test) fail(err error) {
	if t.err == nil {
		t.err = err
	}
}

// respond counts an attempt at a target, and returns its HTTP status.
func (t *test) respond(path string) int {
	t.attempts.Add(1)
	if n, _ := strconv.ParseInt(strings.TrimPrefix(path, "/"), 10, 64); n < t.failing.Load() {
		return http.StatusInternalServerError
	}
	return http.StatusOK
}

// simulateAgents runs agents in this process. They are outposts, which means that they only probe
// the targets of checks. The agents are real, but their attempts are simulated. An attempt opens no
// connection, but reports as many fields as a real HTTPS attempt does.
func (t *test) simulateAgents(ctx context.Context, g *errgroup.Group) error {
	attempt := func(_ context.Context, target *check.Target) *check.Attempt {
		const d = 9 * time.Millisecond
		a := &check.Attempt{
			Time: time.Now(), Duration: 4 * d, Outcome: spec.OutcomeSuccess, Message: "status 200", Address: target.Host, HTTPVersion: 1.1,
			TLS: true, CertificateExpiry: t.start.AddDate(1, 0, 0), Phases: check.Phases{Resolve: d, Connect: d, TLS: d, Processing: d},
		}
		a.StatusCode = int32(t.respond(target.URL.Path))
		if a.StatusCode != http.StatusOK {
			a.Outcome = spec.OutcomeFailure
			a.Reason = check.ReasonStatus
			a.Message = "got 500, want 2xx"
		}
		return a
	}
	token, err := t.cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{
		Role: musterv1.Role_ROLE_OUTPOST, Uses: int32(t.Agents), Labels: map[string]string{label: t.id},
	})
	for i := 0; i < t.Agents && err == nil; i++ {
		var a *agent.Agent
		if a, err = agent.New(agent.Config{
			DataDir: fmt.Sprint(t.Dir, "/simulated/", i), Node: fmt.Sprint("loadtest-", i), Join: []string{t.Cluster.Server}, Outpost: true,
			Token: token.GetToken(), SimulateAttempt: attempt, Log: slog.New(slog.DiscardHandler),
		}); err == nil {
			g.Go(func() error { return a.Run(ctx) })
		}
	}
	return err
}

// eachCheck calls the function write for each check of the test, in parallel. The function gets the
// check's name, and the number of the check's first target.
func (t *test) eachCheck(ctx context.Context, write func(ctx context.Context, name string, first int) error) error {
	return harness.Parallel(ctx, maxCalls, (t.Targets+t.PerCheck-1)/t.PerCheck, func(ctx context.Context, i int) error {
		return harness.Uninterrupted(ctx, func(ctx context.Context) error { return write(ctx, fmt.Sprintf("%s-%d", t.id, i), i*t.PerCheck) })
	})
}

// createCheck creates a check whose targets are numbered consecutively, beginning with the
// parameter first.
//
// In an existing cluster, the check must cause no alert. So createCheck turns off muster's own
// alerts. It also pauses the check, so that Prometheus does not get the check's metric
// probe_success.
//
// The coordinator ignores the results of a "suspect" node, which fails many targets that other
// nodes reach. The test can't make a node suspect, because all its targets have the same host.
func (t *test) createCheck(ctx context.Context, name string, first int) error {
	c := &check.Check{Meta: spec.Meta{Namespace: namespace, Name: name, Labels: map[string]string{label: t.id}}}
	c.Spec.Probe.Period = t.Period
	if t.Dir == "" {
		c.Spec.NoAlert = true
		c.Annotations = map[string]string{spec.AnnotationPauseUntil: time.Now().AddDate(1, 0, 0).Format(time.RFC3339)}
	} else if t.Simulated {
		c.Spec.From.NodeSelector = c.Labels
	}
	for n := first; n < min(first+t.PerCheck, t.Targets); n++ {
		c.Spec.Targets = append(c.Spec.Targets, fmt.Sprintf("http://%s/%d", t.Listen, n))
	}
	_, err := t.checks.CreateCheck(ctx, &musterv1.CreateCheckRequest{Check: wire.CheckToProto(c, nil)})
	return err
}

func (t *test) deleteCheck(ctx context.Context, name string, _ int) error {
	_, err := t.checks.DeleteCheck(ctx, &musterv1.DeleteCheckRequest{Namespace: namespace, Name: name})
	if err != nil && status.Code(err) != codes.NotFound {
		return fmt.Errorf("%w; to clean up, run \"muster delete checks -n %s -l %s\"", err, namespace, label)
	}
	return nil
}

// filter selects the test's targets.
func (t *test) filter() *musterv1.CheckTargetFilter {
	return &musterv1.CheckTargetFilter{Namespace: namespace, LabelSelector: label + "=" + t.id}
}

// watch follows the test's targets until ctx ends.
func (t *test) watch(ctx context.Context) error {
	stream, err := t.checks.WatchCheckTargets(ctx, &musterv1.WatchCheckTargetsRequest{Filter: t.filter()})
	return harness.Follow(stream, err, func(m *musterv1.WatchCheckTargetsResponse) {
		t.mu.Lock()
		defer t.mu.Unlock()
		g := m.GetTarget()
		want := musterv1.CheckVerdict_CHECK_VERDICT_UP
		if message := g.GetMessage(); message != "" {
			t.problem = message
		}
		if t.failing.Load() > 0 {
			want = musterv1.CheckVerdict_CHECK_VERDICT_DOWN
		}
		_, seen := t.seen[g.GetTarget()]
		if !seen && g.GetVerdict() == want {
			t.seen[g.GetTarget()] = time.Now()
			t.votes += len(g.GetVotes())
		}
		isBad := g.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_DOWN || g.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_WARNING
		if seen && isBad && t.failing.Load() == 0 {
			t.relapses[g.GetTarget()] = g.GetMessage()
		}
	})
}

//go:embed report.html
var page string

// Report writes the result as a self-contained HTML page with plots.
func (r *Result) Report(w io.Writer) error { return harness.WritePage(w, page, r) }

// Table returns the summary as rows of cells. The first row is the header.
func (r *Result) Table() [][]string {
	row := func(name, text string, v ...any) []string { return []string{name, fmt.Sprintf(text, v...), ""} }
	cpu := func(name string, idle, loaded float64) []string {
		return row(name, "%.3f cores, %.3f without checks; %.0fµs more per attempt", loaded, idle, 1e6*(loaded-idle)/max(1, r.Loaded.Attempts))
	}
	agents := "agents"
	if r.Simulated {
		agents = "simulated agents"
	}
	rows := [][]string{
		{"FIGURE", "VALUE", ""}, row("test", "%d targets, period %gs, measured for %.0fs", r.Targets, r.Period, r.Loaded.Seconds),
		row("attempts per second", "%.0f", r.Loaded.Attempts),
		cpu(fmt.Sprintf("CPU of %d %s", r.Agents, agents), r.Idle.Agents, r.Loaded.Agents),
		cpu("CPU of the coordinator", r.Idle.Coordinator, r.Loaded.Coordinator),
		row("memory of the coordinator", "%d MiB resident, %d MiB without checks", r.Loaded.RSS>>20, r.Idle.RSS>>20),
		row("store writes", "%d, %d without checks", r.Loaded.Writes, r.Idle.Writes),
	}
	if len(r.Down) > 0 {
		rows = append(rows, row("failure to watcher", "p50 %.0fms, p99 %.0fms, max %.0fms", r.Down["p50"], r.Down["p99"], r.Down["p100"]))
	}
	return append(rows, r.Machine.Rows(r.Version)...)
}
