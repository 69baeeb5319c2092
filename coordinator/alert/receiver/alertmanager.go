package receiver

import (
	"context"
	"encoding/json"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"
)

const (
	// DefaultGroupInterval is Alertmanager's default for group_interval.
	DefaultGroupInterval = 5 * time.Minute
	// defaultGroupWait is its default for group_wait.
	defaultGroupWait = 30 * time.Second
	// expireAfter is how long Alertmanager keeps an alert firing after muster has last sent it.
	expireAfter = time.Hour
	// maxSkew is the difference from Alertmanager's clock at which muster starts to correct the times of alerts. A smaller difference may make
	// Alertmanager ignore an alert's end time. That is accepted, because ended alerts are sent several times. It also shortens group_wait.
	maxSkew = 10 * time.Second
	// statusTimeout limits the request for Alertmanager's configuration, which delays new alerts. maxStatusBytes limits the response.
	statusTimeout, maxStatusBytes = 5 * time.Second, 4 << 20
)

// Manager is a client of Alertmanager's API, version 2. It is safe for concurrent use.
type Manager struct {
	// base is the URL without the path of the API.
	base url.URL
	// skew is the time.Duration by which Alertmanager's clock is ahead.
	skew atomic.Int64
}

func newManager(address url.URL) *Manager {
	address.Path = strings.TrimSuffix(strings.TrimSuffix(address.Path, "/"), "/api/v2/alerts")
	return &Manager{base: address}
}

func (m *Manager) endpoint(name string) *url.URL {
	address := m.base
	address.Path += "/api/v2/" + name
	return &address
}

// send posts alerts. Alertmanager uses its own clock to decide whether an alert has ended. If the response shows that the clock differs
// too much, the alerts are sent again with corrected times.
func (m *Manager) send(ctx context.Context, message Message) error {
	answer, err := m.post(message).exchange(ctx)
	if err != nil || !m.correctSkew(answer) {
		return err
	}
	return m.post(message).send(ctx)
}

// correctSkew reads Alertmanager's clock from a response, and reports whether the correction of times has changed.
func (m *Manager) correctSkew(answer response) bool {
	skew := time.Until(answer.date())
	if (skew - time.Duration(m.skew.Load())).Abs() < maxSkew {
		return false
	}
	m.skew.Store(int64(skew))
	return true
}

func (m *Manager) post(message Message) request {
	var list []any
	now := time.Now()
	skew := time.Duration(m.skew.Load())
	for _, alert := range message.Alerts {
		start, end := alert.StartsAt, alert.EndsAt
		switch {
		case alert.Firing():
			end = now.Add(expireAfter)
		case end.Equal(start) && end.After(now): // both are from an earlier leader whose clock was ahead
			end = now
		}
		if start.After(now) { // Alertmanager refuses a start after the end
			start = now
		}
		list = append(list, message.encode(alert, start.Add(skew), end.Add(skew)))
	}
	return postJSON(m.endpoint("alerts").String(), notHTML, list)
}

// route is a node of Alertmanager's routing tree. A time is nil if the route inherits it.
type route struct {
	GroupWait     *model.Duration `yaml:"group_wait"`
	GroupInterval *model.Duration `yaml:"group_interval"`
	Routes        []route         `yaml:"routes"`
}

// longestTime returns the longest group_wait or group_interval of the route and its children. The arguments are the times of its parent.
func (r route) longestTime(wait, interval time.Duration) time.Duration {
	if r.GroupWait != nil {
		wait = time.Duration(*r.GroupWait)
	}
	if r.GroupInterval != nil {
		interval = time.Duration(*r.GroupInterval)
	}
	longest := max(wait, interval)
	for _, child := range r.Routes {
		longest = max(longest, child.longestTime(wait, interval))
	}
	return longest
}

// GroupTime returns the longest group_wait or group_interval of Alertmanager's routes. It returns [DefaultGroupInterval] if the
// configuration can't be read, for example behind a proxy that allows only POST. It blocks for at most 5 s.
func (m *Manager) GroupTime(ctx context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	answer, err := request{method: "GET", url: m.endpoint("status").String(), maxBody: maxStatusBytes}.exchange(ctx)
	var status struct{ Config struct{ Original string } }
	if err != nil || json.Unmarshal(answer.body, &status) != nil {
		return DefaultGroupInterval
	}
	m.correctSkew(answer)
	var config struct{ Route route }
	if yaml.Unmarshal([]byte(status.Config.Original), &config) != nil {
		return DefaultGroupInterval
	}
	return config.Route.longestTime(defaultGroupWait, DefaultGroupInterval)
}
