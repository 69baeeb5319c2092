package handler

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

type step = check.QueryResponse

func TestDialogueMatchesLines(t *testing.T) {
	t.Parallel()
	const ok = "ok: the dialogue is complete"
	for _, tc := range []struct {
		sent  string
		steps []step
		want  string
	}{
		{"SSH-2.0-Example\r\n", nil, "ok: connected"},
		{"SSH-2.0-Example\r\n", []step{{Expect: `^SSH-2\.0-\w+$`}}, ok},
		{"a\nb\nc\n", []step{{Expect: "^b"}, {Expect: "^c"}}, ok},
		{"imok", []step{{Send: "ruok"}, {Expect: "^imok$"}}, ok},
		{"a\nb\n", []step{{Expect: "^b"}, {Expect: "^a"}}, "Refused: wait for `^a`: the connection was closed too early"},
		{"554 no\x1b[0m service\xff\r\n", []step{{Expect: "^220 "}}, "Content: no complete line matches `^220 `: 554 no [0m service"},
		{"", []step{{Expect: "("}}, "errored: error parsing regexp…"},
	} {
		withDialogue("tcp://"+serve(t, says(tc.sent)), tc.steps...).want(t, tc.want)
	}
	withDialogue("tcp://"+serve(t, hangs(t, "login: ")), step{Expect: "login"}).
		wantAtTimeout(t, "Content: only an incomplete line matches `login`: set newline: false in this step")
}

func TestDialogueFailsAtEveryKindOfStepAfterReset(t *testing.T) {
	t.Parallel()
	target := "tcp://" + serve(t, func(c net.Conn) {
		c.Read(make([]byte, 1))
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	})
	// The sockets can't buffer this much, so one of the writes sees the reset.
	sends := slices.Repeat([]step{{Send: strings.Repeat("x", 1<<20)}}, 256)
	withDialogue(target, sends...).want(t, "Refused: send: …")
	withDialogue(target, step{Send: "a"}, step{Expect: "b"}).want(t, "Refused: wait for `b`: …")
	withDialogue(target, step{StartTLS: true}).want(t, "Refused: handshake: …")
}

// serveMail returns the address of a small SMTP server, and a channel with the commands of each
// connection. The server sends extra together with its response to STARTTLS.
func serveMail(t *testing.T, extra string) (string, <-chan string) {
	sessions := make(chan string, 1)
	var talk func(c net.Conn, commands *[]string)
	talk = func(c net.Conn, commands *[]string) {
		for lines := bufio.NewScanner(c); lines.Scan(); {
			*commands = append(*commands, lines.Text())
			switch strings.ToUpper(lines.Text()) {
			case "STARTTLS":
				io.WriteString(c, "220 go ahead\r\n"+extra)
				overTLS(siteTLS, func(c net.Conn) { talk(c, commands) })(c)
				return
			case "QUIT":
				io.WriteString(c, "221 bye\r\n")
			default:
				fmt.Fprintf(c, "250-mail.test\r\n250 %T\r\n", c)
			}
		}
	}
	return serve(t, func(c net.Conn) {
		var commands []string
		io.WriteString(c, "220 mail.test ESMTP\r\n")
		talk(c, &commands)
		sessions <- strings.Join(commands, ", ")
	}), sessions
}

var startTLS = []step{{Expect: "^220 ", Send: "EHLO a\r"}, {Expect: "^250 ", Send: "STARTTLS\r"}, {Expect: "^220 ", StartTLS: true}}

func TestDialogueContinuesAfterSTARTTLS(t *testing.T) {
	t.Parallel()
	address, sessions := serveMail(t, "250 sent before the handshake\r\n")
	c := withDialogue("tcp://"+address, append(startTLS[:3:3], step{Send: "EHLO b\r"}, step{Expect: "^250 "}, step{Send: "NOOP\r"},
		step{Expect: `^250 \*tls\.Conn$`})...)
	r := c.want(t, "ok: the dialogue is complete")
	if got := <-sessions; got != "EHLO a, STARTTLS, EHLO b, NOOP, QUIT" || !r.TLS {
		t.Errorf("the server got %q, and the result has TLS %v", got, r.TLS)
	}
	wantExpiry(t, r, siteCert)
	c.withTLS(check.TLS{ServerName: "wrong.test"}).want(t, "Certificate: the name does not match…")
	<-sessions
	withDialogue(c.target, append(startTLS[:3:3], step{Send: "QUIT\r"}, step{Expect: "^221"})...).want(t, "ok: …")
}

func TestDialogueDropsPlainTextAtSTARTTLS(t *testing.T) {
	t.Parallel()
	address := serve(t, func(c net.Conn) {
		io.WriteString(c, "go ahead\nplain\n")
		overTLS(siteTLS, says("secured\n"))(c)
	})
	withDialogue("tcp://"+address, step{Expect: "go ahead", StartTLS: true}, step{Expect: "plain"}).
		want(t, "Content: no complete line matches `plain`: secured")
}

// Postfix 3.7 logs "lost connection" for each session that ends without QUIT. We saw that in 20 of
// 20 attempts.
func TestDialogueEndsMailSessionWithOneQUIT(t *testing.T) {
	t.Parallel()
	address, sessions := serveMail(t, "")
	for want, steps := range map[string][]step{
		"QUIT": {{Expect: "^220 "}}, "quit": {{Expect: "^220 ", Send: "quit\r"}}, "EHLO a, STARTTLS, QUIT": startTLS,
	} {
		withDialogue("tcp://"+address, steps...).want(t, "ok: the dialogue is complete")
		if got := <-sessions; got != want {
			t.Errorf("the server got %q, want %q", got, want)
		}
	}
	received := make(chan []byte, 1)
	withDialogue("tcp://"+serve(t, func(c net.Conn) {
		io.WriteString(c, "SSH-2.0-Example\r\n")
		data, _ := io.ReadAll(c)
		received <- data
	}), step{Expect: "^SSH"}).want(t, "ok: …")
	if got := <-received; len(got) > 0 {
		t.Errorf("a server of another protocol got %q", got)
	}
}

func TestDialogueWithoutNewlinesIgnoresPacketBoundaries(t *testing.T) {
	t.Parallel()
	const ok = "ok: the dialogue is complete"
	for _, tc := range []struct {
		sent  string
		steps []step
		want  string
	}{
		{"hi\r\n\xff\xfblogin: ", []step{{Expect: "login: $", NoNewline: true}}, ok},
		{"+OK\r\n> ", []step{{Expect: `^\+OK$`, NoNewline: true}, {Expect: "^> ", NoNewline: true}}, ok},
		{"\x00\n\xff\x01", []step{{ExpectHex: "00 0A"}, {ExpectHex: "ff01"}}, ok},
		{"a\n\x00\x01b\n", []step{{Expect: "^a$"}, {ExpectHex: "0001"}, {Expect: "^b$"}}, ok},
		{"N", []step{{ExpectHex: "53 00"}}, "Content: the next bytes are not 5300: 4e"},
		{"\x00S", []step{{ExpectHex: "53"}}, "Content: the next bytes are not 53: 00…"},
	} {
		for _, size := range []int{1, 100} {
			withDialogue("tcp://"+serve(t, func(c net.Conn) {
				for piece := range slices.Chunk([]byte(tc.sent), size) {
					c.Write(piece)
					time.Sleep(time.Millisecond)
				}
				drain(c)
			}), tc.steps...).want(t, tc.want)
		}
	}
	target := "tcp://" + serve(t, says("S"))
	withDialogue(target, step{ExpectHex: "5300"}).want(t, "Refused: wait for byte 2 of 5300: the connection was closed too early")
	withDialogue(target, step{ExpectHex: "00"}).withTLS(check.TLS{}, "ca.crt", testCA.certPEM()).
		want(t, "Content: the next bytes are not 00")
}

func TestDialogueSendsExactBytes(t *testing.T) {
	t.Parallel()
	received := make(chan string, 1)
	address := serve(t, func(c net.Conn) { received <- string(must(io.ReadAll(c))) })
	withDialogue("tcp://"+address, step{SendHex: "00 fF"}, step{Send: "a"}, step{Send: "b", NoNewline: true}).want(t, "ok: …")
	if got, want := <-received, "\x00\xffa\nb"; got != want {
		t.Errorf("the server got %q, want %q", got, want)
	}
}

func TestOpenExpectIsErroredAtTheDialoguesLimit(t *testing.T) {
	t.Parallel()
	const tooLong = "errored: wait for …: muster reads only the first 64 KiB"
	target := "tcp://" + serve(t, says(strings.Repeat("x", maxDialogue-7)+"\nend\nOK, but broken\n"))
	withDialogue(target, step{Expect: "^end$"}).want(t, "ok: …")
	withDialogue(target, step{Expect: "broken"}).want(t, tooLong)
	withDialogue(target, step{Expect: "^OK$"}).want(t, tooLong) // the limit is not the end of the line
	withDialogue(target, step{Expect: "^end$"}, step{ExpectHex: "4f4b2c"}).want(t, tooLong)
	withDialogue(target, step{Expect: "^end$"}, step{ExpectHex: "00"}).want(t, "Content: …")
}
