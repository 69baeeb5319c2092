package receiver

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	netmail "net/mail"
	"net/textproto"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"

	mailurl "github.com/nicholas-fedor/shoutrrr/pkg/services/email/smtp"
	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"
)

var mailService = service{
	library:        new(mailurl.Service),
	example:        "USER:PASSWORD@mail.example.test:587/?from=muster@example.test&to=ops@example.test",
	textLimit:      32 << 10,
	comparesConfig: true,
	destinations:   func(config any) *[]string { return &config.(*mailurl.Config).ToAddresses },
	sendItself:     (*delivery).sendMail,
}

// mailAddress matches a valid mail address, or a local name such as "root".
var mailAddress = regexp.MustCompile(`^[^\s<>@;,]+(@[^\s<>@;,]+)?$`)

// cleanAddresses restores the plus signs of the mail addresses, which the decoding of the URL has
// turned into spaces. It reports whether the mail addresses and the server's address are valid.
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
	// Check the port in the URL itself, because shoutrrr silently replaces an invalid one with 25.
	return parseHTTP("http://"+server.Host) != nil
}

// sendMail sends the message as a mail. It uses the library shoutrrr only to parse the URL.
// shoutrrr's own sender is not used, because it takes no context, writes no Message-ID and hides
// the server's reply.
//
// The library go-mail writes the mail and speaks SMTP. sendMail uses go-mail's package smtp, and
// not its mail.Client. That client can't send to a local name such as "root", refuses a server
// without 8BITMIME, and keeps only the text of some replies.
func (d *delivery) sendMail() error {
	c := d.config.(*mailurl.Config)
	if !cleanAddresses(c, &d.url) || c.Auth == mailurl.AuthLogin { // docs/reference/alerts.md says that LOGIN is not supported
		return errNotSent
	}
	server := net.JoinHostPort(c.Host, fmt.Sprint(c.Port))
	d.server = "http://" + server
	applyEncryption(c, &d.url)
	if d.dry {
		clearUnused(c)
		return errNotSent
	}
	conn, err := d.dial(d.ctx, "tcp", server)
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

var startTLSParameter = regexp.MustCompile(`(?i)(^|&)(use)?starttls=`)

// applyEncryption lets the parameter "encryption" decide about STARTTLS. If the value None
// contradicts another part of the URL, the mail stays encrypted.
func applyEncryption(c *mailurl.Config, u *url.URL) {
	if c.Encryption == mailurl.EncExplicitTLS {
		c.RequireStartTLS = true
	}
	// Without TLS, go-mail sends a plain password only to these hosts.
	isLocal := slices.Contains([]string{"localhost", "127.0.0.1", "::1"}, c.Host)
	loginNeedsTLS := c.Auth != mailurl.AuthTypes.None && !isLocal
	configuresTLS := c.RequireStartTLS || c.SkipTLSVerify || startTLSParameter.MatchString(u.RawQuery)
	if c.Encryption == mailurl.EncNone && !loginNeedsTLS && !configuresTLS {
		c.UseStartTLS = false
	}
}

// clearUnused clears the settings that sendMail does not apply; see service.comparesConfig.
func clearUnused(c *mailurl.Config) {
	c.UseHTML = false
	c.Timeout = 0
	if c.Auth == mailurl.AuthTypes.None {
		c.Username, c.Password = "", ""
	}
	if c.UseStartTLS && c.Encryption == mailurl.EncNone {
		c.Encryption = mailurl.EncAuto
	}
	if !c.UseStartTLS && !hasImplicitTLS(c) {
		c.RequireStartTLS = false
		if c.Encryption == mailurl.EncExplicitTLS {
			c.Encryption = mailurl.EncNone
		}
	}
}

func hasImplicitTLS(c *mailurl.Config) bool {
	impliedByPort := c.Encryption == mailurl.EncAuto && c.Port == mailurl.ImplicitTLSPort
	return impliedByPort || c.Encryption == mailurl.EncImplicitTLS
}

// limitedConn limits the bytes that are read from a mail server. go-mail itself reads a reply of
// any length.
type limitedConn struct {
	net.Conn
	reader io.Reader
}

func (c limitedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// greet starts a session with the URL's encryption and credentials.
func greet(conn net.Conn, c *mailurl.Config) (*smtp.Client, error) {
	tlsConfig := &tls.Config{ServerName: c.Host, InsecureSkipVerify: c.SkipTLSVerify}
	startTLS := c.UseStartTLS
	if hasImplicitTLS(c) {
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
		return nil, lastCause(err)
	}
	offered, _ := client.Extension("STARTTLS")
	if expected := offered || c.RequireStartTLS; startTLS && expected {
		if err := client.StartTLS(tlsConfig); err != nil {
			return nil, fmt.Errorf("STARTTLS: %w", err)
		}
	}
	switch c.Auth {
	case mailurl.AuthTypes.Plain:
		err = client.Auth(smtp.PlainAuth("", c.Username, c.Password, c.Host, false))
	case mailurl.AuthTypes.CRAMMD5:
		err = client.Auth(smtp.CRAMMD5Auth(c.Username, c.Password))
	case mailurl.AuthTypes.OAuth2:
		err = client.Auth(smtp.XOAuth2Auth(c.Username, c.Password))
	}
	return client, err
}

// lastCause returns the last error that err wraps, if it wraps several. When EHLO fails, go-mail
// tries HELO, and wraps both errors. Only the second one says whether the failure is permanent,
// because an old server always answers 5xx to EHLO.
func lastCause(err error) error {
	if wrapper, ok := err.(interface{ Unwrap() []error }); ok {
		causes := wrapper.Unwrap()
		return causes[len(causes)-1]
	}
	return err
}

// submit sends one mail to one address.
func submit(client *smtp.Client, c *mailurl.Config, n note) error {
	defer client.Quit() //nolint:errcheck // only the reply to the content decides
	// Unlike net/smtp, go-mail does not put the angle brackets around the addresses.
	if err := client.Mail("<" + c.FromAddress + ">"); err != nil {
		return classify(err, false)
	}
	if err := client.Rcpt("<" + n.to + ">"); err != nil {
		return classify(err, false)
	}
	content, err := client.Data()
	if err != nil {
		return classify(err, false)
	}
	// A server may refuse a large mail before its end, and close the connection. The write then
	// fails, but only the reply has the cause.
	// So ignore that error. Close reads the reply, or reports the broken connection.
	_, _ = composeMail(c, n).WriteTo(content)
	return classify(content.Close(), true)
}

// composeMail returns the mail for a message.
func composeMail(c *mailurl.Config, n note) *mail.Msg {
	from := c.FromAddress
	if c.FromName != "" {
		from = (&netmail.Address{Name: c.FromName, Address: from}).String()
	}
	m := mail.NewMsg(mail.WithEncoding(mail.NoEncoding), mail.WithNoDefaultUserAgent())
	// Msg.From and Msg.To would refuse a local name, such as "root".
	m.SetGenHeaderPreformatted("From", from)
	m.SetGenHeaderPreformatted("To", n.to)
	m.Subject(cmp.Or(c.Subject, n.title))
	m.SetMessageIDWithValue(rand.Text() + "@muster")
	m.SetGenHeader(mail.HeaderXPriority, n.priority("1", "3", "5"))
	m.SetGenHeader("Auto-Submitted", "auto-generated")
	m.SetBodyString(mail.TypeTextPlain, n.text)
	return m
}

// classify marks a 5xx reply as permanent (RFC 5321, 4.2.1). aboutContent is true if the
// server sent the reply after it received the mail's content.
func classify(err error, aboutContent bool) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok && reply.Code >= 500 {
		return &Error{quote: err.Error(), Permanent: true, Refused: aboutContent}
	}
	return err
}
