package promise

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	agentchecks "github.com/musterhq/muster/agent/checks"
	recovery "github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/clock"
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
	store *memory.Store
	cache *store.Cache

	// leader is nil while there is none.
	leader *leader
	// lastLeader is in steady time. memory carries that time from one leader to the next.
	lastLeader time.Time
	memory     *clock.Memory
	generation int64
	snapshots  map[time.Duration][]store.Record // by the start of the restore
	agents     map[node]*agent
	// unsent has the pings of each job that no leader has got yet.
	unsent map[target][]ping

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
	c := &cluster{world: w, snapshots: map[time.Duration][]store.Record{}, agents: map[node]*agent{}, unsent: map[target][]ping{}}
	receivers.Store(c.host(), c)
	defer receivers.Delete(c.host())
	synctest.Test(t, func(t *testing.T) {
		c.t = t
		c.start = time.Now()
		c.memory = c.newMemory()
		c.store = memory.New()
		defer c.store.Close()
		c.cache = store.NewCache(c.store, quiet)
		defer startProcess(c.cache.Run).stop()
		<-c.cache.Ready()
		for _, n := range w.nodes {
			c.put(store.Key{Family: store.NodeInfo, Name: n.name}, n.info())
		}
		for _, job := range w.jobs {
			c.putToken(job)
			c.unsent[job] = w.pings(job)
		}
		for _, check := range w.checks {
			c.apply(check, 0)
		}
		for _, at := range c.moments() {
			time.Sleep(at - c.now())
			c.step(at)
		}
		time.Sleep(w.length - c.now())
		c.readReports()
		c.stopLeader()
		for _, a := range c.agents {
			a.stop()
		}
	})
	return c.messages
}

func (n node) info() *spec.NodeInfo {
	return &spec.NodeInfo{
		Address: n.name, Outpost: n.outpost,
		Labels: map[string]string{zoneLabel: n.zone}, CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP},
	}
}

func (c *cluster) now() time.Duration { return time.Since(c.start) }

// wallTime returns what the leader's clock shows. The nodes' clocks are always right.
func (c *cluster) wallTime() time.Time { return time.Now().Add(c.clockError(c.now())) }

func (c *cluster) newMemory() *clock.Memory {
	return clock.NewMemory(clock.Source{Wall: c.wallTime, Boot: c.now})
}

// noticeTime is how long it takes to notice that a node is gone.
func (n node) noticeTime() time.Duration {
	if n.outpost {
		return 25 * second
	}
	return 3 * second
}

// moments returns the times at which something may change, in order.
func (c *cluster) moments() []time.Duration {
	moments := []time.Duration{0}
	for _, f := range c.faults {
		switch f.kind {
		case restore:
			moments = append(moments, f.from-f.offset)
		case maintained:
			moments = append(moments, f.from-noticeMargin, f.to+noticeMargin)
		}
		for _, spell := range f.spells {
			moments = append(moments, spell.from, spell.to)
			for _, n := range c.nodes {
				moments = append(moments, spell.from+n.noticeTime())
			}
		}
	}
	for _, pings := range c.unsent {
		for _, p := range pings {
			moments = append(moments, p.at)
		}
	}
	slices.Sort(moments)
	return slices.DeleteFunc(slices.Compact(moments), func(at time.Duration) bool { return at > c.length })
}

// step applies the changes of one moment.
func (c *cluster) step(at time.Duration) {
	leaderless := c.has(at, "", leaderFaults...)
	if leaderless {
		c.stopLeader()
	}
	for _, f := range c.faults {
		c.stepFault(f, at)
	}
	if c.leader == nil && !leaderless {
		c.startLeader()
	}
	for _, n := range c.nodes {
		c.stepNode(n, at)
	}
	for _, job := range c.jobs {
		c.stepJob(job, at)
	}
}

func (c *cluster) stepFault(f fault, at time.Duration) {
	switch f.kind {
	case restore:
		if at == f.from-f.offset {
			c.snapshots[f.from] = c.state()
		}
		if at == f.from {
			c.restore(c.snapshots[f.from])
			c.lastLeader = c.start.Add(f.from - f.offset) // the gap of a restore begins with its snapshot
			c.put(recovery.Key, store.EncodeJSON(recovery.State{Time: c.lastLeader, RestoreTime: time.Now(), Unreported: true}))
			c.memory = c.newMemory()
		}
	case wrongClock:
		if at == f.from {
			c.shiftStoredTimes(f.offset)
		}
	case paused, edited:
		if at == f.from {
			c.apply(c.check(f.subject), at)
		}
	case maintained:
		c.stepNotice(f, at)
	case drained:
		c.stepDrain(f, at)
	case silenced:
		c.stepSilence(f, at)
	case acknowledged:
		c.stepAcknowledgement(f, at)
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
		c.put(key, &spec.NodeStatus{Verdict: verdict, Since: c.wallTime()})
	}
}

func (c *cluster) compiler(n node) func(spec.CheckHandler, *check.Probe, map[string][]byte) agentchecks.AttemptFunc {
	targets := map[string]target{}
	for _, t := range c.targets {
		targets[t.url] = t
	}
	return func(_ spec.CheckHandler, probe *check.Probe, _ map[string][]byte) agentchecks.AttemptFunc {
		return func(ctx context.Context, parsed *check.Target) *check.Attempt {
			t := targets["http://"+parsed.Host+"/"]
			answer := c.answer(n, t, c.now())
			attempt := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeSuccess, Message: string(answer)}
			switch answer {
			case refuses:
				attempt.Outcome, attempt.Reason = spec.OutcomeFailure, check.ReasonRefused
				if t.answers {
					attempt.Reason = check.ReasonStatus
				}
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

// state returns the records that muster has written. The user applies the current checks and
// silences again after a restore.
func (c *cluster) state() []store.Record {
	records, _, err := c.store.List(c.t.Context(), store.CheckStates, store.Alerts, store.NodeStatus, store.Config, store.Silences)
	if err != nil {
		c.t.Error(err)
	}
	return slices.DeleteFunc(records, func(r store.Record) bool { return r.Key.Family == store.Silences && !isAcknowledgement(r) })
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

// link is a node's connection to the leader. It drops the messages that the world does not let
// through.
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
		// No sender uses a message again, so a shallow copy is enough.
		reflect.ValueOf(m).Elem().Set(reflect.ValueOf(sent).Elem())
	case <-s.ctx.Done():
	}
	return s.ctx.Err()
}

// receivers serves the receivers of all running clusters. The host of a URL names the cluster, and
// the path the receiver.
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
