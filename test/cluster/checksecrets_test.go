package cluster

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
)

const (
	// mark is the value of every field that can be secret. It needs no escape in any place, and it
	// is a valid name of a host.
	mark = "zqmarkedvalue"
	// publicMark is in a check that is not confidential. It shows that the servers' text would
	// reach the outputs.
	publicMark = "zqpublicvalue"
)

// hasMark reports whether a text has the mark as it is, in hexadecimal, or at any position in
// base64.
func hasMark(text string) bool {
	forms := []string{mark, strings.ToUpper(mark), hex.EncodeToString([]byte(mark))}
	for offset := range 3 {
		forms = append(forms, base64.StdEncoding.EncodeToString([]byte(mark[offset:offset+9])))
	}
	return slices.ContainsFunc(forms, func(form string) bool { return strings.Contains(text, form) })
}

// echoes has the ways in which an HTTP server fails, and repeats a value while it does so.
var echoes = map[string]func(w http.ResponseWriter, value string){
	"status": func(w http.ResponseWriter, value string) { http.Error(w, value, http.StatusServiceUnavailable) },
	"text":   func(w http.ResponseWriter, value string) { fmt.Fprint(w, value) },
	"json":   func(w http.ResponseWriter, value string) { fmt.Fprintf(w, `{"state": %q}`, value) },
	"header": func(w http.ResponseWriter, value string) {
		w.Header().Set("X-Forbidden", value)
	},
	"encoding": func(w http.ResponseWriter, value string) {
		w.Header().Set("Content-Encoding", value)
		fmt.Fprint(w, value)
	},
	"refusal": func(w http.ResponseWriter, value string) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("WWW-Authenticate", "Bearer realm="+value)
		w.WriteHeader(http.StatusUnauthorized)
		fmt.Fprintf(w, `{"error": %q, "error_description": %[1]q, "error_uri": %[1]q}`, value)
	},
	"garbage": func(w http.ResponseWriter, value string) {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			fmt.Fprintf(conn, "HTTP/1.1 %s\r\n%[1]s\r\n\r\n", value)
			conn.Close()
		}
	},
	"redirect-path":   redirectTo("/moved/status/0/%s?%[1]s"),
	"redirect-host":   redirectTo("http://%s.example.test/"),
	"redirect-scheme": redirectTo("%s://%[1]s"),
}

func redirectTo(format string) func(http.ResponseWriter, string) {
	return func(w http.ResponseWriter, value string) {
		w.Header().Set("Location", fmt.Sprintf(format, value))
		w.WriteHeader(http.StatusTemporaryRedirect)
	}
}

// echoSite serves the paths /CHECK/ECHO/FAILING/REQUEST. A request fails in the way ECHO if REQUEST
// is FAILING, or if FAILING is 0. Other requests pass, and return the mark as a token, in a header
// and in a cookie.
type echoSite struct {
	mu sync.Mutex
	// gotMark has the checks whose requests had the mark.
	gotMark map[string]bool
}

func (s *echoSite) note(check, received string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gotMark[check] = s.gotMark[check] || hasMark(received)
}

func (s *echoSite) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	received, _ := httputil.DumpRequest(r, true)
	parts := strings.Split(r.URL.Path, "/")
	check, echo, failing, request := parts[1], parts[2], parts[3], parts[4]
	s.note(check, string(received))
	value := mark
	if strings.Contains(string(received), publicMark) {
		value = publicMark
	}
	switch {
	case failing == "0" || failing == request:
		echoes[echo](w, value)
	case r.Header.Get("Upgrade") != "":
		s.echoMessage(check, w, r)
	default:
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Token", value)
		w.Header().Set("Set-Cookie", "session="+value)
		fmt.Fprintf(w, `{"state": "good", "access_token": %q}`, value)
	}
}

// echoMessage returns the first message of a WebSocket, also as the reason for closing it.
func (s *echoSite) echoMessage(check string, w http.ResponseWriter, r *http.Request) {
	conn, err := websocket.Accept(w, r, nil)
	if err != nil {
		return
	}
	kind, message, _ := conn.Read(r.Context())
	s.note(check, string(message))
	conn.Write(r.Context(), kind, message)
	conn.Close(websocket.StatusPolicyViolation, string(message))
}

// serveReply starts a TCP server that sends a reply at once. It returns the server's address.
func (s *echoSite) serveReply(t *testing.T, check, reply string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				conn.SetDeadline(time.Now().Add(time.Second))
				io.WriteString(conn, reply)
				received, _ := io.ReadAll(conn)
				s.note(check, string(received))
			}()
		}
	}()
	return listener.Addr().String()
}

// markedCheck is a check whose attempts all fail or are errored.
type markedCheck struct {
	// fields has the settings in YAML's flow style, with a final comma.
	fields  string
	targets []string
	// knownToServer is true if the check does not send the mark, because the protocol hashes it or
	// the test's server fails before.
	knownToServer bool
}

// markedChecks returns one check for each field that can be secret, by name.
func markedChecks(t *testing.T, site *echoSite, base string) map[string]markedCheck {
	const (
		env        = "env: [{name: CHECK_VALUE, valueFrom: {secretKeyRef: {name: marked, key: value}}}], "
		assertions = "json: [{path: .state, equals: good}], failIfHeaderMatches: [{header: X-Forbidden, regexp: ., allowMissing: true}]"
		steps      = `http: {` + assertions + `, httpHeaders: [{name: X-Plain, value: "$(C)"}], steps: [
			{name: one, url: "1", ` + assertions + `, extract: [{name: A, json: .access_token}]},
			{name: two, url: "2/$(A)?a=$(A)", ` + assertions + `, extract: [{name: B, header: X-Token}]},
			{name: three, url: "3", method: POST, body: "$(B)", ` + assertions + `, extract: [{name: C, regexp: 'token": "(\w+)'}]}]},`
	)
	urls := func(check string, failing ...string) (all []string) {
		for echo := range echoes {
			for _, request := range failing {
				all = append(all, fmt.Sprintf("%s/%s/%s/%s/last", base, check, echo, request))
			}
		}
		return all
	}
	request := func(check, fields string) markedCheck {
		return markedCheck{fields: env + "http: {" + assertions + ", " + fields + "},", targets: urls(check, "last")}
	}
	body := func(contentType, text string) string {
		return fmt.Sprintf("method: POST, httpHeaders: [{name: Content-Type, value: %s}], body: '%s'", contentType, text)
	}
	oauth := func(tokenPath, style string) string {
		return fmt.Sprintf(`oauth2: {tokenURL: "%s/%s/token/$(CHECK_VALUE)?q=$(CHECK_VALUE)", authStyle: %s, clientID: "$(CHECK_VALUE)",
			clientSecret: "$(CHECK_VALUE)", scopes: ["$(CHECK_VALUE)"], endpointParams: {audience: "$(CHECK_VALUE)"}}`, base, tokenPath, style)
	}
	database := func(check, url, reply string) markedCheck {
		return markedCheck{
			fields: env + `database: {password: "$(CHECK_VALUE)", equals: good},`, knownToServer: !strings.HasPrefix(url, "redis"),
			targets: []string{url + site.serveReply(t, check, reply)},
		}
	}
	postgresFields := "SFATAL\x00C" + mark + "\x00M" + mark + "\x00\x00"
	postgresError := string(binary.BigEndian.AppendUint32([]byte("E"), uint32(4+len(postgresFields)))) + postgresFields
	mysqlPayload := "\xff\x10\x04" + mark
	mysqlError := string(binary.LittleEndian.AppendUint32(nil, uint32(len(mysqlPayload)))) + mysqlPayload
	websockets := append(urls("websocket", "last"), base+"/websocket/text/none/last")
	for i := range websockets {
		websockets[i] = strings.Replace(websockets[i], "http", "ws", 1)
	}
	checks := map[string]markedCheck{
		"header":      request("header", `httpHeaders: [{name: X-Plain, value: "$(CHECK_VALUE)"}]`),
		"header-ref":  request("header-ref", "httpHeaders: [{name: X-Plain, valueFrom: {secretKeyRef: {name: marked, key: value}}}]"),
		"json-body":   request("json-body", body("application/json", `{"a": "$(CHECK_VALUE)"}`)),
		"form-body":   request("form-body", body("application/x-www-form-urlencoded", "a=$(CHECK_VALUE)")),
		"basic-auth":  request("basic-auth", `basicAuth: {username: "$(CHECK_VALUE)", password: "$(CHECK_VALUE)"}`),
		"oauth-token": request("oauth-token", oauth("issuer/text/none", "Header")),
		"steps":       {fields: steps, targets: urls("steps", "1", "2", "3", "last")},
		"websocket": {targets: websockets, fields: env +
			`websocket: {httpHeaders: [{name: X-Plain, value: "$(CHECK_VALUE)"}], queryResponse: [{send: "$(CHECK_VALUE)"}, {expect: good}]},`},
		"dialogue": {
			fields:  env + `tcp: {queryResponse: [{send: "$(CHECK_VALUE)"}, {expect: good}]},`,
			targets: []string{"tcp://" + site.serveReply(t, "dialogue", mark+"\n")},
		},
		"plugin":        {fields: env + "exec: {command: [echo-value]},", targets: []string{"exec://localhost"}, knownToServer: true},
		"postgres":      database("postgres", "postgres://monitor@", postgresError),
		"mysql":         database("mysql", "mysql://monitor@", mysqlError),
		"redis-error":   database("redis-error", "redis://", "-"+mark+" "+mark+"\r\n"),
		"redis-garbage": database("redis-garbage", "redis://", mark+"\r\n"),
		"redis-value":   database("redis-value", "redis://", "+OK\r\n+PONG\r\n+"+mark+"\r\n"),
	}
	styles := []string{"Header", "RawHeader", "Body"}
	for i, echo := range slices.Sorted(maps.Keys(echoes)) {
		name := "oauth-" + echo
		fields := env + "http: {" + oauth(name+"/"+echo+"/token", styles[i%len(styles)]) + "},"
		checks[name] = markedCheck{fields: fields, targets: []string{base + "/" + name + "/text/none/last"}}
	}
	return checks
}

func TestNoOutputHasASecretValueThatAServerRepeats(t *testing.T) {
	t.Parallel()
	site := &echoSite{gotMark: map[string]bool{}}
	server := httptest.NewServer(site)
	defer server.Close()
	messages := &inbox{}
	receiver := httptest.NewServer(messages)
	defer receiver.Close()
	c := Start(t, 0, WithCoordinator("--log-level", "debug", "--metrics-auth=none", "--webhook", receiver.URL+"/webhook"))
	// The plugin may run as another user, who can't enter the cluster's directory.
	plugins, err := os.MkdirTemp("", "plugins")
	c.noError(err)
	defer os.RemoveAll(plugins)
	c.noError(os.Chmod(plugins, 0o755))
	script := "#!/bin/sh\necho \"$CHECK_VALUE | a=$CHECK_VALUE\"\necho \"$CHECK_VALUE\" >&2\n[ \"$CHECK_VALUE\" = " + mark + " ] && exit 2\n"
	c.noError(os.WriteFile(filepath.Join(plugins, "echo-value"), []byte(script+"exit 0\n"), 0o755))
	c.StartAgent("node-1", "--log-level", "debug", "--check-allow", "127.0.0.0/8", "--check-plugins", plugins)

	checks := markedChecks(t, site, server.URL)
	checks["public"] = markedCheck{
		fields: "http: {httpHeaders: [{name: X-Plain, value: " + publicMark + "}]},", targets: []string{server.URL + "/public/status/0/last"},
		knownToServer: true,
	}
	manifest := "apiVersion: v1\nkind: Secret\nmetadata: {name: marked}\nstringData: {value: " + mark + "}\n"
	targetCount := 0
	for name, check := range checks {
		fields := "periodSeconds: 5, failureThreshold: 1, alertAfterSeconds: 0, " + strings.ReplaceAll(check.fields, "\n", " ")
		if name != "plugin" {
			// A redirect names a host. Its lookup must stay on this machine.
			fields += ` dnsConfig: {nameservers: ["127.0.0.1:1"]},`
		}
		manifest += checkManifest(name, strings.ReplaceAll(fields, "\t", ""), check.targets...)
		targetCount += len(check.targets)
	}
	c.Apply(manifest)
	targets := awaitBadAttempts(c, targetCount)
	c.Eventually(2*time.Minute, "each Down target is in a message", func() bool {
		sent := strings.Join(messages.bodies(""), "\n")
		return !slices.ContainsFunc(targets, func(target attemptedTarget) bool {
			return strings.Contains(target.Verdict, "DOWN") && !strings.Contains(sent, target.Target)
		})
	})

	outputs := viewerOutputs(c, targets)
	outputs["the messages"] = strings.Join(messages.bodies(""), "\n")
	for _, name := range []string{"the messages", "get targets -o yaml", "why check/public", "the page of a target of public"} {
		if !strings.Contains(outputs[name], publicMark) {
			t.Errorf("%s: even a public value is missing:\n%.2000s", name, outputs[name])
		}
	}
	for name, check := range checks {
		out, err := c.Try("probe", "now", "check/"+name, "-o", "json")
		outputs["probe now check/"+name] = fmt.Sprint(out, err)
		site.mu.Lock()
		if !check.knownToServer && !site.gotMark[name] {
			t.Errorf("%s has not sent the mark", name)
		}
		site.mu.Unlock()
	}
	for name, p := range c.procs {
		log, err := os.ReadFile(p.Log)
		c.noError(err)
		outputs["the log of "+name] = string(log)
	}
	for name, text := range outputs {
		for line := range strings.Lines(text) {
			if hasMark(line) {
				t.Errorf("%s: %.1000s", name, line)
			}
		}
	}
}

type attemptedTarget struct {
	Check, Target, Verdict string
	Votes                  []struct{ Cause struct{ Outcome string } }
}

// awaitBadAttempts waits until the last attempt at each target has failed or is errored.
func awaitBadAttempts(c *Cluster, count int) []attemptedTarget {
	c.t.Helper()
	var list struct{ Items []attemptedTarget }
	var others []string
	defer func() { c.t.Logf("targets without a bad attempt: %q", others) }()
	c.Eventually(time.Minute, "each target has a bad attempt", func() bool {
		list.Items = nil
		c.noError(json.Unmarshal([]byte(c.Muster("get", "targets", "-o", "json")), &list))
		others = nil
		for _, target := range list.Items {
			outcome := fmt.Sprint(target.Votes)
			isDown := strings.Contains(target.Verdict, "DOWN")
			if !isDown && !strings.Contains(outcome, "ERRORED") {
				others = append(others, target.Target+" "+outcome)
			}
		}
		return len(list.Items) == count && len(others) == 0
	})
	return list.Items
}

// viewerOutputs returns all that the commands, the page and the metrics show to a viewer about the
// targets, by the name of the source.
func viewerOutputs(c *Cluster, targets []attemptedTarget) map[string]string {
	c.t.Helper()
	link := c.startPage("page")
	viewer := filepath.Join(c.Dir, "viewer")
	commands := []string{"status", "describe checks", "get checks -o wide"}
	for _, kind := range []string{"checks", "targets", "outages", "alerts", "events", "receivers", "nodes"} {
		commands = append(commands, "get "+kind+" -o yaml")
	}
	base, _, _ := strings.Cut(link, "?")
	pages := map[string]string{"the overview": link, "the page of checks": base + "checks", "the page of outages": base + "outages"}
	for _, target := range targets {
		pages["the page of a target of "+target.Check] = base + "target?" + url.Values{"name": {target.Check}, "target": {target.Target}}.Encode()
		history := "probe history -o json check/" + target.Check
		commands = append(commands, "why check/"+target.Check, history+" --limit 2000", history+" --changes")
	}
	slices.Sort(commands)
	outputs := map[string]string{}
	for _, command := range slices.Compact(commands) {
		out, err := c.Try(append(strings.Fields(command), "--config", filepath.Join(viewer, "client.yaml"))...)
		if out == "" {
			c.t.Errorf("muster %s has printed nothing: %v", command, err)
		}
		outputs[command] = fmt.Sprint(out, err)
	}
	jar, _ := cookiejar.New(nil)
	browser := &http.Client{Jar: jar}
	fetch := func(address string) string {
		resp, err := browser.Get(address)
		c.noError(err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		c.noError(err)
		if resp.StatusCode != http.StatusOK {
			c.t.Errorf("%s: %s", address, resp.Status)
		}
		return string(body)
	}
	fetch(link)
	for name, address := range pages {
		outputs[name] = fetch(address)
	}
	outputs["the metrics"] = c.scrapePath("coordinator", "/metrics/checks")
	return outputs
}
