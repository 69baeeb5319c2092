package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/loadtest/harness"
)

// externalFixture is a coordinator that runs independently of the load test. It has one unrelated
// pending pod.
type externalFixture struct {
	target clientconfig.Context
	pods   musterv1.PodServiceClient
	nodes  musterv1.NodeServiceClient
	tokens musterv1.ClusterServiceClient
}

func startExternal(t *testing.T) *externalFixture {
	t.Helper()
	c := &coordinators{test: &Test{cfg: ingestConfig()}, dir: t.TempDir(), children: map[string]*harness.Child{}, pids: map[string]int{}}
	c.test.cfg.LeaseTTL = fence.DefaultTTL
	if err := c.start(t.Context(), coordinatorJob{Name: firstCoordinator, Listen: anyPort}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.children[firstCoordinator].Stop(); err != nil {
			t.Error(err)
		}
	})
	conf, err := clientconfig.Load(c.clientConfig())
	if err != nil {
		t.Fatal(err)
	}
	s := &externalFixture{}
	if s.target, err = conf.Context(""); err != nil {
		t.Fatal(err)
	}
	conn, err := s.target.Dial()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	s.pods, s.nodes, s.tokens = musterv1.NewPodServiceClient(conn), musterv1.NewNodeServiceClient(conn), musterv1.NewClusterServiceClient(conn)
	other := &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: "other"}, Spec: &spec.PodSpec{
			Containers: []spec.Container{{Name: "main", Command: []string{"true"}}},
		},
	}
	if _, err := s.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: wire.PodToProto(other)}); err != nil {
		t.Fatal(err)
	}
	return s
}

// checkClean fails t if the load test left pods, nodes or tokens behind.
func (s *externalFixture) checkClean(t *testing.T) {
	t.Helper()
	pods, err := s.pods.ListPods(t.Context(), &musterv1.ListPodsRequest{})
	if err != nil || len(pods.GetPods()) != 1 || pods.GetPods()[0].GetMeta().GetName() != "other" {
		t.Errorf("pods are left: %v, %v", pods.GetPods(), err)
	}
	nodes, err := s.nodes.ListNodes(t.Context(), &musterv1.ListNodesRequest{})
	if err != nil || len(nodes.GetNodes()) != 0 {
		t.Errorf("nodes are left: %v, %v", nodes.GetNodes(), err)
	}
	tokens, err := s.tokens.ListTokens(t.Context(), &musterv1.ListTokensRequest{})
	if err != nil || len(tokens.GetTokens()) != 0 {
		t.Errorf("tokens are left: %v, %v", tokens.GetTokens(), err)
	}
}

func TestMeasuresAndCleansUpExternalCoordinator(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	t.Parallel()
	s := startExternal(t)
	cfg := ingestConfig()
	cfg.External = &s.target
	cfg.CoordinatorArgv = []string{"/no/such/coordinator"}
	cfg.TempDir = t.TempDir()
	looked := false
	cfg.Runs = harness.MaxRuns // the first test must outlast the second
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, err := start(ctx, cfg, func(p Progress) {
		if p.Run > 1 {
			cancel()
		}
		if p.Sample == nil || looked {
			return
		}
		looked = true
		got, err := s.pods.GetPod(t.Context(), &musterv1.GetPodRequest{Namespace: "default", Name: "other"})
		if err != nil || got.GetPod().GetNode() != "" {
			t.Errorf("the unrelated pod is on %q, %v", got.GetPod().GetNode(), err)
		}
		if _, err := start(t.Context(), cfg, func(Progress) {}); err == nil ||
			!strings.HasPrefix(err.Error(), "node loadtest-0 already exists") {
			t.Errorf("a second, concurrent test: %v", err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range r.Table() {
		t.Log(strings.Join(row, " | "))
	}
	if !looked || r.Busy == nil || r.RSS == nil || *r.RSS < 1<<20 || r.Anon != nil {
		t.Errorf("%+v", r)
	}
	if r.External == nil || r.External.Server != s.target.Server || r.External.Version == "" || r.External.Unmeasured != "" {
		t.Errorf("given: %+v", r.External)
	}
	s.checkClean(t)
}

func TestInterruptedTestCleansUpExternalCoordinator(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	t.Parallel()
	s := startExternal(t)
	cfg := ingestConfig()
	cfg.External = &s.target
	cfg.Duration = time.Hour
	cfg.TempDir = t.TempDir()
	for _, at := range []string{"join", "placement", ""} {
		ctx, cancel := context.WithCancel(t.Context())
		_, err := start(ctx, cfg, func(p Progress) {
			if at == "" && p.Sample != nil || at != "" && strings.HasPrefix(p.Activity, at) {
				cancel()
			}
		})
		cancel()
		if !errors.Is(err, harness.ErrNoData) {
			t.Errorf("ended while %s: %v", at, err)
		}
		s.checkClean(t)
	}
}

func TestFleetDoesNotRestartExternalCoordinator(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	t.Parallel()
	s := startExternal(t)
	cfg := ingestConfig()
	cfg.External, cfg.TempDir = &s.target, t.TempDir()
	r := measureFleet(t, cfg)
	if r.Restart != nil || r.LastAck != nil || r.Churn == nil || r.Churn.Replaced < 1 ||
		r.Churn.Cuts != 0 || r.CPUCores == nil || len(r.Failures) != 0 && !r.Invalid {
		t.Errorf("%+v", r)
	}
	if text := tableText(r.Table()); !strings.Contains(text, "rollout, node loss and restart, because the coordinator is external") {
		t.Error(text)
	}
	s.checkClean(t)
}

func tableText(rows [][]string) string {
	var b strings.Builder
	for _, row := range rows {
		b.WriteString(strings.Join(row, " | ") + "\n")
	}
	return b.String()
}

func TestUnknownUsageIsNullAndExplained(t *testing.T) {
	r := (&Test{cfg: Config{IngestOnly: true}}).result(&outcome{
		external: &ExternalCoordinator{Server: "10.0.0.1:7400", Version: "0.1.0", Unmeasured: "read the coordinator's metrics: refused"},
		runs:     []measurement{{Seconds: 20, Offered: 180_000, Ingested: 179_000, CPU: -1, CPUSeconds: 20, RSS: -1, Anon: -1}},
	})
	b, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"cpu_us_per_result":null`, `"busy_cores":null`, `"rss_bytes":null`, `"anon_bytes":null`} {
		if !strings.Contains(string(b), want) {
			t.Errorf("the result lacks %s: %s", want, b)
		}
	}
	text := tableText(r.Table())
	for _, want := range []string{"CPU per result | unknown", "memory | unknown", "are unknown: read the coordinator's metrics: refused"} {
		if !strings.Contains(text, want) {
			t.Errorf("the table lacks %q:\n%s", want, text)
		}
	}
}

func TestUnreadableMetricsReturnError(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	s := startExternal(t)
	status, err := s.tokens.GetStatus(t.Context(), &musterv1.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	m, err := harness.CoordinatorMetrics(&s.target, status.GetAddresses())
	if err != nil {
		t.Fatal(err)
	}
	before, err := m.Usage(t.Context())
	if err != nil || before.CPU <= 0 || before.RSS < 1<<20 || before.Anon >= 0 {
		t.Errorf("%+v, %v", before, err)
	}
	for want, change := range map[string]func(*harness.Metrics){
		"no process metrics": func(m *harness.Metrics) { m.URL = strings.TrimSuffix(m.URL, "metrics") + "healthz" },
		"404":                func(m *harness.Metrics) { m.URL += "/no/such" },
		"certificate":        func(m *harness.Metrics) { m.Client = http.DefaultClient },
	} {
		changed := *m
		change(&changed)
		if u, err := changed.Usage(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v, %v, want %q", u, err, want)
		}
	}
	if _, err := harness.CoordinatorMetrics(&s.target, nil); err == nil {
		t.Error("metrics without an address")
	}
}
