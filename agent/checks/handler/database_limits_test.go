package handler

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/musterhq/muster/internal/model/check"
)

// These tests use servers that follow a script, because no real server breaks the protocol.

const (
	tooLarge         = "errored: query: muster reads only the first 64 KiB…"
	tooLargeForLogin = "Content: login: invalid data: the response is too large for a login"
	markedPassword   = "marked-password"
)

var databaseSchemes = []string{"postgres", "mysql", "redis"}

// scripted returns a check of a server that sends all its responses at once, and then waits for the
// client to close.
func scripted(t *testing.T, scheme string, responses ...string) testCheck {
	return testCheck{target: scheme + "://monitor@" + serve(t, func(c net.Conn) {
		io.WriteString(c, strings.Join(responses, ""))
		drain(c)
	})}
}

// recorded is like scripted. The check has markedPassword, and the channel gets all bytes that the
// server has received.
func recorded(t *testing.T, scheme string, responses ...string) (testCheck, <-chan string) {
	received := make(chan string, 1)
	return withLogin(scheme+"://monitor@"+serve(t, func(c net.Conn) {
		io.WriteString(c, strings.Join(responses, ""))
		all, _ := io.ReadAll(c)
		received <- string(all)
	}), markedPassword), received
}

func postgresMessages(messages ...pgproto3.BackendMessage) string {
	var encoded []byte
	for _, message := range messages {
		encoded = must(message.Encode(encoded))
	}
	return string(encoded)
}

func mysqlPacket(sequence byte, payload string) string {
	return string(binary.LittleEndian.AppendUint32(nil, uint32(len(payload))|uint32(sequence)<<24)) + payload
}

const (
	mysqlOK = "\x00\x00\x00\x02\x00\x00\x00"
	// redisLogin has the responses to AUTH and PING.
	redisLogin = "+OK\r\n+PONG\r\n"
)

var (
	postgresLogin = postgresMessages(&pgproto3.AuthenticationOk{}, &pgproto3.ReadyForQuery{TxStatus: 'I'})
	// mysqlGreeting offers local files and TLS.
	mysqlGreeting = mysqlPacket(0, "\x0a8.0\x00"+"1234"+"12345678\x00"+"\x89\xaa"+"\x2d\x02\x00"+"\x08\x00"+"\x15"+strings.Repeat("\x00", 10)+
		"123456789012\x00mysql_native_password\x00")
	mysqlLogin = mysqlGreeting + mysqlPacket(2, mysqlOK)
	// mysqlGuard and postgresGuard have the responses between the login and a user's query.
	mysqlGuard    = strings.Repeat(mysqlPacket(1, mysqlOK), 3)
	postgresGuard = postgresMessages(&pgproto3.CommandComplete{}, &pgproto3.CommandComplete{})
)

// Without their tests, these sizes would make a driver allocate up to 16 MiB and wait for the data.
func TestAnnouncedSizesOfDatabasesAreLimited(t *testing.T) {
	t.Parallel()
	const invalidColumns = "Content: query: invalid data: the number of columns is invalid"
	moreResults := mysqlPacket(1, "\x00\x00\x00\x0a\x00\x00\x00")
	for _, tc := range []struct{ scheme, script, want string }{
		{"postgres", "R\x00\x10\x00\x00", tooLargeForLogin},
		{"postgres", postgresLogin + "D\x00\x10\x00\x00", tooLarge},
		{"mysql", "\x00\x20\x00\x00", tooLargeForLogin},
		{"mysql", mysqlLogin + "\x00\x00\x10\x01", tooLarge},
		{"mysql", mysqlLogin + mysqlPacket(1, "\xfc\x01\x10"), invalidColumns},
		{"mysql", mysqlLogin + mysqlPacket(1, "\xfd\x00\x00\x01"), invalidColumns},
		{"mysql", mysqlLogin + moreResults + mysqlPacket(2, "\xfc\x01\x10"), invalidColumns},
		{"redis", "$70000\r\n", tooLargeForLogin},
		{"redis", redisLogin + "$70000\r\n", tooLarge},
		{"redis", redisLogin + "*5000\r\n", tooLarge},
		{"redis", redisLogin + strings.Repeat("*1\r\n", 5000), tooLarge},
	} {
		scripted(t, tc.scheme, tc.script).wantAtTimeout(t, tc.want)
	}
}

func TestEndlessResponsesOfDatabasesAreLimited(t *testing.T) {
	t.Parallel()
	var mysqlResults string
	for sequence := range 256 {
		mysqlResults += mysqlPacket(byte(sequence+1), "\x00\x00\x00\x0a\x00\x00\x00")
	}
	for scheme, server := range map[string]func(net.Conn){
		"postgres": repeats(postgresLogin+postgresColumn("a"), postgresMessages(&pgproto3.NoticeResponse{})),
		"mysql":    repeats(mysqlLogin, mysqlResults),
		"redis":    says(redisLogin + "+" + strings.Repeat("x", 100<<10)),
	} {
		testCheck{target: scheme + "://monitor@" + serve(t, server)}.wantAtTimeout(t, tooLarge)
	}
}

// redigo removes the deadline of a connection before each read. pgconn would open a second
// connection to cancel the query.
func TestSilentDatabaseTimesOutWithOneConnection(t *testing.T) {
	t.Parallel()
	for scheme, login := range map[string]string{"postgres": postgresLogin, "mysql": mysqlLogin, "redis": redisLogin} {
		testCheck{target: scheme + "://monitor@" + serve(t, hangs(t, ""))}.wantAtTimeout(t, "Timeout: login: timed out after …")
		testCheck{target: scheme + "://monitor@" + serve(t, hangs(t, login))}.wantAtTimeout(t, "Timeout: query: timed out after …")
		var connections atomic.Int32
		testCheck{target: scheme + "://monitor@" + serve(t, func(c net.Conn) {
			connections.Add(1)
			io.WriteString(c, login)
		})}.want(t, "Refused: query: the connection was closed too early")
		if n := connections.Load(); n != 1 {
			t.Errorf("%s: got %d connections", scheme, n)
		}
	}
}

func TestIterationsOfSCRAMAreLimited(t *testing.T) {
	t.Parallel()
	c, _ := recorded(t, "postgres", postgresMessages(
		&pgproto3.AuthenticationSASL{AuthMechanisms: []string{"SCRAM-SHA-256"}},
		&pgproto3.AuthenticationSASLContinue{Data: []byte("r=a,s=c2FsdA==,i=100001")}))
	c.want(t, "errored: login: the server asks for more than 100,000 iterations of SCRAM")
}

func TestDatabaseGetsNoPasswordInClearTextWithoutTLS(t *testing.T) {
	t.Parallel()
	for scheme, script := range map[string]string{
		"postgres": postgresMessages(&pgproto3.AuthenticationCleartextPassword{}, &pgproto3.ErrorResponse{Code: "28P01"}),
		"mysql":    mysqlGreeting + mysqlPacket(2, "\xfemysql_clear_password\x00") + mysqlPacket(4, "\xff\x15\x04"),
	} {
		c, received := recorded(t, scheme, script)
		c.want(t, "errored: login: the server asks for the password in clear text…")
		if got := <-received; strings.Contains(got, markedPassword) {
			t.Errorf("%s: the server got %q", scheme, got)
		}
	}
}

// A server can name its login method in the greeting, or switch to it later.
func TestNoLoginMethodOfMySQLSendsClearTextWithoutTLS(t *testing.T) {
	t.Parallel()
	const fullLogin, refusal = "\x01\x04", "\xff\x15\x04"
	for _, method := range []string{"mysql_clear_password", "dialog", "sha256_password", "caching_sha2_password"} {
		greeting := mysqlPacket(0, strings.Replace(mysqlGreeting[4:], "mysql_native_password", method, 1))
		change := mysqlPacket(2, "\xfe"+method+"\x0012345678901234567890\x00")
		for _, script := range []string{
			greeting + mysqlPacket(2, fullLogin) + mysqlPacket(4, refusal),
			mysqlGreeting + change + mysqlPacket(4, fullLogin) + mysqlPacket(6, refusal),
		} {
			c, received := recorded(t, "mysql", script)
			c.run()
			if got := <-received; strings.Contains(got, markedPassword) {
				t.Errorf("%s: the server got %q", method, got)
			}
		}
	}
}

// The handshake with MySQL continues after an invalid certificate, so that the server does not
// block the node.
func TestMySQLWithInvalidCertificateGetsNoCredentials(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.ClientAuth = tls.RequestClientCert
	received := make(chan string, 1)
	c := withLogin("mysql://monitor@"+named("wrong.test", serve(t, func(c net.Conn) {
		io.WriteString(c, mysqlGreeting)
		io.CopyN(io.Discard, c, 36)
		overTLS(cfg, func(c net.Conn) {
			if len(c.(*tls.Conn).ConnectionState().PeerCertificates) > 0 {
				t.Error("the server got the client certificate")
			}
			io.WriteString(c, mysqlPacket(3, "\xfemysql_clear_password\x00")+mysqlPacket(5, "\xff\x15\x04"))
			all, _ := io.ReadAll(c)
			received <- string(all)
		})(c)
		close(received)
	}))+"/shop", markedPassword).requiringTLS()
	c.TLS = &check.TLS{SecretName: "tls"}
	c.secrets["tls/tls.crt"], c.secrets["tls/tls.key"] = []byte(siteCert.certPEM()), []byte(siteCert.keyPEM())
	if r := c.want(t, "Certificate: the name does not match"); r.TLS {
		t.Error("the result claims TLS")
	}
	got := <-received
	for _, secret := range []string{markedPassword, "monitor", "shop"} {
		if got == "" || strings.Contains(got, secret) {
			t.Errorf("the server got %q", got)
		}
	}
}

func TestMySQLGetsNoLocalFile(t *testing.T) {
	t.Parallel()
	path := writeFile(t.TempDir(), "file", "file-content")
	c, received := recorded(t, "mysql", mysqlLogin, mysqlPacket(1, "\xfb"+path), mysqlPacket(3, mysqlOK))
	c.want(t, "errored: query: the server asks for a file of the node (LOCAL INFILE), which muster refuses")
	got := <-received
	offersFiles := got[4]&0x80 != 0
	if offersFiles || strings.Contains(got, "file-content") {
		t.Errorf("the server got %q", got)
	}
}

func TestDatabaseIgnoresEnvironmentAndFiles(t *testing.T) {
	home := t.TempDir()
	writeFile(home, ".pgpass", "*:*:*:*:from-node\n")
	for _, name := range []string{"PGPASSWORD", "PGSERVICE", "PGOPTIONS", "PGDATABASE", "PGSSLMODE", "MYSQL_PWD", "REDISCLI_AUTH"} {
		t.Setenv(name, "from-node")
	}
	t.Setenv("HOME", home)
	t.Setenv("PGHOST", home)
	scripted(t, "postgres", postgresMessages(&pgproto3.AuthenticationMD5Password{})).want(t, "Login: set database.password, because …")
	for scheme, script := range map[string]string{
		"postgres": postgresLogin + postgresLogin, "mysql": mysqlLogin + mysqlPacket(1, mysqlOK), "redis": redisLogin + "$-1\r\n",
	} {
		c, received := recorded(t, scheme, script)
		c.want(t, queryPasses)
		if got := <-received; strings.Contains(got, "from-node") {
			t.Errorf("%s: the server got %q", scheme, got)
		}
	}
}

// A server can put the password into the text of an error, into its code, or into a value.
func TestDatabaseWithPasswordShowsNoTextOfServer(t *testing.T) {
	t.Parallel()
	const unknown = "Status: query: the server reports an error"
	row := postgresColumn("a") + postgresMessages(&pgproto3.DataRow{Values: [][]byte{[]byte(markedPassword)}})
	for _, tc := range []struct{ scheme, script, want string }{
		{"postgres", postgresLogin + postgresMessages(&pgproto3.ErrorResponse{Code: markedPassword, Message: markedPassword}), unknown},
		{"postgres", postgresLogin + row + postgresLogin, `Content: the first value is not "1"`},
		{"mysql", mysqlLogin + mysqlPacket(1, "\xff\x0f\x27#"+markedPassword), unknown + " (9999)"},
		{"mysql", mysqlGreeting + mysqlPacket(2, "\xfe"+markedPassword+"\x00") + mysqlPacket(4, "\xff\x15\x04"),
			"errored: login: muster lacks the login method that the server asks for"},
		{"redis", redisLogin + "-" + markedPassword + "\r\n", unknown},
		{"redis", "-WRONGPASS " + markedPassword + "\r\n", "Login: the user or the password is wrong (WRONGPASS)"},
	} {
		c, _ := recorded(t, tc.scheme, tc.script)
		c.querying("", "1").want(t, tc.want)
	}
}

func TestDatabasePasswordWithZeroByteIsErrored(t *testing.T) {
	withLogin("postgres://monitor@site.test", "a\x00b").want(t, "errored: database.password: $(PASSWORD) contains a zero byte")
}

func TestOtherServiceIsNoDatabase(t *testing.T) {
	t.Parallel()
	for _, scheme := range databaseSchemes {
		scripted(t, scheme, "HTTP/1.1 400 Bad Request\r\n\r\n").want(t, "Content: login: invalid data: …")
	}
}

// The driver of MySQL starts a goroutine for each connection.
func TestFailedQueriesOfMySQLLeaveNoGoroutine(t *testing.T) {
	for _, script := range []string{mysqlGreeting + "\x00\x20\x00\x02", mysqlLogin + mysqlPacket(1, "\xff\x28\x04#42000")} {
		scripted(t, "mysql", script).run()
	}
	waitFor(t, "the end of the driver's goroutines", func() bool {
		stacks := make([]byte, 1<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "go-sql-driver")
	})
}
