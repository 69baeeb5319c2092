package receiver

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"net"
	"net/mail"
	"net/smtp"
	"net/textproto"
	"net/url"
	"os"
	"regexp"
	"strings"
	"time"

	mailurl "github.com/nicholas-fedor/shoutrrr/pkg/services/email/smtp"
)

var mailService = service{
	library:      new(mailurl.Service),
	example:      "USER:PASSWORD@mail.example.test:587/?from=muster@example.test&to=ops@example.test",
	textLimit:    32 << 10,
	destinations: func(config any) *[]string { return &config.(*mailurl.Config).ToAddresses },
	sendItself:   (*delivery).sendMail,
}

// mailAddress also matches a local name, such as "root".
var mailAddress = regexp.MustCompile(`^[^\s<>@;,]+(@[^\s<>@;,]+)?$`)

// cleanAddresses restores the plus signs of the mail addresses. It reports whether they and the server's address are valid.
func cleanAddresses(c *mailurl.Config, server *url.URL) bool {
	for i, to := range c.ToAddresses {
		c.ToAddresses[i] = strings.TrimSpace(to)
	}
	c.FixEmailTags()
	for _, address := range append(c.ToAddresses, c.FromAddress) {
		if !mailAddress.MatchString(address) {
			return false
		}
	}
	return parseHTTP("http://"+server.Host) != nil // the library replaces a wrong port with 25
}

// sendMail replaces the library's sender, which takes no context, writes no Message-ID and does not tell which reply it got.
func (d *delivery) sendMail() error {
	c := d.config.(*mailurl.Config)
	if !cleanAddresses(c, &d.url) || c.Auth == mailurl.AuthLogin { // net/smtp has no LOGIN
		return errNotSent
	}
	server := net.JoinHostPort(c.Host, fmt.Sprint(c.Port))
	d.server = "http://" + server
	if d.dry {
		return errNotSent
	}
	conn, err := dialMail(d.ctx, "tcp", server)
	if err != nil {
		return unreachable(err)
	}
	defer conn.Close()
	defer context.AfterFunc(d.ctx, func() { conn.Close() })()
	client, err := greet(limitedConn{conn, io.LimitReader(conn, maxResponseBytes)}, c)
	if err != nil {
		return classify(err, false)
	}
	return submit(client, c, d.note)
}

// dialMail is a variable for tests on fake time.
var dialMail = new(net.Dialer).DialContext

// limitedConn exists because net/smtp reads a reply of any length.
type limitedConn struct {
	net.Conn
	reader io.Reader
}

func (c limitedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// greet starts a session with the URL's encryption and credentials.
func greet(conn net.Conn, c *mailurl.Config) (*smtp.Client, error) {
	tlsConfig := &tls.Config{ServerName: c.Host, InsecureSkipVerify: c.SkipTLSVerify}
	impliedByPort := c.Encryption == mailurl.EncAuto && c.Port == mailurl.ImplicitTLSPort
	startTLS := c.UseStartTLS
	if impliedByPort || c.Encryption == mailurl.EncImplicitTLS {
		conn = tls.Client(conn, tlsConfig)
		startTLS = false
	}
	client, err := smtp.NewClient(conn, c.Host)
	if err != nil {
		return nil, err
	}
	name := c.ClientHost
	if name == "auto" {
		name, _ = os.Hostname()
	}
	if err := client.Hello(name); err != nil {
		return nil, err
	}
	offered, _ := client.Extension("STARTTLS")
	if expected := offered || c.RequireStartTLS; startTLS && expected {
		if err := client.StartTLS(tlsConfig); err != nil {
			return nil, fmt.Errorf("STARTTLS: %w", err)
		}
	}
	switch c.Auth {
	case mailurl.AuthTypes.Plain:
		err = client.Auth(smtp.PlainAuth("", c.Username, c.Password, c.Host))
	case mailurl.AuthTypes.CRAMMD5:
		err = client.Auth(smtp.CRAMMD5Auth(c.Username, c.Password))
	case mailurl.AuthTypes.OAuth2:
		err = client.Auth(mailurl.OAuth2Auth(c.Username, c.Password))
	}
	return client, err
}

const mailFormat = `From: %s
To: %s
Subject: %s
Date: %s
Message-ID: <%s@muster>
X-Priority: %s
Auto-Submitted: auto-generated
MIME-Version: 1.0
Content-Type: text/plain; charset=UTF-8
Content-Transfer-Encoding: 8bit

%s
`

// submit sends one mail to one address.
func submit(client *smtp.Client, c *mailurl.Config, n note) error {
	defer client.Quit() //nolint:errcheck // only the reply to the content decides
	if err := client.Mail(c.FromAddress); err != nil {
		return classify(err, false)
	}
	if err := client.Rcpt(n.to); err != nil {
		return classify(err, false)
	}
	content, err := client.Data()
	if err != nil {
		return classify(err, false)
	}
	from := c.FromAddress
	if c.FromName != "" {
		from = (&mail.Address{Name: c.FromName, Address: from}).String()
	}
	subject := mime.QEncoding.Encode("utf-8", cmp.Or(c.Subject, n.title))
	fmt.Fprintf(content, mailFormat, from, n.to, subject, time.Now().Format(time.RFC1123Z), rand.Text(), n.priority("1", "3", "5"), n.text)
	return classify(content.Close(), true)
}

// classify marks a 5xx reply as permanent (RFC 5321, 4.2.1).
func classify(err error, aboutContent bool) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok && reply.Code >= 500 {
		return &Error{quote: err.Error(), Permanent: true, Refused: aboutContent}
	}
	return err
}
