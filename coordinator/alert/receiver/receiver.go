// Package receiver makes one attempt to send a message to a chat, a mail address, a webhook,
// Alertmanager or a watchdog. The attempt succeeds only if the receiver accepts the message. Queues
// and retries belong to package alert.
//
// The library shoutrrr parses the URLs of chats and builds their requests. This package sends those
// requests and judges the responses itself. If the library sent them, it would hide failures and
// lose the message at a redirect, and its timeout is either 10 s or missing.
//
// The table in services.go has one entry for each service, with all that is special about it.
package receiver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/excerpt"
)

// Kind is the name of the flag that sets a receiver.
type Kind string

// The kinds of receivers.
const (
	Notify       Kind = "notify"
	Webhook      Kind = "webhook"
	Alertmanager Kind = "alertmanager"
	Heartbeat    Kind = "heartbeat"
)

// Kinds lists all kinds.
var Kinds = []Kind{Notify, Webhook, Alertmanager, Heartbeat}

const (
	// Timeout limits one call of [Receiver.Send]. It is long, to avoid duplicates. A slow receiver
	// may still accept a message after the call has timed out, and the retry then delivers the
	// message a second time.
	Timeout = 30 * time.Second
	// maxResponseBytes limits what is read from a receiver.
	maxResponseBytes = 64 << 10
)

// Receiver is one destination of messages. Its exported fields contain no secrets.
type Receiver struct {
	// Name is what a check lists in spec.receivers. Several receivers may share it.
	Name string
	Kind Kind
	// ID identifies the receiver. It is a hash of the URL. If the URL lists several chats or mail
	// addresses, the hash also covers this receiver's chat or address.
	ID string
	// Service is the scheme of the URL for a receiver from --notify, such as "ntfy". For other
	// receivers, it equals Kind.
	Service string
	// Destination is the host of the server. If the URL lists mail addresses or chats, Destination
	// also has this receiver's address or chat.
	Destination string
	// Address is a hash that identifies the chat or mail address of a receiver from --notify. It is
	// the same for URLs that differ only in their credentials, as far as the URLs show that.
	Address string
	// Collects means that a person reads each message. Changes then wait for a short time, so that
	// several can share one message.
	Collects bool
	// MaxBatch limits the alerts of one message.
	MaxBatch int
	// Manager is set if the receiver is an Alertmanager.
	Manager *Manager

	url  *url.URL
	send func(context.Context, Message) error
	// dialMail connects to a mail server.
	dialMail dialFunc
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// Message is the content of one delivery. It is empty for a heartbeat, and otherwise has at least
// one alert.
type Message struct {
	Alerts []*rules.Alert `json:"Alerts"`
	// Reminder means that the receiver has got these alerts before.
	Reminder bool `json:"Reminder"`
	// ExternalURL is the address of muster's web page. Without it, the message has no link.
	ExternalURL string `json:"ExternalURL"`
}

// link returns the URL of a page, or "" if there is no ExternalURL. It leaves out the credentials
// and the query of ExternalURL, because they may contain the token for the web page.
func (m Message) link(page string) string {
	base, err := url.Parse(m.ExternalURL)
	if err != nil || base.Host == "" {
		return ""
	}
	return base.Scheme + "://" + base.Host + strings.TrimSuffix(base.EscapedPath(), "/") + page
}

// Error is the type of all errors of [Receiver.Send].
type Error struct {
	// Text is one short line without secrets.
	Text string `json:"Text"`
	// Unreachable means that there was no connection, so nothing has arrived.
	Unreachable bool `json:"Unreachable"`
	// Uncertain means that the receiver did not answer in time. The message may have arrived.
	Uncertain bool `json:"Uncertain"`
	// Interrupted means that the connection has broken before the response. The message may have
	// arrived.
	Interrupted bool `json:"Interrupted"`
	// Refused is true if the receiver refuses the content of this message. The receiver may
	// still accept a message with only some of the alerts.
	Refused bool `json:"Refused"`
	// Permanent means that a mail server has answered 5xx.
	Permanent bool `json:"Permanent"`
	// RetryAfter is the pause that the receiver asks for.
	RetryAfter time.Duration `json:"RetryAfter"`

	// quote is a text from the receiver or from a library, which may contain secrets. Send removes
	// the secrets, and appends the rest to Text.
	quote string
}

func (e *Error) Error() string { return e.Text }

var (
	// nameAndURL splits a setting of the form [NAME=]URL. It matches every text. An equals sign
	// after the scheme belongs to the URL.
	nameAndURL = regexp.MustCompile(`(?s)^(?:([^:/=]+)=)?(.*)`)
	validName  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
)

// Setting is one value of a flag for receivers. Its URL is secret.
type Setting struct {
	Kind Kind   `json:"Kind"`
	Name string `json:"Name"`
	URL  string `json:"URL"`
}

// NewSetting splits a text of the form [NAME=]URL, without validating it.
func NewSetting(kind Kind, text string) Setting {
	parts := nameAndURL.FindStringSubmatch(text)
	return Setting{Kind: kind, Name: cmp.Or(parts[1], rules.DefaultReceiver), URL: parts[2]}
}

// Text returns the shortest text from which NewSetting makes this setting.
func (s Setting) Text() string {
	if NewSetting(s.Kind, s.URL) == s {
		return s.URL
	}
	return s.Name + "=" + s.URL
}

// Parse parses a setting of the form [NAME=]URL, without using the network. It returns one receiver
// for each mail address or chat, so that the failure of one does not affect the others. An error
// names the flag and has an example. It quotes no part of the setting, which may contain secrets.
func Parse(kind Kind, setting string) ([]*Receiver, error) {
	s := NewSetting(kind, setting)
	r := Receiver{Name: s.Name, Kind: kind, ID: ShortHash(s.URL), Service: string(kind), MaxBatch: 500}
	if !validName.MatchString(r.Name) {
		return nil, fmt.Errorf("--%s: a name has up to 63 lower-case letters, digits and hyphens, for example ops=URL", kind)
	}
	if kind == Notify {
		return parseChats(r, s.URL)
	}
	r.url = parseHTTP(s.URL)
	if r.url == nil {
		return nil, fmt.Errorf("--%s: want a URL with http:// or https://, for example https://%[1]s.example.test:8443/", kind)
	}
	r.Destination = r.url.Host
	switch kind {
	case Alertmanager:
		r.Manager = newManager(*r.url)
		r.send = r.Manager.send
	case Webhook:
		r.send = r.sendWebhook
	default:
		r.send = r.sendHeartbeat
	}
	return []*Receiver{&r}, nil
}

// parseHTTP returns nil unless text is the URL of an HTTP server.
func parseHTTP(text string) *url.URL {
	parsed, err := url.Parse(text)
	if err != nil || parsed.Hostname() == "" || strings.TrimSuffix(parsed.Scheme, "s") != "http" {
		return nil
	}
	if port, err := strconv.ParseUint(cmp.Or(parsed.Port(), "80"), 10, 16); err != nil || port == 0 {
		return nil
	}
	return parsed
}

// ShortHash identifies a text without showing it. The text may be a secret URL.
func ShortHash(text string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text))) }

// Send returns nil if the receiver has accepted the message, and otherwise an [*Error]. It does not
// retry, and blocks for at most [Timeout]. It is safe for concurrent use.
func (r *Receiver) Send(ctx context.Context, message Message) error {
	if len(message.Alerts) == 0 && r.Kind != Heartbeat {
		return &Error{Text: "the message has no alerts"}
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	err := r.send(ctx, message)
	if err == nil {
		return nil
	}
	interrupted := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	failure := &Error{quote: err.Error(), Interrupted: interrupted}
	if !errors.As(err, &failure) && ctx.Err() != nil {
		return &Error{Text: "no response in time: the message may have arrived", Uncertain: true}
	}
	failure.Text = excerpt.Truncate(excerpt.OneLine(failure.Text+r.withoutSecrets(failure.quote)), 300)
	failure.quote = ""
	return failure
}

var (
	credentials = regexp.MustCompile(`(\w+://|Basic |Bearer |token=)\S+`)
	// urlPart matches the parts of a URL that are long enough to be a secret.
	urlPart = regexp.MustCompile(`[\pL\d]{4,}`)
)

// withoutSecrets removes credentials and all parts of the receiver's URL from a text. A server may
// quote the request in its error, and any part of the URL may be a token.
func (r *Receiver) withoutSecrets(text string) string {
	text = credentials.ReplaceAllString(text, "…")
	password, _ := r.url.User.Password()
	decoded, _ := url.PathUnescape(r.url.String())
	whole := []string{password, strings.Trim(r.url.Path, "/")}
	for _, part := range append(whole, urlPart.FindAllString(decoded+" "+r.url.String(), -1)...) {
		if len(part) > 2 && !strings.Contains(r.url.Scheme+r.Destination, part) {
			text = strings.ReplaceAll(text, part, "…")
		}
	}
	return text
}
