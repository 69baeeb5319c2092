package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/wake"
)

// These tests judge what a person gets from a real Alertmanager with its default times. So they
// take up to 11 minutes.

// Alertmanager 0.25 and 0.35 count group_wait from an alert's startsAt (dispatch/dispatch.go).
func TestTwelveOutagesAreOneMessageOfAlertmanager(t *testing.T) {
	m := newRealManager(t)
	m.start()
	c := Start(t, 1, WithCoordinator("--alertmanager="+m.url), WithEnv("MUSTER_AGENT_CHECK_ALLOW=127.0.0.1"))
	var checks strings.Builder
	for i := range 12 {
		checks.WriteString(checkManifest(fmt.Sprint("closed-", i), "", fmt.Sprintf("tcp://127.0.0.1:%d", 1+i)))
	}
	c.Apply(checks.String())
	m.awaitFirstMessage(12)
}

func TestThousandsOfOutagesAreOneMessageOfAlertmanagerThatWasAway(t *testing.T) {
	m := newRealManager(t)
	m.startAlerter()
	m.fire(0, 5000)
	time.Sleep(45 * time.Second) // longer than group_wait
	m.start()
	m.awaitFirstMessage(5000)
	m.await(time.Minute, "all alerts count as delivered", func() bool { return m.handedOver() == 5000 })
}

func TestAlertmanagerPassesOnAlertsThatEndAtOnce(t *testing.T) {
	m := newRealManager(t)
	m.start()
	m.startAlerter()
	m.fire(0, 1)
	m.end(0, 1)
	m.awaitFirstMessage(1)
	// The group now exists, so its next message comes only after group_interval.
	m.fire(1, 2)
	m.end(1, 2)
	m.await(11*time.Minute, "the person has both alerts and their ends", func() bool {
		return m.told("firing") == 2 && m.told("resolved") == 2
	})
}

func TestAlertThatAlertmanagerSilencesIsNotDelivered(t *testing.T) {
	m := newRealManager(t)
	m.start()
	silence := fmt.Sprintf(`{"matchers": [{"name": "check", "value": "c0", "isRegex": false}], "createdBy": "test", "comment": "test",
		"startsAt": %q, "endsAt": %q}`, time.Now().Format(time.RFC3339), time.Now().Add(time.Hour).Format(time.RFC3339))
	resp, err := http.Post(m.url+"/api/v2/silences", "application/json", strings.NewReader(silence))
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	m.startAlerter()
	m.fire(0, 3)
	m.awaitFirstMessage(2)
	if got := m.handedOver(); got != 2 {
		t.Errorf("%d alerts count as delivered, want 2", got)
	}
}

func TestAlertsAboveAlertmanagersLimitAreNotDeliveredAndComeLater(t *testing.T) {
	m := newRealManager(t)
	if help, _ := exec.Command(m.program, "--help").CombinedOutput(); !strings.Contains(string(help), "per-alertname-limit") {
		t.Skip("this Alertmanager has no limit: set MUSTER_ALERTMANAGER to the program of version 0.35 or later")
	}
	m.start("--alerts.per-alertname-limit=10")
	m.startAlerter()
	m.fire(0, 12)
	m.awaitFirstMessage(10)
	if got, warnings := m.handedOver(), fmt.Sprint(m.alerter.Warnings()); got != 10 || !strings.Contains(warnings, "dropped 2 alerts") {
		t.Errorf("%d alerts count as delivered, and the warnings are %s", got, warnings)
	}
	m.end(0, 12)
	m.await(11*time.Minute, "the person has all alerts", func() bool { return m.told("firing") == 12 })
}

// realManager is an Alertmanager, the person behind it, and optionally an Alerter with a scripted
// rule.
type realManager struct {
	t            *testing.T
	program, url string
	alerter      *alert.Alerter
	steps        chan func(*rules.Evaluation)

	mu       sync.Mutex
	messages []managerMessage
}

type managerMessage struct {
	Alerts []struct{ Status, Fingerprint string }
}

// newRealManager makes the test parallel. It starts nothing.
func newRealManager(t *testing.T) *realManager {
	onlyInSoak(t)
	program := cmp.Or(os.Getenv("MUSTER_ALERTMANAGER"), "prometheus-alertmanager")
	needProgram(t, program)
	t.Parallel()
	url := fmt.Sprintf("http://127.26.%d.%d:9093", rand.N(250), 1+rand.N(250))
	return &realManager{t: t, program: program, url: url, steps: make(chan func(*rules.Evaluation), 10)}
}

func (m *realManager) start(flags ...string) {
	person := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var message managerMessage
		if json.NewDecoder(r.Body).Decode(&message) == nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.messages = append(m.messages, message)
		}
	}))
	m.t.Cleanup(person.Close)
	dir := m.t.TempDir()
	config := filepath.Join(dir, "alertmanager.yml")
	text := "route: {receiver: person, group_by: [alertname]}\nreceivers: [{name: person, webhook_configs: [{url: '" + person.URL + "'}]}]"
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		m.t.Fatal(err)
	}
	flags = append(flags, "--config.file="+config, "--storage.path="+dir, "--cluster.listen-address=",
		"--web.listen-address="+strings.TrimPrefix(m.url, "http://"))
	cmd := exec.CommandContext(m.t.Context(), m.program, flags...)
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { cmd.Wait() })
	m.await(time.Minute, "Alertmanager listens", func() bool {
		resp, err := http.Get(m.url + "/-/ready")
		return err == nil && resp.Body.Close() == nil
	})
}

func (m *realManager) startAlerter() {
	kept := memory.New()
	log := slog.New(slog.DiscardHandler)
	cache := store.NewCache(kept, log)
	var running sync.WaitGroup
	m.t.Cleanup(func() {
		running.Wait()
		kept.Close()
	})
	running.Go(func() { cache.Run(m.t.Context()) })
	<-cache.Ready()
	rule := func(e *rules.Evaluation) {
		for len(m.steps) > 0 {
			(<-m.steps)(e)
		}
	}
	deps := alert.Deps{Rules: []func(*rules.Evaluation){rule}, Store: kept, Cache: cache, Log: log}
	m.alerter = alert.New(alert.Config{Alertmanagers: []string{m.url}}, deps)
	running.Go(func() { m.alerter.Run(m.t.Context()) })
}

// fire begins the alerts with the numbers from first to before end. Their outages have lasted for a
// minute, and their labels are odd.
func (m *realManager) fire(first, end int) {
	m.steps <- func(e *rules.Evaluation) {
		for i := first; i < end; i++ {
			a := rules.New(rules.CheckDown, rules.Critical, e.Now.Add(-time.Minute), "Down", "It is Down", "got \xff")
			a.Labels["check"] = fmt.Sprint("c", i)
			a.Labels["instance"] = `https://bücher.example.test/?q="a\b"&r=<` + strings.Repeat("x", 2000>>i)
			a.Labels["__x"] = "digit"
			a.Labels["empty"] = ""
			e.Fire(rules.Key{Subject: fmt.Sprint(i)}, a)
		}
	}
}

func (m *realManager) end(first, end int) {
	m.steps <- func(e *rules.Evaluation) {
		for i := first; i < end; i++ {
			e.End(rules.Key{Subject: fmt.Sprint(i)}, rules.NowUp, e.Now)
		}
	}
}

func (m *realManager) handedOver() (count int) {
	for _, status := range m.alerter.Scan(ordered.Range{}, func(rules.Key, *rules.Alert) bool { return true }) {
		count += len(status.HandedOver)
	}
	return count
}

func (m *realManager) sent() []managerMessage {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.messages)
}

// told returns the number of different alerts that the person has got with a status.
func (m *realManager) told(status string) int {
	seen := map[string]bool{}
	for _, message := range m.sent() {
		for _, a := range message.Alerts {
			if a.Status == status {
				seen[a.Fingerprint] = true
			}
		}
	}
	return len(seen)
}

func (m *realManager) awaitFirstMessage(firing int) {
	m.t.Helper()
	m.await(4*time.Minute, "the person has a message", func() bool { return len(m.sent()) > 0 })
	if got := m.told("firing"); got != firing {
		m.t.Fatalf("the first message has %d firing alerts, want %d", got, firing)
	}
}

func (m *realManager) await(limit time.Duration, what string, holds func() bool) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), limit)
	defer cancel()
	for !holds() {
		if !wake.Sleep(ctx, 500*time.Millisecond) {
			m.t.Fatalf("not within %v: %s", limit, what)
		}
	}
}
