package receiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
	"github.com/nicholas-fedor/shoutrrr/pkg/router"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/matrix"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/telegram"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/email/smtp"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/ifttt"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/pushbullet"
)

// service is a scheme of --notify.
type service struct {
	// example is a URL without its scheme.
	example string
	style   style
	connect connector
}

// connector takes the library's configuration of a service. It returns the server's address as an HTTP URL, and a function that
// sends to it. The URL is invalid if the configuration is.
type connector func(config any) (server string, send sender)

type sender func(context.Context, note) error

var services = map[string]service{
	"bark":       {":KEY@api.day.app", plain, overHTTP(toBark)},
	"discord":    {"TOKEN@ID", markdown, overHTTP(toDiscord)},
	"generic":    {"example.test/hook", plain, overHTTP(toGeneric)},
	"googlechat": {googleChatExample, markdown, overHTTP(toGoogleChat)},
	"gotify":     {"gotify.example.test/TOKEN", plain, overHTTP(toGotify)},
	"hangouts":   {googleChatExample, markdown, overHTTP(toGoogleChat)},
	"ifttt":      {"KEY?events=EVENT", plain, overHTTP(toIFTTT)},
	"join":       {":KEY@join?devices=DEVICE", plain, overHTTP(toJoin)},
	"lark":       {"open.larksuite.com/TOKEN", plain, overHTTP(toLark)},
	"matrix":     {":TOKEN@matrix.example.test?rooms=ROOM", plain, connectMatrix},
	"mattermost": {"mattermost.example.test/TOKEN", markdown, overHTTP(toMattermost)},
	"notifiarr":  {"KEY?channel=123", markdown, overHTTP(toNotifiarr)},
	"ntfy":       {"ntfy.sh/TOPIC", plain, overHTTP(toNtfy)},
	"pushbullet": {"TOKEN/DEVICE", plain, overHTTP(toPushbullet)},
	"pushover":   {":TOKEN@USER", plain, overHTTP(toPushover)},
	"rocketchat": {"chat.example.test/ID/TOKEN", markdown, overHTTP(toRocketChat)},
	"signal":     {"signal.example.test:8080/+15550100/+15550101", plain, overHTTP(toSignal)},
	"slack":      {"hook:T00000000-B00000000-TOKEN@webhook", markdown, overHTTP(toSlack)},
	"smtp":       {"USER:PASSWORD@mail.example.test:587/?from=muster@example.test&to=ops@example.test", plain, connectMail},
	"teams":      {"GROUP@TENANT/ID/OWNER/TOKEN?host=NAME.webhook.office.com", markdown, overHTTP(toTeams)},
	"telegram":   {"123456:TOKEN@telegram?chats=CHAT", markdown, overHTTP(toTelegram)},
	"wecom":      {"KEY", plain, overHTTP(toWeCom)},
	"zulip":      {"BOT%40example.test:KEY@zulip.example.test?stream=STREAM&topic=TOPIC", markdown, overHTTP(toZulip)},
}

const googleChatExample = "chat.googleapis.com/v1/spaces/SPACE/messages?key=KEY&token=TOKEN"

// maxText limits the bytes of a message. Several chats accept 2,000 characters. textLimits has the exceptions.
const maxText = 1950

var textLimits = map[string]int{"pushover": 1024, "smtp": 32 << 10}

// Values of request.proof. A page of HTML comes from a login portal or from the wrong server.
const (
	notHTML    = `^([^<]|$)`
	jsonObject = `^\{`
	jsonOK     = `"ok": *true`
)

// overHTTP connects a service that takes a message in one request. build returns no URL if its configuration is invalid.
func overHTTP[Config any](build func(Config, note) request) connector {
	return func(config any) (string, sender) {
		c := *config.(*Config)
		return build(c, note{}).url, func(ctx context.Context, n note) error {
			req := build(c, n)
			req.proof = cmp.Or(req.proof, notHTML)
			return req.send(ctx)
		}
	}
}

var schemeName = regexp.MustCompile(`^[a-z]*`)

// parseChats returns a copy of template for each destination of a URL.
func parseChats(template Receiver, text string) (all []*Receiver, _ error) {
	scheme := schemeName.FindString(strings.ToLower(text))
	service, known := services[scheme]
	switch {
	case scheme == "pagerduty" || scheme == "opsgenie":
		return nil, fmt.Errorf("--notify: %s would never close its incidents: use it through Alertmanager, "+
			"for example --alertmanager http://alertmanager.example.test:9093", scheme)
	case strings.HasPrefix(scheme, "http"):
		return nil, errors.New("--notify: name the service, for example ntfy://ntfy.sh/TOPIC, " +
			"or generic+https://example.test/hook for plain text. Use --webhook for JSON")
	case !known:
		return nil, fmt.Errorf("--notify: unknown service: write for example ntfy://ntfy.sh/TOPIC. The services are %s",
			strings.Join(slices.Sorted(maps.Keys(services)), ", "))
	}
	invalid := fmt.Errorf("--notify: the URL has the wrong form or an unknown parameter: write for example %s://%s", scheme, service.example)
	template.url, _ = url.Parse(text)
	config := configOf(template.url)
	if config == nil {
		return nil, invalid
	}
	fixed := map[string]string{}
	for name, values := range template.url.Query() {
		fixed[strings.ToLower(name)] = values[0]
	}
	destinations := destinationsOf(config)
	for _, to := range slices.Compact(slices.Sorted(slices.Values(destinations))) {
		endpoint, send := service.connect(config)
		server := parseHTTP(endpoint)
		if server == nil {
			return nil, invalid
		}
		r := template
		if len(destinations) > 1 {
			r.ID = shortHash(text + "\n" + to)
		}
		r.Service = scheme
		r.Destination = strings.TrimPrefix(to+" at "+server.Host, " at ")
		r.Collects = true
		r.MaxBatch = math.MaxInt32
		r.send = func(ctx context.Context, m Message) error {
			n := compose(m, cmp.Or(textLimits[scheme], maxText), service.style)
			n.to = to
			n.title = cmp.Or(fixed["title"], n.title)
			n.fixedPriority = fixed["priority"]
			return send(ctx, n)
		}
		all = append(all, &r)
	}
	return all, nil
}

// configOf returns the library's configuration for a URL, or nil if the URL is invalid. The library's errors quote secrets.
func configOf(address *url.URL) any {
	defer func() { _ = recover() }() // the library indexes some parts of a URL without checking that they exist
	if address == nil {
		return nil
	}
	if address.Scheme == "matrix" { // the router would log in
		config := &matrix.Config{}
		if config.SetURL(address) != nil || config.Password == "" {
			return nil
		}
		return config
	}
	located, err := new(router.ServiceRouter).Locate(address.String())
	if err != nil {
		return nil
	}
	if mail, ok := located.(*smtp.Service); ok && !cleanAddresses(mail.Config, address) {
		return nil
	}
	return format.GetServiceConfig(located)
}

// destinationsOf returns the destinations that need a request of their own, or one empty string.
func destinationsOf(config any) []string {
	switch c := config.(type) {
	case *smtp.Config:
		return c.ToAddresses
	case *telegram.Config:
		return c.Chats
	case *ifttt.Config:
		return c.Events
	case *pushbullet.Config:
		return c.Targets
	case *matrix.Config:
		if len(c.Rooms) > 0 {
			return c.Rooms
		}
	}
	return []string{""}
}

// origin returns the start of a URL.
func origin(disableTLS bool, host string) string {
	if disableTLS {
		return "http://" + host
	}
	return "https://" + host
}
