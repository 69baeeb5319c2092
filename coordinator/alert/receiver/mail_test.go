package receiver

import (
	"crypto/tls"
	"fmt"
	"mime"
	"net"
	"net/http/httptest"
	"net/mail"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
)

func TestOnlyTheReplyToTheContentAcceptsAMail(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		r := n.receiver(Notify, samples["smtp"].setting())
		for _, step := range []string{"", "AUTH", "MAIL", "RCPT", "DATA", ".", "QUIT"} {
			for _, code := range []string{"451", "550"} {
				n.reply = func(command string) string {
					if strings.HasPrefix(command, step) {
						return code + " sorry"
					}
					return ""
				}
				if step == "QUIT" {
					n.deliver(r, outages(1)...)
					synctest.Wait()
				} else {
					n.mustFail(r, Error{Text: code, Permanent: code == "550", Refused: code == "550" && step == "."})
				}
			}
		}
		n.reply = func(string) string { return strings.Repeat("220-more\r\n", maxResponseBytes) }
		n.mustFail(r, Error{Interrupted: true})
	})
}

func TestMailHasItsHeadersAndShortLines(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		r := n.receiver(Notify, "smtp://a/?from=m@a&to=ops+x@a&fromname=Müller,+Ann")
		ids := map[string]bool{"": true}
		for _, filler := range []string{"x", "ü ", "@", "\r\n.\r\n"} {
			alert := outages(1)[0]
			alert.Page = "/" + strings.Repeat("p", 2000)
			for name := range alert.Annotations {
				alert.Annotations[name] += strings.Repeat(filler, 2000)
			}
			text := n.deliver(r, alert)["body"]
			got, err := mail.ReadMessage(strings.NewReader(text))
			if err != nil {
				t.Fatal(err)
			}
			subject, _ := new(mime.WordDecoder).DecodeHeader(got.Header.Get("Subject"))
			from, _ := got.Header.AddressList("From")
			id := got.Header.Get("Message-ID")
			if !strings.HasPrefix(subject, "Down: shop") || len(from) != 1 || ids[id] || got.Header.Get("To") != "ops+x@a" {
				t.Errorf("got %v", got.Header)
			}
			ids[id] = true
			for line := range strings.Lines(text) {
				if len(line) > 998 {
					t.Errorf("a line has %d bytes", len(line))
				}
			}
		}
	})
}

// upgradingConn starts TLS after it has sent the reply to STARTTLS.
type upgradingConn struct {
	net.Conn
	config *tls.Config
}

func (c *upgradingConn) Write(p []byte) (int, error) {
	written, err := c.Conn.Write(p)
	if strings.HasPrefix(string(p), "220 start") {
		c.Conn = tls.Server(c.Conn, c.config)
	}
	return written, err
}

// In shoutrrr 0.18.0, "encryption" decides only about implicit TLS (smtp_encmethod.go).
func TestMailIsEncryptedAsItsURLSays(t *testing.T) {
	untrusted := httptest.NewTLSServer(nil)
	untrusted.Close()
	for _, c := range []struct {
		server, url string
		accepted    bool
	}{
		{"plain", "a/?", true},
		{"plain", "a/?requirestarttls=yes", false},
		{"plain", "user:password@a/?", false},
		{"plain", "a/?encryption=ExplicitTLS", false},
		{"STARTTLS", "a/?", false},
		{"STARTTLS", "a/?encryption=ExplicitTLS&skiptlsverify=yes", true},
		{"STARTTLS", "a/?encryption=None", true},
		{"STARTTLS", "a/?encryption=None&useStartTLS=yes", false},
		{"STARTTLS", "user:password@a/?encryption=None&skiptlsverify=yes", true},
		{"STARTTLS", "a/?starttls=no", true},
		{"STARTTLS", "user:password@a/?skiptlsverify=yes", true},
		{"TLS", "a:465/?", false},
		{"TLS", "user:password@a:465/?skiptlsverify=yes", true},
		{"TLS", "a/?encryption=ImplicitTLS&skiptlsverify=yes", true},
	} {
		onNetwork(t, "", func(t *testing.T, n *network) {
			if c.server == "STARTTLS" {
				replies := map[string]string{"EHLO localhost": "250-hello\r\n250 STARTTLS", "STARTTLS": "220 start"}
				n.reply = func(command string) string { return replies[command] }
			}
			r := n.receiver(Notify, fmt.Sprintf("smtp://%s&from=m@a&to=o@a", c.url))
			r.dialMail = n.dialer(func(conn net.Conn) {
				if c.server == "TLS" {
					conn = tls.Server(conn, untrusted.TLS)
				}
				n.serveMail(&upgradingConn{conn, untrusted.TLS})
			})
			if err := r.Send(t.Context(), Message{Alerts: outages(1)}); (err == nil) != c.accepted {
				t.Errorf("%+v: got %v", c, err)
			}
		})
	}
}

// go-mail 0.8.1 sends an address exactly as it gets it, without the angle brackets that net/smtp
// adds (smtp/smtp.go, Client.Mail). Its mail.Client turns the local name "root" into "<root@>"
// (msg.go, GetRecipients), and refuses a server that does not offer 8BITMIME (client.go,
// sendSingleMsg). The server of this test does not offer it.
func TestMailReachesALocalNameOnAServerWithoutExtensions(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		var commands []string
		n.reply = func(command string) string {
			commands = append(commands, command)
			return ""
		}
		alert := outages(1)[0]
		alert.Annotations["description"] = "Größe=0"
		got := n.deliver(n.receiver(Notify, "smtp://a/?from=muster&to=root"), alert)["body"]
		synctest.Wait()
		mustContain(t, "\n"+got, "\nFrom: muster\n", "\nTo: root\n", "\nSubject: Down: shop\n", "\nAuto-Submitted: auto-generated\n",
			"\nDate: ", "@muster>\n", "\nContent-Type: text/plain; charset=UTF-8\n", "\nContent-Transfer-Encoding: 8bit\n", "Größe=0")
		want := []string{"", "EHLO localhost", "MAIL FROM:<muster>", "RCPT TO:<root>", "DATA", ".", "QUIT"}
		if len(commands) < len(want) || !slices.Equal(commands[:len(want)], want) {
			t.Errorf("got the commands %q, want %q", commands, want)
		}
	})
}

// If EHLO and HELO both fail, go-mail 0.8.1 wraps both errors (smtp/smtp.go, Client.hello).
// errors.As would find the reply to EHLO.
func TestReplyToHELODecidesIfAServerLacksEHLO(t *testing.T) {
	onNetwork(t, "", func(_ *testing.T, n *network) {
		r := n.receiver(Notify, "smtp://a/?from=m@a&to=o@a")
		for _, code := range []string{"451", "550"} {
			replies := map[string]string{"EHLO localhost": "502 unknown command", "HELO localhost": code + " sorry"}
			n.reply = func(command string) string { return replies[command] }
			n.mustFail(r, Error{Text: code, Permanent: code == "550"})
		}
	})
}
