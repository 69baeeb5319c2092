package receiver

import (
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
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

// sendWebhook sends the JSON of Alertmanager's webhook, version 4.
func (r *Receiver) sendWebhook(ctx context.Context, m Message) error {
	labels, annotations := maps.Clone(m.Alerts[0].Labels), maps.Clone(m.Alerts[0].Annotations)
	status := "resolved"
	var list []any
	for _, alert := range m.Alerts {
		maps.DeleteFunc(labels, func(name, value string) bool { return alert.Labels[name] != value })
		maps.DeleteFunc(annotations, func(name, value string) bool { return alert.Annotations[name] != value })
		fingerprint := fnv.New64a()
		// fmt prints a map in the order of its keys, so the same labels always give the same
		// fingerprint.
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
