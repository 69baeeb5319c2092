package handler

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

type message = check.WebSocketStep

const (
	upgraded = "ok: upgraded to WebSocket"
	complete = "ok: the dialogue is complete"
	// switching is a valid response, once ACCEPT is replaced and an empty line is added.
	switching = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: ACCEPT\r\n"
)

func withMessages(target string, steps ...message) testCheck {
	return testCheck{target: target, Probe: check.Probe{WebSocket: &check.WebSocket{QueryResponse: steps}}}
}

// echoMessages is a WebSocket server that describes the request in its first message, and then
// returns each message.
func echoMessages(w http.ResponseWriter, r *http.Request) {
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"mqtt"}})
	if err != nil {
		return
	}
	defer c.CloseNow()
	text := fmt.Appendf(nil, "%s%s key=%s protocol=%s", r.Host, r.RequestURI, r.Header.Get("X-Key"), c.Subprotocol())
	for err == nil && c.Write(context.Background(), websocket.MessageText, text) == nil {
		_, text, err = c.Read(context.Background())
	}
}

// answersUpgrade returns a server that sends a response in one write, and then continues as next.
func answersUpgrade(response string, next func(net.Conn)) func(net.Conn) {
	return func(c net.Conn) {
		var request strings.Builder
		if _, err := http.ReadRequest(bufio.NewReader(io.TeeReader(c, &request))); err != nil {
			return
		}
		_, key, _ := strings.Cut(request.String(), "Sec-WebSocket-Key: ") // only the spelling of the RFC counts
		key, _, _ = strings.Cut(key, "\r")
		sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
		io.WriteString(c, strings.Replace(response, "ACCEPT", base64.StdEncoding.EncodeToString(sum[:]), 1))
		next(c)
	}
}

// The first byte of a frame has the flag FIN and the opcode.
const textFrame, binaryFrame, closeFrame, pingFrame, firstFragment, lastFragment = 0x81, 0x82, 0x88, 0x89, 0x01, 0x80

// frame returns a frame of a server, for a payload below 64 KiB.
func frame(kind byte, payload string) string {
	if n := len(payload); n > 125 {
		return string([]byte{kind, 126, byte(n >> 8), byte(n)}) + payload
	}
	return string([]byte{kind, byte(len(payload))}) + payload
}

func TestWebSocketPassesOnlyForValidUpgrade(t *testing.T) {
	t.Parallel()
	const invalid = "Content: the upgrade is invalid: …"
	for _, tc := range []struct{ response, want string }{
		{switching, upgraded},
		{"HTTP/1.1 103 Early Hints\r\n\r\n" + switching, upgraded},
		{okHeader, "Status: got 200, want 101"},
		{"HTTP/1.1 301 Moved\r\nLocation: /other\r\n", "Status: got 301, want 101: it redirects to ws://…/other"},
		{strings.Replace(switching, "ACCEPT", "wrong", 1), invalid + "Sec-WebSocket-Accept…"},
		{strings.Replace(switching, "websocket", "h2c", 1), invalid + "h2c…"},
		{switching + "Sec-WebSocket-Protocol: unasked\r\n", invalid + "unasked…"},
		{switching + "Sec-WebSocket-Extensions: permessage-deflate\r\n", invalid + "extensions…"},
		{"SSH-2.0-Example\r\n", "Content: response: invalid status line…"},
	} {
		t.Run(tc.want, func(t *testing.T) {
			t.Parallel()
			r := withMessages("ws://"+serve(t, answersUpgrade(tc.response+"\r\n", drain))).want(t, tc.want)
			if r.Duration > patience/2 {
				t.Errorf("the attempt waited %v for a body", r.Duration)
			}
		})
	}
}

// coder/websocket 1.8.15 returns the first part of a message without an error if the connection
// ends between two fragments, or after a frame's header (msgReader.Read in read.go).
func TestWebSocketMessageThatBreaksOffMatchesNothing(t *testing.T) {
	t.Parallel()
	frames := frame(firstFragment, "ab") + frame(pingFrame, "c") + frame(lastFragment, "de")
	for sent := range len(frames) {
		withMessages("ws://"+serve(t, answersUpgrade(switching+"\r\n"+frames[:sent], says(""))), message{Expect: "^"}).
			want(t, "Refused: wait for `^`: the connection was closed too early")
	}
}

func TestWebSocketDialogueMatchesWholeMessages(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 60<<10)
	for _, tc := range []struct{ frames, pattern, want string }{
		{frame(textFrame, "a\nb"), "^a\nb$", complete},
		{frame(binaryFrame, "b"), "^b$", complete},
		{frame(textFrame, ""), "^", complete},
		{frame(textFrame, "a") + frame(textFrame, "b"), "^b$", complete},
		{frame(firstFragment, "a") + frame(pingFrame, "x") + frame(lastFragment, "b"), "^ab$", complete},
		{frame(textFrame, large+"b"), "b$", complete},
		{frame(textFrame, large) + frame(textFrame, large+"b"), "b$", "errored: `b$` is undecided: muster reads only the first 64 KiB: xxx…"},
		{frame(textFrame, "a"), "b", "Content: no message matches `b`: a"},
		{frame(closeFrame, "\x03\xf0bad token"), "b", "Refused: wait for `b`: the target closed with the code 1008: bad token"},
		{frame(textFrame, "b\xff"), "b", "Content: a text message is not valid UTF-8"},
		{frame(binaryFrame, "b\xff"), "b", complete},
		{"<html>", "b", "Content: wait for `b`: invalid data…"},
	} {
		withMessages("ws://"+serve(t, answersUpgrade(switching+"\r\n"+tc.frames, says(""))), message{Expect: tc.pattern}).want(t, tc.want)
	}
}

// coder/websocket 1.8.15 fails a read if it can't answer a ping, although the message behind the
// ping has arrived.
func TestWebSocketFailsForLostMessageButNotForLostPong(t *testing.T) {
	t.Parallel()
	frames := strings.Repeat(frame(pingFrame, ""), 1000) + frame(textFrame, "bye")
	target := "ws://" + serve(t, answersUpgrade(switching+"\r\n"+frames, func(c net.Conn) { c.Close() }))
	withMessages(target, message{Expect: "bye"}).want(t, complete)
	// The sockets can't buffer this much, so one of the writes sees the reset.
	withMessages(target, slices.Repeat([]message{{Send: strings.Repeat("x", 1<<20)}}, 256)...).want(t, "Refused: send: …")
}

func TestDialogueThatWaitsBeforeItsFirstSendSaysSo(t *testing.T) {
	t.Parallel()
	const want = "Timeout: wait for `pong`: timed out after … (nothing was sent: within a step, expect comes before send)"
	withMessages("ws://"+serve(t, answersUpgrade(switching+"\r\n", drain)), message{Send: "ping", Expect: "pong"}).wantAtTimeout(t, want)
	withDialogue("tcp://"+serve(t, drain), step{Send: "ping", Expect: "pong"}).wantAtTimeout(t, want)
}

func TestWebSocketSendsHeadersAndHidesTheirSecrets(t *testing.T) {
	t.Parallel()
	c := withMessages("wss://"+serveHTTP(t, testCA.issue("chat", 90*day, "chat.test").config(), echoMessages)+"/a%2Fb?c=d",
		message{Expect: `^chat.test/a%2Fb\?c=d key=opensesame protocol=mqtt$`, Send: "hello"}, message{Expect: "^hello$"})
	c.WebSocket.Headers = []check.Header{
		{Name: "Host", Value: "chat.test"},
		{Name: "sec-websocket-protocol", Value: "wamp, mqtt"},
		{Name: "X-Key", Secret: &check.SecretKeyRef{Name: "api", Key: "key"}},
	}
	c.want(t, "errored: the Secret api does not exist…")
	c.secrets = map[string][]byte{}
	for _, ref := range c.SecretKeys() {
		c.secrets[ref.String()] = []byte("opensesame")
	}
	if r := c.want(t, complete); !r.TLS || r.CertificateExpiry.IsZero() || r.StatusCode != http.StatusSwitchingProtocols {
		t.Errorf("got %+v, want TLS, an expiry and the status 101", r)
	}

	c.WebSocket.QueryResponse = []message{{Expect: "^b"}}
	for _, response := range []string{
		"Sec-WebSocket-Protocol: opensesame\r\n\r\n", "\r\n" + frame(textFrame, "opensesame"), "\r\n" + frame(closeFrame, "\x03\xf0opensesame"),
	} {
		c.target = "ws://" + serve(t, answersUpgrade(switching+response, says("")))
		if r := c.run(); r.Outcome != spec.OutcomeFailure || strings.Contains(r.Message, "opensesame") {
			t.Errorf("%q: got %s", response, summary(r))
		}
	}
}

func TestWebSocketVerifiesCertificate(t *testing.T) {
	t.Parallel()
	c := withMessages("wss://" + named("wrong.test", serveHTTP(t, siteTLS, echoMessages)))
	c.want(t, "Certificate: the name does not match…")
	c.withTLS(check.TLS{ServerName: "site.test"}).want(t, upgraded)
}

func TestWebSocketGetsTunnelFromProxy(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ target, server, want string }{
		{"ws://site.test", serveHTTP(t, nil, echoMessages), "CONNECT site.test:80 [] []"},
		{"wss://site.test", serveHTTP(t, siteTLS, echoMessages), "CONNECT site.test:443 [] []"},
	} {
		seen := make(chan string, 1)
		withMessages(tc.target).from(newNode(Config{Proxy: "http://" + serveProxy(t, tc.server, seen)})).want(t, upgraded)
		if len(seen) == 0 || <-seen != tc.want {
			t.Errorf("the proxy did not get %s", tc.want)
		}
	}
}

// The server is Node's library ws, which shares no code with the client. nginx 1.22 drops the
// headers Upgrade and Connection unless its configuration passes them on
// (nginx.org/en/docs/http/websocket.html), so the second location is a common fault.
func TestWebSocketWorksWithRealServerBehindNginx(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	const library = "/usr/share/nodejs/ws"
	if _, err := os.Stat(library); err != nil {
		unavailable(t, "node-ws is missing: run make ci STAGE=tools")
	}
	closeCodes := filepath.Join(t.TempDir(), "codes")
	server := exec.Command(program(t, "node"), "-e", `
		const [library, closeCodes] = process.argv.slice(1);
		new (require(library).Server)({host: "127.0.0.1", port: 9000}).on("connection", socket => {
			socket.ping();
			socket.on("pong", () => socket.send("welcome"));
			socket.on("message", text => socket.send("got " + text));
			socket.on("close", code => require("fs").appendFileSync(closeCodes, code + " "));
		});`, library, closeCodes)
	address := serveNginx(t, "ssl", `listen 127.0.0.1:8081;
		location /chat {
			proxy_pass http://127.0.0.1:9000; proxy_http_version 1.1;
			proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
		}
		location /plain { proxy_pass http://127.0.0.1:9000; }`)
	withMessages("wss://"+address+"/chat").want(t, "Status: got 502, want 101: …Bad Gateway…")
	start(t, server)
	waitFor(t, "the server", func() bool { return fits(testCheck{target: "tcp://127.0.0.1:9000"}.run(), "ok: …") })
	for _, origin := range []string{"ws://127.0.0.1:8081", "wss://" + address} {
		withMessages(origin+"/chat").want(t, upgraded)
		withMessages(origin+"/chat", message{Expect: "^welcome$", Send: "ping"}, message{Expect: "^got ping$"}).want(t, complete)
		withMessages(origin+"/plain").want(t, "Status: got 426, want 101: Upgrade Required")
	}
	waitFor(t, "four normal closures", func() bool {
		codes, _ := os.ReadFile(closeCodes)
		return string(codes) == strings.Repeat("1000 ", 4)
	})
}
