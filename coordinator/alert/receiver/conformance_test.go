package receiver

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/specialized/generic"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

func TestEveryServiceHasASample(t *testing.T) {
	for scheme := range services {
		if !strings.HasPrefix(samples[scheme].url, scheme) {
			t.Errorf("%s has none", scheme)
		}
	}
}

// shoutrrr 0.18.0 reports a success if Telegram is unreachable (SendMessage in telegram_client.go).
func TestUnreachableReceiverFailsUntilItIsBack(t *testing.T) {
	forEachSample(t, "", func(_ *testing.T, n *network, r *Receiver) {
		working := n.dial
		n.dial = func(context.Context) error { return syscall.ECONNREFUSED }
		n.mustFail(r, Error{Text: "connection refused", Unreachable: true})
		n.dial = func(context.Context) error {
			time.Sleep(Timeout)
			return syscall.ETIMEDOUT
		}
		n.mustFail(r, Error{Unreachable: true})
		n.dial = working
		n.deliver(r, outages(1)...)
	})
}

func TestFailuresAreClassified(t *testing.T) {
	statuses := []int{304, 400, 401, 403, 404, 413, 429, 500, 502, 503}
	if testing.Short() {
		statuses = []int{304, 400, 401, 503}
	}
	forEachSample(t, "smtp", func(_ *testing.T, n *network, r *Receiver) {
		for _, status := range statuses {
			n.answer(status, "<html>sorry</html>")
			n.mustFail(r, Error{Text: fmt.Sprint("status ", status), Refused: status == 400 || status == 413})
		}
		for value, want := range map[string]time.Duration{
			"600": 10 * time.Minute, "0.5": time.Second / 2, "-1": 0, "soon": 0, "99999999": time.Hour, "Mon, 01 Jan 1990 00:01:00 GMT": time.Minute,
		} {
			n.answer(429, "", "Retry-After", value, "Date", "Mon, 01 Jan 1990 00:00:00 GMT")
			n.mustFail(r, Error{RetryAfter: want})
		}
		n.answer(429, `{"ok":false,"description":"too fast","parameters":{"retry_after":7}}`)
		n.mustFail(r, Error{Text: "too fast", RetryAfter: 7 * time.Second})
	})
}

func TestLoginPageIsNoAcceptance(t *testing.T) {
	repeats := maxResponseBytes
	if testing.Short() {
		repeats = 1
	}
	page := "\n<html>" + strings.Repeat("log in", repeats)
	forEachSample(t, "smtp webhook heartbeat generic json", func(_ *testing.T, n *network, r *Receiver) {
		n.answer(200, page)
		n.mustFail(r, Error{Text: "no confirmation"})
	})
}

func TestFailureWithStatus200IsNoAcceptance(t *testing.T) {
	for name, body := range map[string]string{
		"telegram": `{"ok":false}`, "slack bot": `{"ok":false}`, "slack": "no_service", "lark": `{"code":19021}`, "wecom": `{"errcode":93000}`,
		"bark": `{"code":400}`, "join": `{"success":false}`, "teams": "Microsoft Teams endpoint returned HTTP error 429",
		"matrix login": `{"flows":[{"type":"m.login.password"}],"access_token":"t","joined_rooms":[]}`,
	} {
		onNetwork(t, body, func(t *testing.T, n *network) { n.mustFail(mustParse(t, Notify, samples[name].setting())[0], Error{}) })
	}
}

func TestRedirectCountsOnlyIfItKeepsTheMessage(t *testing.T) {
	forEachSample(t, "smtp heartbeat", func(_ *testing.T, n *network, r *Receiver) {
		accept := n.respond
		for _, status := range []int{301, 302, 303, 307, 308} {
			n.respond = func(w http.ResponseWriter, req *http.Request) {
				if req.URL.Path == "/moved" {
					accept(w, req)
					return
				}
				http.Redirect(w, req, "/moved?"+req.URL.RawQuery, status)
			}
			if status < 307 {
				n.mustFail(r, Error{Text: "redirects"})
			} else {
				mustContain(n.t, n.deliver(r, outages(1)...), "/moved", "is Down")
			}
		}
		n.answer(307, "", "Location", "/loop")
		n.mustFail(r, Error{Text: "redirects"})
	})
}

func TestSlowAcceptanceCountsAndSilenceIsUncertain(t *testing.T) {
	forEachSample(t, "", func(_ *testing.T, n *network, r *Receiver) {
		for _, n.delay = range []time.Duration{11 * time.Second, 25 * time.Second} {
			n.deliver(r, outages(1)...)
		}
		n.delay = time.Hour
		n.mustFail(r, Error{Uncertain: true})
	})
}

func TestErrorsHideTheSecretThatAServerQuotes(t *testing.T) {
	forEachSample(t, "", func(_ *testing.T, n *network, r *Receiver) {
		n.reply = func(string) string { return "421-no " + secret + "\r\n421 " + strings.Repeat("x", 1000) }
		n.respond = func(w http.ResponseWriter, req *http.Request) {
			w.WriteHeader(404)
			_, password, _ := req.BasicAuth()
			fmt.Fprintf(w, `{"error": "no %s %s %s %s"}`, password, req.Header.Get("Authorization"), req.URL, r.url)
		}
		n.mustFail(r, Error{Text: "no"})
		if strings.Contains(r.Destination, secret) {
			n.t.Errorf("the destination is %s", r.Destination)
		}
	})
}

// shoutrrr 0.18.0 overwrites the first lines of a message to Discord if it has more than 10.
func TestEachAlertArrivesOnce(t *testing.T) {
	forEachSample(t, "heartbeat", func(t *testing.T, n *network, r *Receiver) {
		for _, count := range []int{9, 10, 14} {
			got := fmt.Sprint(n.deliver(r, outages(count)...))
			for _, alert := range outages(count) {
				if summary := alert.Annotations["summary"]; strings.Count(got, summary) != 1 {
					t.Fatalf("want %q once in %s", summary, got)
				}
			}
		}
	})
}

func TestConcurrentMessagesAllArrive(t *testing.T) {
	forEachSample(t, "heartbeat", func(t *testing.T, n *network, r *Receiver) {
		n.delay = time.Second
		alerts := outages(3)
		var senders sync.WaitGroup
		for i := range alerts {
			senders.Go(func() { r.Send(t.Context(), Message{Alerts: alerts[i : i+1]}) })
		}
		senders.Wait()
		mustContain(t, n.take(), "t0.test", "t1.test", "t2.test")
	})
}

func TestMessageHasAllItsParts(t *testing.T) {
	forEachSample(t, "heartbeat", func(t *testing.T, n *network, r *Receiver) {
		r = n.receiver(r.Kind, strings.Replace(r.url.String(), "title=t", "", 1))
		mustContain(t, n.deliver(r, outages(1)...),
			"Down: shop", "http://t0.test/ is Down (check/shop)", "got 503, want 2xx", "3 of 3 nodes", "2000-01-01", page+"/target?name=shop")
	})
}

func TestTextOfATargetIsInertInEveryChat(t *testing.T) {
	attacks := []string{
		"<!channel>", "@everyone", "@room", "<@1>", "<users/all>", "<a href=x>", "[a](b)", "https://evil", "evil.com", "www.e",
		"пример.рф", "192.0.2.1", "mailto:x", "`x`", "\nBcc:", "\u202e",
	}
	forEachSample(t, notChats, func(t *testing.T, n *network, r *Receiver) {
		alert := outages(1)[0]
		hostile := "*bold* " + strings.Join(attacks, " ")
		alert.Annotations["description"] = hostile
		alert.Annotations["targets"] = "http://a/ (check/a): " + strings.ReplaceAll(hostile, "\n", "")
		got := fmt.Sprint(n.deliver(r, alert, alert.Ended("now Up", time.Now())))
		for _, attack := range attacks {
			if strings.Contains(got, attack) {
				t.Errorf("%q is in %s", attack, got)
			}
		}
		formats := strings.Contains("discord googlechat hangouts mattermost notifiarr rocketchat slack teams telegram zulip", r.Service)
		if formats && strings.Count(got, "*bold*") != strings.Count(got, "`*bold*")+strings.Count(got, "<code>*bold*") {
			t.Errorf("the text is outside a code span: %s", got)
		}
	})
}

// shoutrrr 0.18.0 drops Pushbullet's token in SetHTTPClient (pushbullet.go).
func TestRequestHasTheCredentials(t *testing.T) {
	forEachSample(t, "smtp", func(t *testing.T, n *network, r *Receiver) {
		got := n.deliver(r, outages(1)...)
		basic, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(got["header.Authorization"], "Basic "))
		mustContain(t, fmt.Sprint(got, string(basic)), secret)
	})
}

// shoutrrr 0.18.0 retries by itself for Discord, and registers an event queue with Zulip.
func TestMessageIsOneRequest(t *testing.T) {
	forEachSample(t, "smtp matrix login", func(t *testing.T, n *network, r *Receiver) {
		for _, status := range []int{200, 429, 500} {
			n.answer(status, "{}")
			r.Send(t.Context(), Message{Alerts: outages(1)})
			if got := n.take(); len(got) != 1 {
				t.Errorf("status %d: got %v", status, got)
			}
		}
	})
}

func TestRequestHasTheCorrections(t *testing.T) {
	for _, c := range []struct{ sample, query, want string }{
		{"discord", "&json=yes&splitLines=yes", "body.allowed_mentions.parse:[]"},
		{"matrix", "", "body.m.mentions:map[]"},
		{"ntfy", "&markdown=yes", "text/plain"},
		{"slack", "", "a &amp; b"},
		{"telegram", "&parsemode=Markdown", "parse_mode:HTML"},
		{"telegram", "", "<code>a &amp; b *c*</code>"},
		{"teams workflow", "", "∗c∗"},
		{"teams", "", "a.webhook.office.com/webhookb2/" + uuid + "@" + uuid + "/IncomingWebhook/3333"},
	} {
		onNetwork(t, samples[c.sample].acceptance, func(t *testing.T, n *network) {
			alert := outages(1)[0]
			alert.Annotations["description"] = "a & b *c*"
			mustContain(t, n.deliver(mustParse(t, Notify, samples[c.sample].setting()+c.query)[0], alert), c.want)
		})
	}
}

type panickingService struct{ generic.Service }

func (*panickingService) Send(string, *types.Params) error { panic("broken") }

func TestPanicOfTheLibraryIsAnError(t *testing.T) {
	d := delivery{service: service{library: new(panickingService)}, url: url.URL{Scheme: "generic", Host: "a"}}
	mustContain(t, d.send(t.Context()), "broken")
}
