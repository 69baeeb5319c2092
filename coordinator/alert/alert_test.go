package alert

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// fixture is an Alerter with a real table, three scripted nodes and fake receivers. It needs a synctest bubble.
type fixture struct {
	*Alerter
	t      *testing.T
	deps   Deps
	stop   func()
	kept   *memory.Store
	faults *storetest.Faults
	// config replaces the usual receivers at the next restart.
	config *Config

	mu    sync.Mutex
	table *verdict.Table
	// outcome scripts the nodes. An empty outcome means that the node reports nothing.
	outcome func(node, url string) spec.Outcome
	// broken is the host that refuses requests.
	broken   string
	respond  func(*http.Request) int
	requests map[string][]message // by host
	chats    []string
}

// message is the body of a request to a webhook or to Alertmanager.
type message struct {
	Version, Status string
	CommonLabels    map[string]string
	Alerts          []struct {
		alert
		Status, Fingerprint string
	}
}

var nodes = []string{"n1", "n2", "n3"}

func start(t *testing.T) *fixture {
	f := &fixture{t: t, table: verdict.New(nil), requests: map[string][]message{}}
	f.script(spec.OutcomeSuccess)
	f.kept = memory.New()
	f.faults = storetest.NewFaults(f.kept)
	f.deps = Deps{Store: f.faults, Cache: store.NewCache(f.faults, slog.New(slog.DiscardHandler)), Log: slog.New(slog.DiscardHandler)}
	f.deps.Do = func(do func(*verdict.Table, time.Time)) { f.locked(func() { do(f.table, time.Now()) }) }
	for _, name := range nodes {
		f.table.SetNode(verdict.Node{Name: name, Handlers: []spec.CheckHandler{spec.HandlerHTTP}, Ready: true}, time.Now())
	}
	var wg sync.WaitGroup
	wg.Go(func() { f.deps.Cache.Run(t.Context()) })
	wg.Go(func() {
		for wake.Sleep(t.Context(), time.Second) {
			f.deps.Do(f.step)
		}
	})
	<-f.deps.Cache.Ready()
	client.Transport = f
	t.Cleanup(func() {
		f.stop()
		f.faults.Close()
		wg.Wait()
		client.Transport = nil
	})
	f.restart()
	return f
}

func (f *fixture) restart() {
	if f.stop != nil {
		f.stop()
	}
	f.Alerter = New(Config{
		Webhooks: []string{"http://hook/secret-token"}, Alertmanagers: []string{"http://manager/"}, Heartbeats: []string{"http://watchdog"},
		Chats: []string{"logger://"},
	}, f.deps)
	f.receivers[2].send = func(_ context.Context, _ string, alerts []*alert) error {
		f.locked(func() { f.chats = append(f.chats, chatText(alerts)) })
		return nil
	}
	if f.config != nil {
		f.Alerter = New(*f.config, f.deps)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		wg.Wait()
	}
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) step(t *verdict.Table, now time.Time) {
	t.Tick(now)
	for _, node := range nodes {
		var targets []verdict.AssignedTarget
		for _, name := range t.AssignedChecks(node) {
			_, assigned := t.Assignment(node, name)
			targets = append(targets, assigned...)
		}
		for _, g := range targets {
			a := &spec.CheckAttempt{Time: now, Outcome: f.outcome(node, g.URL), Reason: spec.CheckStatusCode, Message: "got 503"}
			t.Observe(node, spec.VoteReport{Handle: g.Handle, Vote: a.Outcome.Vote(), Since: now, Attempt: a}, now)
		}
	}
}

func (f *fixture) RoundTrip(req *http.Request) (*http.Response, error) {
	var respond func(*http.Request) int
	f.locked(func() { respond = f.respond })
	status := http.StatusOK
	if respond != nil && req.URL.Host == "hook" {
		status = respond(req)
	}
	response := &http.Response{StatusCode: status, Body: http.NoBody}
	if status/100 != 2 {
		return response, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if req.URL.Host == f.broken {
		return nil, errors.New("cannot reach " + req.URL.String())
	}
	var m message
	var err error
	switch req.URL.Host + req.URL.Path {
	case "manager/api/v2/alerts":
		err = json.NewDecoder(req.Body).Decode(&m.Alerts)
	case "hook/secret-token":
		err = json.NewDecoder(req.Body).Decode(&m)
	}
	f.requests[req.URL.Host] = append(f.requests[req.URL.Host], m)
	return response, err
}

func (f *fixture) script(all spec.Outcome) {
	f.locked(func() { f.outcome = func(string, string) spec.Outcome { return all } })
}

func (f *fixture) apply(targets int, change ...func(*spec.Check)) {
	c := &spec.Check{Meta: spec.Meta{Name: "shop", UID: "uid", Labels: map[string]string{"example.test/team": "web", "check": "other"}}}
	for i := range targets {
		c.Spec.Targets = append(c.Spec.Targets, fmt.Sprintf("http://t%d/", i))
	}
	for _, f := range change {
		f(c)
	}
	spec.DefaultCheck(c)
	f.deps.Do(func(t *verdict.Table, now time.Time) {
		t.SetCheck(c, "", func(string) *spec.TargetRecord { return nil }, now)
		t.Reassign(now)
	})
	time.Sleep(2 * time.Second)
}

// take returns a host's requests since the last call.
func (f *fixture) take(host string) (requests []message) {
	f.locked(func() { requests, f.requests[host] = f.requests[host], nil })
	return requests
}

// want lets time pass, and compares the webhook's notifications, such as "CheckDown firing".
func (f *fixture) want(d time.Duration, want ...string) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	var got []string
	for _, m := range f.take("hook") {
		for _, a := range m.Alerts {
			got = append(got, strings.TrimSpace(a.Labels["alertname"]+" "+a.Status+" "+a.Annotations["resolution"]))
		}
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("notifications: got %q, want %q", got, want)
	}
}

func TestAlertsFollowTheVerdictAfterItHasHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1)
		f.script(spec.OutcomeFailure)
		f.want(50 * time.Second)
		f.script(spec.OutcomeSuccess)
		f.want(5 * time.Minute)
		f.script(spec.OutcomeWarning)
		f.want(5*time.Minute, "CheckWarning firing")
		f.script(spec.OutcomeFailure)
		f.want(50 * time.Second)
		f.want(5*time.Minute, "CheckDown firing", "CheckWarning resolved now Down")
		f.script(spec.OutcomeWarning)
		f.want(5*time.Second, "CheckDown resolved now Warning")
		f.script(spec.OutcomeSuccess)
		f.want(5 * time.Minute)
	})
}

func TestUnknownTargetsKeepTheirAlertsAndShareOneMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(20)
		f.locked(func() {
			f.outcome = func(_, url string) spec.Outcome {
				return map[bool]spec.Outcome{true: spec.OutcomeFailure, false: spec.OutcomeSuccess}[url == "http://t0/"]
			}
		})
		f.want(2*time.Minute, "CheckDown firing")
		f.script(spec.OutcomeErrored)
		f.want(10*time.Minute, "ChecksUnknown firing")
		f.restart()
		f.want(10 * time.Minute)
		f.script(spec.OutcomeSuccess)
		f.want(5*time.Second, "CheckDown resolved now Up", "ChecksUnknown resolved resolved")
	})
}

func TestBrokenNodeCausesOneAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(20)
		f.locked(func() {
			f.outcome = func(node, _ string) spec.Outcome {
				return map[bool]spec.Outcome{true: spec.OutcomeFailure, false: spec.OutcomeSuccess}[node == "n2"]
			}
		})
		f.want(10*time.Minute, "CheckNodeSuspect firing")
		f.restart()
		f.want(10 * time.Minute)
	})
}

func TestRestartRepeatsOnlyUndeliveredNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1)
		f.script(spec.OutcomeFailure)
		f.locked(func() { f.broken = "hook" })
		f.want(5 * time.Minute)
		if got := f.Failures(); len(got) != 1 || !strings.Contains(got[0], "--webhook 1") || strings.Contains(got[0], "secret-token") {
			t.Errorf("failures: %q", got)
		}
		if len(f.take("manager")) == 0 {
			t.Error("the broken webhook has delayed Alertmanager")
		}
		f.locked(func() { f.broken = "" })
		f.restart()
		f.want(time.Minute, "CheckDown firing")
		f.restart()
		f.want(5 * time.Minute)
		f.stop()
		f.script(spec.OutcomeSuccess)
		time.Sleep(time.Minute)
		f.restart()
		f.want(time.Minute, "CheckDown resolved now Up")
		f.restart()
		f.want(5 * time.Minute)
	})
}

func TestBrokenReceiverChangesNothingForTheOthersAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1)
		f.script(spec.OutcomeFailure)
		f.locked(func() { f.broken = "manager" })
		f.want(5*time.Minute, "CheckDown firing")
		f.apply(1, func(c *spec.Check) { c.Labels = nil })
		f.restart()
		f.want(5 * time.Minute)
		f.stop()
		f.deps.Do(func(t *verdict.Table, _ time.Time) {
			t.RemoveCheck(spec.ObjectName{Namespace: "default", Name: "shop"})
		})
		f.restart()
		f.want(time.Minute, "CheckDown resolved no longer checked")
		f.restart()
		f.locked(func() { f.broken = "" })
		f.want(5 * time.Minute)
		if got := f.take("manager"); len(got) != 1 || got[0].Alerts[0].Labels["example_test_team"] != "web" {
			t.Errorf("Alertmanager got %+v, want the end of the alert with its first labels", got)
		}
		if n := f.deps.Cache.View().Len(store.Alerts); n != 0 {
			t.Errorf("%d records are left", n)
		}
	})
}

func TestCheckWithAMistakeDoesNotHideTheLossOfAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.locked(func() {
			f.outcome = func(_, url string) spec.Outcome {
				return map[bool]spec.Outcome{true: spec.OutcomeErrored, false: spec.OutcomeSuccess}[url == "http://t0/"]
			}
		})
		f.apply(5)
		f.want(5*time.Minute, "ChecksUnknown firing")
		f.deps.Do(func(t *verdict.Table, now time.Time) {
			for _, name := range nodes {
				t.SetNode(verdict.Node{Name: name, Handlers: []spec.CheckHandler{spec.HandlerHTTP}}, now)
			}
		})
		f.want(5*time.Minute, "ChecksUnknown firing", "ChecksUnknown resolved resolved")
	})
}

func TestReceiverThatWasAwayLearnsOfAnEndedOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1)
		f.locked(func() { f.broken = "hook" })
		f.script(spec.OutcomeFailure)
		f.want(5 * time.Minute)
		f.script(spec.OutcomeSuccess)
		f.want(time.Minute)
		f.locked(func() { f.broken = "" })
		f.want(time.Minute, "CheckDown resolved now Up")
		if len(f.Failures()) != 0 {
			t.Errorf("failures: %q", f.Failures())
		}
	})
}

func TestPauseAndDeletionEndAnAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.script(spec.OutcomeFailure)
		f.apply(1, func(c *spec.Check) { c.Spec.NoAlert = true })
		f.want(5 * time.Minute)
		f.apply(1)
		f.want(time.Second, "CheckDown firing")
		f.apply(1, func(c *spec.Check) {
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: time.Now().Add(10 * time.Minute).Format(time.RFC3339)}
		})
		f.want(10*time.Minute, "CheckDown resolved paused")
		f.want(2*time.Minute, "CheckDown firing")
		f.deps.Do(func(t *verdict.Table, _ time.Time) {
			t.RemoveCheck(spec.ObjectName{Namespace: "default", Name: "shop"})
		})
		f.want(5*time.Second, "CheckDown resolved no longer checked")
	})
}

// Alertmanager 0.25 resolves an alert that is not sent again, makes a second alert if a label changes, and refuses a dot in a label's name.
func TestAlertmanagerGetsEachAlertEveryMinuteWithBothTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1)
		f.script(spec.OutcomeFailure)
		time.Sleep(2 * time.Minute)
		before := f.deps.Cache.View().Revision()
		time.Sleep(3 * time.Minute)
		if f.deps.Cache.View().Revision() != before {
			t.Error("repeating an alert has written to the store")
		}
		f.script(spec.OutcomeSuccess)
		time.Sleep(5 * time.Minute)
		const labels = "map[alertname:CheckDown check:shop example_test_team:web instance:http://t0/ namespace:default severity:critical]"
		requests := f.take("manager")
		for i, m := range requests {
			a, ended := m.Alerts[0], i == len(requests)-1
			if fmt.Sprint(a.Labels) != labels || !a.StartsAt.Equal(requests[0].Alerts[0].StartsAt) || a.EndsAt.Before(time.Now()) != ended ||
				a.Annotations["reason"] != "Status" {
				t.Errorf("request %d: %+v", i, a)
			}
		}
		hook := f.take("hook")
		if len(requests) < 5 || len(f.take("watchdog")) < 10 || hook[0].Version != "4" || hook[0].Status != "firing" ||
			hook[1].Status != "resolved" || hook[0].Alerts[0].Fingerprint != hook[1].Alerts[0].Fingerprint ||
			fmt.Sprint(hook[0].CommonLabels) != labels {
			t.Errorf("%d requests to Alertmanager; to the webhook: %+v", len(requests), hook)
		}
	})
}

func TestManyOutagesShareFewShortChatMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1000)
		begun := time.Now()
		f.locked(func() {
			f.outcome = func(_, url string) spec.Outcome { // the targets fail over 30 s
				var i time.Duration
				fmt.Sscanf(url, "http://t%d/", &i)
				return map[bool]spec.Outcome{true: spec.OutcomeFailure, false: spec.OutcomeSuccess}[time.Since(begun) > i*30*time.Millisecond]
			}
		})
		time.Sleep(2 * time.Minute)
		f.stop()
		total := 0
		for _, text := range f.chats {
			var n int
			fmt.Sscanf(text, "muster: %d new problems", &n)
			total += max(n, 1)
			if len(text) > 2000 || !strings.Contains(text, " is Down (check/shop): got 503") {
				t.Errorf("message: %s", text)
			}
		}
		if len(f.chats) > 4 || total != 1000 {
			t.Errorf("%d messages about %d targets", len(f.chats), total)
		}
	})
}

// The errors of shoutrrr 0.13.2 quote the URL, with its token.
func TestChatGetsTheTextAndItsErrorsHideTheURL(t *testing.T) {
	texts := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		text, _ := io.ReadAll(r.Body)
		texts <- string(text)
	}))
	url := "generic+" + server.URL + "/hooks/s3cr3t-t0ken"
	began := time.Unix(0, 0)
	ended := &alert{
		Labels:      map[string]string{"alertname": checkDown, "check": "shop", "instance": "http://a/"},
		Annotations: map[string]string{"resolution": "now Up"}, StartsAt: began, EndsAt: began.Add(90 * time.Second),
	}
	if err := sendToChat(t.Context(), url, []*alert{ended}); err != nil {
		t.Fatal(err)
	}
	if got, want := <-texts, "http://a/ is now Up (check/shop), after 1m30s Down"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	server.Close()
	err := sendToChat(t.Context(), url, []*alert{ended})
	if err == nil || !strings.Contains(err.Error(), "s3cr3t") || strings.Contains(withoutSecrets(err, url), "s3cr3t") {
		t.Errorf("got %v", err)
	}
}

func TestInvalidReceiversAreRefusedWithoutTheirURL(t *testing.T) {
	for flag, cfg := range map[string]Config{
		"--webhook": {Webhooks: []string{"s3cr3t-t0ken"}}, "--alertmanager": {Alertmanagers: []string{"ftp://s3cr3t-t0ken/"}},
		"--heartbeat": {Heartbeats: []string{"http:///s3cr3t-t0ken"}}, "--notify": {Chats: []string{"pigeon://s3cr3t-t0ken@roof"}},
	} {
		if err := cfg.Check(); err == nil || !strings.HasPrefix(err.Error(), flag) || strings.Contains(err.Error(), "s3cr3t") {
			t.Errorf("%s: got %v", flag, err)
		}
	}
}

func TestRedirectThatDropsTheBodyIsAFailure(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/login" {
			http.Redirect(w, r, "/login", http.StatusFound)
		}
	}))
	defer server.Close()
	if err := sendToWebhook(t.Context(), server.URL, []*alert{{}}); err == nil {
		t.Error("the notification counts as delivered")
	}
}

func TestIncompleteRecordsStopNoAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		for i, text := range []string{``, `null`, `{}`, `{"Alert":{}}`} {
			write := store.Write{Key: store.Key{Family: store.Alerts, Name: fmt.Sprint(i)}, Value: &spec.Blob{Data: []byte(text)}}
			if _, err := f.deps.Store.Commit(t.Context(), store.Txn{Then: []store.Write{write}}); err != nil {
				t.Fatal(err)
			}
		}
		f.apply(1)
		f.restart()
		f.script(spec.OutcomeFailure)
		f.want(2*time.Minute, "CheckDown firing")
	})
}
