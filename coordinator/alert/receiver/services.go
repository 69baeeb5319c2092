package receiver

import (
	"cmp"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/discord"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/googlechat"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/lark"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/mattermost"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/rocketchat"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/signal"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/slack"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/teams"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/telegram"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/wecom"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/zulip"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/bark"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/gotify"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/ifttt"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/join"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/ntfy"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/pushbullet"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/push/pushover"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/specialized/generic"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/specialized/notifiarr"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
	"golang.org/x/net/http/httpguts"
)

// service has everything that is special about one scheme of --notify. Only library and example are
// required.
type service struct {
	// library is a value of the type with which the library shoutrrr implements the service. It is
	// only used to create more values of that type. shoutrrr's router could create them too, but
	// importing the router would add an MQTT client and the services that muster refuses to the
	// binary.
	library types.Service
	// example is a valid URL without its scheme, for error messages.
	example string
	style   style
	// successPattern is a regular expression that the body of the response must match for the
	// message to count as accepted.
	successPattern string
	// textLimit limits the bytes of a message. 0 means maxText.
	textLimit int
	// showsNoTitle means that the service ignores titles. The title then becomes the first line of
	// the text.
	showsNoTitle bool
	// setsClientOnce means that the library must get its HTTP client only before Initialize, and
	// not again after it.
	setsClientOnce bool
	// comparesConfig means that dry runs are compared by the library's config, because their
	// requests are incomplete or differ each time. The service must use all fields of that config.
	comparesConfig bool

	// destinations returns the list of chats or addresses in the library's config. Each of them
	// becomes a receiver of its own.
	destinations func(config any) *[]string
	// allowsEmptyDestination is true if "" is a valid item in the list that the field destinations
	// returns.
	allowsEmptyDestination bool
	// credentialsSelectChat reports whether the URL's user and password decide who gets a message.
	credentialsSelectChat func(*url.URL) bool

	// complete reports whether the URL has the parts that the library needs but does not check.
	complete func(*delivery) bool
	// adapt changes the message, the library's config or its parameters before the library sends.
	adapt func(*delivery, types.Params)
	// fixHeader corrects the header of a request of the library. It gets the receiver's URL.
	fixHeader func(*url.URL, http.Header)
	// skips reports whether a request of the library is unnecessary. Such a request is not made.
	skips func(*http.Request) bool
	// exchange makes a request of the library. The default is delivery.deliver.
	exchange func(*delivery, request) (response, error)
	// sendItself replaces the library's Send, for a service that does not use HTTP.
	sendItself func(*delivery) error
}

// maxText is the usual limit for the bytes of a message. Several chats accept 2,000 characters.
const maxText = 1950

// These are values for request.successPattern. An HTML response usually does not count as success,
// because it comes from a login portal or from the wrong server.
const (
	anyBody    = ""
	notHTML    = `^([^<]|$)`
	jsonObject = `^\{`
	jsonOK     = `"ok": *true`
)

// incidentServices has the schemes that muster refuses, because it could open their incidents but
// never close them.
var incidentServices = []string{"opsgenie", "pagerduty"}

// services has the schemes of --notify.
var services = map[string]service{
	"bark": {
		library: new(bark.Service), example: ":KEY@api.day.app", successPattern: `"code": *200`,
		credentialsSelectChat: func(*url.URL) bool { return true },
		complete:              func(d *delivery) bool { return d.config.(*bark.Config).DeviceKey != "" },
		adapt: func(d *delivery, _ types.Params) {
			c := d.config.(*bark.Config)
			c.URL = cmp.Or(c.URL, d.link)
			d.extra = object{"level": d.priority("timeSensitive", "active", "passive")}
		},
	},
	"discord": {
		library: new(discord.Service), example: "TOKEN@ID", style: markdown, successPattern: notHTML,
		adapt: func(d *delivery, _ types.Params) {
			c := d.config.(*discord.Config)
			// Turn SplitLines off, because it loses text. When the library splits a message into
			// lines, later lines overwrite the first ten.
			c.SplitLines = false
			c.JSON = false
			d.extra = object{"allowed_mentions": object{"parse": []string{}}}
		},
	},
	"generic": {
		library: new(generic.Service), example: "example.test/hook", successPattern: anyBody,
		// The library sends the parameter "title" only if the URL asks for JSON. So put the title
		// into the text too.
		adapt:     func(d *delivery, _ types.Params) { d.text = d.titled() },
		fixHeader: restoreHeaderNames,
	},
	"googlechat": googleChat,
	"gotify": {
		library: new(gotify.Service), example: "gotify.example.test/TOKEN", successPattern: jsonObject,
		adapt: func(d *delivery, params types.Params) {
			params["priority"] = d.priority("8", "5", "2")
			d.insecure = d.config.(*gotify.Config).InsecureSkipVerify
		},
	},
	"hangouts": googleChat,
	"ifttt": {
		library: new(ifttt.Service), example: "KEY?events=EVENT", successPattern: notHTML, showsNoTitle: true,
		destinations: func(config any) *[]string { return &config.(*ifttt.Config).Events },
	},
	"join": {library: new(join.Service), example: ":KEY@join?devices=DEVICE", successPattern: `"success": *true`},
	"lark": {
		library: new(lark.Service), example: "open.larksuite.com/TOKEN", successPattern: `"(code|StatusCode)": *0`, comparesConfig: true,
		// The library parses the URL's link, but sends only that of the parameters.
		adapt: func(d *delivery, params types.Params) { params["link"] = d.config.(*lark.Config).Link },
	},
	"matrix":     matrixService,
	"mattermost": {library: new(mattermost.Service), example: "mattermost.example.test/TOKEN", style: markdown, successPattern: notHTML},
	"notifiarr":  {library: new(notifiarr.Service), example: "KEY?channel=123", style: markdown, successPattern: notHTML},
	"ntfy": {
		library: new(ntfy.Service), example: "ntfy.sh/TOPIC", successPattern: jsonObject,
		adapt: func(d *delivery, params types.Params) {
			c := d.config.(*ntfy.Config)
			params["title"] = mime.QEncoding.Encode("utf-8", d.title)
			params["priority"] = d.priority("5", "4", "3")
			c.Click = cmp.Or(c.Click, d.link)
			c.Markdown = false
			d.insecure = c.DisableTLSVerification
		},
	},
	"pushbullet": {
		library: new(pushbullet.Service), example: "TOKEN/DEVICE", successPattern: jsonObject,
		// The library loses the token if it gets another client after Initialize.
		setsClientOnce: true,
		destinations:   func(config any) *[]string { return &config.(*pushbullet.Config).Targets },
		// An empty target means all devices.
		allowsEmptyDestination: true,
	},
	"pushover": {
		library: new(pushover.Service), example: ":TOKEN@USER", successPattern: notHTML, textLimit: 1024, comparesConfig: true,
		adapt: func(d *delivery, params types.Params) {
			params["priority"] = d.priority("1", "0", "-1")
			// The URL may ask for the priority "emergency". The library would then use the normal
			// one, so use "high" instead.
			if c := d.config.(*pushover.Config); c.Priority > 1 {
				c.Priority = 1
				params["priority"] = "1"
			}
		},
	},
	"rocketchat": {
		library: new(rocketchat.Service), example: "chat.example.test/ID/TOKEN", style: markdown, successPattern: notHTML, showsNoTitle: true,
	},
	"signal": {
		library: new(signal.Service), example: "signal.example.test:8080/+15550100/+15550101", successPattern: notHTML, showsNoTitle: true,
	},
	"slack": {
		library: new(slack.Service), example: "hook:T00000000-B00000000-TOKEN@webhook", style: markdown, successPattern: `^(ok)?$`,
		credentialsSelectChat: func(u *url.URL) bool { return !strings.HasPrefix(u.User.Username(), "xox") },
		adapt: func(d *delivery, _ types.Params) {
			d.text = escapeTags(d.text)
			if d.config.(*slack.Config).Token.IsAPIToken() {
				d.successPattern = jsonOK
			}
		},
	},
	"smtp":  mailService,
	"teams": teamsService,
	"telegram": {
		library: new(telegram.Service), example: "123456:TOKEN@telegram?chats=CHAT", style: markdown, successPattern: jsonOK,
		destinations: func(config any) *[]string { return &config.(*telegram.Config).Chats },
		adapt: func(d *delivery, _ types.Params) {
			c := d.config.(*telegram.Config)
			d.text = codeSpan.ReplaceAllString(escapeTags(d.text), "<code>$1</code>")
			c.ParseMode = telegram.ParseModes.HTML
			c.Notification = c.Notification && d.urgency != ended
		},
	},
	"wecom": {library: new(wecom.Service), example: "KEY", successPattern: `"errcode": *0`, showsNoTitle: true},
	"zulip": {
		library: new(zulip.Service), example: "BOT%40example.test:KEY@zulip.example.test?stream=STREAM&topic=TOPIC",
		style: markdown, successPattern: notHTML, showsNoTitle: true,
		// Skip the request with which the library registers an event queue on the server. The
		// library makes it only to learn the server's limits.
		skips: func(req *http.Request) bool { return req.URL.Path == "/api/v1/register" },
	},
}

// camelCase matches a name such as "contentType", which is the library's documented way to write
// "Content-Type".
var camelCase = regexp.MustCompile(`^[a-z]*([A-Z][a-z0-9]+)+$`)

// restoreHeaderNames sends each parameter "@NAME" as the header NAME. The library puts a hyphen
// before each capital, and makes "X-A-P-I-Key" of "X-API-Key". A name in camelCase may mean either
// form, so it gets both.
func restoreHeaderNames(u *url.URL, header http.Header) {
	// The library also turns a digit after a hyphen into a control character.
	maps.DeleteFunc(header, func(name string, _ []string) bool { return !httpguts.ValidHeaderFieldName(name) })
	query := u.Query()
	for _, key := range slices.Sorted(maps.Keys(query)) {
		name, isHeader := strings.CutPrefix(key, "@")
		if !isHeader || name == "" {
			continue
		}
		if !camelCase.MatchString(name) {
			hyphenated := capital.ReplaceAllString(name, "-$1")
			header.Del(strings.TrimPrefix(hyphenated, "-"))
		}
		header.Set(name, query.Get(key))
	}
}

var googleChat = service{
	library: new(googlechat.Service), example: "chat.googleapis.com/v1/spaces/SPACE/messages?key=KEY&token=TOKEN",
	style: markdown, successPattern: notHTML, showsNoTitle: true,
}

// teamsService sends to Microsoft Teams, which has two kinds of webhooks: workflows and connectors.
// Both accept the same message format (a card), but the library shoutrrr supports only workflows.
var teamsService = service{
	library: new(teams.Service), example: "?host=ESCAPED_URL_OF_THE_WORKFLOW", style: markdown,
	// A connector answers "1" if it accepts a message, and otherwise a sentence about the failure.
	successPattern: `^\w*$|^\{`,
	complete:       func(d *delivery) bool { return !isTeamsConnector(d) || strings.Count(d.url.Path, "/") >= 3 },
	adapt: func(d *delivery, _ types.Params) {
		// The cause in an alert's text is enclosed in backticks, but Teams does not support such
		// code spans. Teams would treat characters such as * in the cause as formatting, so replace
		// them.
		d.text = codeSpan.ReplaceAllStringFunc(d.text, withoutEmphasis)
		if isTeamsConnector(d) {
			// The library supports only the Teams webhooks of the kind "workflow", and this URL is
			// of the kind "connector". So give the library a dummy workflow address, and send its
			// request to the connector's address instead.
			c := d.config.(*teams.Config)
			d.endpoint = fmt.Sprintf("https://%s/webhookb2/%s@%s/IncomingWebhook%s", c.Host, d.url.User, d.url.Host, d.url.Path)
			c.Host = "https://unused.logic.azure.com/workflows/"
		}
	},
}

func isTeamsConnector(d *delivery) bool {
	return strings.HasSuffix(d.config.(*teams.Config).Host, ".webhook.office.com")
}

var (
	// escapeTags escapes the three characters that Slack and Telegram reserve.
	escapeTags = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
	// withoutEmphasis replaces the characters for emphasis in Markdown by others that look similar.
	withoutEmphasis = strings.NewReplacer("*", "∗", "_", "＿", "~", "∼").Replace
	capital         = regexp.MustCompile(`-?([A-Z])`)
	codeSpan        = regexp.MustCompile("`(.*)`")
)
