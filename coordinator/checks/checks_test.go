package checks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/internal/wake"
)

// fixture is a coordinator's Checks on a store in memory, with scripted agents. It needs a synctest
// bubble.
type fixture struct {
	*Checks
	t          *testing.T
	store      *memory.Store
	faults     *storetest.Faults
	cache      *store.Cache
	quota      *frameQuota
	lastLeader time.Time
	termClock  *clock.Clock
	conn       *grpc.ClientConn
	stop       func()
	agents     map[string]*agent

	mu      sync.Mutex
	failing bool
	// silent makes the failures timeouts of a connection.
	silent  bool
	revoked string
	changed map[spec.ObjectName]bool
}

// agent reports each of its targets every second, without thresholds.
type agent struct {
	disconnect func()
	// fixture.mu guards these fields.
	checks   map[string]*agentv1.CheckAssignment
	triggers []uint64
	err      error
}

var shop = spec.ObjectName{Namespace: "default", Name: "shop"}

const shopURL = `http://10.0.0.1/?q="a\b"`

func start(t *testing.T, nodes ...string) *fixture {
	f := &fixture{t: t, store: memory.New(), agents: map[string]*agent{}, changed: map[spec.ObjectName]bool{}}
	f.faults = storetest.NewFaults(f.store)
	f.quota = &frameQuota{Store: f.faults}
	f.cache = store.NewCache(f.store, slog.New(slog.DiscardHandler))
	var wg sync.WaitGroup
	wg.Go(func() { f.cache.Run(t.Context()) })
	<-f.cache.Ready()
	t.Cleanup(func() {
		f.stop()
		f.store.Close()
		wg.Wait()
	})
	f.startCoordinator()
	for _, name := range nodes {
		info := &spec.NodeInfo{CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckVersion: check.Version}
		f.put(store.Key{Family: store.NodeInfo, Name: name}, info)
		f.connect(name, nil)
	}
	return f
}

func (f *fixture) startCoordinator() {
	f.Checks = New(Deps{
		Store: f.quota, Cache: f.cache, LastRun: f.lastLeader, Log: slog.New(slog.DiscardHandler), Caller: f.caller,
		History: series.Defaults, Clock: f.termClock,
		Register: func(_ context.Context, node string, info *spec.NodeInfo) error {
			f.put(store.Key{Family: store.NodeInfo, Name: node}, info)
			return nil
		},
		Changed: func(checks map[spec.ObjectName]bool) { f.locked(func() { f.changed = checks }) },
	})
	server, l := grpc.NewServer(), bufconn.Listen(1<<20)
	agentv1.RegisterVoterServiceServer(server, f.Checks)
	conn, _ := grpc.NewClient("passthrough:///", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { server.Serve(l) })
	wg.Go(func() { f.Run(ctx) })
	f.conn, f.stop = conn, func() {
		cancel()
		conn.Close()
		server.Stop()
		wg.Wait()
	}
}

func (f *fixture) caller(ctx context.Context) (p identity.Principal, err error) {
	p = identity.Principal{Name: metadata.ValueFromIncomingContext(ctx, "node")[0], Role: identity.RoleNode}
	if strings.HasPrefix(p.Name, "outpost") {
		p.Role = identity.RoleOutpost
	}
	f.locked(func() {
		if f.revoked == p.Name {
			err = errors.New("revoked")
		}
	})
	return p, err
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) connect(name string, outpost *spec.NodeInfo) *agent {
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(f.t.Context(), "node", name))
	a := &agent{disconnect: cancel, checks: map[string]*agentv1.CheckAssignment{}}
	stream, err := agentv1.NewVoterServiceClient(f.conn).Vote(ctx)
	if err != nil {
		f.t.Fatal(err)
	}
	if outpost != nil {
		stream.Send(&agentv1.VoteRequest{Outpost: wire.NodeInfoToProto(outpost)})
	}
	var trials []*agentv1.AssignedTarget
	var traced []check.VoteReport
	go func() {
		defer cancel()
		for m, err := stream.Recv(); ; m, err = stream.Recv() {
			f.locked(func() {
				if address := m.GetTrial().GetTraceAddress(); address != "" {
					path := &check.Path{Time: time.Now(), Address: address, Hops: []check.PathHop{{TTL: 1, Address: "10.80.5.1"}}}
					handle := m.GetTrial().GetCheck().GetTargets()[0].GetHandle()
					traced = append(traced, check.VoteReport{Handle: handle, Vote: check.VoteMissing, Path: path})
					return
				}
				a.err, trials = err, append(trials, m.GetTrial().GetCheck().GetTargets()...)
				a.triggers = append(a.triggers, m.GetTrigger().GetHandles()...)
				for _, uid := range m.GetAssignments().GetRemoved() {
					delete(a.checks, uid)
				}
				for _, c := range m.GetAssignments().GetChecks() {
					a.checks[c.GetUid()] = c
				}
			})
			if err != nil {
				return
			}
		}
	}()
	go func() {
		for wake.Sleep(ctx, time.Second) {
			var reports, tried []check.VoteReport
			f.locked(func() {
				for _, c := range a.checks {
					reports = append(reports, f.reports(c.GetTargets())...)
				}
				tried, trials, traced = append(f.reports(trials), traced...), nil, nil
			})
			stream.Send(wire.VoteRequestToProto(reports, tried, time.Now()))
		}
	}()
	f.agents[name] = a
	return a
}

func (f *fixture) reports(targets []*agentv1.AssignedTarget) (all []check.VoteReport) {
	for _, g := range targets {
		a := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeSuccess, Duration: time.Second / 4,
			StatusCode: 200, HTTPVersion: 1.1, FailureRatio: 0.125}
		if f.failing {
			a.Outcome = spec.OutcomeFailure
			a.Reason = check.ReasonRefused
			a.Message = strings.Repeat("x", check.MaxMessage)
		}
		if f.failing && f.silent {
			a.Reason, a.FailedPhase, a.Address = check.ReasonTimeout, check.PhaseConnect, "10.0.0.1"
			a.Message = "connect: timed out after 5s"
		}
		all = append(all, check.VoteReport{Handle: g.GetHandle(), Vote: check.VoteOf(a.Outcome), Since: a.Time, Attempt: a})
	}
	return all
}

func (f *fixture) put(key store.Key, value store.Value) {
	revision, err := f.store.Commit(context.Background(), store.Txn{Then: []store.Write{{Key: key, Value: value}}})
	if err := errors.Join(err, f.cache.Wait(context.Background(), revision)); err != nil {
		f.t.Error(err)
	}
}

func newCheck(change ...func(*check.Check)) *check.Check {
	c := &check.Check{Meta: spec.Meta{Name: shop.Name, UID: "uid"}, Spec: check.Spec{Targets: []string{shopURL}}}
	for _, f := range change {
		f(c)
	}
	check.Default(c)
	return c
}

var shopKey = store.Key{Family: store.Checks, Namespace: shop.Namespace, Name: shop.Name}

func (f *fixture) apply(change ...func(*check.Check)) {
	f.put(shopKey, newCheck(change...))
	f.sleep(3 * time.Second)
}

func (f *fixture) sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *fixture) fail(failing bool) {
	f.locked(func() { f.failing = failing })
	f.sleep(3 * time.Second)
}

func (f *fixture) stored() *check.TargetRecord {
	r, _, _ := store.Get[*check.TargetRecord](f.cache.View(), recordKey(verdict.TargetID{Check: shop, URL: shopURL}))
	return r
}

// want fails unless the verdict in memory and the stored one are as given.
func (f *fixture) want(want check.Verdict) *check.TargetStatus {
	f.t.Helper()
	g, stored := f.Targets(shop)[0], f.stored()
	if g.Verdict != want || stored == nil || stored.Transitions[len(stored.Transitions)-1].Verdict != want {
		f.t.Fatalf("got %+v, stored %+v; want %s", g, stored, want)
	}
	return g
}

func TestOnlyChangesOfVerdictsAndFramesAreStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		f.apply()
		f.want(check.Up)
		before := f.cache.View().Revision()
		f.sleep(10 * time.Minute)
		if writes := f.cache.View().Revision() - before; writes != 2 || f.cache.View().Len(store.CheckSeries) != 2 {
			t.Errorf("a steady check has made %d writes, want only two frames", writes)
		}
		f.locked(func() { f.changed = nil })
		f.fail(true)
		f.want(check.Down)
		if !f.changed[shop] || f.Serving(shop)[netip.MustParseAddr("10.0.0.1")] {
			t.Errorf("changed %v, serving %v", f.changed, f.Serving(shop))
		}
		f.put(shopKey, nil)
		f.sleep(time.Second)
		if f.stored() != nil || len(f.agents["n1"].checks) != 0 {
			t.Errorf("after the deletion: record %v, assignments %v", f.stored(), f.agents["n1"].checks)
		}
	})
}

func TestFlappingTargetIsWrittenOncePerMinuteAndStaysSmall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, strings.Fields("a b c d e f g h i")...)
		f.apply(func(c *check.Check) { c.Spec.From.Nodes = 9 })
		before := f.cache.View().Revision()
		for i := range 60 { // three minutes
			f.fail(i%2 == 0)
		}
		if writes := f.cache.View().Revision() - before; writes > 10 || !f.Targets(shop)[0].Flapping {
			t.Errorf("%d writes for 60 transitions", writes)
		}
		f.sleep(flapPause)
		f.want(check.Up)
		if wire.TargetRecordSize(f.stored()) > maxRecordBytes {
			t.Errorf("the record has %d bytes", wire.TargetRecordSize(f.stored()))
		}
	})
}

func TestRestartKeepsTheVerdictAndRecordsALongStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		f.apply()
		f.fail(true)
		since := f.want(check.Down).Since
		f.stop()
		f.lastLeader = time.Now()
		orphan := recordKey(verdict.TargetID{Check: shop, URL: "http://removed/"})
		f.put(orphan, &check.TargetRecord{Target: "http://removed/"})
		f.sleep(5 * time.Minute)
		f.startCoordinator()
		f.sleep(2 * time.Second)
		for _, name := range []string{"n1", "n2", "n3"} {
			f.connect(name, nil)
		}
		f.sleep(2 * time.Minute)
		var day check.DaySummary
		f.Do(func(t *verdict.Table, now time.Time) {
			day = t.History(verdict.TargetID{Check: shop, URL: shopURL}, now).Days[0]
		})
		if g := f.want(check.Down); !g.Since.Equal(since) || day.NotMeasured < 5*time.Minute || day.Down > 3*time.Minute {
			t.Errorf("Down since %v, want %v; day %+v", g.Since, since, day)
		}
		if v := f.cache.View(); v.Lookup(orphan) != nil || v.Lookup(gapsKey) == nil {
			t.Errorf("the record of a removed target: %v; the gaps: %v", v.Lookup(orphan), v.Lookup(gapsKey))
		}
	})
}

func TestFrozenCoordinatorRecordsAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		f.sleep(10 * time.Minute)
		f.Do(func(*verdict.Table, time.Time) { f.lastRun = f.lastRun.Add(-5 * time.Minute) })
		f.sleep(2 * time.Second)
		f.Do(func(table *verdict.Table, now time.Time) {
			if days := table.History(verdict.TargetID{Check: shop, URL: shopURL}, now).Days; days[0].NotMeasured < 5*time.Minute {
				t.Errorf("got %+v", days)
			}
		})
	})
}

func TestChangedOrDeletedSecretOfAVariableReachesTheNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(func(c *check.Check) {
			c.Spec.Probe.Env = []check.EnvVar{{Name: "A", Secret: &check.SecretKeyRef{Name: "api", Key: "token"}}}
		})
		key := store.Key{Family: store.Secrets, Namespace: "default", Name: "api"}
		for _, token := range []string{"one", "two", ""} {
			if token == "" {
				f.put(key, nil)
			} else {
				f.put(key, &spec.Secret{Data: map[string][]byte{"token": []byte(token)}})
			}
			f.sleep(time.Second)
			if got := string(f.agents["n1"].checks["uid"].GetSecrets()["api/token"]); got != token {
				t.Errorf("the node has %q, want %q", got, token)
			}
		}
	})
}

func TestNodesGetOnlyTheSecretValuesThatTheirCheckNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		outpost := f.connect("outpost", &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}})
		setSecret := func(namespace, token string) {
			f.put(store.Key{Family: store.Secrets, Namespace: namespace, Name: "api"},
				&spec.Secret{Data: map[string][]byte{"token": []byte(token), "other": []byte("unused")}})
			f.sleep(time.Second)
		}
		header := func(c *check.Check) {
			c.Spec.Probe.HTTP = &check.HTTP{Headers: []check.Header{{Name: "A", Secret: &check.SecretKeyRef{Name: "api", Key: "token"}}}}
		}
		setSecret("elsewhere", "foreign")
		f.apply(header)
		for _, step := range []struct{ token, want string }{{"", "map[]"}, {"one", "map[api/token:one]"}, {"two", "map[api/token:two]"}} {
			if step.token != "" {
				setSecret("default", step.token)
			}
			if got := fmt.Sprintf("%s", f.agents["n1"].checks["uid"].GetSecrets()); got != step.want || len(outpost.checks) != 0 {
				t.Errorf("the node got %s, want %s; the outpost got %v", got, step.want, outpost.checks)
			}
		}
		f.apply(header, func(c *check.Check) { c.Spec.From.SecretsOnOutposts = true })
		if len(outpost.checks["uid"].GetSecrets()) != 1 {
			t.Errorf("with secretsOnOutposts, the outpost got %v", outpost.checks)
		}
	})
}

func TestOnlyANewSecretValueRestartsTheVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		// A target gets a new handle when its votes are dropped.
		handleWith := func(token, note string) any {
			f.put(store.Key{Family: store.Secrets, Namespace: "default", Name: "api"},
				&spec.Secret{Meta: spec.Meta{Annotations: map[string]string{"note": note}}, Data: map[string][]byte{"token": []byte(token)}})
			f.apply(func(c *check.Check) {
				c.Annotations = map[string]string{"note": note}
				c.Spec.Probe.HTTP = &check.HTTP{Headers: []check.Header{{Name: "A", Secret: &check.SecretKeyRef{Name: "api", Key: "token"}}}}
			})
			return f.agents["n1"].checks["uid"].GetTargets()[0].GetHandle()
		}
		first := handleWith("one", "a")
		if handleWith("one", "b") != first {
			t.Error("a new annotation has dropped the votes")
		}
		if handleWith("two", "b") == first {
			t.Error("a new value has kept the votes")
		}
	})
}

func TestStreamAloneDecidesTheStateOfAnOutpost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		a := f.connect("outpost", &spec.NodeInfo{Labels: map[string]string{"a": "b"}, GossipAddress: "10.0.0.9:1", Network: spec.NetworkHostGW})
		wantAfter := func(d time.Duration, want spec.Verdict) {
			t.Helper()
			f.sleep(d)
			if s, _, _ := store.Get[*spec.NodeStatus](f.cache.View(), store.Key{Family: store.NodeStatus, Name: "outpost"}); s.Verdict != want {
				t.Errorf("got %+v, want %s", s, want)
			}
		}
		wantAfter(time.Second, spec.VerdictReady)
		info, _, _ := store.Get[*spec.NodeInfo](f.cache.View(), store.Key{Family: store.NodeInfo, Name: "outpost"})
		if !info.Outpost || len(info.Labels) > 0 || info.GossipAddress+info.Network != "" || !f.Connected("outpost") {
			t.Errorf("stored %+v", info)
		}
		a.disconnect()
		wantAfter(outpostGrace/2, spec.VerdictReady)
		wantAfter(outpostGrace, spec.VerdictUnreachable)
	})
}

func TestBadStreamsAreEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2")
		replaced := f.agents["n1"]
		f.sleep(time.Second)
		f.connect("n1", nil)
		f.locked(func() { f.revoked = "n2" })
		f.put(store.Key{Family: store.NodeInfo, Name: "n2"}, nil)
		agents := map[string]*agent{
			"a newer stream": replaced, "revoked": f.agents["n2"], "required in the first message": f.connect("outpost-1", nil),
			"version": f.connect("outpost-2", &spec.NodeInfo{Version: strings.Repeat("1", maxField+1)}),
			"os":      f.connect("outpost-3", &spec.NodeInfo{OS: "\x1b[2J"}),
			"arch":    f.connect("outpost-4", &spec.NodeInfo{Arch: strings.Repeat("x", 50_000)}),
		}
		f.sleep(helloTimeout + time.Second)
		for want, a := range agents {
			if !strings.Contains(fmt.Sprint(a.err), want) {
				t.Errorf("got %v, want %q", a.err, want)
			}
		}
		if !f.Connected("n1") {
			t.Error("the end of the older stream has removed the newer one")
		}
	})
}

func TestTryReportsEachNodeAndStoresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2")
		f.sleep(time.Second)
		f.agents["n2"].disconnect()
		f.sleep(time.Second)
		before := f.cache.View().Revision()
		results, err := f.Try(t.Context(), newCheck(), TryOptions{})
		if err != nil || len(results) != 2 || results[0].Attempt.Outcome != spec.OutcomeSuccess ||
			results[1].Attempt.Message != "node n2 does not respond" || f.cache.View().Revision() != before || len(f.trials) != 0 {
			t.Errorf("got %+v, %v", results, err)
		}
	})
}

func TestLargestTrialKeepsAllResultsDespiteASuspectNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, strings.Fields("n0 n1 n2 n3 n4 n5 n6 n7 n8 n9")...)
		largest := func(c *check.Check) {
			c.Spec.From.Nodes, c.Spec.Targets = check.MaxNodes, nil
			for i := range MaxTrialTargets {
				c.Spec.Targets = append(c.Spec.Targets, fmt.Sprint("http://10.0.1.", i))
			}
		}
		f.apply(largest)
		f.Do(func(table *verdict.Table, now time.Time) {
			_, targets := table.Assignment("n0", shop)
			failed := &check.Attempt{Time: now, Outcome: spec.OutcomeFailure}
			for _, g := range targets {
				table.Observe("n0", check.VoteReport{Handle: g.Handle, Vote: check.VoteFail, Since: now.Add(-time.Minute), Attempt: failed}, now)
			}
			table.Tick(now)
		})
		results, err := f.Try(t.Context(), newCheck(largest), TryOptions{})
		if err != nil || len(results) <= MaxTrialTargets*check.MaxNodes {
			t.Fatalf("got %d results and %v, want additional ones for the suspect node", len(results), err)
		}
		for _, r := range results {
			if r.Attempt.Outcome != spec.OutcomeSuccess {
				t.Fatalf("%s from %s: %s", r.Target, r.Node, r.Attempt.Message)
			}
		}
	})
}

func TestSlowTailDropsAttemptsAndCountsThem(t *testing.T) {
	testenv.Slow(t, "makes thousands of attempts")
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		f.apply()
		err := f.Tail(t.Context(), verdict.TargetID{Check: shop}, func(results []check.Result, dropped uint64) error {
			if dropped > 0 && len(results) == maxTail {
				return io.EOF
			}
			time.Sleep(maxTail * time.Second)
			return nil
		})
		if !errors.Is(err, io.EOF) {
			t.Errorf("got %v", err)
		}
	})
}

func TestMetricsHaveBlackboxExportersNamesAndFollowTheVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		want := func(values map[string]string) {
			t.Helper()
			w := httptest.NewRecorder()
			f.ServeHTTP(w, httptest.NewRequest("GET", "/metrics/checks", nil))
			parser := expfmt.NewTextParser(model.LegacyValidation)
			families, err := parser.TextToMetricFamilies(w.Body)
			if err != nil {
				t.Fatal(err)
			}
			for name, want := range values {
				var got []float64
				for _, m := range families[name].GetMetric() {
					got = append(got, m.GetGauge().GetValue())
					if m.GetLabel()[1].GetValue() != shopURL {
						t.Errorf("%s has the labels %v", name, m.GetLabel())
					}
				}
				if fmt.Sprint(got) != want {
					t.Errorf("%s: got %v, want %s", name, got, want)
				}
			}
		}
		f.apply()
		want(map[string]string{
			"probe_success": "[1]", "probe_duration_seconds": "[0.25]", "probe_http_status_code": "[200]", "probe_http_version": "[1.1]",
			"probe_http_duration_seconds": "[0 0 0 0 0]", "probe_icmp_duration_seconds": "[]", "probe_ssl_earliest_cert_expiry": "[]",
			"muster_check_vote": "[1 1 1]", "muster_check_failure_ratio": "[0.125 0.125 0.125]",
		})
		f.fail(true)
		want(map[string]string{"probe_success": "[0]", "muster_check_vote": "[0 0 0]"})
		f.apply(func(c *check.Check) {
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: "2100-01-01T00:00:00Z"}
		})
		want(map[string]string{"probe_success": "[]", "muster_check_paused": "[1]"})
		f.apply(func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{"no": "node"} })
		f.sleep(2 * verdict.Grace)
		want(map[string]string{"probe_success": "[]", "muster_check_paused": "[0]", "muster_check_verdict": "[1]", "muster_check_vote": "[]"})
	})
}

func TestEverySeriesHasTheLabelsOfItsCheckUnderUniqueNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		labels := map[string]string{"group": "home", "a.b": "first", "a/b": "second", "1.x": "digit", "exported_job": "twice", "empty": ""}
		want := map[string]string{"group": "home", "a_b": "second", "exported___x": "digit", "exported_exported_job": "twice",
			"check": shop.Name, "namespace": shop.Namespace, "instance": shopURL, "job": "", "z3": "v", "z4": ""}
		for name := range strings.FieldsSeq("check instance namespace node phase reason verdict job") {
			labels[name] = "own"
			want["exported_"+name] = "own"
		}
		for i := range 10 { // four of them are within the limit
			labels[fmt.Sprint("z", i)] = "v"
		}
		f.apply(func(c *check.Check) { c.Labels = labels })
		w := httptest.NewRecorder()
		f.ServeHTTP(w, httptest.NewRequest("GET", "/metrics/checks", nil))
		parser := expfmt.NewTextParser(model.LegacyValidation) // it refuses duplicate names
		families, err := parser.TextToMetricFamilies(w.Body)
		if err != nil || families["probe_success"] == nil {
			t.Fatalf("got %v and the error %v", families, err)
		}
		for metric, family := range families {
			got := map[string]string{}
			for _, label := range family.GetMetric()[0].GetLabel() {
				got[label.GetName()] = label.GetValue()
			}
			for name, value := range want {
				if got[name] != value {
					t.Errorf("%s has %s=%q, want %q", metric, name, got[name], value)
				}
			}
		}
	})
}
