package receiver

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

// mark is valid as a port, and in most tokens.
const mark = "54321"

// markedURLs returns copies of a URL, each with the mark in another part.
func markedURLs(text string) (all []string) {
	base, _ := url.Parse(text)
	add := func(edit func(*url.URL)) {
		u := *base
		edit(&u)
		all = append(all, u.String())
	}
	password, _ := base.User.Password()
	add(func(u *url.URL) { u.User = url.UserPassword(base.User.Username()+mark, password) })
	add(func(u *url.URL) { u.User = url.UserPassword(base.User.Username(), password+"-"+mark) })
	add(func(u *url.URL) { u.Host = mark + u.Host })
	add(func(u *url.URL) { u.Host = u.Hostname() + ":" + mark })
	add(func(u *url.URL) { u.Path += "/" + mark })
	add(func(u *url.URL) { u.Fragment = mark })
	add(func(u *url.URL) { u.RawQuery += "&" + mark })
	add(func(u *url.URL) { u.RawQuery += "&title=a;" + mark })
	keys := slices.Collect(maps.Keys(base.Query()))
	for _, key := range keys {
		add(func(u *url.URL) { u.RawQuery += "&" + key + "=" + mark })
	}
	if service, isChat := services[schemeName.FindString(text)]; isChat {
		for _, item := range format.GetConfigFormat(newTrial(service, *base).config.(types.ServiceConfig)).Items {
			names := item.Field().Keys
			if len(names) > 0 && !slices.ContainsFunc(names, base.Query().Has) {
				keys = append(keys, names[0])
			}
		}
	}
	for _, key := range keys {
		switch {
		case key == "color", key == "date", key == "secret":
			// The mark would arrive in another form, such as a signature.
		case base.Query().Has(key):
			add(func(u *url.URL) { u.RawQuery = strings.Replace(u.RawQuery, key+"=", key+"="+mark, 1) })
		default:
			add(func(u *url.URL) { u.RawQuery += "&" + key + "=" + mark })
		}
	}
	return all
}

var encodedLogin = regexp.MustCompile(`(?:Basic|PLAIN) ([\w+/=]+)`)

// transcript sends a message to all receivers, and returns all that the servers have seen.
func (n *network) transcript(receivers []*Receiver) (seen string) {
	n.reply = func(command string) string {
		n.record(map[string]string{"command": command})
		return ""
	}
	for _, r := range receivers {
		r.dialMail = func(ctx context.Context, network, address string) (net.Conn, error) {
			n.record(map[string]string{"address": address})
			return n.dialer(n.serveMail)(ctx, network, address)
		}
		_ = r.Send(n.t.Context(), Message{Alerts: outages(1)})
	}
	synctest.Wait() // a mail server may still handle the end of its session
	seen = fmt.Sprint(n.take())
	for _, login := range encodedLogin.FindAllStringSubmatch(seen, -1) {
		plain, _ := base64.StdEncoding.DecodeString(login[1])
		seen += string(plain)
	}
	return seen
}

func TestEachPartOfAURLReachesTheServerOrIsAFlaw(t *testing.T) {
	for name, s := range samples {
		t.Run(name, func(t *testing.T) {
			if flaw := NewSetting(s.kind, s.setting()).Flaw(); flaw != "" {
				t.Fatal(flaw)
			}
			onNetwork(t, s.acceptance, func(t *testing.T, n *network) {
				for _, text := range markedURLs(s.setting()) {
					receivers, err := Parse(s.kind, text)
					if err != nil {
						continue
					}
					flaw := NewSetting(s.kind, text).Flaw()
					arrives := strings.Contains(randomID.ReplaceAllString(n.transcript(receivers), ""), mark)
					works := arrives && !replacesOtherPart.MatchString(text)
					if works != (flaw == "") || strings.Contains(flaw, mark) || strings.Contains(flaw, secret) {
						t.Errorf("%s: the mark arrives: %v, and the flaw is %q", text, arrives, flaw)
					}
				}
			})
		})
	}
}

// replacesOtherPart matches the URLs whose mark takes the effect from another part.
var replacesOtherPart = regexp.MustCompile(`^rocketchat.*#|^signal.*&\w+=|^(wecom|notifiarr).*key=`)

// randomID matches the ID of a message in Matrix, which could contain the mark by chance.
var randomID = regexp.MustCompile(`m\.room\.message/\S+`)

// shoutrrr 0.18.0 accepts all of these URLs.
func TestFlawNamesThePartWithoutEffect(t *testing.T) {
	const mail, chat = "smtp://u:p@a/?from=m@a&to=o@a", "telegram://1:t@telegram?chats=1"
	const token = "111111111-222222222-aaaaaaaaaaaaaaaaaaaaaaaa"
	for text, want := range map[string]string{
		"slack://xoxp:000000000-" + token + "@C1":                       "the user",
		"teams://?host=https://a.logic.azure.com/workflows/1?v=1&sig=s": "parameter number 2",
		"generic+ftp://a/":                        "scheme",
		"generic+https://a/?disabletls=yes":       "disabletls",
		"generic://a/?$room=r":                    "number 1",
		"generic://a/?@host=b":                    "number 1",
		"generic://a/?contenttype=text/xml":       "contenttype",
		"pushover://:t@u?priority=2":              "priority",
		"discord://t@1/raw":                       "path",
		"discord://t@1?colorError=0xff0000":       "colorError",
		chat + "&channels=2":                      `repeated parameter "channels"`,
		mail + "&encryption=None":                 "encryption",
		chat + "&parsemode=Markdown":              "parsemode",
		mail + "&auth=None":                       "the user",
		mail + "&timeout=5s":                      "timeout",
		mail + "&usehtml=yes":                     "usehtml",
		mail + "&starttls=no&requirestarttls=yes": "requirestarttls",
	} {
		mustContain(t, NewSetting(Notify, text).Flaw(), want, "escape it")
	}
	for _, text := range []string{
		mail + "&usehtml=no&auth=Plain&encryption=Auto&clienthost=localhost&subject=", mail + "&to=o@a&", mail + "&auth=Unknown",
		"smtp://a:25/?from=m@a&to=o@a", chat + "&parsemode=HTML&preview=yes", "telegram://1:t@api.telegram.org/?chats=1,2",
		"ntfy://:t@a/t?scheme=https&priority=5", "ntfy://a/t?scheme=http&disabletls=yes", "pushover://shoutrrr:t@u/?priority=1",
		"generic+http://[::1]:80/ü?disabletls=yes&contenttype=text/plain&method=POST&a=1&a=2&b", "rocketchat://a/i/t/#ops",
		"slack://bot@" + strings.ReplaceAll(token, "-", "/"), "gotify://a/A12345678901234?priority=8",
		"slack://hook-" + token + "@webhook", mail + "&encryption=ExplicitTLS", "smtp://a/?from=m@a&to=o@a&encryption=None",
		"smtp://u:p@localhost/?from=m@a&to=o@a&encryption=None",
	} {
		mustParse(t, Notify, text)
		if flaw := NewSetting(Notify, text).Flaw(); flaw != "" {
			t.Errorf("%s: %s", text, flaw)
		}
	}
}

// shoutrrr 0.18.0 puts a hyphen before each capital (normalizedHeaderKey in its service generic).
func TestHeaderKeepsItsName(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		for name, want := range map[string][]string{
			"X-API-Key": {"X-Api-Key"}, "x-api-key": {"X-Api-Key"}, "X-GitHub-Event": {"X-Github-Event"}, "TOKEN": {"Token"},
			"Authorization": {"Authorization"}, "x-2fa": {"X-2fa"}, "apiKey": {"Apikey", "Api-Key"},
		} {
			got := fmt.Sprint(n.deliver(n.receiver(Notify, "generic+https://a/?@"+name+"="+mark), outages(1)...))
			for _, header := range want {
				mustContain(t, got, "header."+header+":"+mark)
			}
			if strings.Count(got, mark) != len(want) {
				t.Errorf("%s: got %s", name, got)
			}
		}
	})
}

// shoutrrr 0.18.0 finds an empty target in "/#ops" (setURL in its service pushbullet).
func TestPushbulletSendsToAllDevicesOnlyIfTheURLHasNoTarget(t *testing.T) {
	for path, want := range map[string]string{"/#ops": "#ops at ", "#ops": "#ops at ", "/phone/": "phone at ", "/": "", "": ""} {
		all := mustParse(t, Notify, "pushbullet://"+strings.Repeat("t", 34)+path)
		if len(all) != 1 || all[0].Destination != want+"api.pushbullet.com" {
			t.Errorf("%q: got %d receivers, first %s", path, len(all), all[0].Destination)
		}
	}
}
