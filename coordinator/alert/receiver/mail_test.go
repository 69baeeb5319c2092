package receiver

import (
	"crypto/tls"
	"fmt"
	"mime"
	"net"
	"net/http/httptest"
	"net/mail"
	"strings"
	"testing"
	"testing/synctest"
)

func TestOnlyTheReplyToTheContentAcceptsAMail(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		r := mustParse(t, Notify, samples["smtp"].setting())[0]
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
		n.mustFail(r, Error{})
	})
}

func TestMailHasItsHeadersAndShortLines(t *testing.T) {
	onNetwork(t, "", func(t *testing.T, n *network) {
		r := mustParse(t, Notify, "smtp://a/?from=m@a&to=ops+x@a&fromname=Müller,+Ann")[0]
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
		{"STARTTLS", "a/?", false},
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
			dialMail = n.dialer(func(conn net.Conn) {
				if c.server == "TLS" {
					conn = tls.Server(conn, untrusted.TLS)
				}
				n.serveMail(&upgradingConn{conn, untrusted.TLS})
			})
			r := mustParse(t, Notify, fmt.Sprintf("smtp://%s&from=m@a&to=o@a", c.url))[0]
			if err := r.Send(t.Context(), Message{Alerts: outages(1)}); (err == nil) != c.accepted {
				t.Errorf("%+v: got %v", c, err)
			}
		})
	}
}
