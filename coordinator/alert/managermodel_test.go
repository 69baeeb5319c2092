package alert

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

// managerModel is an Alertmanager on fake time, with one group for all alerts. It follows
// provider/mem, dispatch and the stage for duplicates of Alertmanager 0.35.0. test/cluster has the
// same scenarios with the real program.
type managerModel struct {
	groupWait, groupInterval time.Duration

	mu sync.Mutex
	// alerts and told are by the label "alertname". told has the firing alerts of the last message,
	// and survives a restart.
	alerts  map[string]rules.Alert
	told    []string
	started time.Time
	// flushAt is zero while there is no group.
	flushAt time.Time
	// messages has what the person has got: the names of the firing alerts, for each message.
	messages []string
	// limit is the highest number of firing alerts, or 0. Further ones are dropped. If silenced is
	// true, all alerts are listed as suppressed.
	limit    int
	silenced bool
}

func (f *fixture) startManager(groupWait, groupInterval time.Duration) *managerModel {
	m := &managerModel{groupWait: groupWait, groupInterval: groupInterval, alerts: map[string]rules.Alert{}}
	f.on("manager", m.post)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.manager = m
	return m
}

func (f *fixture) queryManager(req *http.Request) (*http.Response, error) {
	f.mu.Lock()
	m := f.manager
	f.mu.Unlock()
	if m == nil {
		return status(http.StatusMethodNotAllowed)(request{})
	}
	config := fmt.Sprintf("route: {group_wait: %.0fs, group_interval: %.0fs}", m.groupWait.Seconds(), m.groupInterval.Seconds())
	var answer any
	m.locked(func() {
		answer = map[string]any{"config": map[string]string{"original": config}, "uptime": m.started}
		if strings.HasSuffix(req.URL.Path, "/alerts") {
			answer = m.listLocked()
		}
	})
	body, err := json.Marshal(answer)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(body))}, err
}

func (m *managerModel) post(r request) (*http.Response, error) {
	var alerts []rules.Alert
	if err := json.Unmarshal([]byte(r.body), &alerts); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, alert := range alerts {
		if alert.EndsAt.Before(alert.StartsAt) {
			return status(http.StatusBadRequest)(r)
		}
		m.flushLocked()
		name := alert.Labels["alertname"]
		if old := m.alerts[name]; alert.EndsAt.After(r.time) && old.EndsAt.After(alert.EndsAt) {
			alert.EndsAt = old.EndsAt
		}
		if _, known := m.alerts[name]; !known && m.limit > 0 && len(m.listLocked()) >= m.limit {
			continue
		}
		m.alerts[name] = alert
		if m.flushAt.IsZero() {
			m.flushAt = r.time.Add(m.groupWait)
			if alert.StartsAt.Add(m.groupWait).Before(r.time) {
				m.flushAt = r.time
			}
		}
	}
	return status(http.StatusOK)(r)
}

func (m *managerModel) locked(do func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do()
}

func (m *managerModel) listLocked() []any {
	state := "active"
	if m.silenced {
		state = "suppressed"
	}
	list := []any{}
	for _, alert := range m.alerts {
		if alert.EndsAt.After(time.Now()) {
			list = append(list, map[string]any{
				"labels": alert.Labels, "status": map[string]string{"state": state}, "receivers": []map[string]string{{"name": "null"}},
			})
		}
	}
	return list
}

// flushLocked makes up for the flushes that were due until now.
func (m *managerModel) flushLocked() {
	for !m.flushAt.IsZero() && !m.flushAt.After(time.Now()) {
		maps.DeleteFunc(m.alerts, func(_ string, alert rules.Alert) bool { return !alert.EndsAt.After(m.flushAt) })
		if firing := slices.Sorted(maps.Keys(m.alerts)); !slices.Equal(firing, m.told) {
			m.told = firing
			m.messages = append(m.messages, strings.Join(firing, " "))
		}
		m.flushAt = m.flushAt.Add(m.groupInterval)
		if len(m.alerts) == 0 {
			m.flushAt = time.Time{}
		}
	}
}

// loseAlerts is what a restart does.
func (m *managerModel) loseAlerts() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.flushLocked()
	clear(m.alerts)
	m.started = time.Now()
	m.flushAt = time.Time{}
}

// sent returns all messages that the person has got. A message in which all alerts have ended is
// empty.
func (m *managerModel) sent() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.flushLocked()
	return slices.Clone(m.messages)
}
