package alert

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/spec"
)

const hookURL = "http://hook/s3cr3t-token"

// onlyNode keeps the fixture's cluster from being empty.
var onlyNode = store.Key{Family: store.NodeInfo, Name: "n1"}

// fixture is an Alerter with a scripted rule, and with receivers on the hosts hook, chat, manager
// and watchdog.
type fixture struct {
	*Alerter
	t *testing.T
	// cfg and deps count at the next restart.
	cfg    Config
	deps   Deps
	stop   func()
	kept   *memory.Store
	faults *storetest.Faults
	steps  chan func(*rules.Evaluation)

	mu       sync.Mutex
	handlers map[string]handler
	accepted map[string][]request
	attempts map[string]int
	// manager answers the GET requests to the host manager. If it is nil, they get the status 405.
	manager *managerModel
}

type request struct {
	ctx  context.Context
	time time.Time
	body string
	// Alerts is set only after the receiver has accepted the request.
	Alerts []rules.Alert
}

type handler func(request) (*http.Response, error)

func status(code int) handler {
	return func(request) (*http.Response, error) { return &http.Response{StatusCode: code, Body: http.NoBody}, nil }
}

func hang(r request) (*http.Response, error) {
	<-r.ctx.Done()
	return nil, r.ctx.Err()
}

func refuseIf(code int, refuses func(body string) bool) handler {
	return func(r request) (*http.Response, error) {
		if refuses(r.body) {
			return status(code)(r)
		}
		return status(200)(r)
	}
}

// run calls a test on fake time.
func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{
			t: t, stop: func() {}, kept: memory.New(), steps: make(chan func(*rules.Evaluation), 10000),
			handlers: map[string]handler{}, accepted: map[string][]request{}, attempts: map[string]int{},
			cfg: Config{
				Webhooks: []string{hookURL}, Chats: []string{"generic+http://chat/"},
				Alertmanagers: []string{"http://manager"}, Heartbeats: []string{"http://watchdog"},
			},
		}
		f.faults = storetest.NewFaults(f.kept)
		log := slog.New(slog.DiscardHandler)
		f.deps = Deps{Store: f.faults, Cache: store.NewCache(f.faults, log), Generation: 1, Log: log}
		f.deps.Rules = append(f.deps.Rules, func(e *rules.Evaluation) {
			for len(f.steps) > 0 {
				(<-f.steps)(e)
			}
		})
		f.write(store.Write{Key: onlyNode, Value: &spec.NodeInfo{}})
		go f.deps.Cache.Run(t.Context())
		<-f.deps.Cache.Ready()
		transport := http.DefaultTransport
		http.DefaultTransport = f
		defer func() {
			f.stop()
			f.faults.Close()
			f.sleep(time.Minute) // for abandoned requests
			http.DefaultTransport = transport
		}()
		f.restart()
		test(f)
	})
}

func (f *fixture) restart() {
	f.stop()
	synctest.Wait()
	f.Alerter = New(f.cfg, f.deps)
	f.Load()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		running.Wait()
	}
}

func (f *fixture) RoundTrip(req *http.Request) (*http.Response, error) {
	r := request{ctx: req.Context(), time: time.Now()}
	if req.Body != nil {
		body, _ := io.ReadAll(req.Body)
		r.body = string(body)
	}
	host := req.URL.Host
	if host == "manager" && req.Method == http.MethodGet {
		return f.queryManager(req)
	}
	f.mu.Lock()
	f.attempts[host]++
	handle := f.handlers[host]
	f.mu.Unlock()
	if handle == nil {
		handle = status(200)
	}
	resp, err := handle(r)
	if err == nil && resp.StatusCode == http.StatusOK {
		if strings.HasPrefix(r.body, "[") {
			_ = json.Unmarshal([]byte(r.body), &r.Alerts) // Alertmanager
		} else {
			_ = json.Unmarshal([]byte(r.body), &r) // a webhook
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		f.accepted[host] = append(f.accepted[host], r)
	}
	return resp, err
}

// on sets how a host answers, and returns the number of its requests since the last call. With nil,
// the host accepts.
func (f *fixture) on(host string, handle handler) (attempts int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer delete(f.attempts, host)
	f.handlers[host] = handle
	return f.attempts[host]
}

// take returns the requests that a host has accepted since the last call.
func (f *fixture) take(host string) []request {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer delete(f.accepted, host)
	return f.accepted[host]
}

func (f *fixture) sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *fixture) fire(name string, receivers ...string) {
	f.fireWith(name, func(a *rules.Alert) { a.Receivers = receivers })
}

func (f *fixture) fireWith(name string, change func(*rules.Alert)) {
	f.steps <- func(e *rules.Evaluation) {
		key := rules.Key{Subject: name}
		alert := rules.New(name, rules.Critical, e.Now, name, name+" is Down", "got 503")
		if old := e.Firing[key]; old != nil {
			alert.StartsAt = old.StartsAt
		}
		change(alert)
		e.Fire(key, alert)
	}
}

func (f *fixture) fireMany(prefix string, count int) {
	for i := range count {
		f.fire(fmt.Sprint(prefix, i))
	}
}

func (f *fixture) end(name string) {
	f.steps <- func(e *rules.Evaluation) { e.End(rules.Key{Subject: name}, "ended", e.Now) }
}

// notifications is like take, but returns texts such as "a" and "a ended".
func (f *fixture) notifications(host string) (got []string) {
	for _, r := range f.take(host) {
		for _, a := range r.Alerts {
			got = append(got, strings.TrimSpace(a.Labels["alertname"]+" "+a.Annotations["resolution"]))
		}
	}
	return got
}

// want lets time pass, and compares a host's notifications.
func (f *fixture) want(d time.Duration, host string, want ...string) {
	f.t.Helper()
	f.sleep(d)
	if got := f.notifications(host); !slices.Equal(got, want) {
		f.t.Fatalf("%s got %q, want %q", host, got, want)
	}
}

func (f *fixture) wantMessages(d time.Duration, host string, want int) {
	f.t.Helper()
	f.sleep(d)
	if got := len(f.take(host)); got != want {
		f.t.Fatalf("%s got %d messages, want %d", host, got, want)
	}
}

// wantWarning checks that the warnings contain a text. With "", there must be none.
func (f *fixture) wantWarning(want string) {
	f.t.Helper()
	var texts []string
	for _, w := range f.Warnings() {
		texts = append(texts, w.Text)
		if w.ReceiverFails != strings.HasPrefix(w.Text, "the receiver ") {
			f.t.Errorf("ReceiverFails is wrong in %+v", w)
		}
	}
	got := strings.Join(texts, "\n")
	if !strings.Contains(got, want) || (want == "") != (got == "") || strings.Contains(got, "s3cr3t") {
		f.t.Fatalf("warnings: got %q, want %q", got, want)
	}
}

func (f *fixture) storedAlerts() (count int) {
	for blob := range store.AllOf[*spec.Blob](f.deps.Cache.View(), store.Alerts) {
		count += strings.Count(string(blob.Data), `"labels"`)
		if strings.Contains(string(blob.Data), "s3cr3t") {
			f.t.Errorf("a record has the URL: %s", blob.Data)
		}
	}
	return count
}

func (f *fixture) wantStored(want int) {
	f.t.Helper()
	if got := f.storedAlerts(); got != want {
		f.t.Fatalf("%d alerts are stored, want %d", got, want)
	}
}

func (f *fixture) put(key rules.Key, text string) {
	name := storedName(key)
	f.write(store.Write{Key: store.Key{Family: store.Alerts, Name: name}, Value: &spec.Blob{Data: []byte(text)}})
}

func (f *fixture) write(write store.Write) {
	if _, err := f.kept.Commit(f.t.Context(), store.Txn{Then: []store.Write{write}}); err != nil {
		f.t.Fatal(err)
	}
}

// Alerts returns the firing alerts, sorted by name and summary.
func (f *fixture) Alerts() []Status {
	all := ordered.Values(f.Scan(ordered.Range{}, func(rules.Key, *rules.Alert) bool { return true }))
	slices.SortFunc(all, func(a, b Status) int { return compare(a.Alert, b.Alert) })
	return all
}
