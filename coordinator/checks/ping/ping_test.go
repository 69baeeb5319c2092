package ping

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const token, otherToken = "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278", "another-token-of-22-characters"

// fixture is a Server with a scripted leader, which knows the two tokens.
type fixture struct {
	*Server
	t        *testing.T
	listener *bufconn.Listener
	stop     func()

	mu sync.Mutex
	// leader is "up", "gone" or "silent".
	leader string
	// contact is when the leader was last up. last is the latest request that it has accepted.
	contact time.Time
	last    *musterv1.PingCheckRequest
	calls   int
	// delay is how long the next call takes to reach the leader. times has when the leader thinks
	// that each ping has arrived.
	delay time.Duration
	times []time.Time
	// got has texts such as "SUCCESS 3 output 2s", with the exit code, the body and the age.
	got []string
	// refusals has the reasons for the refused pings.
	refusals []string
}

func test(t *testing.T, cacheReady bool, stopped time.Duration, run func(*testing.T, *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, log := memory.New(), slog.New(slog.DiscardHandler)
		defer db.Close()
		for _, name := range []string{token, otherToken} {
			meta := spec.Meta{Namespace: "default", Name: name}
			c := &check.Check{Meta: meta, Spec: check.Spec{Probe: check.Probe{Push: &check.Push{SecretName: name}}}}
			if name == otherToken {
				c.Spec.Probe.Push.Methods = []string{"POST"}
			}
			secret := &spec.Secret{Meta: meta, Data: map[string][]byte{"token": []byte(name)}}
			if _, err := db.Commit(t.Context(), store.Txn{Then: []store.Write{
				{Key: store.Key{Family: store.Checks, Namespace: "default", Name: name}, Value: c},
				{Key: store.Key{Family: store.Secrets, Namespace: "default", Name: name}, Value: secret},
			}}); err != nil {
				t.Fatal(err)
			}
		}
		f := &fixture{t: t, leader: "up", listener: bufconn.Listen(1 << 20)}
		deps := Deps{Cache: store.NewCache(db, log), Send: f.lead, Contact: f.lastContact, Log: log}
		if stopped > 0 {
			deps.Stopped = time.Now().Add(-stopped)
		}
		f.Server = New(deps)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		f.stop = func() {
			cancel()
			running.Wait()
		}
		defer f.stop()
		running.Go(func() { f.Run(ctx, f.listener) })
		if cacheReady {
			running.Go(func() { deps.Cache.Run(ctx) })
		}
		synctest.Wait()
		run(t, f)
	})
}

func (f *fixture) lead(ctx context.Context, req *musterv1.PingCheckRequest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	switch {
	case f.leader == "silent":
		f.mu.Unlock()
		<-ctx.Done()
		f.mu.Lock()
		return ctx.Err()
	case f.leader == "gone":
		return status.Error(codes.Unavailable, "no leader")
	case !slices.Contains([]string{token, otherToken, ""}, req.GetToken()):
		return status.Error(codes.NotFound, "not found")
	case req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_REFUSED:
		f.refusals = append(f.refusals, string(req.GetBody()))
		return nil
	case req.GetToken() == otherToken && req.GetMethod() != "POST":
		return status.Error(codes.InvalidArgument, "wrong method")
	}
	f.last = req
	time.Sleep(f.delay)
	f.delay = 0
	f.times = append(f.times, time.Now().Add(-req.GetAge().AsDuration()))
	f.got = append(f.got, fmt.Sprint(strings.TrimPrefix(req.GetSignal().String(), "PING_SIGNAL_"), " ", req.GetExitCode(), " ",
		string(req.GetBody()), " ", req.GetAge().AsDuration().Truncate(time.Second)))
	return nil
}

func (f *fixture) setLeader(state string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.leader == "up" {
		f.contact = time.Now()
	}
	f.leader = state
}

// lastContact implements Deps.Contact. A silent leader still sends its heartbeats.
func (f *fixture) lastContact() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.leader == "gone" {
		return f.contact
	}
	return time.Now()
}

// take returns what the leader has got, after it has had time for the queue.
func (f *fixture) take() []string {
	time.Sleep(sendTimeout + time.Second)
	f.mu.Lock()
	defer f.mu.Unlock()
	defer func() { f.got = nil }()
	return f.got
}

func (f *fixture) request(method, path, body string, want int) {
	f.t.Helper()
	response := httptest.NewRecorder()
	f.ServeHTTP(response, httptest.NewRequest(method, path, strings.NewReader(body)))
	if response.Code != want || want == 200 && (response.Body.String() != "OK" || response.Header().Get("Ping-Body-Limit") != "100000") {
		f.t.Fatalf("%s %s: got %d %q, want %d", method, path, response.Code, response.Body, want)
	}
}

func TestPathsAreThoseOfHealthchecks(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		for _, c := range []struct{ method, path, body, want string }{
			{"GET", "", "", "SUCCESS 0  0s"},
			{"HEAD", "/0", "", "SUCCESS 0  0s"},
			{"PUT", "/", "", "SUCCESS 0  0s"},
			{"POST", "/start?rid=1", "", "START 0  0s"},
			{"POST", "/255?rid=1", "no space\n", "SUCCESS 255 no space 0s"},
			{"POST", "/fail", "see /ping/" + token, "FAIL 0 see /ping/TOKEN 0s"},
			// borgmatic 1.7.7 appends "/start" to the URL as text.
			{"POST", "//start", "", "START 0  0s"},
			{"POST", "?create=1/start", "", "START 0  0s"},
			{"POST", "?status=up&x=1/fail", "", "FAIL 0  0s"},
			{"POST", "?create=1?status=down", "", "FAIL 0  0s"},
			{"POST", "?status%3Ddown", "", "FAIL 0  0s"},
			{"POST", `?status\=down\&x\=1`, "", "FAIL 0  0s"},
			{"POST", "", strings.Repeat("a", maxBodyBytes-1) + "bc", "SUCCESS 0 …" + strings.Repeat("a", 252) + "b 0s"},
		} {
			f.request(c.method, "/ping/"+token+c.path, c.body, 200)
			if got := f.take(); !slices.Equal(got, []string{c.want}) {
				t.Errorf("%s %s: got %q, want %q", c.method, c.path, got, c.want)
			}
		}
		for path, code := range map[string]int{"x": 404, "/stop": 404, "/-1": 404, "/fail/1": 404, "/256": 400, "/99999999999999999999": 400} {
			f.request("GET", "/ping/"+token+path, "", code)
		}
		f.request("GET", "/", "", 404)
		f.request("POST", "/ping/"+token+"/log", "", 200)
		if got := f.take(); got != nil {
			t.Errorf("the leader got %q", got)
		}
	})
}

func TestEachCheckGetsTenStartsASecond(t *testing.T) {
	test(t, true, 0, func(_ *testing.T, f *fixture) {
		for range 2 {
			for range 10 {
				f.request("GET", "/ping/"+token+"/log", "", 200)
				f.request("GET", "/ping/"+token+"/start", "", 200)
			}
			f.request("GET", "/ping/"+token+"/start", "", 429)
			f.request("POST", "/ping/"+otherToken+"/start", "", 200)
			time.Sleep(time.Second)
		}
	})
}

func TestEndOfARunIsNeverRefusedOrDroppedForOtherPings(t *testing.T) {
	for _, flood := range []string{"/log", "/start", "", "/1"} {
		t.Run(flood, func(t *testing.T) {
			test(t, true, 0, func(t *testing.T, f *fixture) {
				send := func() {
					for range 3 * maxPerToken {
						f.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/ping/"+token+flood, http.NoBody))
					}
				}
				send()
				f.request("POST", "/ping/"+token+"/fail", "disk full", 200)
				if flood != "/1" {
					send()
				}
				f.request("POST", "/ping/"+token, "done", 200)
				got := f.take()
				if !slices.Contains(got, "FAIL 0 disk full 0s") || got[len(got)-1] != "SUCCESS 0 done 0s" || len(got) > maxRate+maxPerToken {
					t.Errorf("got %q", got)
				}
			})
		})
	}
}

func TestCoordinatorThatIsCutOffKeepsThePingAndRespondsWith503(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		f.setLeader("gone")
		time.Sleep(time.Minute)
		f.request("POST", "/ping/"+token+"/3?rid=A", "oops", 503) // the first ping of the cut
		f.setLeader("up")
		if got := f.take(); !slices.Equal(got, []string{"SUCCESS 3 oops 0s"}) || !f.last.GetMaybeRepeated() || f.last.GetRunId() != "A" {
			t.Errorf("got %q and %v", got, f.last)
		}
		f.request("POST", "/ping/"+token, "", 200)
		f.take()
		if f.last.GetMaybeRepeated() {
			t.Errorf("a new ping is sent as %v", f.last)
		}
		f.setLeader("silent")
		f.request("POST", "/ping/"+token, "", 200)
		time.Sleep(maxLeaderless)
		f.request("POST", "/ping/"+token, "", 503)
	})
}

func TestOnlyTheAllowedMethodsCount(t *testing.T) {
	for _, cacheReady := range []bool{false, true} {
		t.Run(fmt.Sprint(cacheReady), func(t *testing.T) {
			test(t, cacheReady, 0, func(t *testing.T, f *fixture) {
				for _, method := range []string{"GET", "HEAD", "post", "POSTPOSTPOSTPOSTPOST"} {
					f.request(method, "/ping/"+otherToken, "", 405)
				}
				f.setLeader("gone")
				f.request("GET", "/ping/"+otherToken+"/fail", "", map[bool]int{false: 200, true: 405}[cacheReady])
				f.request("POST", "/ping/"+otherToken, "", 200)
				f.setLeader("up")
				if got := f.take(); !slices.Equal(got, []string{"SUCCESS 0  0s"}) {
					t.Errorf("got %q", got)
				}
			})
		})
	}
}

func TestPingThatTheLeaderDoesNotConfirmIsPassedOnLaterWithItsAge(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		f.setLeader("silent") // it has died during the call
		f.request("POST", "/ping/"+token+"/start", "", 200)
		f.setLeader("gone")
		f.request("POST", "/ping/"+token+"/3", "oops", 200)
		time.Sleep(time.Minute)
		f.setLeader("up")
		if got, want := f.take(), []string{"START 0  1m2s", "SUCCESS 3 oops 1m0s"}; !slices.Equal(got, want) || f.queue.len() > 0 {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestNeitherWrongTokensNorABusyJobCrowdOutAPing(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		f.setLeader("gone")
		for i := range 2 * check.MaxPushChecks {
			f.request("GET", fmt.Sprintf("/ping/%030d", i), "", 404)
		}
		if f.calls > maxRate {
			t.Errorf("wrong tokens have caused %d calls", f.calls)
		}
		time.Sleep(time.Minute)
		for i := range 3 * maxPerToken {
			f.request("POST", "/ping/"+token, fmt.Sprint(i), 503)
			time.Sleep(time.Second)
		}
		f.request("POST", "/ping/"+otherToken+"/fail", "", 503)
		if pings := f.queue.waiting[token]; pings[1].droppedSince.Sub(pings[0].arrived) != time.Second {
			t.Errorf("the ping behind the dropped ones is %+v", pings[1])
		}
		f.setLeader("up")
		got := f.take()
		if len(got) != maxPerToken+1 || !slices.Contains(got, "FAIL 0  0s") || !slices.Contains(got, "SUCCESS 0 299 1s") {
			t.Errorf("got %q", got)
		}
	})
}

func TestCoordinatorThatHasNotReadTheStoreQueuesAnyTokenUntilItIsFull(t *testing.T) {
	test(t, false, 0, func(t *testing.T, f *fixture) {
		f.setLeader("gone")
		f.request("GET", "/ping/"+token, "", 200)
		for i := range check.MaxPushChecks {
			f.request("GET", fmt.Sprintf("/ping/%030d", i), "", 200)
		}
		f.request("GET", "/ping/"+otherToken, "", 503)
		f.setLeader("up")
		if got := f.take(); len(got) != 1 || f.queue.len() > 0 {
			t.Errorf("got %q, and %d pings wait", got, f.queue.len())
		}
	})
}

func TestStopPassesOnTheQueueAndStartReportsTheGap(t *testing.T) {
	test(t, true, time.Hour, func(t *testing.T, f *fixture) {
		if got := f.take(); !slices.Equal(got, []string{"GAP 0  1h0m0s"}) {
			t.Errorf("after the start: %q", got)
		}
		f.setLeader("gone")
		f.request("GET", "/ping/"+token, "", 200)
		f.setLeader("up")
		f.stop()
		if got := f.take(); len(got) != 1 {
			t.Errorf("after the stop: %q", got)
		}
	})
}

func TestSlowAndLargeRequestsAreCutOff(t *testing.T) {
	test(t, true, 0, func(t *testing.T, f *fixture) {
		talk := func(request string) string {
			var conn net.Conn
			conn, _ = f.listener.Dial()
			defer conn.Close()
			io.WriteString(conn, request)
			response, _ := io.ReadAll(conn)
			return string(response)
		}
		head := "POST /ping/" + token + " HTTP/1.1\r\nHost: muster\r\n"
		if got := talk(head + "X: " + strings.Repeat("x", 8<<10) + "\r\n\r\n"); !strings.Contains(got, http.StatusText(431)) {
			t.Errorf("large headers: %q", got)
		}
		begun := time.Now()
		talk(head)
		if time.Since(begun) != requestTimeout || f.take() != nil {
			t.Errorf("unfinished headers were cut off after %v", time.Since(begun))
		}
		if got := talk(head + "Content-Length: 100\r\n\r\nhalf"); !strings.Contains(got, "200 OK") || len(f.take()) != 1 {
			t.Errorf("an unfinished body: %q", got)
		}
	})
}

// A start that seems to follow its end is a run that never ends.
func TestEndOfAShortRunStaysBehindItsQueuedStart(t *testing.T) {
	for _, leaderAtTheEnd := range []string{"gone", "up"} {
		t.Run(leaderAtTheEnd, func(t *testing.T) {
			test(t, true, 0, func(t *testing.T, f *fixture) {
				f.setLeader("gone")
				f.request("POST", "/ping/"+token+"/start", "", 200)
				time.Sleep(10 * time.Millisecond)
				f.setLeader(leaderAtTheEnd)
				f.request("POST", "/ping/"+token, "", 200)
				f.mu.Lock()
				f.leader, f.delay = "up", 300*time.Millisecond // for a new connection
				f.mu.Unlock()
				if got := f.take(); len(got) != 2 || !strings.HasPrefix(got[0], "START") || f.times[1].Before(f.times[0]) {
					t.Errorf("got %q at %v", got, f.times)
				}
			})
		})
	}
}
