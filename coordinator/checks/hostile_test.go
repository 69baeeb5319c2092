package checks

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// rawCall is a call of Vote whose messages the test writes itself. It only counts the responses.
type rawCall struct {
	grpc.ServerStream
	ctx       context.Context
	requests  chan *agentv1.VoteRequest
	ended     chan error
	responses atomic.Int32
}

func (c *rawCall) Context() context.Context { return c.ctx }

func (c *rawCall) Send(*agentv1.VoteResponse) error {
	c.responses.Add(1)
	return nil
}

func (c *rawCall) Recv() (*agentv1.VoteRequest, error) {
	select {
	case request := <-c.requests:
		return request, nil
	case <-c.ctx.Done():
		return nil, io.EOF
	}
}

// send passes a message to the coordinator, and returns the error with which the call has ended, if
// any.
func (c *rawCall) send(request *agentv1.VoteRequest) error {
	c.requests <- request
	synctest.Wait()
	select {
	case err := <-c.ended:
		return err
	default:
		return nil
	}
}

func (f *fixture) open(node string) *rawCall {
	call := &rawCall{
		ctx:      metadata.NewIncomingContext(f.t.Context(), metadata.Pairs("node", node)),
		requests: make(chan *agentv1.VoteRequest, 1),
		ended:    make(chan error, 1),
	}
	go func() { call.ended <- f.Vote(call) }()
	f.sleep(time.Second)
	return call
}

// openAndGreet is like open. For an outpost, it keeps the rate of streams, and sends the first
// message.
func (f *fixture) openAndGreet(node string) *rawCall {
	call := f.open(node)
	if node == "outpost" {
		info := &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}}
		if err := call.send(&agentv1.VoteRequest{Outpost: wire.NodeInfoToProto(info)}); err != nil {
			f.t.Fatal(err)
		}
		f.sleep(streamPause)
	}
	return call
}

// bait is a message with which a node tries to mention people and to send them a link.
const bait = `@everyone [log in](https://bait.test/) "%s\`

// strictReceiver accepts every notification, and fails the test if one is malformed or passes the
// bait on to a chat.
type strictReceiver struct{ t *testing.T }

func (s strictReceiver) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	// muster also reads Alertmanager's status and its alerts.
	sound := json.Valid(body) || r.Method == http.MethodGet
	if r.URL.Hostname() == "chat.test" {
		sound = !regexp.MustCompile(`@everyone|https://bait\.test`).Match(body)
	}
	if !sound || !utf8.Valid(body) || len(body) > 32<<10 || strings.Contains(string(body), "%!") {
		s.t.Errorf("%s gets %q", r.URL, body)
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(`{"id":"1","event":"message"}`))}, nil
}

func pick[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// hostileRequest returns a plausible report about the first target, in which up to three fields are
// replaced.
func hostileRequest(random *rand.Rand) *agentv1.VoteRequest {
	now := time.Now()
	plausible := pick(random,
		&check.Attempt{Time: now, Outcome: spec.OutcomeSuccess},
		&check.Attempt{Time: now, Outcome: spec.OutcomeWarning, Reason: check.ReasonSlow},
		&check.Attempt{Time: now, Outcome: spec.OutcomeFailure, Reason: check.ReasonRefused},
		&check.Attempt{Time: now, Outcome: spec.OutcomeErrored, Reason: pick(random, "", check.ReasonDenied)})
	plausible.Message = pick(random, "", "text", bait, strings.Repeat("<", check.MaxMessage))
	reports := []check.VoteReport{{Handle: 1, Vote: check.VoteOf(plausible.Outcome), Since: now, Attempt: plausible}}
	request := wire.VoteRequestToProto(reports, nil, now)
	report := request.Reports[0]
	attempt := report.Attempt
	for range random.IntN(4) {
		instant := pick(random, nil, timestamppb.New(time.Time{}), timestamppb.New(now.Add(-time.Hour)), timestamppb.New(now.AddDate(7999, 0, 0)),
			&timestamppb.Timestamp{Seconds: math.MinInt64})
		duration := pick(random, nil, durationpb.New(-1), durationpb.New(math.MaxInt64-2*time.Second), durationpb.New(math.MaxInt64))
		pick(random,
			func() { request.SendTime = instant },
			func() { request.Trials = request.Reports },
			func() { report.Handle = random.Uint64N(3) },
			func() { report.Vote = musterv1.Vote(random.IntN(6)) },
			func() { report.Vote = musterv1.Vote_VOTE_FAIL },
			func() { report.Since = instant },
			func() { report.Resent = true },
			func() { report.Attempt = nil },
			func() { attempt.Time = instant },
			func() { attempt.CertificateExpiry = instant },
			func() { attempt.Duration = duration },
			func() { attempt.Phases.Connect = duration },
			func() { attempt.Outcome = musterv1.ProbeOutcome(random.IntN(7)) },
			func() { attempt.Reason = musterv1.CheckReason(random.IntN(20)) },
			func() { attempt.Address = pick(random, "::1", "fe80::1%\x1b[2J", "host") },
			func() { attempt.HttpVersion = float32(math.NaN()) },
		)()
	}
	return request
}

// The seeds run as a test. "make soak SUITE=fuzz" tries further ones.
func FuzzReportsAreRefusedOrSafeForAllReaders(fuzz *testing.F) {
	seeds := uint64(9)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		fuzz.Add(seed)
	}
	fuzz.Fuzz(func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			nodes := []string{"outpost", "n1", "n2", "n3"}[seed%2:][:1+seed%3]
			f := start(t, nodes[1-seed%2:]...)
			f.apply(func(c *check.Check) { c.Spec.AlertAfter = new(time.Duration) })
			transport := http.DefaultTransport
			t.Cleanup(func() { http.DefaultTransport = transport })
			http.DefaultTransport = strictReceiver{t}
			receivers := alert.Config{
				Webhooks: []string{"http://webhook.test/"}, Alertmanagers: []string{"http://alertmanager.test"},
				Chats: []string{"generic+http://chat.test/", "ntfy://chat.test/topic"}, RepeatInterval: 10 * time.Minute,
			}
			if _, err := receivers.Receivers(); err != nil {
				t.Fatal(err)
			}
			checkRules := rules.NewChecks()
			rule := func(e *rules.Evaluation) {
				f.Do(func(table *verdict.Table, _ time.Time) { checkRules.Evaluate(e, table) })
			}
			deps := alert.Deps{Rules: []func(*rules.Evaluation){rule}, Flush: f.Flush, Store: f.store, Cache: f.cache, Log: f.deps.Log}
			deps.Delivered = func(alerts map[rules.Key]*rules.Alert) {
				f.Do(func(table *verdict.Table, now time.Time) { rules.MarkNotified(table, alerts, now) })
			}
			var alerter sync.WaitGroup
			alerter.Go(func() { alert.New(receivers, deps).Run(t.Context()) })
			t.Cleanup(alerter.Wait)
			calls := map[string]*rawCall{}
			for range 150 {
				node := pick(random, nodes...)
				if calls[node] == nil {
					calls[node] = f.openAndGreet(node)
				}
				if err := calls[node].send(hostileRequest(random)); err != nil {
					t.Fatal(err)
				}
				f.readEverything()
				f.sleep(2*messagePause + pick(random, 0, 0, 0, time.Second, time.Second, 10*time.Second, verdict.Grace))
			}
		})
	})
}

// readEverything reads the check as the API, its clients and Prometheus do.
func (f *fixture) readEverything() {
	targets := f.Targets(shop)
	c := wire.CheckToProto(newCheck(), new(verdict.Summarize(targets)))
	if _, err := wire.CheckStatusFromProto(c.GetStatus()); err != nil {
		f.t.Fatalf("a client can't read the status: %v", err)
	}
	target := wire.CheckTargetToProto(targets[0])
	texts := append(display.TargetNotes(target), display.TargetSummary(target))
	f.Do(func(table *verdict.Table, now time.Time) {
		id := verdict.TargetID{Check: shop, URL: shopURL}
		for _, result := range wire.CheckResultsToProto(table.Results(id, 5)) {
			texts = append(texts, display.CheckAttempt(result.GetAttempt()))
		}
		target.History = wire.TargetRecordToProto(table.History(id, now))
	})
	if _, err := proto.Marshal(target); err != nil || strings.ContainsFunc(strings.Join(texts, ""), unicode.IsControl) {
		f.t.Fatalf("the target is shown as %q: %v", texts, err)
	}
	stored, _ := proto.Marshal(wire.TargetRecordToProto(f.stored()))
	record := cmp.Or(f.stored(), &check.TargetRecord{})
	exempt := wire.TargetRecordSize(&check.TargetRecord{Outages: record.Outages, Months: record.Months})
	if _, err := (wire.Codec{}).Decode(string(store.CheckStates), stored); err != nil ||
		len(stored)-exempt > maxRecordBytes || exempt > 20<<10 {
		f.t.Fatalf("the next leader gets a record of %d bytes, with %d of outages and months: %v", len(stored), exempt, err)
	}
	response := httptest.NewRecorder()
	f.ServeHTTP(response, httptest.NewRequest("GET", "/metrics/checks", nil))
	parser := expfmt.NewTextParser(model.LegacyValidation)
	if _, err := parser.TextToMetricFamilies(response.Body); err != nil {
		f.t.Fatal(err)
	}
}

func TestReconnectsOfAnOutpostCauseFewSmallWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		before := f.cache.View().Revision()
		for i := range 200 {
			handlers := slices.Repeat([]spec.CheckHandler{check.HandlerHTTP, check.HandlerTCP}, 100+i)
			f.connect("outpost", &spec.NodeInfo{Version: fmt.Sprint(i), CheckHandlers: handlers, Kernel: strings.Repeat("x", 1000)})
			f.sleep(100 * time.Millisecond)
		}
		info, _, _ := store.Get[*spec.NodeInfo](f.cache.View(), store.Key{Family: store.NodeInfo, Name: "outpost"})
		if writes := f.cache.View().Revision() - before; writes > 10 || proto.Size(wire.NodeInfoToProto(info)) > 100 {
			t.Errorf("%d writes in 20 s, and the last is %+v", writes, info)
		}
		f.connect("outpost-2", &spec.NodeInfo{})
		f.sleep(time.Second)
		if !f.Connected("outpost") || !f.Connected("outpost-2") {
			t.Error("the refusals have affected another stream")
		}
	})
}

func TestReportsOfAnOutpostHaveARate(t *testing.T) {
	testenv.Slow(t, "sends thousands of reports")
	for size, perSecond := range map[int]int{0: 200, 1: 200, wire.MaxVoteReports: 20} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			call := f.openAndGreet("outpost")
			begun := time.Now()
			request := wire.VoteRequestToProto(f.reports(make([]*agentv1.AssignedTarget, size)), nil, begun)
			for range perSecond + 3 { // the first does not rest, one is resting, and one is in the channel
				call.requests <- request
			}
			if took := time.Since(begun); took < time.Second || took > 2*time.Second {
				t.Errorf("%d messages of %d reports take %v", perSecond, size, took)
			}
		})
	}
}
