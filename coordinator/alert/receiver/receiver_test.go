package receiver

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

func TestWrongURLIsRefusedWithAnExampleAndWithoutItsSecret(t *testing.T) {
	notHTTP := []string{
		"", "S", "ftp://S/", "http:///S", "http://a:S/", "http://a:99999/S", "http://a:0/S", "S_=http://a", "ops=", "=http://a",
	}
	for kind, settings := range map[Kind][]string{Webhook: notHTTP, Alertmanager: notHTTP, Heartbeat: notHTTP, Notify: {
		"", "S", "S://a", "https://a/S", "logger://", "pagerduty:///S", "opsgenie://a/S", "ntfy:///S", "ntfy://S", "ntfy://a:99999/S", "ntfy:S",
		"ntfy://a/S?S=1", "ntfy://a/S?scheme=ftp", "ntfy://a/%S%", "telegram://S@telegram", "telegram://1:S@telegram?chats=", "slack://S",
		"discord://S", "gotify://S", "generic://a/S?template=x", "matrix://S",
		"matrix://:S@a?rooms=,", "mattermost://S", "rocketchat://S", "teams://S", "smtp://u:S@a/?from=a@a", "smtp://u:S@a/?from=a@a&to=a@a,",
		"smtp://u:S@a:99999/?from=a@a&to=a@a", "smtp://u:S@a/?from=a@a&to=a%0Ab", "smtp://dummy@dummy.com", "bark://S", "zulip://a:S@a",
		"zulip://a:S@a.test", "matrix://:@S", "mqtt://a/S", "ntfy+https://a/S", "smtp://u:S@a/?from=a@a&to=a@a&auth=login",
		"teams://S?host=a.webhook.office.com", "teams://?host=https://a/S", "teams+https://a.webhook.office.com/S",
	}} {
		for _, setting := range settings {
			_, err := Parse(kind, strings.ReplaceAll(setting, "S", secret))
			text := fmt.Sprint(err)
			if !strings.HasPrefix(text, "--"+string(kind)) || !strings.Contains(text, "for example") || strings.Contains(text, secret) {
				t.Errorf("--%s %s: got %v", kind, setting, err)
			}
		}
	}
}

func TestErrorNamesTheWrongPartOfAURL(t *testing.T) {
	for setting, want := range map[string]string{
		"ntfy://a/t?schema=http": "unknown parameter", "ntfy://a:99999/t": "port", "ntfy://a:8o/t": "port", "ntfy://a": "lacks a part",
	} {
		if _, err := Parse(Notify, setting); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", setting, err, want)
		}
	}
}

func TestCutURLGivesReceiversOrAnError(t *testing.T) {
	step := 1
	if testing.Short() {
		step = 5
	}
	for _, s := range samples {
		for i := 0; i < len(s.setting()); i += step {
			all, err := Parse(s.kind, s.setting()[:i])
			if (err == nil) == (len(all) == 0) {
				t.Errorf("%s: got %v and %v", s.setting()[:i], all, err)
			}
		}
	}
}

// Stored alerts contain the ID.
func TestIDIsTheHashOfTheURLWithoutTheName(t *testing.T) {
	for _, s := range samples {
		for prefix, name := range map[string]string{"": "default", "on-call=": "on-call"} {
			r := mustParse(t, s.kind, prefix+s.setting())[0]
			if r.Name != name || r.ID != fmt.Sprintf("%.16x", sha256.Sum256([]byte(s.setting()))) {
				t.Errorf("%s: got %+v", s.url, r)
			}
		}
	}
}

func TestEachDestinationIsAReceiver(t *testing.T) {
	for _, setting := range []string{
		"smtp://a/?from=m@a&to=ann+x@a,%20bob@a,bob@a", "telegram://1:t@telegram?channels=ann,bob", "ifttt://key?events=ann,bob",
		"matrix://:t@a?rooms=ann,bob", "pushbullet://" + strings.Repeat("t", 34) + "/ann/bob",
	} {
		onNetwork(t, `{"ok":true}`, func(t *testing.T, n *network) {
			all := mustParse(t, Notify, setting)
			for _, r := range all {
				r.dialMail = n.dialer(n.serveMail)
			}
			if len(all) != 2 || all[0].ID == all[1].ID || !strings.Contains(all[1].Destination, "bob") {
				t.Fatalf("%s: got %+v", setting, all)
			}
			err := all[0].Send(t.Context(), Message{Alerts: outages(1)})
			if got := fmt.Sprint(n.take()); err != nil || !strings.Contains(got, "ann") || strings.Contains(got, "bob") {
				t.Errorf("%s: got %v and %s", setting, err, got)
			}
		})
	}
}

func TestPriorityFollowsTheSeverity(t *testing.T) {
	for setting, want := range map[string][]string{
		"ntfy://a/t":                 {"Priority:Max", "Priority:High", "Priority:Default"},
		"gotify://a/A12345678901234": {"priority:8", "priority:5", "priority:2"},
		"pushover://:t@u":            {"priority:1", "priority:0", "priority:-1"},
		"bark://:k@a":                {"timeSensitive", "active", "passive"},
		"smtp://a/?from=m@a&to=o@a":  {"Priority: 1", "Priority: 3", "Priority: 5"},
	} {
		onNetwork(t, `{"code":200}`, func(t *testing.T, n *network) {
			alerts := outages(3)
			alerts[1].Labels["severity"] = rules.Warning
			alerts[2] = alerts[2].Ended("now Up", time.Now())
			for i := range alerts {
				mustContain(t, n.deliver(n.receiver(Notify, setting), alerts[i:]...), want[i])
			}
			alerts[2].Unseen = true
			mustContain(t, n.deliver(n.receiver(Notify, setting), alerts[2]), want[0], "Down: shop (ended)", "and is now Up")
		})
	}
}

func TestMatrixLogsInOnceForEachTokenAndRepeatsNothingToAWorkingRoom(t *testing.T) {
	onNetwork(t, `{"flows":[{"type":"m.login.password"}],"access_token":"t","joined_rooms":["!a","!b"]}`, func(t *testing.T, n *network) {
		r := mustParse(t, Notify, "matrix://user:password@host")[0]
		accept := n.respond
		for _, status := range []int{403, 500, 401, 200} {
			n.respond = func(w http.ResponseWriter, req *http.Request) {
				if strings.Contains(req.URL.Path, "!a") {
					w.WriteHeader(status)
				}
				accept(w, req)
			}
			if err := r.Send(t.Context(), Message{Alerts: outages(1)}); (err == nil) != (status == 200) {
				t.Errorf("status %d: got %v", status, err)
			}
		}
		if got := fmt.Sprint(n.take()); strings.Count(got, "body.password") != 2 || strings.Count(got, "!b") != 1 {
			t.Errorf("got %s", got)
		}
	})
}

func TestCertificateIsVerifiedUnlessTheURLTurnsThatOff(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "{}") }))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	for _, format := range []string{"ntfy://%s/t?disabletlsverification=%t", "gotify://%s/A12345678901234?insecureskipverify=%t"} {
		for _, off := range []bool{false, true} {
			r := mustParse(t, Notify, fmt.Sprintf(format, server.Listener.Addr(), off))[0]
			if err := r.Send(t.Context(), Message{Alerts: outages(1)}); (err == nil) != off {
				t.Errorf("%s: got %v", r.url, err)
			}
		}
	}
}

func TestWebhookGetsTheFormatOfAlertmanager(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		alerts := outages(2)
		got := n.deliver(mustParse(t, Webhook, "http://a/")[0], alerts[0].Ended("now Up", time.Now()), alerts[1])
		for field, want := range map[string]string{
			"version": "4", "status": "firing", "alerts.0.status": "resolved", "alerts.1.status": "firing", "externalURL": page,
			"alerts.1.generatorURL": page + "/target?name=shop", "commonLabels.check": "shop", "commonLabels.instance": "",
		} {
			if got["body."+field] != want {
				t.Errorf("%s is %q, want %q", field, got["body."+field], want)
			}
		}
		if got["body.alerts.0.fingerprint"] == got["body.alerts.1.fingerprint"] {
			t.Error("the alerts have the same fingerprint")
		}
	})
}

func TestAlertmanagerSeesTheRightStateOnItsOwnClock(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		r := mustParse(t, Alertmanager, "http://a/sub/")[0]
		now := time.Now()
		alerts := outages(2)
		alerts[1].StartsAt = now.Add(3 * time.Hour) // from another leader
		for _, skew := range []time.Duration{0, 20 * time.Second, 5 * time.Minute, -20 * time.Minute, 48 * time.Hour, -48 * time.Hour, 0} {
			clock := now.Add(skew)
			n.answer(200, "", "Date", clock.UTC().Format(http.TimeFormat))
			for alert, want := range map[*rules.Alert]time.Duration{
				alerts[0]: expireAfter, alerts[1]: expireAfter, alerts[0].Ended("", now): 0, alerts[1].Ended("", now): 0,
			} {
				got := n.deliver(r, alert)
				start, _ := time.Parse(time.RFC3339, got["body.0.startsAt"])
				end, _ := time.Parse(time.RFC3339, got["body.0.endsAt"])
				if start.After(clock) || end.Sub(clock) != want || got["url"] != "a/sub/api/v2/alerts" {
					t.Errorf("at %v: got %v, want an end in %v", clock, got, want)
				}
			}
		}
	})
}

func TestGroupTimeIsTheLongestOfAllRoutes(t *testing.T) {
	for config, want := range map[string]time.Duration{
		`route: {receiver: a}`:                        5 * time.Minute,
		`route: {group_interval: 1s}`:                 30 * time.Second,
		`route: {group_wait: 0s, group_interval: 1s}`: time.Second,
		`route: {group_wait: 1d}`:                     24 * time.Hour,
		`route: {group_wait: 0s, group_interval: 1s, routes: [{receiver: a}, {routes: [{group_interval: 1m30s}]}]}`: 90 * time.Second,
		`route: [`: 5 * time.Minute,
	} {
		onNetwork(t, fmt.Sprintf(`{"config": {"original": %q}}`, config), func(t *testing.T, n *network) {
			got := mustParse(t, Alertmanager, "http://a/sub/api/v2/alerts")[0].Manager.Status(t.Context()).GroupTime
			if got != want || n.take()[0]["url"] != "a/sub/api/v2/status" {
				t.Errorf("%s: got %v, want %v", config, got, want)
			}
		})
	}
}

func TestAddressChangesWithTheReadersAndNotWithTheCredentials(t *testing.T) {
	const slackToken = "T00000000-B00000000-aaaaaaaaaaaaaaaaaaaaaaa*"
	// Each URL is parsed with two different digits in place of the star.
	for template, wantSame := range map[string]bool{
		"ntfy://:token*@ntfy.test/ops":                              true,
		"ntfy://ntfy.test/ops*":                                     false,
		"ntfy://ntfy*.test/ops":                                     false,
		"smtp://user:password*@mx.test/?from=m*@x.test&to=a@x.test": true,
		"smtp://mx.test/?from=m@x.test&to=a*@x.test":                false,
		"telegram://123456:token*@telegram?chats=1":                 true,
		"telegram://123456:token@telegram?chats=*":                  false,
		"discord://token*@123":                                      true,
		"slack://xoxb:" + slackToken + "@C1":                        true,
		"slack://hook:" + slackToken + "@webhook":                   false,
		"bark://:key*@bark.test":                                    false,
	} {
		address := func(digit string) string {
			parsed, err := Parse(Notify, strings.ReplaceAll(template, "*", digit))
			if err != nil {
				t.Fatalf("%s: %v", template, err)
			}
			return parsed[0].Address
		}
		if same := address("1") == address("2"); same != wantSame {
			t.Errorf("%s: the address stays the same: %v", template, same)
		}
	}
}
