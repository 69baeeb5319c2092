package alert

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
)

const (
	// DefaultRepeatInterval is the default time between two reminders of a firing alert.
	// Alertmanager has the same default.
	DefaultRepeatInterval = 4 * time.Hour
	minRepeatInterval     = 10 * time.Second
	// maxExternalURL limits the length of Config.ExternalURL in bytes. Every link begins with it,
	// and a chat message has little room.
	maxExternalURL = 256
)

// Config has the cluster's settings about alerts.
type Config struct {
	// These lists have items of the form [NAME=]URL. They may contain credentials, so they never
	// appear in logs or errors.
	Alertmanagers, Webhooks, Heartbeats, Chats []string
	// ExternalURL is the address of muster's web page. Without it, messages have no link.
	ExternalURL string
	// RepeatInterval is the time between two reminders. 0 turns them off.
	RepeatInterval time.Duration
	// ClusterAlerts turns on the alerts that are not about checks.
	ClusterAlerts bool
}

// list returns the field for a kind of receiver.
func (c *Config) list(kind receiver.Kind) *[]string {
	return map[receiver.Kind]*[]string{
		receiver.Notify: &c.Chats, receiver.Webhook: &c.Webhooks, receiver.Alertmanager: &c.Alertmanagers, receiver.Heartbeat: &c.Heartbeats,
	}[kind]
}

// Add adds a receiver. Its kind must be one of receiver.Kinds.
func (c *Config) Add(s receiver.Setting) {
	list := c.list(s.Kind)
	*list = append(*list, s.Text())
}

// Check validates the settings. Its errors name the flags of "muster coordinator".
func (c *Config) Check() error {
	if c.RepeatInterval != 0 && c.RepeatInterval < minRepeatInterval {
		return fmt.Errorf("--repeat-interval %v: want at least %v, or 0 for no reminders", c.RepeatInterval, minRepeatInterval)
	}
	if c.ExternalURL != "" && !isPlainURL(c.ExternalURL) {
		return errors.New("--external-url: want a short address such as https://muster.example.test, without a token, query or password")
	}
	_, err := c.Receivers()
	return err
}

func isPlainURL(text string) bool {
	parsed, err := url.Parse(text)
	if err != nil || parsed.Hostname() == "" || len(text) > maxExternalURL || strings.ContainsAny(text, `?#@ <>|"`) {
		return false
	}
	return parsed.Scheme == "http" || parsed.Scheme == "https"
}

// Receivers returns the valid receivers, including heartbeats, and the error of the first invalid
// one.
func (c *Config) Receivers() (valid []*receiver.Receiver, err error) {
	for _, q := range c.queues() {
		if q.invalid == nil {
			valid = append(valid, q.Receiver)
		} else if err == nil {
			err = q.invalid
		}
	}
	return valid, err
}

// queues returns a queue for each destination. The stored settings may have a URL that an earlier
// build accepted and this one refuses.
// Such a URL also gets a queue, so that it shows up as a failing receiver.
func (c *Config) queues() (all []*queue) {
	byID := map[string]*queue{}
	for _, kind := range receiver.Kinds {
		settings := *c.list(kind)
		for i, setting := range settings {
			parsed, err := receiver.Parse(kind, setting)
			if err != nil {
				err = fmt.Errorf("%w (in URL %d of %d)", err, i+1, len(settings))
				parsed = []*receiver.Receiver{
					{
						Name: rules.DefaultReceiver, Kind: kind, ID: receiver.ShortHash(setting), Service: string(kind),
						Destination: fmt.Sprint("URL ", i+1), MaxBatch: 1,
					},
				}
			}
			for _, r := range parsed {
				id := string(kind) + "/" + r.ID
				if byID[id] == nil {
					byID[id] = &queue{
						Receiver: r, id: id, invalid: err, settings: map[string]receiver.Setting{}, woken: make(chan struct{}, 1),
						active: map[rules.Key]*record{},
					}
					all = append(all, byID[id])
				}
				byID[id].settings[r.Name] = receiver.NewSetting(kind, setting)
			}
		}
	}
	return all
}
