package receiver

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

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
)

var (
	// escapeTags escapes the three characters that Slack and Telegram reserve.
	escapeTags = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
	codeSpan   = regexp.MustCompile("`(.*)`")
)

func toSlack(c slack.Config, n note) request {
	c.Title = n.title
	body := slack.CreateJSONPayload(&c, escapeTags(n.text))
	if c.Token.IsAPIToken() {
		return request{
			url: "https://slack.com/api/chat.postMessage", headers: headers{"Authorization": c.Token.Authorization()}, body: body, proof: jsonOK,
		}
	}
	return request{url: c.Token.WebhookURL(), body: body, proof: `^(ok)?$`}
}

func toDiscord(c discord.Config, n note) request {
	return request{url: discord.CreateAPIURLFromConfig(&c), body: object{
		"username": c.Username, "avatar_url": c.Avatar, "allowed_mentions": object{"parse": []string{}},
		"embeds": []object{{"title": n.title, "description": n.text, "color": c.Color}},
	}}
}

// toTelegram ignores the URL's parse mode, because the text is written for one mode.
func toTelegram(c telegram.Config, n note) request {
	if slices.Contains(c.Chats, "") {
		return request{}
	}
	chat, thread, _ := strings.Cut(n.to, ":")
	body := telegram.SendMessagePayload{
		ID: chat, ParseMode: "HTML", Text: codeSpan.ReplaceAllString(escapeTags(n.titled()), "<code>$1</code>"),
		DisablePreview: !c.Preview, DisableNotification: !c.Notification || n.urgency == ended,
	}
	if id, err := strconv.Atoi(thread); err == nil {
		body.MessageThreadID = &id
	}
	return request{url: "https://api.telegram.org/bot" + c.Token + "/sendMessage", body: body, proof: jsonOK}
}

func toTeams(c teams.Config, n note) request {
	var sections []object
	for line := range strings.SplitSeq(n.text, "\n") {
		sections = append(sections, object{"text": line})
	}
	return request{
		url: teams.BuildWebhookURL(c.Host, c.Group, c.Tenant, c.AltID, c.GroupOwner, c.ExtraID),
		body: object{
			"@type": "MessageCard", "@context": "http://schema.org/extensions", "markdown": true,
			"title": n.title, "summary": n.title, "themeColor": c.Color, "sections": sections,
		},
		proof: `^\w*$|` + jsonObject, // Teams answers "1", or a sentence about the failure
	}
}

func toMattermost(c mattermost.Config, n note) request {
	body, _ := mattermost.CreateJSONPayload(&c, n.titled(), nil)
	return request{url: origin(c.DisableTLS, c.Host) + "/hooks/" + c.Token, body: json.RawMessage(body)}
}

func toRocketChat(c rocketchat.Config, n note) request {
	return request{
		url:  "https://" + strings.TrimSuffix(net.JoinHostPort(c.Host, c.Port), ":") + "/hooks/" + c.TokenA + "/" + c.TokenB,
		body: object{"text": n.titled(), "username": c.UserName, "channel": c.Channel},
	}
}

func toGoogleChat(c googlechat.Config, n note) request {
	query := url.Values{"key": {c.Key}, "token": {c.Token}}
	return request{url: "https://" + c.Host + c.Path + "?" + query.Encode(), body: object{"text": n.titled()}}
}

func toZulip(c zulip.Config, n note) request {
	if c.Stream == "" {
		return request{}
	}
	return request{
		url: "https://" + c.Host + "/api/v1/messages", headers: headers{"Authorization": basicAuth(c.BotMail, c.BotKey)},
		body: zulip.CreatePayload(&c, n.titled()),
	}
}

func toSignal(c signal.Config, n note) request {
	authorization := basicAuth(c.User, c.Password)
	if c.Token != "" {
		authorization = "Bearer " + c.Token
	}
	return request{
		url: fmt.Sprint(origin(c.DisableTLS, c.Host), ":", c.Port, "/v2/send"), headers: headers{"Authorization": authorization},
		body: object{"message": n.titled(), "number": c.Source, "recipients": c.Recipients},
	}
}

func toLark(c lark.Config, n note) request {
	body := object{"msg_type": "text", "content": object{"text": n.titled()}}
	if c.Secret != "" {
		now := fmt.Sprint(time.Now().Unix())
		body["timestamp"] = now
		body["sign"] = hmac.New(sha256.New, []byte(now+"\n"+c.Secret)).Sum(nil)
	}
	return request{url: "https://" + c.Host + "/open-apis/bot/v2/hook/" + c.Path, body: body, proof: `"(code|StatusCode)": *0`}
}

func toWeCom(c wecom.Config, n note) request {
	text := wecom.TextContent{
		Content: n.titled(), MentionedList: strings.Fields(c.MentionedList), MentionedMobileList: strings.Fields(c.MentionedMobileList),
	}
	return request{
		url: "https://qyapi.weixin.qq.com/cgi-bin/webhook/send?key=" + c.Key, body: object{"msgtype": "text", "text": text},
		proof: `"errcode": *0`,
	}
}
