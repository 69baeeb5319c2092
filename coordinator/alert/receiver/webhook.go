package receiver

import (
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

const (
	// expireAfter is how long Alertmanager keeps an alert firing after muster has last sent it.
	expireAfter = time.Hour
	// reportFor is how long an alert about a past event fires in Alertmanager. It must fire for some time, because Alertmanager does not
	// pass on an alert that ends within its group_wait.
	reportFor = 10 * time.Minute
	// maxSkew is the difference from Alertmanager's clock at which muster starts to correct the times of alerts. A smaller difference may make
	// Alertmanager ignore an alert's end time. That is accepted, because ended alerts are sent several times.
	maxSkew = time.Minute
)

func (r *Receiver) sendHeartbeat(ctx context.Context, _ Message) error {
	return request{method: "GET", url: r.url.String()}.send(ctx)
}

// encode returns the fields of an alert that Alertmanager's API and its webhook share.
func (m Message) encode(alert *rules.Alert, start, end time.Time) object {
	return object{
		"labels": alert.Labels, "annotations": alert.Annotations, "startsAt": start, "endsAt": end, "generatorURL": m.link(alert.Page),
	}
}

// sendWebhook sends the JSON of Alertmanager's webhook, version 4. An alert about a past event is listed twice, as firing and as resolved.
// The first entry is needed because many programs ignore the end of an alert that they have not seen firing.
func (r *Receiver) sendWebhook(ctx context.Context, m Message) error {
	for _, alert := range m.Alerts {
		if isReport(alert) {
			start := &rules.Alert{Labels: alert.Labels, Annotations: maps.Clone(alert.Annotations), StartsAt: alert.StartsAt}
			delete(start.Annotations, "resolution")
			m.Alerts = append([]*rules.Alert{start}, m.Alerts...)
		}
	}
	labels, annotations := maps.Clone(m.Alerts[0].Labels), maps.Clone(m.Alerts[0].Annotations)
	status := "resolved"
	var list []any
	for _, alert := range m.Alerts {
		maps.DeleteFunc(labels, func(name, value string) bool { return alert.Labels[name] != value })
		maps.DeleteFunc(annotations, func(name, value string) bool { return alert.Annotations[name] != value })
		fingerprint := fnv.New64a()
		// fmt prints a map in the order of its keys, so the same labels always give the same fingerprint.
		fmt.Fprintf(fingerprint, "%q", alert.Labels)
		fields := m.encode(alert, alert.StartsAt, alert.EndsAt)
		fields["fingerprint"] = fmt.Sprintf("%016x", fingerprint.Sum64())
		fields["status"] = "resolved"
		if alert.Firing() {
			status = "firing"
			fields["status"] = status
		}
		list = append(list, fields)
	}
	return postJSON(r.url.String(), anyBody, object{
		"version": "4", "receiver": "muster", "status": status, "alerts": list, "truncatedAlerts": 0, "externalURL": m.link(""),
		"groupKey": "{}:{}", "groupLabels": object{}, "commonLabels": labels, "commonAnnotations": annotations,
	}).send(ctx)
}

// alertmanagerSender returns the function that sends to an Alertmanager. Alertmanager uses its own clock to decide whether an alert has
// ended. So the function reads that clock from each response. If it differs too much, the alerts are sent again with corrected times.
func alertmanagerSender(endpoint url.URL) func(context.Context, Message) error {
	const path = "/api/v2/alerts"
	endpoint.Path = strings.TrimSuffix(strings.TrimSuffix(endpoint.Path, "/"), path) + path
	var lastSkew atomic.Int64
	return func(ctx context.Context, m Message) error {
		assumed := time.Duration(lastSkew.Load())
		answer, err := alertmanagerRequest(endpoint, m, assumed).exchange(ctx)
		skew := time.Until(answer.date())
		if err != nil || (skew-assumed).Abs() < maxSkew {
			return err
		}
		lastSkew.Store(int64(skew))
		return alertmanagerRequest(endpoint, m, skew).send(ctx)
	}
}

func alertmanagerRequest(endpoint url.URL, m Message, skew time.Duration) request {
	var list []any
	now := time.Now()
	for _, alert := range m.Alerts {
		start, end := alert.StartsAt, alert.EndsAt
		switch {
		case isReport(alert):
			end = now.Add(reportFor)
		case alert.Firing():
			end = now.Add(expireAfter)
		case end.Equal(start) && end.After(now): // both are from an earlier leader whose clock was ahead
			end = now
		}
		if start.After(now) { // Alertmanager refuses a start after the end
			start = now
		}
		list = append(list, m.encode(alert, start.Add(skew), end.Add(skew)))
	}
	return postJSON(endpoint.String(), notHTML, list)
}
