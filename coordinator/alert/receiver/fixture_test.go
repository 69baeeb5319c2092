package receiver

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

const (
	secret = "5ec2e7abc"
	uuid   = "11111111-4444-4444-8444-cccccccccccc"
	page   = "https://muster.example.test"
)

// sample is a URL with most parameters of its service, and the body of that service's acceptance.
type sample struct {
	kind            Kind
	url, acceptance string
}

var samples = map[string]sample{
	"webhook":      {Webhook, "https://user:SECRET@host.test/SECRET", ""},
	"alertmanager": {Alertmanager, "http://user:SECRET@host.test", ""},
	"heartbeat":    {Heartbeat, "https://host.test/ping/SECRET", "OK"},
	"bark":         {Notify, "bark://:SECRET@host.test/sub?sound=s&badge=2&icon=i&group=g&url=u&category=c&copy=y", `{"code":200}`},
	"discord":      {Notify, "discord://SECRET@123456789012345678?username=u&avatar=a&thread_id=7&color=0x112233&title=t", ""},
	"generic":      {Notify, "generic+http://user:SECRET@host.test/SECRET?a=b&@xApiKey=k&method=PUT", "<p>thanks"},
	"generic json": {Notify, "generic://host.test/SECRET?template=json&messagekey=text&$room=r&@contentType=a/json", ""},
	"googlechat":   {Notify, "googlechat://chat.googleapis.com/v1/spaces/S/messages?key=k&token=SECRET", "{}"},
	"gotify":       {Notify, "gotify://host.test:81/sub/ASECRET12345?disabletls=yes&useheader=yes&priority=7&title=t", `{"id":1}`},
	"hangouts":     {Notify, "hangouts://chat.googleapis.com/v1/spaces/S/messages?key=k&token=SECRET", "{}"},
	"ifttt":        {Notify, "ifttt://SECRET?events=e&value1=v&messagevalue=3", "Congratulations!"},
	"join":         {Notify, "join://:SECRET@join?devices=a,b&icon=i", `{"success": true}`},
	"lark":         {Notify, "lark://open.larksuite.com/SECRET?secret=SECRET", `{"code":0}`},
	"matrix":       {Notify, "matrix://:SECRET@host.test?rooms=ops:host.test", `{"room_id":"!r","flows":[{"type":"m.login.password"}]}`},
	"matrix login": {Notify, "matrix://user:SECRET@host.test?disableTLS=yes",
		`{"flows":[{"type":"m.login.password"}],"access_token":"` + secret + `","joined_rooms":["!r"]}`},
	"mattermost": {Notify, "mattermost://user@host.test:81/SECRET/channel?icon=i&disabletls=yes", "ok"},
	"notifiarr":  {Notify, "notifiarr://SECRET?channel=1&name=n&color=c&image=i&thumbnail=t", "{}"},
	"ntfy": {Notify, "ntfy://user:SECRET@host.test/SECRET?scheme=http&tags=a,b&actions=x;y&click=c&attach=a&filename=f&delay=1m&email=e" +
		"&icon=i&cache=no&firebase=no&Priority=Low&title=t", `{"id":"1"}`},
	"pushbullet": {Notify, "pushbullet://SECRET1234567890123456789012345/phone?title=t", "{}"},
	"pushover":   {Notify, "pushover://:SECRET@SECRET?devices=a,b&priority=-2", `{"status":1}`},
	"rocketchat": {Notify, "rocketchat://user@host.test:81/id/SECRET/channel", `{"success":true}`},
	"signal":     {Notify, "signal://user:SECRET@host.test:81/+15550100/+15550101", "{}"},
	"slack":      {Notify, "slack://hook:T00000000-B00000000-SECRET123456789012345@webhook?botname=b&color=good&icon=i", "ok"},
	"slack bot":  {Notify, "slack://xoxb:123456789012-1234567890123-SECRET123456789012345@C1?thread_ts=1", `{"ok":true}`},
	"smtp":       {Notify, "smtp://user:SECRET@localhost/?from=muster@a.test&to=ops@a.test", ""},
	"teams": {Notify, "teams://" + uuid + "@" + uuid + "/33333333012222222222333333333344/" + uuid +
		"/SECRET?host=a.webhook.office.com&color=red", "1"},
	"teams workflow": {Notify, "teams://?host=" + url.QueryEscape("https://a.logic.azure.com/workflows/1?v=1&sig=SECRET"), ""},
	"telegram":       {Notify, "telegram://123:SECRET@telegram?chats=-100:5&preview=no&notification=no", `{"ok":true}`},
	"wecom":          {Notify, "wecom://SECRET?mentioned_list=ann", `{"errcode":0}`},
	"zulip":          {Notify, "zulip://bot%40a.test:SECRET@host.test?stream=s&topic=t", `{"result":"success"}`},
}

func (s sample) setting() string { return strings.ReplaceAll(s.url, "SECRET", secret) }

// network replaces all servers. Its connections are in memory, so they work on fake time.
type network struct {
	t *testing.T
	// dial may fail or delay a connection, respond answers HTTP, and reply may replace the reply to
	// a mail command.
	dial    func(context.Context) error
	respond http.HandlerFunc
	reply   func(command string) string
	// delay is how long a server waits after it has got a message.
	delay time.Duration

	mu sync.Mutex
	// got has the fields of each request or mail by their path, such as "header.Title" or
	// "body.embeds.0.title".
	got []map[string]string
}

func onNetwork(t *testing.T, acceptance string, test func(*testing.T, *network)) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{t: t, dial: func(context.Context) error { return nil }, reply: func(string) string { return "" }}
		n.answer(200, acceptance)
		transport := http.DefaultTransport
		defer func() { http.DefaultTransport = transport }()
		http.DefaultTransport = &http.Transport{DialContext: n.dialer(n.serveHTTP), DialTLSContext: n.dialer(n.serveHTTP)}
		defer time.Sleep(2 * time.Hour) // until all servers have ended
		test(t, n)
	})
}

// forEachSample runs a test for each sample whose name is not excluded.
func forEachSample(t *testing.T, excluded string, test func(*testing.T, *network, *Receiver)) {
	for name, s := range samples {
		if strings.Contains(excluded, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			onNetwork(t, s.acceptance, func(t *testing.T, n *network) {
				r := n.receiver(s.kind, s.setting())
				if len(n.take()) > 0 {
					t.Error("Parse has used the network")
				}
				test(t, n, r)
			})
		})
	}
}

const notChats = "webhook alertmanager heartbeat"

func mustParse(t *testing.T, kind Kind, setting string) []*Receiver {
	t.Helper()
	all, err := Parse(kind, setting)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// receiver returns the first receiver of a setting. It sends its mails to this network.
func (n *network) receiver(kind Kind, setting string) *Receiver {
	n.t.Helper()
	r := mustParse(n.t, kind, setting)[0]
	r.dialMail = n.dialer(n.serveMail)
	return r
}

func (n *network) answer(status int, body string, header ...string) {
	n.respond = func(w http.ResponseWriter, _ *http.Request) {
		for i := 0; i < len(header); i += 2 {
			w.Header().Set(header[i], header[i+1])
		}
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

func (n *network) dialer(serve func(net.Conn)) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		if err := n.dial(ctx); err != nil {
			return nil, err
		}
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			serve(server)
		}()
		return client, nil
	}
}

func (n *network) serveHTTP(conn net.Conn) {
	req, err := http.ReadRequest(bufio.NewReader(conn))
	if err != nil {
		return
	}
	n.record(fieldsOf(req))
	recorder := httptest.NewRecorder()
	n.respond(recorder, req)
	recorder.Result().Write(conn)
}

func fieldsOf(req *http.Request) map[string]string {
	fields := map[string]string{"method": req.Method, "scheme": req.URL.Scheme, "url": req.Host + req.URL.Path}
	fields["query"] = req.URL.RawQuery
	req.ParseForm()
	for prefix, values := range map[string]url.Values{"header.": url.Values(req.Header), "form.": req.Form} {
		for name := range values {
			fields[prefix+name] = values.Get(name)
		}
	}
	if req.Body != nil {
		data, _ := io.ReadAll(req.Body)
		var body any = string(data)
		json.Unmarshal(data, &body)
		flatten(fields, "body", body)
	}
	return fields
}

func flatten(fields map[string]string, path string, value any) {
	if text := fmt.Sprint(value); text == "[]" || text == "map[]" {
		fields[path] = text
	}
	switch value := value.(type) {
	case nil:
	case map[string]any:
		for name, child := range value {
			flatten(fields, path+"."+name, child)
		}
	case []any:
		for i, child := range value {
			flatten(fields, fmt.Sprint(path, ".", i), child)
		}
	default:
		fields[path] = fmt.Sprint(value)
	}
}

func (n *network) serveMail(conn net.Conn) {
	text := textproto.NewConn(conn)
	usual := map[string]string{
		"": "220 hello", "EHLO": "250-hello\r\n250 AUTH PLAIN", "AUTH": "235 ok", "DATA": "354 go on", "QUIT": "221 bye",
	}
	for command := ""; ; {
		verb, _, _ := strings.Cut(command, " ")
		reply := cmp.Or(n.reply(command), usual[verb], "250 ok")
		if text.PrintfLine("%s", reply) != nil {
			return
		}
		if reply == usual["DATA"] {
			content, _ := text.ReadDotBytes()
			n.record(map[string]string{"body": string(content)})
			command = "."
		} else {
			command, _ = text.ReadLine()
		}
	}
}

func (n *network) record(fields map[string]string) {
	n.mu.Lock()
	n.got = append(n.got, fields)
	n.mu.Unlock()
	preparation := strings.Contains(fields["url"], "/_matrix/") && fields["body.body"] == ""
	if !preparation {
		time.Sleep(n.delay)
	}
}

func (n *network) take() []map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	got := n.got
	n.got = nil
	return got
}

// deliver sends alerts, and returns the last request.
func (n *network) deliver(r *Receiver, alerts ...*rules.Alert) map[string]string {
	n.t.Helper()
	if err := r.Send(n.t.Context(), Message{Alerts: alerts, ExternalURL: page}); err != nil {
		n.t.Fatal(err)
	}
	got := n.take()
	return got[len(got)-1]
}

// mustFail sends an alert, and checks the error. want.Text is a part of its text.
func (n *network) mustFail(r *Receiver, want Error) {
	n.t.Helper()
	start := time.Now()
	got, failed := errors.AsType[*Error](r.Send(n.t.Context(), Message{Alerts: outages(1)}))
	if !failed {
		n.t.Fatalf("the message counts as delivered, want %#v", want)
	}
	if strings.Contains(got.Text, secret) || strings.Contains(got.Text, "\n") || len(got.Text) > 300 || time.Since(start) > Timeout {
		n.t.Errorf("after %v: %q", time.Since(start), got.Text)
	}
	if strings.Contains(got.Text, want.Text) {
		want.Text = got.Text
	}
	if *got != want {
		n.t.Errorf("got %#v, want %#v", *got, want)
	}
	synctest.Wait()
}

func outages(count int) (alerts []*rules.Alert) {
	for i := range count {
		target := fmt.Sprintf("http://t%d.test/", i)
		alert := rules.New(rules.CheckDown, rules.Critical, time.Now(), "Down: shop", target+" is Down (check/shop)", "got 503, want 2xx")
		alert.Labels["instance"] = target
		alert.Labels["check"] = "shop"
		alert.Annotations["votes"] = "3 of 3 nodes fail"
		alert.Page = "/target?name=shop"
		alerts = append(alerts, alert)
	}
	return alerts
}

func mustContain(t *testing.T, got any, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(got), part) {
			t.Errorf("%q is missing in %v", part, got)
		}
	}
}
