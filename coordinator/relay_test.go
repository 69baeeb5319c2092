package coordinator

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
)

func TestFollowerStartsWithAnInvalidStoredURLAndSendsForTheLeader(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) > 1 {
			w.Header().Set("Retry-After", "60")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	defer hook.Close()
	a := startInProcess(t, "a", nil)
	first := a.nextTerm(t, nil)
	older := &run{
		cfg: &Config{Settings: DefaultSettings()}, log: a.log, directory: "older", db: a.db, cache: a.cache,
		peers: a.peers, authority: a.authority, secretKey: a.secretKey,
	}
	older.cfg.Alerts.Chats = []string{"pagerduty:///key"}
	older.cfg.Alerts.Webhooks = []string{hook.URL}
	older.cfg.Alerts.ClusterAlerts = false
	if err := older.storeSettingsAsAtStart(t); err != nil {
		t.Fatal(err)
	}
	a.nextTerm(t, first)
	startInProcess(t, "b", a)
	id := fmt.Sprintf("webhook/%.16x", sha256.Sum256([]byte(hook.URL)))
	relay := func(id string, alert *rules.Alert) *receiver.Error {
		eventually(t, "the follower answers", func() bool { return len(a.nextTerm(t, first).followers.Reachable()) == 1 })
		return a.nextTerm(t, first).relay(t.Context(), id, receiver.Message{Alerts: []*rules.Alert{alert}})
	}
	if err := relay(id, &rules.Alert{}); err != nil {
		t.Errorf("an accepted message: %v", err)
	}
	if err := relay(id, &rules.Alert{}); err == nil || err.RetryAfter != time.Minute {
		t.Errorf("a busy receiver: %#v", err)
	}
	if err := relay(id, &rules.Alert{Page: strings.Repeat("x", 5<<20)}); err == nil || !err.Refused {
		t.Errorf("a large message: %#v", err)
	}
	if relay(hook.URL, &rules.Alert{}) == nil || relay(id, nil) == nil || requests.Load() != 2 {
		t.Errorf("an unknown ID or a missing alert is accepted, with %d requests", requests.Load())
	}
}
