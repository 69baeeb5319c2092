package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/agent/checks"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// All targets fail at once, and recover at once. The servers and the checks have their default
// settings. MUSTER_TARGETS sets the number of targets, up to 100000. The default is lower, because
// the three coordinators share one machine with all nodes.
func TestClusterKeepsWorkingWhileAllTargetsFailAndRecover(t *testing.T) {
	onlyInSoak(t)
	const alertAfter, maxDelay, maxListTime = time.Minute, 30 * time.Second, 2 * time.Second
	h := &worstHour{localGroup: newLocalGroup(t)}
	n, err := strconv.Atoi(cmp.Or(os.Getenv("MUSTER_TARGETS"), "30000"))
	h.noError(err)
	inbox := newAlertCounter(t)
	h.startFirst("--webhook", inbox.url+"/webhook", "--notify", "generic+"+inbox.url+"/chat")
	h.growToThree()
	leases := map[string]*musterv1.NodeLease{}
	for i := range 3 {
		h.StartAgent(nodeName(i), "--checks=false")
		leases[nodeName(i)] = h.awaitSession(nodeName(i), nil)
	}
	h.leader, h.term = h.awaitLeader(0, 1, 2)
	for i := range 10 {
		h.simulateOutpost(fmt.Sprint("outpost-", i))
	}

	start := time.Now()
	h.applyChecks(n)
	h.awaitCount(start, "passing votes", 3*n, h.passingVotes)
	stopListing := h.keepListing()

	failed := time.Now()
	h.failing.Store(true)
	h.awaitCount(failed, "alerts at the webhook", n, func() int { return inbox.count("firing") })
	h.awaitCount(failed, "alerts in the chat", n, inbox.chatProblems)

	recovered := time.Now()
	h.failing.Store(false)
	h.awaitCount(recovered, "ends at the webhook", n, func() int { return inbox.count("resolved") })
	if rest := lines(h.Muster("get", "alerts"), "Check"); len(rest) > 0 {
		t.Errorf("%d alerts still fire, such as %s", len(rest), rest[0])
	}

	slowest := stopListing()
	for _, method := range slices.Sorted(maps.Keys(slowest)) {
		t.Logf("%s took at most %v", method, slowest[method].Round(time.Millisecond))
		if slowest[method] > maxListTime {
			t.Errorf("want at most %v", maxListTime)
		}
	}
	delay := inbox.first.Load().Sub(failed) - alertAfter
	t.Logf("the first message was %v late", delay.Round(time.Millisecond))
	if delay > maxDelay {
		t.Errorf("want at most %v", maxDelay)
	}
	for node, before := range leases {
		if after := h.leases()[node]; !proto.Equal(after, before) {
			t.Errorf("the lease of %s has changed from %v to %v", node, before, after)
		}
	}
}

// worstHour is a cluster whose outposts simulate their attempts.
type worstHour struct {
	*localGroup
	leader  int
	term    string
	failing atomic.Bool
}

// simulateOutpost lets a real outpost join, and then votes with its certificate. The schedule, the
// retries and the stream are those of an agent.
func (h *worstHour) simulateOutpost(name string) {
	h.start(name, "agent", "--outpost", "--data-dir", h.dataDir(name), "--node", name, "--join", h.join, "--token", h.token())
	h.await(name+" has joined", func() bool { return len(h.logged(name, "session opened")) > 0 })
	h.terminate(name)
	credentials, err := identity.Load(filepath.Join(h.dataDir(name), "identity.pem"))
	h.noError(err)
	var holder identity.Holder
	holder.Set(credentials.TLS())
	conn := h.dial(h.leader, identity.AgentTLS(&holder, credentials.Roots()...))
	voter := checks.New(checks.Config{
		Compile:   func(spec.CheckHandler, *check.Probe, map[string][]byte) checks.AttemptFunc { return h.attempt },
		FindRoute: simulateTrace, MaxInFlight: checks.MaxInFlight, Log: slog.New(slog.DiscardHandler),
	})
	info := &spec.NodeInfo{
		CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckVersion: check.Version, CheckTrace: true, Capability: spec.OwnCapability,
	}
	ctx := h.t.Context()
	var running sync.WaitGroup
	h.t.Cleanup(running.Wait)
	running.Go(func() { _ = voter.Run(ctx) }) // it never fails
	running.Go(func() {
		defer conn.Close()
		if err := voter.Vote(ctx, conn, info, nil); ctx.Err() == nil {
			h.t.Errorf("the stream of %s has ended: %v", name, err)
		}
	})
}

// attempt fails in a way that makes the coordinator request a trace.
func (h *worstHour) attempt(_ context.Context, target *check.Target) *check.Attempt {
	attempt := &check.Attempt{Time: time.Now(), Duration: time.Millisecond, Address: target.Host, Outcome: spec.OutcomeSuccess}
	if h.failing.Load() {
		attempt.Outcome = spec.OutcomeFailure
		attempt.Reason = check.ReasonUnreachable
		attempt.FailedPhase = check.PhaseConnect
		attempt.Message = "connect to " + target.Host + ": no route to host"
	}
	return attempt
}

// simulateTrace returns a path that ends after eight routers.
func simulateTrace(ctx context.Context, _ *check.Target, address string) *check.Path {
	path := &check.Path{Time: time.Now(), Address: address}
	for ttl := int32(1); ttl <= check.MaxPathHops; ttl++ {
		hop := check.PathHop{TTL: ttl}
		if ttl <= 8 {
			hop.Address = fmt.Sprint("192.0.2.", ttl)
			hop.RTT = time.Millisecond
		}
		path.Hops = append(path.Hops, hop)
	}
	wake.Sleep(ctx, 5*time.Second)
	return path
}

// applyChecks creates n targets. A tenth of them have a check of their own, and the others are in
// checks of the largest size. A Service follows one of those.
func (h *worstHour) applyChecks(n int) {
	var urls []string
	for address := netip.MustParseAddr("198.18.0.1"); len(urls) < n; address = address.Next() {
		urls = append(urls, "http://"+address.String()+"/")
	}
	var manifests []string
	for i, url := range urls[:n/10] {
		manifests = append(manifests, checkManifest(fmt.Sprint("single-", i), "", url))
	}
	for i, part := range slices.Collect(slices.Chunk(urls[n/10:], check.MaxTargets)) {
		manifests = append(manifests, checkManifest(fmt.Sprint("many-", i), "", part...))
	}
	for part := range slices.Chunk(manifests, 1000) {
		h.Apply(strings.Join(part, ""))
	}
	h.Apply(`{apiVersion: v1, kind: Service, metadata: {name: many, annotations: {muster.dev/check: many-0}}, spec: {ports: [{port: 80}]}}`)
}

func (h *worstHour) passingVotes() (sum int) {
	request := &musterv1.ListChecksRequest{}
	for {
		page, err := callWithin(machinesPatience, h.api.Checks.ListChecks, request)
		h.noError(err)
		for _, c := range page.GetChecks() {
			sum += int(c.GetStatus().GetPassingVotes())
		}
		request.PageToken = page.GetNextPageToken()
		if request.GetPageToken() == "" {
			return sum
		}
	}
}

// awaitCount waits until a count reaches a value, and logs the time and the costs so far. The term
// must go on.
func (h *worstHour) awaitCount(start time.Time, what string, want int, count func() int) {
	h.t.Helper()
	reached := poll(5*time.Minute, 3*time.Second, func() bool {
		if _, term := h.awaitLeader(0, 1, 2); term != h.term {
			h.t.Fatalf("the term has ended after %v of waiting for the %s", time.Since(start), what)
		}
		return count() >= want
	})
	if !reached {
		h.t.Fatalf("%d %s after %v, want %d", count(), what, time.Since(start), want)
	}
	h.t.Logf("%d %s after %v", want, what, time.Since(start).Round(time.Second))
	for i := range 3 {
		page := h.metrics(i, "/metrics", "")
		value := func(metric string) (v float64) {
			_, rest, _ := strings.Cut(page, "\n"+metric+" ")
			_, err := fmt.Sscan(rest, &v)
			h.noError(err)
			return v
		}
		h.t.Logf("  %s (leads: %v): %.0f s of CPU time, %.0f MiB of memory, a store of %.0f MiB", coordinatorName(i), i == h.leader,
			value("process_cpu_seconds_total"), value("process_resident_memory_bytes")/(1<<20), value("muster_store_size_bytes")/(1<<20))
	}
}

// keepListing reads the first page of each list in turn, until its result is called. That function
// returns the longest time of each method. It leaves out the lists about one object, which refuse
// an empty request.
func (h *worstHour) keepListing() (stop func() map[string]time.Duration) {
	list := func(method string) error {
		ctx, cancel := context.WithTimeout(context.Background(), machinesPatience)
		defer cancel()
		return h.api.Invoke(ctx, method, &emptypb.Empty{}, &emptypb.Empty{})
	}
	methods := slices.DeleteFunc(listMethods(), func(method string) bool {
		code := status.Code(list(method))
		return code == codes.InvalidArgument || code == codes.NotFound
	})
	slowest := map[string]time.Duration{}
	calls := 0
	end := repeatCalls(h.t, func() {
		method := methods[calls%len(methods)]
		calls++
		start := time.Now()
		if err := list(method); err != nil {
			h.t.Errorf("%s: %v", method, err)
		}
		slowest[method] = max(slowest[method], time.Since(start))
	})
	return func() map[string]time.Duration {
		end()
		return slowest
	}
}

// listMethods returns the full names of the API's List methods.
func listMethods() (names []string) {
	protoregistry.GlobalFiles.RangeFilesByPackage("muster.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				if name := string(service.Methods().Get(j).Name()); strings.HasPrefix(name, "List") {
					names = append(names, fmt.Sprintf("/%s/%s", service.FullName(), name))
				}
			}
		}
		return true
	})
	return names
}

// alertCounter is a webhook and a chat. An unexpected alert fails the test.
type alertCounter struct {
	t   *testing.T
	url string
	// first is when the webhook got its first CheckDown.
	first atomic.Pointer[time.Time]

	mu sync.Mutex
	// targets has the URLs that the webhook has got, by the status of their alert.
	targets map[string]map[string]bool
	chat    []string
}

func newAlertCounter(t *testing.T) *alertCounter {
	c := &alertCounter{t: t, targets: map[string]map[string]bool{"firing": {}, "resolved": {}}}
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	c.url = server.URL
	return c
}

func (c *alertCounter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.URL.Path == "/chat" {
		if text := string(body); strings.Contains(text, " is Down") || strings.Contains(text, " are Down") {
			c.chat = append(c.chat, text)
		}
		return
	}
	var message struct {
		Alerts []struct {
			Status string
			Labels struct{ Alertname, Instance string }
		}
	}
	if err := json.Unmarshal(body, &message); err != nil {
		c.t.Errorf("the webhook can't read a message: %v", err)
	}
	others := map[string]int{}
	for _, alert := range message.Alerts {
		switch alert.Labels.Alertname {
		case "LimitAlmostReached": // a full cluster has this alert
		case "CheckDown":
			c.first.CompareAndSwap(nil, new(time.Now()))
			c.targets[alert.Status][alert.Labels.Instance] = true
		default:
			others[alert.Labels.Alertname]++
		}
	}
	if len(others) > 0 {
		c.t.Errorf("the webhook has got other alerts: %v", others)
	}
}

func (c *alertCounter) count(status string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.targets[status])
}

func (c *alertCounter) chatProblems() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return problemsIn(c.chat)
}
