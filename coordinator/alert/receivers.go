package alert

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxPending limits the queue of a receiver. It holds all alerts that can fire together. At the limit, new alerts are dropped.
	maxPending = 3 * spec.MaxClusterTargets
	// maxBatch limits the alerts in one request to Alertmanager or a webhook.
	maxBatch    = 500
	sendTimeout = 15 * time.Second
	// A failed delivery is retried after a pause that doubles from minRetry to maxRetry.
	minRetry, maxRetry = time.Second, 30 * time.Second
	// Alertmanager resolves an alert at its endsAt. muster repeats each alert every repeatEvery, with an end that is expireAfter ahead.
	repeatEvery, expireAfter = time.Minute, time.Hour
)

// Config lists the URLs of the receivers. They may contain credentials, so they never appear in logs or errors.
type Config struct {
	// Alertmanagers are base URLs. Webhooks get the JSON of Alertmanager's webhook. Heartbeats get a GET every minute.
	Alertmanagers, Webhooks, Heartbeats []string
	// Chats are URLs of the library shoutrrr, such as slack://… or smtp://….
	Chats []string
}

// Check validates the URLs. Its errors name the flags of "muster coordinator".
func (c *Config) Check() error {
	for flag, urls := range map[string][]string{"--alertmanager": c.Alertmanagers, "--webhook": c.Webhooks, "--heartbeat": c.Heartbeats} {
		for _, text := range urls {
			parsed, err := url.Parse(text)
			if err != nil || !slices.Contains([]string{"http", "https"}, parsed.Scheme) || parsed.Hostname() == "" {
				return fmt.Errorf("%s: want a URL with http:// or https://", flag)
			}
		}
	}
	for _, text := range c.Chats {
		if strings.HasPrefix(text, "http") {
			return errors.New("--notify: write generic+http://… for plain text, or use --webhook for JSON")
		}
		if _, err := newChat(text); err != nil {
			return fmt.Errorf("--notify: %s: docs/checks.md has examples", withoutSecrets(err, text))
		}
	}
	return nil
}

// receiver is one destination of notifications.
type receiver struct {
	// name identifies the receiver in logs, such as "--webhook 1".
	name, url string
	send      func(ctx context.Context, url string, alerts []*alert) error
	// collect is how long changes are collected before they are sent, and batch limits those in one call of send.
	collect time.Duration
	batch   int
	// repeats means that the receiver needs all firing alerts every repeatEvery.
	repeats bool
	woken   chan struct{}

	// Alerter.mu guards these fields. pending has only the latest state of each alert. An ended alert names its start, so a receiver that
	// was away still learns about the outage.
	pending map[key]*alert
	failure string
}

func (c *Config) receivers() (all []*receiver) {
	add := func(flag string, urls []string, template receiver) {
		for i, url := range urls {
			template.name = fmt.Sprint(flag, " ", i+1)
			template.url = url
			template.woken = make(chan struct{}, 1)
			template.pending = map[key]*alert{}
			all = append(all, new(template))
		}
	}
	add("--alertmanager", c.Alertmanagers, receiver{send: sendToAlertmanager, batch: maxBatch, repeats: true})
	add("--webhook", c.Webhooks, receiver{send: sendToWebhook, batch: maxBatch})
	add("--notify", c.Chats, receiver{send: sendToChat, batch: maxPending, collect: chatCollect})
	return all
}

// deliver sends a receiver's notifications until ctx ends. It is the receiver's only sender, which keeps them in order.
func (a *Alerter) deliver(ctx context.Context, receiver *receiver) {
	var repeated time.Time
	pause := minRetry
	for ctx.Err() == nil {
		a.mu.Lock()
		if receiver.repeats && time.Since(repeated) >= repeatEvery {
			repeated = time.Now()
			maps.Copy(receiver.pending, a.firing)
		}
		idle := len(receiver.pending) == 0
		a.mu.Unlock()
		if idle {
			wake.WaitAtMost(ctx, receiver.woken, time.Second)
			continue
		}
		if !wake.Sleep(ctx, receiver.collect) {
			return
		}
		if err := a.sendBatch(ctx, receiver); err != nil {
			a.noteFailure(ctx, receiver, err)
			wake.Sleep(ctx, pause)
			pause = min(2*pause, maxRetry)
		} else {
			pause = minRetry
		}
	}
}

// sendBatch sends some of the pending notifications.
func (a *Alerter) sendBatch(ctx context.Context, receiver *receiver) error {
	batch := map[key]*alert{}
	a.mu.Lock()
	for k, state := range receiver.pending {
		batch[k] = state
		if len(batch) == receiver.batch {
			break
		}
	}
	a.mu.Unlock()
	a.backlog.Flush(ctx)                                                    // if the store fails, send all the same
	alerts := slices.SortedFunc(maps.Values(batch), func(a, b *alert) int { // firing ones first, and Down before Warning
		return cmp.Or(a.EndsAt.Compare(b.EndsAt), cmp.Compare(a.Labels["alertname"], b.Labels["alertname"]),
			cmp.Compare(a.Labels["instance"], b.Labels["instance"]))
	})
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	if err := receiver.send(ctx, receiver.url, alerts); err != nil {
		return err
	}
	a.noteDelivery(receiver, batch)
	return nil
}

func (a *Alerter) noteDelivery(receiver *receiver, batch map[key]*alert) {
	a.deps.Do(func(table *verdict.Table, now time.Time) {
		for k, state := range batch {
			if state.firing() {
				table.SetNotified(k.Target, spec.CheckVerdict(strings.TrimPrefix(k.Name, "Check")), now)
			}
		}
	})
	a.mu.Lock()
	defer a.mu.Unlock()
	receiver.failure = ""
	for k, state := range batch {
		if receiver.pending[k] == state { // the alert may have changed during the delivery
			delete(receiver.pending, k)
			a.backlog.MarkLocked(k)
		}
	}
}

func (a *Alerter) noteFailure(ctx context.Context, receiver *receiver, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if text := withoutSecrets(err, receiver.url); text != receiver.failure && ctx.Err() == nil {
		receiver.failure = text
		a.deps.Log.Warn("cannot deliver notifications: retrying", "receiver", receiver.name, "err", text)
	}
}

func sendToAlertmanager(ctx context.Context, base string, alerts []*alert) error {
	body := make([]alert, len(alerts))
	for i, alert := range alerts {
		body[i] = *alert
		if alert.firing() {
			body[i].EndsAt = time.Now().Add(expireAfter)
		}
	}
	endpoint, _ := url.Parse(base) // it is valid
	endpoint.Path = strings.TrimSuffix(strings.TrimSuffix(endpoint.Path, "/"), "/api/v2/alerts") + "/api/v2/alerts"
	return request(ctx, http.MethodPost, endpoint.String(), body)
}

// sendToWebhook sends the JSON of Alertmanager's webhook, version 4.
func sendToWebhook(ctx context.Context, url string, alerts []*alert) error {
	commonLabels, commonAnnotations := maps.Clone(alerts[0].Labels), maps.Clone(alerts[0].Annotations)
	var list []map[string]any
	for _, alert := range alerts {
		maps.DeleteFunc(commonLabels, func(name, value string) bool { return alert.Labels[name] != value })
		maps.DeleteFunc(commonAnnotations, func(name, value string) bool { return alert.Annotations[name] != value })
		fingerprint := fnv.New64a()
		fmt.Fprintf(fingerprint, "%q", alert.Labels) // in the order of the names
		list = append(list, map[string]any{
			"status": alert.status(), "labels": alert.Labels, "annotations": alert.Annotations,
			"startsAt": alert.StartsAt, "endsAt": alert.EndsAt, "generatorURL": "", "fingerprint": fmt.Sprintf("%016x", fingerprint.Sum64()),
		})
	}
	return request(ctx, http.MethodPost, url, map[string]any{
		"version": "4", "receiver": "muster", "status": alerts[0].status(), "alerts": list, "truncatedAlerts": 0, "externalURL": "",
		"groupKey": "{}:{}", "groupLabels": map[string]string{}, "commonLabels": commonLabels, "commonAnnotations": commonAnnotations,
	})
}

func (a *alert) status() string {
	if a.firing() {
		return "firing"
	}
	return "resolved"
}

// client does not follow a redirect that would turn a POST into a GET, because the alerts would be lost.
var client = &http.Client{CheckRedirect: func(req *http.Request, via []*http.Request) error {
	if req.Method != via[0].Method || len(via) > 5 {
		return http.ErrUseLastResponse
	}
	return nil
}}

// request sends body as JSON, unless it is nil. It fails unless the status is 2xx.
func request(ctx context.Context, method, url string, body any) error {
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body) // never fails
	}
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(data))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Content-Type": {"application/json"}, "User-Agent": {"muster/" + version.Version}}
	resp, err := client.Do(req)
	if err != nil {
		return cmp.Or(errors.Unwrap(err), err)
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, 64<<10) // so that the connection is reused
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("status %d", resp.StatusCode)
	}
	return nil
}

// beat tells an outside watchdog every minute that the coordinator runs.
func (a *Alerter) beat(ctx context.Context, number int, url string) {
	failed := false
	for ctx.Err() == nil {
		a.deps.Do(func(*verdict.Table, time.Time) {}) // if the verdicts are stuck, so is the heartbeat
		sending, cancel := context.WithTimeout(ctx, sendTimeout)
		err := request(sending, http.MethodGet, url, nil)
		cancel()
		if err != nil && !failed && ctx.Err() == nil {
			a.deps.Log.Warn("cannot send the heartbeat", "receiver", fmt.Sprint("--heartbeat ", number), "err", withoutSecrets(err, url))
		}
		failed = err != nil
		wake.Sleep(ctx, repeatEvery)
	}
}
