package receiver

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"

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

// basicAuth returns the value of the header Authorization, or "".
func basicAuth(user, password string) string {
	if user+password == "" {
		return ""
	}
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func toNtfy(c ntfy.Config, n note) request {
	off := map[bool]string{false: "no"}
	return request{url: c.GetAPIURL(), body: n.text, proof: jsonObject, insecure: c.DisableTLSVerification, headers: headers{
		"Title": mime.QEncoding.Encode("utf-8", n.title), "Priority": n.priority("5", "4", "3"), "Click": cmp.Or(c.Click, n.link),
		"Authorization": basicAuth(c.Username, c.Password), "Tags": strings.Join(c.Tags, ","), "Actions": strings.Join(c.Actions, ";"),
		"Delay": c.Delay, "Attach": c.Attach, "Filename": c.Filename, "X-Icon": c.Icon, "Email": c.Email,
		"Cache": off[c.Cache], "Firebase": off[c.Firebase],
	}}
}

func toGotify(c gotify.Config, n note) (r request) {
	if c.Token != "" {
		r.url, _ = new(gotify.DefaultURLBuilder).BuildURL(&c)
	}
	if c.UseHeader {
		r.headers = headers{"X-Gotify-Key": c.Token}
	}
	priority, _ := strconv.Atoi(n.priority("8", "5", "2"))
	r.body = object{"title": n.title, "message": n.text, "priority": priority, "extras": c.Extras}
	r.insecure = c.InsecureSkipVerify
	r.proof = jsonObject
	return r
}

func toPushover(c pushover.Config, n note) request {
	priority := n.priority("1", "0", "-1")
	if c.Priority > 1 { // an emergency needs parameters that the URL can't have
		priority = "1"
	}
	return request{url: "https://api.pushover.net/1/messages.json", body: url.Values{
		"user": {c.User}, "token": {c.Token}, "device": {strings.Join(c.Devices, ",")},
		"title": {n.title}, "message": {n.text}, "priority": {priority},
	}}
}

func toPushbullet(c pushbullet.Config, n note) request {
	push := pushbullet.NewNotePush(n.text, n.title)
	push.SetTarget(n.to)
	return request{url: "https://api.pushbullet.com/v2/pushes", headers: headers{"Access-Token": c.Token}, body: push, proof: jsonObject}
}

func toBark(c bark.Config, n note) request {
	if c.DeviceKey == "" {
		return request{}
	}
	return request{url: c.GetAPIURL("push"), proof: `"code": *200`, body: object{
		"device_key": c.DeviceKey, "title": n.title, "body": n.text, "url": cmp.Or(c.URL, n.link),
		"level": n.priority("timeSensitive", "active", "passive"),
		"sound": c.Sound, "badge": c.Badge, "icon": c.Icon, "group": c.Group, "category": c.Category, "copy": c.Copy,
	}}
}

func toJoin(c join.Config, n note) request {
	query := url.Values{
		"apikey": {c.APIKey}, "deviceIds": {strings.Join(c.Devices, ",")}, "title": {n.title}, "text": {n.text}, "icon": strings.Fields(c.Icon),
	}
	const endpoint = "https://joinjoaomgcd.appspot.com/_ah/api/messaging/v1/sendPush?"
	return request{url: endpoint + query.Encode(), body: "", proof: `"success": *true`}
}

func toIFTTT(c ifttt.Config, n note) request {
	body := object{"value1": c.Value1, "value2": c.Value2, "value3": c.Value3}
	body[fmt.Sprint("value", c.UseMessageAsValue)] = n.titled()
	return request{url: "https://maker.ifttt.com/trigger/" + n.to + "/with/key/" + c.WebHookID, body: body}
}

func toNotifiarr(c notifiarr.Config, n note) request {
	discord := object{
		"text": object{"title": n.title, "description": n.text}, "color": c.Color, "images": object{"thumbnail": c.Thumbnail, "image": c.Image},
	}
	if channel, err := strconv.Atoi(c.Channel); err == nil {
		discord["ids"] = object{"channel": channel}
	}
	return request{url: notifiarr.APIBaseURL + "/" + c.APIKey, body: object{"notification": object{"name": c.Name}, "discord": discord}}
}

// toGeneric accepts a response with any body, because the server is unknown.
func toGeneric(c generic.Config, n note) request {
	body, err := new(generic.Service).GetPayload(&c, types.Params{c.TitleKey: n.title, c.MessageKey: n.titled()})
	if err != nil {
		return request{}
	}
	custom := headers{}
	if c.Template != "" {
		custom["Content-Type"] = c.ContentType
	}
	for key, values := range c.GetURL().Query() {
		if name, ok := strings.CutPrefix(key, "@"); ok {
			custom[http.CanonicalHeaderKey(name)] = values[0]
		}
	}
	text, _ := io.ReadAll(body)
	return request{method: c.RequestMethod, url: c.WebhookURL().String(), headers: custom, body: string(text), proof: "^"}
}
