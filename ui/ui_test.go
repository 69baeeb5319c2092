package ui

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/ui/uitest"
)

const token = "0123456789abcdef"

func parse[T any, M uitest.Message[T]](format string, args ...any) M {
	return uitest.Parse[T, M](format, args...)
}

// fakeCluster is an API whose responses a test sets. A watch sends its responses, and then stays
// open.
type fakeCluster struct {
	mu        sync.Mutex
	responses map[string][]proto.Message // by method
	calls     map[string]int
	down      bool
	// unknown has the methods that fail with the code Unimplemented.
	unknown []string
	// handlers replace methods, and watches has the latest call of each method.
	handlers map[string]func(grpc.ServerStream)
	watches  map[string]grpc.ServerStream
	// clockOffset is how far the coordinator's clock is ahead.
	clockOffset time.Duration
	fakeWrites
}

func (f *fakeCluster) serve(_ any, stream grpc.ServerStream) error {
	full, _ := grpc.MethodFromServerStream(stream)
	method := path.Base(full)
	f.mu.Lock()
	f.calls[method]++
	responses, down := f.responses[method], f.down
	handler := f.handlers[method]
	f.watches[method] = stream
	f.mu.Unlock()
	if handler != nil {
		handler(stream)
		return nil
	}
	if method == "GetTime" && !down {
		return stream.SendMsg(&musterv1.GetTimeResponse{Time: timestamppb.New(time.Now().Add(f.clockOffset))})
	}
	if md, _ := metadata.FromIncomingContext(stream.Context()); len(md["authorization"]) > 0 {
		return f.serveVisitor(method, strings.TrimPrefix(md["authorization"][0], "Bearer "), stream)
	}
	stream.RecvMsg(&emptypb.Empty{})
	if slices.Contains(f.unknown, method) {
		return status.Error(codes.Unimplemented, "unknown method")
	}
	if down {
		return status.Error(codes.Unavailable, "dial 10.9.0.1: connection refused")
	}
	watch := strings.HasPrefix(method, "Watch")
	if watch {
		responses = append(slices.Clip(responses), &musterv1.WatchPodsResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED})
	} else if len(responses) == 0 {
		responses = []proto.Message{&emptypb.Empty{}}
	}
	for _, r := range responses {
		stream.SendMsg(r)
	}
	if watch {
		<-stream.Context().Done()
	}
	return nil
}

func (f *fakeCluster) setDown(down bool) {
	f.change(func() { f.down = down })
}

func (f *fakeCluster) change(edit func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	edit()
}

// count returns the number of calls since the last count.
func (f *fakeCluster) count() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, calls := range f.calls {
		n += calls
	}
	clear(f.calls)
	return n
}

// newCluster returns a cluster with n of each: nodes, ready pods, and checks with one target. The
// first target is Down. All free text is the given one.
func newCluster(n int, text string) *fakeCluster {
	f := &fakeCluster{calls: map[string]int{}, responses: map[string][]proto.Message{
		"GetStatus":        {parse[musterv1.GetStatusResponse](`writable: true receivers {name: "ops" destination: %q error: %[1]q}`, text)},
		"ListAlerts":       {parse[musterv1.ListAlertsResponse](`alerts {name: "NodeLost" page: "/nodes" waiting: %q}`, text)},
		"ReadPodLogs":      {&musterv1.ReadPodLogsResponse{Data: []byte(text)}},
		"ListEvents":       {parse[musterv1.ListEventsResponse](`events {reason: %q message: %[1]q}`, text)},
		"ListProbes":       {parse[musterv1.ListProbesResponse](`probes {container: %q errored_reason: %[1]q recent {output: %[1]q}}`, text)},
		"GetPodDiagnosis":  {parse[musterv1.GetPodDiagnosisResponse](`diagnosis {summary: %q notes: %[1]q steps {text: %[1]q}}`, text)},
		"GetCheckHistory":  {parse[musterv1.GetCheckHistoryResponse](`history {transitions {message: %q votes {missing: %[1]q}}}`, text)},
		"ListCheckResults": {parse[musterv1.ListCheckResultsResponse](`results {node: %q attempt {message: %[1]q}}`, text)},
		"ListNotices":      {parse[musterv1.ListNoticesResponse](`notices {spec {message: %q} status {active: true}}`, text)},
		"ListOutages": {parse[musterv1.ListOutagesResponse](`warnings: %q outages {namespace: "default" check: "n000" target: %[1]q
			message: %[1]q}`, text)},
		"ListFailovers":    {parse[musterv1.ListFailoversResponse](`failovers {pod: %q from: %[1]q}`, text)},
		"ListCoordinators": {parse[musterv1.ListCoordinatorsResponse](`coordinators {name: "secret" reachable: true version: %q}`, text)},
	}}
	f.handlers = map[string]func(grpc.ServerStream){}
	f.watches = map[string]grpc.ServerStream{}
	add := func(method string, m proto.Message) { f.responses[method] = append(f.responses[method], m) }
	for i := range n {
		meta := fmt.Sprintf(`meta {namespace: "default" name: "n%03d" uid: "%[1]d" labels {key: "label" value: %q}}`, i, text)
		verdict, vote := "CHECK_VERDICT_UP", "VOTE_PASS"
		if i == 0 {
			verdict, vote = "CHECK_VERDICT_DOWN", "VOTE_FAIL"
		}
		add("WatchChecks", parse[musterv1.WatchChecksResponse](`type: 1 check {%s status {verdict: %s message: %q}}`, meta, verdict, text))
		add("WatchCheckTargets", parse[musterv1.WatchCheckTargetsResponse](`type: 1 target {namespace: "default" check: "n%03d" target: %q
			verdict: %s message: %[2]q uptime: 0.5 failure_ratio: 0.2 votes {node: "secret-node" zone: %[2]q vote: %[4]s
			cause {message: %[2]q}}}`, i, text, verdict, vote))
		add("WatchNodes", parse[musterv1.WatchNodesResponse](`type: 1 node {%s status {verdict: 1} info {kernel: %q}}`,
			strings.Replace(meta, `namespace: "default"`, "", 1), text))
		add("WatchPods", parse[musterv1.WatchPodsResponse](`type: 1 pod {%s node: "n%03d" spec {containers {name: "main"}}
			status {conditions {type: "Ready" status: 1}}}`, meta, i))
	}
	return f
}

// address is a listener that only has an address.
type address struct {
	net.Listener
	text string
}

func (a address) Addr() net.Addr { return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(a.text)) }

// dial returns a client of the cluster.
func (f *fakeCluster) dial(t *testing.T) *client.Client {
	listener, server := bufconn.Listen(1<<20), grpc.NewServer(grpc.UnknownServiceHandler(f.serve))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient("passthrough:///fake", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &client.Client{
		ClientConn: conn, Alerts: musterv1.NewAlertServiceClient(conn), Checks: musterv1.NewCheckServiceClient(conn),
		Cluster: musterv1.NewClusterServiceClient(conn), Coordinators: musterv1.NewCoordinatorServiceClient(conn),
		Credentials: musterv1.NewCredentialServiceClient(conn), Notices: musterv1.NewNoticeServiceClient(conn),
		Pods: musterv1.NewPodServiceClient(conn), Probes: musterv1.NewProbeServiceClient(conn),
		Silences: musterv1.NewSilenceServiceClient(conn), Nodes: musterv1.NewNodeServiceClient(conn),
	}
}

// runServer runs a page on a port until the test ends.
func runServer(t *testing.T, cfg Config, port net.Listener, mirrored, visitors *client.Client) *Server {
	cfg.Token = token
	cfg.Listen = cmp.Or(cfg.Listen, "127.0.0.1:7707")
	s := newServer(cfg, address{port, cfg.Listen}, mirrored, visitors, slog.New(slog.NewTextHandler(t.Output(), nil)))
	var running sync.WaitGroup
	running.Go(func() { s.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return s
}

// start runs a page for the cluster. Call it in a bubble.
func (f *fakeCluster) start(t *testing.T, cfg Config) *Server {
	api := f.dial(t)
	s := runServer(t, cfg, bufconn.Listen(1), api, api)
	time.Sleep(time.Second)
	return s
}

// request sends "METHOD URL" with pairs of headers to the address 192.0.2.1.
func request(s *Server, line string, headers ...string) *httptest.ResponseRecorder {
	return requestWithBody(s, line, "", headers...)
}

func requestWithBody(s *Server, line, body string, headers ...string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(line, " ")
	ctx := context.WithValue(context.Background(), http.LocalAddrContextKey, address{text: "192.0.2.1:7707"}.Addr())
	r, w := httptest.NewRequestWithContext(ctx, method, target, strings.NewReader(body)), httptest.NewRecorder()
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	s.ServeHTTP(w, r)
	return w
}

func get(s *Server, view string, headers ...string) *httptest.ResponseRecorder {
	return request(s, "GET http://localhost/"+view, append(headers, "Authorization", "Bearer "+token)...)
}

func allViews(target string) []string {
	return []string{
		"", "checks", "nodes", "pods", "failovers", "alerts", "outages", "places",
		"node?name=n000", "pod?name=n000", "target?name=n000&target=" + url.QueryEscape(target),
	}
}

func TestEveryPathNeedsTheTokenAndAKnownHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCluster(1, "x").start(t, Config{})
		for _, view := range append(allViews("x"), "page.css", "page.js", "uplot.js", "nothing", "badge/n000.svg", "status.json", "logo") {
			for _, headers := range [][]string{nil, {"Authorization", "Bearer "}, {"Authorization", token}, {"Cookie", "muster_7707=" + token[1:]}} {
				w := request(s, "GET http://localhost/"+view, headers...)
				if w.Code != http.StatusUnauthorized || strings.Contains(w.Body.String(), "n000") {
					t.Errorf("%q with %q: status %d", view, headers, w.Code)
				}
			}
			if w := request(s, "GET http://foreign.example/"+view, "Authorization", "Bearer "+token); w.Code != http.StatusForbidden {
				t.Errorf("%q with a foreign host: status %d", view, w.Code)
			}
		}
		first := request(s, "GET "+s.Link())
		cookie := first.Result().Cookies()[0]
		if first.Code != http.StatusOK || !cookie.HttpOnly || strings.Contains(first.Body.String(), token) {
			t.Errorf("the link: status %d, cookie %v", first.Code, cookie)
		}
		if w := request(s, "GET http://localhost/pods", "Cookie", cookie.Name+"="+cookie.Value); w.Code != http.StatusOK {
			t.Errorf("with the cookie: status %d", w.Code)
		}
		if w := request(s, "POST "+s.Link()); w.Code != http.StatusUnauthorized {
			t.Errorf("POST: status %d", w.Code)
		}
	})
}

func TestAcceptedHostsAndPathsFollowTheFlags(t *testing.T) {
	external := &url.URL{Scheme: "https", Host: "ops.example", Path: "/muster/"}
	for _, c := range []struct {
		cfg  Config
		want map[string]int
	}{
		{Config{}, map[string]int{"127.0.0.1:9/": 200, "[::1]:9/": 200, "LOCALHOST./": 200, "localhost.example/": 403, "192.0.2.9/": 403}},
		{Config{Listen: "0.0.0.0:7707"}, map[string]int{"192.0.2.1:7707/": 200, "ops.example/": 403}},
		{Config{Public: true}, map[string]int{"status.example/": 403}},
		{Config{Public: true, Listen: "0.0.0.0:7707"}, map[string]int{"status.example/": 200}},
		{Config{Public: true, Listen: "0.0.0.0:7707", ExternalURL: external}, map[string]int{"status.example/": 403, "ops.example/muster/": 200}},
		{Config{ExternalURL: external}, map[string]int{"ops.example/muster/pods": 200, "ops.example/pods": 200, "ops.example/muster": 302}},
		{Config{ExternalURL: &url.URL{Host: "ops.example", Path: "/pods/"}}, map[string]int{"localhost/pods/pods": 200, "localhost/pods": 200}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newCluster(1, "x").start(t, c.cfg)
			for target, want := range c.want {
				if got := request(s, "GET http://"+target, "Authorization", "Bearer "+token).Code; got != want {
					t.Errorf("%+v: %s: status %d, want %d", c.cfg, target, got, want)
				}
			}
		})
	}
}

func TestNoViewPassesOnMarkup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const text = `"'><marquee>`
		s := newCluster(1, text).start(t, Config{Site: text})
		for _, view := range append(allViews(text), "pods?q="+url.QueryEscape(text)) {
			w := get(s, view)
			body := w.Body.String()
			if w.Code != http.StatusOK || strings.Contains(body, "<marquee") || view != "pods" && strings.Count(body, "&lt;marquee&gt;") < 3 {
				t.Errorf("%q: status %d:\n%s", view, w.Code, body)
			}
			policy := w.Header().Get("Content-Security-Policy")
			if !strings.HasPrefix(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
				t.Errorf("%q has the policy %q", view, policy)
			}
		}
	})
}

func TestPageListsAlertsAndReceiversOrWarnsOfNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shows := func(f *fakeCluster, texts ...string) {
			s := f.start(t, Config{})
			wantWords(t, s, "alerts", texts...)
		}
		shows(newCluster(1, "x"), "NodeLost", "Waits for x", " ops ")
		none := newCluster(1, "x")
		none.responses["GetStatus"][0] = &musterv1.GetStatusResponse{
			Writable: true, Warnings: []string{display.NoReceiver},
			WarningDetails: []*musterv1.WarningDetail{{Reason: musterv1.WarningReason_WARNING_REASON_NO_RECEIVER}},
		}
		shows(none, "There is no receiver", "There are none")
	})
}

func TestReplicasOnOneNodeAreNoProblemOnThePage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.responses["GetStatus"][0] = &musterv1.GetStatusResponse{
			Writable: true, Warnings: []string{"colocated", "overheated"},
			WarningDetails: []*musterv1.WarningDetail{{Reason: musterv1.WarningReason_WARNING_REASON_REPLICAS_ON_ONE_NODE}},
		}
		body := get(f.start(t, Config{}), "").Body.String()
		if strings.Contains(body, "colocated") || !strings.Contains(body, "overheated") {
			t.Errorf("want only the second warning:\n%s", body)
		}
	})
}

func TestShareOfFailuresFollowsTheUptime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for view, public := range map[string]bool{"": true, "checks": false, "target?namespace=default&name=n000&target=x": false} {
			body := get(newCluster(1, "x").start(t, Config{Public: public}), view).Body.String()
			if !strings.Contains(body, " (20% fail now)") {
				t.Errorf("%q:\n%s", view, body)
			}
		}
	})
}

func TestPublicPageReadsAndShowsNothingButChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "secret")
		s := f.start(t, Config{Public: true})
		for _, view := range append(allViews("secret")[1:], "status", "overview", "missing", "badge", "badge/n002.svg", "badge/other/n000.svg") {
			if w := get(s, view); w.Code != http.StatusNotFound {
				t.Errorf("%q: status %d", view, w.Code)
			}
		}
		shows := func(view, want string) {
			t.Helper()
			body := request(s, "GET http://localhost/"+view).Body.String()
			if !strings.Contains(body, want) || strings.Contains(body, "secret") || strings.Contains(body, "refused") {
				t.Errorf("%q, want %q and no secret:\n%s", view, want, body)
			}
		}
		shows("?q=secret&name=secret", "1 of 2 services is down")
		shows("status.json", `"summary":"1 of 2 services is down"`)
		shows("feed.atom", "<title>n000 is down</title>")
		shows("badge/n000.svg", "n000: Down 50%")
		shows("badge/default/n001.svg", "n001: Up 50%")
		time.Sleep(uptimeInterval)
		f.mu.Lock()
		methods := strings.Join(slices.Sorted(maps.Keys(f.calls)), " ")
		f.mu.Unlock()
		if methods != "GetTime ListCheckTargets ListCoordinators ListNotices ListOutages WatchCheckTargets WatchChecks" {
			t.Errorf("it has called %s", methods)
		}

		f.setDown(true)
		time.Sleep(publicGrace / 2)
		shows("", "1 of 2 services is down")
		time.Sleep(publicGrace)
		shows("", "The current status is not known")
		shows("badge/n001.svg", "n001: Unknown")
		shows("status.json", `"displayName":"n001","status":"Unknown"`)
		s = f.start(t, Config{Public: true})
		shows("badge/n001.svg", "status: Unknown")
	})
}

func TestManyOpenPagesCauseNoMoreCallsThanOne(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	for name, view := range map[string]func(int) string{
		"the same pod":   func(int) string { return "pod?name=n001" },
		"different pods": func(i int) string { return fmt.Sprintf("pod?name=n%03d", i) },
		"different rows": func(i int) string { return fmt.Sprintf("checks?q=n%03d", i) },
		"public":         func(i int) string { return fmt.Sprint([]string{"", jsonPath, feedPath}[i%3], "?page=", i) },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(50, "x")
			s := f.start(t, Config{Public: name == "public"})
			calls := func(pages int) int {
				for round := range 10 + 80 { // 5 s to open the pages, and 40 s to count
					if round == 10 {
						f.count()
					}
					for i := range pages {
						get(s, view(i))
					}
					time.Sleep(500 * time.Millisecond)
				}
				return f.count()
			}
			if one, fifty := calls(1), calls(50); fifty > one+one/50 {
				t.Errorf("%s: %d calls for one page, and %d for 50", name, one, fifty)
			}
		})
	}
}

func TestPageSaysThatItsDataIsOldAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.down = true
		s := f.start(t, Config{})
		for _, step := range []struct {
			down         bool
			want, absent string
		}{
			{true, "There is no data yet", "There are no"}, {false, "1 target is down", `id="stale"`},
			{true, "The data below is old", "10.9.0.1"}, {false, "1 target is down", `id="stale"`},
		} {
			f.setDown(step.down)
			time.Sleep(3 * time.Second)
			for _, view := range allViews("x")[:5] {
				if body := get(s, view).Body.String(); !strings.Contains(body, step.want) || strings.Contains(body, step.absent) {
					t.Fatalf("%q: want %q and not %q:\n%s", view, step.want, step.absent, body)
				}
			}
		}
	})
}

func TestOpenPodKeepsItsEvidenceWhileTheCoordinatorIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "evidence")
		s := f.start(t, Config{})
		for range 100 {
			if body := get(s, "pod?name=n000").Body.String(); !strings.Contains(body, "<pre>evidence") {
				t.Fatalf("the log is gone:\n%s", body)
			}
			f.setDown(true)
			time.Sleep(300 * time.Millisecond)
		}
	})
}

func TestListsArePagedAndFiltered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCluster(250, "Blue").start(t, Config{})
		for view, want := range map[string]string{
			"checks":                  "1 to 100 of 250",
			"checks?page=3":           "201 to 250 of 250",
			"checks?page=99999999999": "201 to 250 of 250",
			"checks?page=-1":          "1 to 100 of 250",
			"checks?q=up&page=2":      `href="?page=3&amp;q=up"`,
			"pods?q=label%3DbLUE+n1":  "n199",
			"pods?q=n1+n2":            "Nothing matches",
			"nodes?page=2":            "51 to 100 of 250",
			"":                        "Show all 250 targets",
		} {
			if body := get(s, view).Body.String(); !strings.Contains(body, want) {
				t.Errorf("%q lacks %q", view, want)
			}
		}
	})
}

func TestUnchangedViewIsNotSentAgainAndAMissingObjectIsNoErrorForAnOpenPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCluster(3, "x").start(t, Config{})
		etag := get(s, "").Header().Get("ETag")
		time.Sleep(time.Minute)
		if w := get(s, "", "If-None-Match", etag); w.Code != http.StatusNotModified {
			t.Errorf("status %d, want 304", w.Code)
		}
		get(s, "pod?sq=n0")
		if get(s, "pods?q=n0").Code != http.StatusOK {
			t.Error("a view got the response of another")
		}
		if opened, polled := get(s, "pod?name=gone"), get(s, "pod?name=gone", "If-None-Match", etag); opened.Code != 404 || polled.Code != 200 {
			t.Errorf("a missing pod has the statuses %d and %d", opened.Code, polled.Code)
		}
	})
}

func TestViewShowsOnlyTheEndOfALongLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		chunk := &musterv1.ReadPodLogsResponse{Data: []byte(strings.Repeat("ä", 10000))}
		f.responses["ReadPodLogs"] = append(slices.Repeat([]proto.Message{chunk}, 50), &musterv1.ReadPodLogsResponse{Data: []byte("the end")})
		if body := get(f.start(t, Config{}), "pod?name=n000").Body.String(); len(body) > 2*maxLogBytes || !strings.Contains(body, "äthe end") {
			t.Errorf("the view has %d bytes, or lacks the end", len(body))
		}
	})
}

func TestTokenFileIsCreatedOnceAndRefusedIfWeak(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	created, err := LoadToken(file)
	info, _ := os.Stat(file)
	if again, _ := LoadToken(file); err != nil || again != created || info.Mode().Perm() != 0o600 {
		t.Errorf("%q, then %q, %v, %v", created, again, info.Mode(), err)
	}
	os.WriteFile(file, []byte("\n"), 0o600)
	if _, err := LoadToken(file); err == nil {
		t.Error("an empty token is accepted")
	}
}
