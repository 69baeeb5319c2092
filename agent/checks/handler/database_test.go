package handler

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/database/databasetest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// These tests use real servers: PostgreSQL 15, PgBouncer 1.18, MariaDB 10.11, MySQL 9.6 and Redis
// 7.0.

const (
	queryPasses    = "ok: the query succeeds"
	noDefaultQuery = "ok: the server responds, but the default query does not apply to it"
	noGuard        = "errored: query: the server lacks read-only transactions…"
)

// withLogin returns a check of a database whose password comes from a Secret.
func withLogin(target, password string) testCheck {
	return testCheck{target: target, secrets: map[string][]byte{"db/password": []byte(password)}, Probe: check.Probe{
		Env:      []check.EnvVar{{Name: "PASSWORD", Secret: &check.SecretKeyRef{Name: "db", Key: "password"}}},
		Database: &check.Database{Password: "$(PASSWORD)"},
	}}
}

// ofShop returns a check of the test account and the test database of an SQL server.
func ofShop(scheme string, s *databasetest.Server) testCheck {
	return withLogin(scheme+"://monitor@"+s.Address+"/shop", databasetest.Password)
}

// querying returns the check with a query, and optionally with the value that it must return.
func (c testCheck) querying(query string, equals ...string) testCheck {
	c.Database = new(*c.Database)
	c.Database.Query = query
	if len(equals) > 0 {
		c.Database.Equals = &equals[0]
	}
	return c
}

func (c testCheck) requiringTLS() testCheck {
	c.Database = new(*c.Database)
	c.Database.TLS = true
	return c
}

// replacing returns the check with a part of its target replaced.
func (c testCheck) replacing(old, with string) testCheck {
	c.target = strings.Replace(c.target, old, with, 1)
	return c
}

// await repeats the attempt until it has a summary. A server needs a moment to notice that a client
// has left.
func (c testCheck) await(t *testing.T, want string) {
	t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if fits(c.run(), want) {
			return
		}
	}
	c.want(t, want)
}

// wantQueryError is like want, for a failure that must not take a Service's last endpoint.
func (c testCheck) wantQueryError(t *testing.T, want string) {
	t.Helper()
	if r := c.want(t, want); !r.QueryError {
		t.Errorf("%s: QueryError is false", summary(r))
	}
}

// wantOutage is like want, for a failure that may take a Service's last endpoint.
func (c testCheck) wantOutage(t *testing.T, want string) {
	t.Helper()
	if r := c.want(t, want); r.QueryError {
		t.Errorf("%s: QueryError is true", summary(r))
	}
}

// occupy makes an attempt that runs until the returned function is called.
func (c testCheck) occupy(t *testing.T) (release func()) {
	ctx, cancel := context.WithCancel(t.Context())
	go c.compile()(ctx)
	return cancel
}

func certificateFiles() databasetest.Files {
	return databasetest.Files{"cert": siteCert.certPEM(), "key": siteCert.keyPEM(), "ca": testCA.certPEM()}
}

// wantNoLog fails the test if passing attempts of the checks leave a line in the server's log.
func wantNoLog(t *testing.T, s *databasetest.Server, checks ...testCheck) {
	t.Helper()
	before := s.Log()
	for _, c := range checks {
		c.want(t, "ok: …")
	}
	// An attempt ends after the server has closed the connection. The server may write its line a
	// moment later.
	time.Sleep(100 * time.Millisecond)
	if added := strings.TrimPrefix(s.Log(), before); added != "" {
		t.Errorf("the server has logged:\n%s", added)
	}
}

// wantVerifiedTLS tests a check of a server that has siteCert.
func wantVerifiedTLS(t *testing.T, c testCheck) {
	t.Helper()
	c = c.requiringTLS()
	r := c.want(t, queryPasses)
	if !r.TLS || !r.CertificateExpiry.Equal(siteCert.NotAfter) || r.Phases.TLS == 0 || r.Phases.Processing == 0 {
		t.Errorf("got %+v", r)
	}
	wrongName := c.replacing("127.0.0.1", "wrong.test")
	wrongName.want(t, "Certificate: the name does not match")
	wrongName.TLS = &check.TLS{InsecureSkipVerify: true}
	wrongName.want(t, queryPasses)
	wrongName.TLS = &check.TLS{CertificateOnly: true}
	wrongName.want(t, "Certificate: the name does not match")
	wrongName.TLS = &check.TLS{CertificateOnly: true, ServerName: "site.test"}
	wrongName.want(t, "ok: the certificate is accepted")
	wrongName.TLS = &check.TLS{ServerName: "site.test"}
	wrongName.want(t, queryPasses)
	c.CertificateWarningDays = new(int32(100))
	c.want(t, "warning CertificateExpires: …")
	c.TLS = &check.TLS{SecretName: "tls"}
	c.secrets["tls/ca.crt"] = []byte((*identity)(nil).issue("Other CA", day).certPEM())
	c.want(t, "Certificate: the issuer is unknown…")
	delete(c.secrets, "tls/ca.crt")
}

// wantSQL tests what all SQL servers have in common.
func wantSQL(t *testing.T, c testCheck) {
	t.Helper()
	c.querying("SELECT id, 8 FROM orders;", "7").want(t, `ok: the first value is "7"`)
	c.querying("SELECT id FROM orders", "8").want(t, `Content: the first value is not "8"`)
	c.querying("SELECT 'ä$(PASSWORD)'", "ä$(PASSWORD)").want(t, "ok: …")
	c.querying("SELECT 1.50", "1.50").want(t, "ok: …")
	c.querying("SELECT ''", "").want(t, "ok: …")
	c.querying("SELECT NULL", "").want(t, `Content: the result is empty or null, want ""`)
	c.querying("SELECT id FROM orders WHERE id = 0").want(t, queryPasses)
	c.querying("SELECT id FROM orders WHERE id = 0", "0").want(t, "Content: the result is empty or null…")
	c.querying("SELECT 1 FROM information_schema.columns a, information_schema.character_sets b, information_schema.schemata c", "1").
		want(t, "ok: …")
	wantDocuments(t, c)
	c.querying("SELECT * FROM missing").wantQueryError(t, "Status: query: a table does not exist (…)")
	for _, mistake := range []string{"SELECT id FROM orders a, orders b", "SELECT $1", "SELECT *"} {
		c.querying(mistake).wantQueryError(t, "Status: query: …")
	}
	c.querying("DELETE FROM orders").want(t, "Status: query: the query writes, but the transaction is read-only (…)")
	// MariaDB 10.11 and MySQL 9.6 run this statement after START TRANSACTION READ ONLY, because it
	// first commits the transaction.
	c.querying("DROP TABLE orders").want(t, "Status: query: the query writes, but the transaction is read-only (…)")
	c.querying("SELECT 1; COMMIT; DELETE FROM orders").want(t, "Status: query: the query is not one valid statement (…)")
	c.querying("SELECT count(*) FROM orders", "1").want(t, "ok: …")
}

// wantCancellation tests that the server ends a slow query of an attempt that has timed out. The
// statement count counts such queries.
func wantCancellation(t *testing.T, s *databasetest.Server, slow testCheck, count string) {
	t.Helper()
	slow.wantAtTimeout(t, "Timeout: query: timed out after …")
	waitFor(t, "the end of the query", func() bool { return s.Admin(count) == "0" })
}

func TestPostgresLoginsAndQueries(t *testing.T) {
	t.Parallel()
	files := certificateFiles()
	files["hba"] = `host all rejected all reject
		host all trusted all trust
		host all old all md5
		host all clear all password
		hostssl all certified all cert`
	s := databasetest.Postgres(t, files, "--ssl=on", "--ssl_cert_file=../cert", "--ssl_key_file=../key", "--ssl_ca_file=../ca")
	s.Admin(`CREATE USER trusted; CREATE USER certified; CREATE USER clear PASSWORD 'a'; CREATE USER odd PASSWORD E'ä\n''"';
		CREATE USER wide PASSWORD 'Ⅸ'; SET password_encryption = md5; CREATE USER old PASSWORD 'a'`)
	c := ofShop("postgres", s)
	as := func(user, password string) testCheck { return withLogin(c.target, password).replacing("monitor", user) }
	trusted := testCheck{target: as("trusted", "").target, Probe: check.Probe{Database: &check.Database{}}}
	client := testCA.issue("certified", 90*day, "client.test")
	certified := trusted.replacing("trusted", "certified").requiringTLS()
	wantNoLog(t, s, c, c.requiringTLS(), c.querying("SELECT generate_series(1, 1000000)", "1"), testCheck{target: trusted.target},
		as("old", "a"), as("odd", "ä\n'\""), as("wide", "Ⅸ"), as("clear", "a").requiringTLS(),
		certified.withTLS(check.TLS{}, "tls.crt", client.certPEM(), "tls.key", client.keyPEM()))
	wantSQL(t, c)
	wantVerifiedTLS(t, c)
	wantCancellation(t, s, c.querying("SELECT pg_sleep(100)"), "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
	c.querying("SELECT pg_is_in_recovery()", "false").want(t, "ok: …")
	c.querying("SELECT pg_is_in_recovery()", "f").want(t, "ok: …")
	wantValues(t, c, map[string]string{
		"1 > 2": "false", "'NaN'::float": `"NaN"`, "1e20::float": "1e+20", `'\xff00'::bytea`: `"\\xff00"`, `'{"a": [1]}'::jsonb`: `{"a":[1]}`,
	})
	c.querying("SELECT repeat('x', 70000 + id)::int FROM orders").want(t, tooLarge)
	c.querying("SELECT 'f'", "false").want(t, "Content: …")
	c.querying("WITH d AS (DELETE FROM orders RETURNING id) SELECT * FROM d").want(t, "Status: … (25006)")

	// PostgreSQL 15 and 18 differ from RFC 4013 for these passwords: see pg_saslprep in
	// src/common/saslprep.c.
	for _, password := range []string{"a\u200bb", "\u00ad", "\u0340a", "\U0001f130"} {
		s.Admin("ALTER USER wide PASSWORD '" + password + "'")
		as("wide", password).want(t, queryPasses)
	}
	as("monitor", "wrong").want(t, "Login: the user or the password is wrong (28P01)")
	as("rejected", "a").want(t, "Login: pg_hba.conf rejects … (28000)")
	as("clear", "a").want(t, "errored: login: the server asks for the password in clear text…")
	c.replacing("shop", "missing").wantQueryError(t, "Status: login: the database does not exist (3D000)")
	testCheck{target: c.target}.want(t, "Login: set database.password, because the server asks for a password")
	certified.want(t, "Login: … (28000): connection requires a valid client certificate")
	// Only a check without a password or a Secret shows the server's text.
	trusted.querying("SELECT 'seen'", "other").want(t, `Content: the first value is not "other": it is "seen"`)
	trusted.querying("SELECT 'seen' AS a").asserting(valueIs(".rows[0].a", "b")).want(t, `Content: .rows[0].a is not "b": it is seen`)
	trusted.querying("SELECT 'seen'::int").want(t, `Status: query: the server reports an error (22P02): invalid input … "seen"`)
	c.querying("SELECT 'seen'::int").want(t, "Status: query: the server reports an error (22P02)")
}

func TestPostgresThatCannotServeIsDown(t *testing.T) {
	t.Parallel()
	s := databasetest.Postgres(t, nil, "--max_connections=4", "--superuser_reserved_connections=3")
	c := ofShop("postgres", s)
	c.requiringTLS().want(t, "TLS: login: the server does not offer TLS")
	s.Admin("ALTER DATABASE shop SET default_transaction_read_only = on")
	c.await(t, queryPasses)

	must(0, os.Chmod(s.Dir+"/data/base", 0))
	c.await(t, "Status: login: …the server can't read its files (42501)")
	c.querying("SELECT 2").wantOutage(t, "Status: login: …")
	must(0, os.Chmod(s.Dir+"/data/base", 0o700))

	// The client's start can lose the only connection to a backend that is about to end, so it is
	// repeated.
	waitFor(t, "a client", func() bool {
		t.Cleanup(c.querying("SELECT pg_sleep(100)").occupy(t))
		time.Sleep(200 * time.Millisecond)
		return s.Admin("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
	})
	c.want(t, "Status: login: the server has too many connections (53300)")

	s.Signal(syscall.SIGTERM) // the server waits for the client
	s.AwaitLog("smart shutdown")
	const refuses = "Status: login: the server is starting, is shutting down, or is a standby that refuses connections (57P03)"
	c.want(t, refuses)

	s.Stop()
	s.WriteFile("data/standby.signal", "")
	s.Start("--hot_standby=off")
	s.AwaitLog("entering standby mode")
	c.want(t, refuses)

	s.Stop()
	s.Start()
	s.AwaitLog("ready to accept read-only connections")
	wantNoLog(t, s, c.querying("SELECT pg_is_in_recovery()", "true"))
}

// PgBouncer 1.18 gives each of its errors the code 08P01. It accepts a login although its backend
// has stopped.
func TestPgBouncerIsDownOnlyIfItCannotServe(t *testing.T) {
	t.Parallel()
	backend := databasetest.Postgres(t, nil)
	var c testCheck
	for _, mode := range []string{"session", "statement", "transaction"} {
		s := databasetest.PgBouncer(t, backend, "pool_mode = "+mode, "log_connections = 0", "log_disconnections = 0", "log_stats = 0")
		c = ofShop("postgres", s)
		wantNoLog(t, s, c, c.querying("SELECT generate_series(7, 100)", "7"))
		wantNoLog(t, backend, c, c)
		c.querying("DELETE FROM orders").wantQueryError(t, "Status: query: …")
	}
	const refuses = "Login: the user or the password is wrong (08P01)"
	withLogin(c.target, "wrong").want(t, refuses)
	c.replacing("shop", "missing").wantQueryError(t, "Status: login: the database does not exist (08P01)")
	c.replacing("monitor", "stranger").want(t, refuses)
	admin := databasetest.PgBouncer(t, backend, "stats_users = monitor")
	console := ofShop("postgres", admin).replacing("shop", "pgbouncer")
	console.want(t, noDefaultQuery)
	console.querying("SHOW POOLS").want(t, noGuard)

	full := databasetest.PgBouncer(t, backend, "max_client_conn = 1", "tcp_defer_accept = 0")
	defer must(net.Dial("tcp", full.Address)).Close()
	ofShop("postgres", full).want(t, "Status: login: the pooler has no backend or no free connection… (08P01)")

	c.want(t, queryPasses)
	backend.Stop()
	c.Timeout = time.Second
	for range 3 {
		if r := c.run(); !fits(r, "Timeout: …") {
			wantResult(t, r, "Status: … (…)")
		}
	}
}

// If its backend refuses a login, PgBouncer 1.18 passes on the backend's text, but not its code.
func TestRefusalOfBackendBehindPgBouncerIsExplained(t *testing.T) {
	t.Parallel()
	backend := databasetest.Postgres(t, nil)
	const anyClient = "host all all all scram-sha-256"
	const rejects = "Login: the server rejects the user or the address (08P01)"
	// The backend tests these causes from the last to the first, so each one hides those before it.
	for _, cause := range []struct{ statement, hba, want string }{
		{"REVOKE CONNECT ON DATABASE shop FROM public", anyClient, "Status: login: the user lacks a permission (08P01)"},
		{"ALTER USER monitor NOLOGIN", anyClient, rejects},
		{"DROP OWNED BY monitor; DROP USER monitor", "host all all all trust", rejects},
		{"", "host all all all reject", rejects},
		{"", "", rejects},
	} {
		backend.Admin(cause.statement)
		backend.Stop()
		backend.WriteFile("data/pg_hba.conf", "local all all trust\n"+cause.hba)
		backend.Start()
		backend.AwaitLog("ready to accept connections")
		ofShop("postgres", databasetest.PgBouncer(t, backend)).want(t, cause.want)
	}
}

// wantMySQL tests what MariaDB and MySQL have in common. The server must have siteCert.
func wantMySQL(t *testing.T, s *databasetest.Server) {
	t.Helper()
	c := ofShop("mysql", s)
	wantNoLog(t, s, c, c.requiringTLS(), c.replacing("/shop", ""), c.querying("SHOW VARIABLES"), c.querying("SELECT 1 UNION SELECT 2 LIMIT 2"))
	if got := s.Admin("SHOW GLOBAL STATUS WHERE Variable_name IN ('Aborted_clients', 'Aborted_connects') AND Value > 0"); got != "" {
		t.Errorf("got %s", got)
	}
	wantSQL(t, c)
	wantVerifiedTLS(t, c)
	wantCancellation(t, s, c.querying("SELECT benchmark(1e11, sleep(0.01)) FROM orders"),
		"SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'SELECT benchmark%'")
	wantValues(t, c, map[string]string{"1 > 2": "0", "1e7": "10000000", "x'ff00'": `"\\xff00"`})
	s.Admin("CREATE TABLE shop.flags (a bit(9)); INSERT INTO shop.flags VALUES (257)")
	c.querying("SELECT a FROM flags").asserting(valueIs(".rows[0].a", "257")).want(t, resultHolds)
	c.querying("SELECT 1e7", "10000000").want(t, "ok: …")
	s.Admin("CREATE DEFINER = gone VIEW shop.orphan AS SELECT id FROM shop.orders")
	for _, mistake := range []string{
		"SELECT @@session.max_connections", "SELECT 'a' COLLATE utf8mb4_bin = 'a' COLLATE utf8mb4_general_ci", "SELECT * FROM orphan",
	} {
		c.querying(mistake).wantQueryError(t, "Status: query: …")
	}
	c.querying("SELECT 1 INTO @a").want(t, queryPasses)
	withLogin(c.target, "wrong").want(t, "Login: the user or the password is wrong (1045)")
	testCheck{target: c.target}.want(t, "Login: the user or the password is wrong (1045): Access denied …")
	c.replacing("shop", "missing").wantQueryError(t, "Status: login: the database does not exist, or the user may not use it (1044)")

	s.Admin("SET GLOBAL max_connections = 10")
	for range 9 {
		defer must(net.Dial("tcp", s.Address)).Close()
	}
	c.await(t, queryPasses)
	for range 3 {
		defer must(net.Dial("tcp", s.Address)).Close()
		c.await(t, "Status: login: the server has too many connections (1040)")
	}
}

var mysqlTLS = []string{"--ssl-cert=../cert", "--ssl-key=../key"}

func TestMariaDBLoginsAndQueries(t *testing.T) {
	t.Parallel()
	wantMySQL(t, databasetest.MariaDB(t, certificateFiles(), mysqlTLS...))
}

// After a restart or FLUSH PRIVILEGES, caching_sha2_password needs the password itself: over TLS,
// or encrypted with the server's RSA key.
func TestMySQLLoginsAndQueries(t *testing.T) {
	t.Parallel()
	s := databasetest.MySQL(t, certificateFiles(), mysqlTLS...)
	c := ofShop("mysql", s)
	for _, c := range []testCheck{c, c.requiringTLS()} {
		s.Admin("FLUSH PRIVILEGES")
		c.want(t, queryPasses)
	}
	wantMySQL(t, s)

	// The certificate that MySQL generates for itself names no host.
	s.Stop()
	s.Start("--require-secure-transport", "--ssl-cert=server-cert.pem", "--ssl-key=server-key.pem")
	s.AwaitLog("ready for connections")
	c = c.requiringTLS()
	c.want(t, "Certificate: …")
	c.TLS = &check.TLS{InsecureSkipVerify: true}
	c.want(t, queryPasses)
}

// MariaDB 10.11 counts a TLS handshake that the client aborts toward max_connect_errors, and also a
// login method that the client leaves.
// So an expired certificate would lock out all clients on the node.
func TestFailingLoginsDoNotLockOutTheNode(t *testing.T) {
	testenv.Slow(t, "starts a database server")
	if !inNamespace(t) {
		return
	}
	must(0, exec.Command("ip", "route", "add", "local", "default", "dev", "lo").Run())
	go (&dns.Server{PacketConn: must(net.ListenPacket("udp4", ":53")), Handler: dns.HandlerFunc(answerFromNames)}).ActivateAndServe()
	s := databasetest.MariaDB(t, certificateFiles(), "--bind-address=0.0.0.0", "--max-connect-errors=2", "--secure-auth=0")
	s.Admin("CREATE USER old IDENTIFIED VIA mysql_old_password USING '60671c896665c3fa'")
	c := ofShop("mysql", s).replacing("127.0.0.1", lockoutHost).from(newNode(Config{Allow: []string{lockoutHost}}))
	wantNoLockout := func(failing testCheck, want string) {
		t.Helper()
		for range 4 {
			failing.from(c.node).want(t, want)
		}
		c.want(t, queryPasses)
	}
	wantNoLockout(withLogin(c.target, "wrong"), "Login: … (1045)")
	wantNoLockout(c.replacing("shop", "missing"), "Status: … (1044)")
	wantNoLockout(c.replacing("monitor", "old"), "errored: login: muster lacks the login method…")
	wantNoLockout(c.requiringTLS(), "TLS: login: the server does not offer TLS")

	s.Stop()
	s.Start(append(mysqlTLS, "--ssl-ca=../ca")...)
	s.AwaitLog("ready for connections")
	wantNoLockout(c.requiringTLS(), "Certificate: the name does not match")
	wantNoLockout(c.requiringTLS().replacing("/shop", ""), "Certificate: the name does not match")
	anonymous := testCheck{target: c.target, Probe: check.Probe{Database: &check.Database{TLS: true}}}
	wantNoLockout(anonymous.withTLS(check.TLS{CertificateOnly: true}), "Certificate: the name does not match…")
	wantNoLockout(anonymous.withTLS(check.TLS{CertificateOnly: true, ServerName: "site.test"}), "ok: the certificate is accepted")
	expired := testCA.issue("client", -day, "client.test")
	withExpired := anonymous.withTLS(check.TLS{ServerName: "site.test"}, "tls.crt", expired.certPEM(), "tls.key", expired.keyPEM())
	wantNoLockout(withExpired, "errored: a certificate in tls.crt of the Secret tls expired on …")
	if log := s.Log(); strings.Contains(log, "'monitor'") || !strings.Contains(log, "muster-tls-failed") {
		t.Errorf("a server without a valid certificate must see only the placeholder:\n%s", log)
	}

	// This shows that the server of this test does block an address. Each connection has its own
	// thread in the server, and a login that overtakes those threads resets the count. So wait
	// until the server has closed each connection.
	for range 4 {
		aborted := must(net.Dial("tcp", net.JoinHostPort(lockoutHost, s.Port))).(*net.TCPConn)
		must(0, aborted.SetDeadline(time.Now().Add(time.Minute)))
		must(0, aborted.CloseWrite())
		must(io.ReadAll(aborted))
		aborted.Close()
	}
	c.want(t, "Login: the server has blocked the node's address… (1129)")
}

func TestRedisLoginsAndCommands(t *testing.T) {
	t.Parallel()
	s := databasetest.Redis(t, certificateFiles())
	s.Admin("SET", "a key", "7")
	s.Admin("-n", "3", "RPUSH", "jobs", "a", "b")
	s.Admin("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read")
	s.Admin("ACL", "SETUSER", "pinger", "on", "nopass", "+ping")
	c := withLogin("redis://"+s.Address, databasetest.Password)
	user := c.replacing("//", "//monitor@")
	wantNoLog(t, s, c, user, user.replacing(s.Address, s.Address+"/0"), user.querying(`get "a key"`, "7"), c.querying("ROLE", "master"),
		c.replacing(s.Address, s.Address+"/3").querying("LLEN jobs", "2"), c.querying("INFO everything"), c.querying("PING", "PONG"))
	c.querying("GET missing", "").want(t, "Content: the result is empty or null…")
	c.querying("DEL 'a key'").want(t, "errored: query: database.query must begin with one of …")
	c.querying("LLEN 'a key'").wantQueryError(t, "Status: query: the key has another type (WRONGTYPE)")
	c.replacing(s.Address, s.Address+"/99").wantQueryError(t, "Status: login: the database does not exist (ERR)")
	withLogin(c.target, "wrong").want(t, "Login: the user or the password is wrong (WRONGPASS)")
	testCheck{target: c.target}.want(t, "Login: set database.password, because the server asks for a password (NOAUTH): …")
	testCheck{target: "redis://reader@" + s.Address}.want(t, queryPasses)
	// This shows that the default command reads a key.
	testCheck{target: "redis://pinger@" + s.Address}.wantQueryError(t, "Status: query: the user lacks a permission (NOPERM): …'get'…")

	s.Admin("CONFIG", "SET", "tls-cert-file", "cert", "tls-key-file", "key", "tls-auth-clients", "no")
	s.Admin("CONFIG", "SET", "port", "0")
	s.Admin("CONFIG", "SET", "tls-port", s.Port)
	wantNoLog(t, s, c.requiringTLS())
	wantVerifiedTLS(t, c)
}

func TestRedisThatCannotServeIsDown(t *testing.T) {
	t.Parallel()
	s := databasetest.Redis(t, nil, "--enable-debug-command", "yes")
	c := withLogin("redis://"+s.Address, databasetest.Password)
	s.Admin("DEBUG", "POPULATE", "3000", "key", "100")
	s.Admin("SAVE")

	s.Admin("CONFIG", "SET", "maxmemory", "1")
	c.want(t, queryPasses) // only a write shows this state
	s.Admin("CONFIG", "SET", "maxmemory", "0")

	s.Admin("REPLICAOF", "127.0.0.1", "1")
	c.want(t, queryPasses)
	s.Admin("CONFIG", "SET", "replica-serve-stale-data", "no")
	c.want(t, "Status: …: the replica has lost its primary (MASTERDOWN)")
	c.querying("ROLE", "slave").want(t, "ok: …")
	s.Admin("REPLICAOF", "NO", "ONE")

	// Redis 7.0 still serves GET after a failed save.
	must(0, os.Chmod(s.Dir, 0o500))
	s.Admin("CONFIG", "SET", "save", "3600 1")
	s.Admin("BGSAVE")
	c.await(t, "Status: login: the server can't save its data (MISCONF)")
	must(0, os.Chmod(s.Dir, 0o700))

	s.Admin("CONFIG", "SET", "maxclients", "1")
	defer must(net.Dial("tcp", s.Address)).Close()
	c.await(t, "Status: login: the server has too many connections (ERR)")

	s.Stop()
	s.Start("--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")
	s.AwaitLog("Loading RDB")
	c.querying("GET a").wantOutage(t, "Status: login: the server is loading its data (LOADING)")
}

func TestRedisClusterIsDownOnlyWithoutSlots(t *testing.T) {
	t.Parallel()
	var nodes [2]*databasetest.Server
	var busPorts [2]string
	for i := range nodes {
		free := listen(t, "127.0.0.1")
		busPorts[i] = fmt.Sprint(free.Addr().(*net.TCPAddr).Port)
		free.Close()
		nodes[i] = databasetest.Redis(t, nil, "--cluster-enabled", "yes", "--cluster-port", busPorts[i])
	}
	c := withLogin("redis://"+nodes[0].Address, databasetest.Password)
	c.want(t, "Status: query: the cluster is down (CLUSTERDOWN)")
	nodes[1].Admin("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
	nodes[0].Admin("CLUSTER", "MEET", "127.0.0.1", nodes[1].Port, busPorts[1])
	c.await(t, noDefaultQuery)
	c.replacing(nodes[0].Address, nodes[0].Address+"/1").wantQueryError(t, "Status: login: the database does not exist (ERR)")
	c.querying("GET a").want(t, "errored: query: another node of the cluster has the key (MOVED)")
}

func TestRedisThatLacksACommandIsNotDown(t *testing.T) {
	t.Parallel()
	without := func(command string) testCheck {
		return withLogin("redis://"+databasetest.Redis(t, nil, "--rename-command", command, "").Address, databasetest.Password)
	}
	without("PING").want(t, queryPasses)
	without("AUTH").want(t, "Login: the server takes no password, or no user (ERR)")
	noSelect := without("SELECT")
	noSelect.target += "/0"
	noSelect.want(t, queryPasses)
	noSelect.replacing("/0", "/1").wantQueryError(t, "Status: login: the database does not exist (ERR)")
	for _, c := range []testCheck{without("GET"), withLogin("redis://"+databasetest.Sentinel(t).Address, databasetest.Password)} {
		c.want(t, noDefaultQuery)
		c.querying("PING", "PONG").want(t, "ok: …")
		c.querying("", "1").want(t, "errored: query: … the default query does not apply to it")
		c.querying("GET auth").wantQueryError(t, "Status: query: the server lacks the command (ERR)")
		testCheck{target: c.target}.want(t, "Login: … (NOAUTH): …")
	}
}

// twemproxy 0.5.0 responds to AUTH and PING itself, and gives its errors the general code ERR. It
// closes the connection after a command that it lacks.
func TestTwemproxyWithoutBackendIsDown(t *testing.T) {
	t.Parallel()
	backend := databasetest.Redis(t, nil)
	c := withLogin("redis://"+databasetest.Twemproxy(t, backend).Address, databasetest.Password)
	c.want(t, queryPasses)
	withLogin(c.target, "wrong").want(t, "Login: the user or the password is wrong (ERR)")
	c.querying("DBSIZE").wantQueryError(t, "Refused: query: …")
	withLogin(c.target+"/1", databasetest.Password).wantQueryError(t, "Status: login: the server closes the connection after SELECT")
	backend.Stop()
	c.await(t, "Status: query: the proxy can't reach its backend (ERR)")
	c.wantOutage(t, "Status: …")
	backend.Start("--requirepass", "other")
	c.await(t, "Status: query: the backend refuses the proxy's login (NOAUTH)")
}
