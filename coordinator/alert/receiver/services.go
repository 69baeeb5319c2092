package receiver

import (
	"cmp"
	"fmt"
	"mime"
	"regexp"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/discord"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/googlechat"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/lark"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/matrix"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/mattermost"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/rocketchat"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/signal"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/slack"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/teams"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/telegram"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/wecom"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/zulip"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/email/smtp"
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
)

// service is a scheme of --notify.
type service struct {
	// library only gives the type. The library's router would also link the services that muster refuses, and a client for MQTT.
	library types.Service
	style   style
	// successPattern is the value of request.successPattern.
	successPattern string
	// example is a URL without its scheme.
	example string
}

var services = map[string]service{
	"bark":       {new(bark.Service), plain, `"code": *200`, ":KEY@api.day.app"},
	"discord":    {new(discord.Service), markdown, notHTML, "TOKEN@ID"},
	"generic":    {new(generic.Service), plain, anyBody, "example.test/hook"},
	"googlechat": {new(googlechat.Service), markdown, notHTML, googleChatExample},
	"gotify":     {new(gotify.Service), plain, jsonObject, "gotify.example.test/TOKEN"},
	"hangouts":   {new(googlechat.Service), markdown, notHTML, googleChatExample},
	"ifttt":      {new(ifttt.Service), plain, notHTML, "KEY?events=EVENT"},
	"join":       {new(join.Service), plain, `"success": *true`, ":KEY@join?devices=DEVICE"},
	"lark":       {new(lark.Service), plain, `"(code|StatusCode)": *0`, "open.larksuite.com/TOKEN"},
	"matrix":     {new(matrix.Service), plain, jsonObject, ":TOKEN@matrix.example.test?rooms=ROOM"},
	"mattermost": {new(mattermost.Service), markdown, notHTML, "mattermost.example.test/TOKEN"},
	"notifiarr":  {new(notifiarr.Service), markdown, notHTML, "KEY?channel=123"},
	"ntfy":       {new(ntfy.Service), plain, jsonObject, "ntfy.sh/TOPIC"},
	"pushbullet": {new(pushbullet.Service), plain, jsonObject, "TOKEN/DEVICE"},
	"pushover":   {new(pushover.Service), plain, notHTML, ":TOKEN@USER"},
	"rocketchat": {new(rocketchat.Service), markdown, notHTML, "chat.example.test/ID/TOKEN"},
	"signal":     {new(signal.Service), plain, notHTML, "signal.example.test:8080/+15550100/+15550101"},
	"slack":      {new(slack.Service), markdown, `^(ok)?$`, "hook:T00000000-B00000000-TOKEN@webhook"},
	"smtp":       {new(smtp.Service), plain, "", "USER:PASSWORD@mail.example.test:587/?from=muster@example.test&to=ops@example.test"},
	// A connector of Teams answers "1", or a sentence about the failure.
	"teams":    {new(teams.Service), markdown, `^\w*$|^\{`, "?host=ESCAPED_URL_OF_THE_WORKFLOW"},
	"telegram": {new(telegram.Service), markdown, jsonOK, "123456:TOKEN@telegram?chats=CHAT"},
	"wecom":    {new(wecom.Service), plain, `"errcode": *0`, "KEY"},
	"zulip":    {new(zulip.Service), markdown, notHTML, "BOT%40example.test:KEY@zulip.example.test?stream=STREAM&topic=TOPIC"},
}

const googleChatExample = "chat.googleapis.com/v1/spaces/SPACE/messages?key=KEY&token=TOKEN"

// maxText limits the bytes of a message. Several chats accept 2,000 characters. textLimits has the exceptions.
const maxText = 1950

var textLimits = map[string]int{"pushover": 1024, "smtp": 32 << 10}

// Values of request.successPattern. A page of HTML comes from a login portal or from the wrong server.
const (
	anyBody    = ""
	notHTML    = `^([^<]|$)`
	jsonObject = `^\{`
	jsonOK     = `"ok": *true`
)

var (
	// escapeTags escapes the three characters that Slack and Telegram reserve.
	escapeTags = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
	// withoutEmphasis uses characters that look like those of Markdown.
	withoutEmphasis = strings.NewReplacer("*", "∗", "_", "＿", "~", "∼").Replace
	codeSpan        = regexp.MustCompile("`(.*)`")
)

// adapt fits the message to its service, and corrects the library. It returns the parameters for the library, and whether the URL
// has the parts that the library forgets to ask for.
func (d *delivery) adapt() (params types.Params, complete bool) {
	params = types.Params{"title": d.title}
	switch c := d.config.(type) {
	case *googlechat.Config, *ifttt.Config, *rocketchat.Config, *signal.Config, *wecom.Config, *zulip.Config: // these show no title
		d.text = d.titled()
		clear(params)
	case *generic.Config: // only its JSON has a title
		d.text = d.titled()
	case *bark.Config:
		c.URL = cmp.Or(c.URL, d.link)
		d.extra = object{"level": d.priority("timeSensitive", "active", "passive")}
		return params, c.DeviceKey != ""
	case *discord.Config:
		c.SplitLines = false // the library would overwrite the first ten lines
		c.JSON = false
		d.extra = object{"allowed_mentions": object{"parse": []string{}}}
	case *gotify.Config:
		params["priority"] = d.priority("8", "5", "2")
		d.insecure = c.InsecureSkipVerify
	case *matrix.Config:
		d.extra = object{"m.mentions": object{}}
		return params, c.Password != ""
	case *ntfy.Config:
		params["title"] = mime.QEncoding.Encode("utf-8", d.title)
		params["priority"] = d.priority("5", "4", "3")
		c.Click = cmp.Or(c.Click, d.link)
		c.Markdown = false
		d.insecure = c.DisableTLSVerification
	case *pushover.Config:
		params["priority"] = d.priority("1", "0", "-1")
		if c.Priority > 1 { // the library would send an emergency with the normal priority
			params["priority"] = "1"
		}
	case *slack.Config:
		d.text = escapeTags(d.text)
		if c.Token.IsAPIToken() {
			d.successPattern = jsonOK
		}
	case *teams.Config:
		d.text = codeSpan.ReplaceAllStringFunc(d.text, withoutEmphasis) // a card has no code spans
		if strings.HasSuffix(c.Host, ".webhook.office.com") {           // a connector takes the same card, but the library only knows workflows
			d.endpoint = fmt.Sprintf("https://%s/webhookb2/%s@%s/IncomingWebhook%s", c.Host, d.url.User, d.url.Host, d.url.Path)
			c.Host = "https://unused.logic.azure.com/workflows/"
			return params, strings.Count(d.url.Path, "/") >= 3
		}
	case *telegram.Config:
		d.text = codeSpan.ReplaceAllString(escapeTags(d.text), "<code>$1</code>")
		c.ParseMode = telegram.ParseModes.HTML
		c.Notification = c.Notification && d.urgency != ended
	}
	return params, true
}

// destinationsOf returns the list of the destinations that need a request of their own. It is empty for most services.
func destinationsOf(config any) *[]string {
	switch c := config.(type) {
	case *smtp.Config:
		return &c.ToAddresses
	case *telegram.Config:
		return &c.Chats
	case *ifttt.Config:
		return &c.Events
	case *pushbullet.Config:
		return &c.Targets
	case *matrix.Config:
		return &c.Rooms
	}
	return new([]string)
}
