package receiver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/excerpt"
)

const (
	// DefaultGroupInterval is Alertmanager's default for group_interval.
	DefaultGroupInterval = 5 * time.Minute
	// defaultGroupWait is its default for group_wait.
	defaultGroupWait = 30 * time.Second
	// expireAfter is how long Alertmanager keeps an alert firing after muster has last sent it.
	expireAfter = time.Hour
	// maxSkew is the difference from Alertmanager's clock at which muster starts to correct the
	// times of alerts. A smaller difference may make Alertmanager ignore an alert's end time. That
	// is accepted, because ended alerts are sent several times. It also shortens group_wait.
	maxSkew = 10 * time.Second
	// statusTimeout limits the request for Alertmanager's configuration, which delays new alerts.
	// maxStatusBytes limits the response.
	statusTimeout, maxStatusBytes = 5 * time.Second, 4 << 20
	// listTimeout limits the request for Alertmanager's alerts. maxListBytes limits the response,
	// and is enough for about 30,000 alerts.
	listTimeout, maxListBytes = 10 * time.Second, 32 << 20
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

// send posts alerts. Alertmanager uses its own clock to decide whether an alert has ended. If the
// response shows that the clock differs too much, the alerts are sent again with corrected times.
func (m *Manager) send(ctx context.Context, message Message) error {
	answer, err := m.post(message).exchange(ctx)
	if err != nil || !m.correctSkew(answer) {
		return err
	}
	return m.post(message).send(ctx)
}

// correctSkew reads Alertmanager's clock from a response, and reports whether the correction of
// times has changed.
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

// longestTime returns the longest group_wait or group_interval of the route and its children. The
// arguments are the times of its parent.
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

// ManagerStatus describes a running Alertmanager.
type ManagerStatus struct {
	// GroupTime is the longest group_wait or group_interval of its routes.
	GroupTime time.Duration
	// Started is when its process started, on the local clock. It is zero if that is unknown.
	Started time.Time
}

// Status reads Alertmanager's status, and blocks for at most 5 s. If the configuration can't be
// read, for example behind a proxy that allows only POST, GroupTime is [DefaultGroupInterval].
func (m *Manager) Status(ctx context.Context) ManagerStatus {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	status := ManagerStatus{GroupTime: DefaultGroupInterval}
	answer, err := request{method: "GET", url: m.endpoint("status").String(), maxBody: maxStatusBytes}.exchange(ctx)
	var body struct {
		Config struct{ Original string }
		Uptime time.Time // the time of the start, despite its name
	}
	if err != nil || json.Unmarshal(answer.body, &body) != nil {
		return status
	}
	m.correctSkew(answer)
	if !body.Uptime.IsZero() {
		status.Started = time.Now().Add(body.Uptime.Sub(answer.date()))
	}
	var config struct{ Route route }
	if yaml.Unmarshal([]byte(body.Config.Original), &config) == nil {
		status.GroupTime = config.Route.longestTime(defaultGroupWait, DefaultGroupInterval)
	}
	return status
}

// Standing is what Alertmanager has done with a firing alert that it has accepted.
type Standing struct {
	// Listed is false if Alertmanager has dropped the alert.
	Listed bool
	// Suppressed means that a silence or an inhibition covers the alert.
	Suppressed bool
	// RoutedTo has the quoted names of Alertmanager's own receivers for the alert, in at most 200
	// bytes. Such a receiver may fail or discard the alert, and the API does not report that.
	RoutedTo string
}

// Standings returns the standing of each firing alert, in the same order. It blocks for at most 10
// s. ok is false if Alertmanager's alerts can't be listed.
//
// The status 200 does not prove that Alertmanager has an alert. Version 0.35.0 also answers so when
// it drops the alerts above its --alerts.per-alertname-limit (Put in provider/mem/mem.go).
func (m *Manager) Standings(ctx context.Context, alerts []*rules.Alert) (standings []Standing, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	names := map[string]bool{}
	for _, alert := range alerts {
		names[alert.Labels["alertname"]] = true
	}
	address := m.endpoint("alerts")
	query := address.Query()
	query.Set("filter", fmt.Sprintf("alertname=~%q", strings.Join(slices.Sorted(maps.Keys(names)), "|")))
	address.RawQuery = query.Encode()
	answer, err := request{method: "GET", url: address.String(), maxBody: maxListBytes}.exchange(ctx)
	var listed []struct {
		Labels    map[string]string
		Status    struct{ State string }
		Receivers []struct{ Name string }
	}
	if err != nil || json.Unmarshal(answer.body, &listed) != nil {
		return nil, false
	}
	byLabels := map[string]Standing{}
	for _, alert := range listed {
		var names []string
		for _, r := range alert.Receivers {
			names = append(names, strconv.Quote(r.Name))
		}
		slices.Sort(names)
		byLabels[identityOf(alert.Labels)] = Standing{
			Listed: true, Suppressed: alert.Status.State == "suppressed",
			RoutedTo: excerpt.Truncate(strings.Join(slices.Compact(names), " and "), 200),
		}
	}
	for _, alert := range alerts {
		standings = append(standings, byLabels[identityOf(alert.Labels)])
	}
	return standings, true
}

// identityOf returns a text that is equal for two sets of labels if Alertmanager takes them for one
// alert. It ignores empty labels.
func identityOf(labels map[string]string) string {
	labels = maps.Clone(labels)
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	return fmt.Sprintf("%q", labels)
}
