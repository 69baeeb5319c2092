package promise

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	agentchecks "github.com/musterhq/muster/agent/checks"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const zoneLabel = "topology.kubernetes.io/zone"

var quiet = slog.New(slog.DiscardHandler)

// cluster runs muster in a world. It stands in for the election and for the verdicts about nodes.
type cluster struct {
	*world
	t     *testing.T
	start time.Time
	store *memory.Store
	cache *store.Cache

	// leader is nil while there is none.
	leader     *leader
	lastLeader time.Time
	generation int64
	snapshots  map[fault][]store.Record
	agents     map[node]*agent

	mu       sync.Mutex
	messages []message
}

// message is a request that a receiver has accepted.
type message struct {
	at       time.Duration
	receiver string
	text     string
	Alerts   []notification
}

// notification is an alert in a request to a webhook.
type notification struct {
	Status, Fingerprint string
	Labels, Annotations map[string]string
	StartsAt            time.Time
}

// process is a group of goroutines.
type process struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func startProcess(parts ...func(context.Context) error) *process {
	p := &process{}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	for _, part := range parts {
		p.running.Go(func() { part(p.ctx) })
	}
	return p
}

func (p *process) stop() {
	if p != nil {
		p.cancel()
		p.running.Wait()
	}
}

type agent struct {
	*process
	voter *agentchecks.Voter
	// stream is nil while the agent has no connection.
	stream *process
}

// run returns what the receivers get in a world.
func run(t *testing.T, w *world) []message {
	c := &cluster{world: w, snapshots: map[fault][]store.Record{}, agents: map[node]*agent{}}
	receivers.Store(c.host(), c)
	defer receivers.Delete(c.host())
	synctest.Test(t, func(t *testing.T) {
		c.t = t
		c.start = time.Now()
		c.store = memory.New()
		defer c.store.Close()
		c.cache = store.NewCache(c.store, quiet)
		defer startProcess(c.cache.Run).stop()
		<-c.cache.Ready()
		for _, n := range w.nodes {
			c.put(store.Key{Family: store.NodeInfo, Name: n.name}, n.info())
		}
		for _, check := range w.checks {
			c.apply(check, 0)
		}
		for at := time.Duration(0); at <= w.length; at += second {
			c.step(at)
		}
		time.Sleep(w.length - c.now())
		c.stopLeader()
		for _, a := range c.agents {
			a.stop()
		}
	})
	return c.messages
}

func (n node) info() *spec.NodeInfo {
	return &spec.NodeInfo{
		Outpost: n.outpost, Labels: map[string]string{zoneLabel: n.zone}, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP},
	}
}

func (c *cluster) now() time.Duration { return time.Since(c.start) }

// noticeTime is how long it takes to notice that a node is gone.
func (n node) noticeTime() time.Duration {
	if n.outpost {
		return 25 * second
	}
	return 3 * second
}

// step waits for a time if something may change then, and applies the changes.
func (c *cluster) step(at time.Duration) {
	changes := func(f fault) bool {
		return slices.Contains([]time.Duration{-f.offset, 0, 3 * second, 25 * second, f.to - f.from}, at-f.from)
	}
	if at > 0 && !slices.ContainsFunc(c.faults, changes) {
		return
	}
	time.Sleep(at - c.now())
	if c.has(at, "", leaderFaults...) {
		c.stopLeader()
	}
	for _, f := range c.faults {
		switch {
		case f.kind == restore && at == f.from-f.offset:
			c.snapshots[f] = c.state()
		case at != f.from:
		case f.kind == restore:
			c.restore(c.snapshots[f])
		case f.kind == wrongClock:
			c.shiftStoredTimes(f.offset)
		case f.kind == paused || f.kind == edited:
			c.apply(c.check(f.subject), at)
		}
	}
	if c.leader == nil && !c.has(at, "", leaderFaults...) {
		c.startLeader()
	}
	for _, n := range c.nodes {
		c.stepNode(n, at)
	}
}

func (c *cluster) stepNode(n node, at time.Duration) {
	connected := c.connected(n, at)
	noticed := !connected && !c.connected(n, at-n.noticeTime())
	returns := connected && !c.connected(n, at-second)
	a := c.agents[n]
	if a != nil && (noticed || returns) {
		a.stream.stop()
		a.stream = nil
		if !c.powered(n, at-second) {
			a.stop()
			delete(c.agents, n)
		}
	}
	if c.agents[n] == nil && c.powered(n, at) {
		seed := c.seed<<8 + uint64(slices.Index(c.nodes, n)+1)
		voter := agentchecks.New(agentchecks.Config{Seed: seed, Compile: c.compiler(n), MaxInFlight: agentchecks.MaxInFlight, Log: quiet})
		a = &agent{process: startProcess(voter.Run), voter: voter}
		c.agents[n] = a
	}
	if c.leader == nil {
		return
	}
	if noticed {
		c.setVerdict(n, spec.VerdictLost)
	}
	if connected && a.stream == nil {
		c.setVerdict(n, spec.VerdictReady)
		link := &link{c, n, c.leader.checks}
		a.stream = startProcess(func(ctx context.Context) error {
			var hello *spec.NodeInfo
			if n.outpost {
				hello = n.info()
			}
			for wake.Sleep(ctx, time.Duration(slices.Index(c.nodes, n)+1)*300*time.Millisecond) {
				a.voter.Vote(ctx, link, hello, nil)
			}
			return nil
		})
	}
}

func (c *cluster) setVerdict(n node, verdict spec.Verdict) {
	key := store.Key{Family: store.NodeStatus, Name: n.name}
	stored, _, ok := store.Get[*spec.NodeStatus](c.cache.View(), key)
	current := ok && stored.Verdict == verdict
	if !current && !n.outpost { // package checks judges outposts
		c.put(key, &spec.NodeStatus{Verdict: verdict, Since: time.Now()})
	}
}

func (c *cluster) compiler(n node) func(spec.CheckHandler, *check.Probe, map[string][]byte) agentchecks.AttemptFunc {
	targets := map[string]target{}
	for _, t := range c.targets {
		targets[t.url] = t
	}
	return func(_ spec.CheckHandler, probe *check.Probe, _ map[string][]byte) agentchecks.AttemptFunc {
		return func(ctx context.Context, parsed *check.Target) *check.Attempt {
			answer := c.answer(n, targets["http://"+parsed.Host+"/"], c.now())
			attempt := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeSuccess, Message: string(answer)}
			switch answer {
			case refuses:
				attempt.Outcome, attempt.Reason = spec.OutcomeFailure, check.ReasonRefused
			case hangs:
				attempt.Outcome, attempt.Reason = spec.OutcomeFailure, check.ReasonTimeout
				wake.Sleep(ctx, probe.Timeout)
			case slow:
				attempt.Outcome, attempt.Reason = spec.OutcomeWarning, check.ReasonSlow
			case noSecret:
				attempt.Outcome = spec.OutcomeErrored
			}
			return attempt
		}
	}
}

func (c *cluster) put(key store.Key, value store.Value) {
	revision, err := c.store.Commit(c.t.Context(), store.Txn{Then: []store.Write{{Key: key, Value: value}}})
	if err := errors.Join(err, c.cache.Wait(c.t.Context(), revision)); err != nil {
		c.t.Error(err)
	}
}

// apply stores a check, with its edits and pauses up to a time.
func (c *cluster) apply(from *simulatedCheck, at time.Duration) {
	chk := &check.Check{Meta: spec.Meta{Name: from.name, UID: from.name}, Spec: check.Spec{
		Probe: check.Probe{Period: from.period}, DependsOn: from.dependsOn, NoAlert: from.noAlert, AlertAfter: &from.alertAfter,
		Receivers: []string{from.receiver},
	}}
	if from.from != "" {
		chk.Spec.From.NodeSelector = map[string]string{zoneLabel: from.from}
	}
	for _, t := range c.targets {
		if t.simulatedCheck == from {
			chk.Spec.Targets = append(chk.Spec.Targets, t.url)
		}
	}
	check.Default(chk)
	for _, f := range c.faults {
		switch {
		case f.subject != from.name || f.from > at:
		case f.kind == edited:
			*chk.Spec.Probe.CertificateWarningDays++
		case f.kind == paused:
			chk.Annotations = map[string]string{spec.AnnotationPauseUntil: c.start.Add(f.to).Format(time.RFC3339)}
		}
	}
	c.put(store.Key{Family: store.Checks, Namespace: chk.Namespace, Name: chk.Name}, chk)
}

// state returns the records that muster has written. The user applies the current checks again after a restore.
func (c *cluster) state() []store.Record {
	records, _, err := c.store.List(c.t.Context(), store.CheckStates, store.Alerts, store.NodeStatus, store.Config)
	if err != nil {
		c.t.Error(err)
	}
	return records
}

func (c *cluster) restore(snapshot []store.Record) {
	for _, record := range c.state() {
		c.put(record.Key, nil)
	}
	for _, record := range snapshot {
		c.put(record.Key, record.Value)
	}
	c.generation++
}

// link is a node's connection to the leader. It drops the messages that the world does not let through.
type link struct {
	*cluster
	node   node
	server *checks.Checks
}

type callerKey struct{}

func (*link) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return errors.ErrUnsupported
}

func (l *link) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	caller := identity.Principal{Name: l.node.name, Role: identity.RoleNode}
	if l.node.outpost {
		caller.Role = identity.RoleOutpost
	}
	ctx, cancel := context.WithCancel(context.WithValue(ctx, callerKey{}, caller))
	up, down := make(chan proto.Message), make(chan proto.Message)
	go func() {
		defer cancel()
		end := &streamEnd{link: l, ctx: ctx, in: up, out: down}
		l.server.Vote(&grpc.GenericServerStream[agentv1.VoteRequest, agentv1.VoteResponse]{ServerStream: end})
	}()
	return &streamEnd{link: l, ctx: ctx, in: down, out: up}, nil
}

// streamEnd is either end of a gRPC stream.
type streamEnd struct {
	grpc.ClientStream
	grpc.ServerStream
	link    *link
	ctx     context.Context
	in, out chan proto.Message
}

func (s *streamEnd) Context() context.Context { return s.ctx }

func (s *streamEnd) SendMsg(m any) error {
	l := s.link
	request, _ := m.(*agentv1.VoteRequest)
	withheld := len(request.GetReports()) > 0 && l.has(l.now(), l.node.name, liesSilence)
	if withheld || !l.connected(l.node, l.now()) {
		return nil
	}
	select {
	case s.out <- m.(proto.Message):
	case <-s.ctx.Done():
	}
	return s.ctx.Err()
}

func (s *streamEnd) RecvMsg(m any) error {
	select {
	case sent := <-s.in:
		proto.Merge(m.(proto.Message), sent)
	case <-s.ctx.Done():
	}
	return s.ctx.Err()
}

// receivers serves the receivers of all running clusters. The host of a URL names the cluster, and the path the receiver.
var receivers transport

type transport struct{ sync.Map }

func (c *cluster) host() string { return fmt.Sprintf("cluster-%p.test", c) }

func (t *transport) RoundTrip(request *http.Request) (*http.Response, error) {
	found, _ := t.Load(request.URL.Host)
	c := found.(*cluster)
	got := message{at: c.now(), receiver: request.URL.Path[1:]}
	if c.has(got.at, got.receiver, rejects) {
		return &http.Response{StatusCode: http.StatusInternalServerError, Body: http.NoBody}, nil
	}
	if request.Body != nil {
		body, _ := io.ReadAll(request.Body)
		if err := json.Unmarshal(body, &got); err != nil {
			got.text = string(body)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.messages = append(c.messages, got)
	if c.has(got.at, got.receiver, losesAnswer) {
		return nil, io.ErrUnexpectedEOF
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}
