package handler

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// These tests use servers that follow a script, which can report any error at any point.

func mysqlRefusal(number uint16) string {
	return mysqlPacket(1, string(binary.LittleEndian.AppendUint16([]byte{0xff}, number))+"#HY000refused")
}

// postgresRefusal returns an error, after which the session's transaction has the status.
func postgresRefusal(code string, status byte) string {
	return postgresMessages(&pgproto3.ErrorResponse{Code: code}, &pgproto3.ReadyForQuery{TxStatus: status})
}

func TestAnyErrorOfSQLServerFailsAndShowsItsCode(t *testing.T) {
	t.Parallel()
	wantFailures := func(scheme, login, guard, refusal string, code any) {
		t.Helper()
		want := fmt.Sprintf("Status: query: … (%v)", code)
		c, _ := recorded(t, scheme, login, refusal)
		c.wantOutage(t, want)
		c, _ = recorded(t, scheme, login, refusal, refusal)
		c.querying("SELECT 2").wantOutage(t, want)
		c, _ = recorded(t, scheme, login, guard, refusal)
		c.querying("SELECT 2").wantQueryError(t, want)
	}
	for _, number := range []uint16{1030, 1047, 1146, 1932, 9001} {
		wantFailures("mysql", mysqlLogin, mysqlGuard, mysqlRefusal(number), number)
	}
	for _, code := range []string{"08P01", "0A000", "22012", "42501", "58030", "XX000"} {
		wantFailures("postgres", postgresLogin, postgresGuard, postgresRefusal(code, 'I'), code)
	}
}

func TestTimeoutIsAQueryErrorOnlyAfterTheUsersQuery(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		scheme, script, query string
		isQueryError          bool
	}{
		{"postgres", postgresLogin + postgresGuard, "SELECT 2", true},
		{"mysql", mysqlLogin + mysqlGuard, "SELECT 2", true},
		{"redis", redisLogin, "DBSIZE", true},
		{"postgres", postgresLogin, "SELECT 2", false},
		{"redis", redisLogin, "", false},
	} {
		c := withLogin(scripted(t, tc.scheme, tc.script).target, markedPassword).querying(tc.query)
		c.Timeout = 100 * time.Millisecond
		// On a busy machine, an attempt can time out before its query.
		waitFor(t, fmt.Sprintf("QueryError %t for %s %q", tc.isQueryError, tc.scheme, tc.query), func() bool {
			r := c.run()
			return fits(r, "Timeout: query: …") && r.QueryError == tc.isQueryError
		})
	}
}

// Sphinx 2.2 refuses the guard with 1064, and serves SELECT 1.
func TestServerWithoutGuardNeverGetsTheQuery(t *testing.T) {
	t.Parallel()
	ok := mysqlPacket(1, mysqlOK)
	begun := postgresMessages(&pgproto3.CommandComplete{})
	ready := postgresMessages(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	for _, tc := range []struct{ scheme, script string }{
		{"mysql", mysqlLogin + mysqlRefusal(1064)},
		{"mysql", mysqlLogin + mysqlRefusal(1193) + ok},
		{"mysql", mysqlLogin + ok + mysqlRefusal(1105) + ok},
		{"mysql", mysqlLogin + ok + ok + mysqlRefusal(1105) + mysqlRefusal(1064)},
		{"postgres", postgresLogin + postgresRefusal("0A000", 'I') + ready},
		{"postgres", postgresLogin + begun + postgresRefusal("42704", 'E') + ready + ready},
	} {
		c, received := recorded(t, tc.scheme, tc.script)
		c.querying("SELECT marked()").want(t, noGuard)
		if got := <-received; strings.Contains(got, "marked()") {
			t.Errorf("the server got %q", got)
		}
	}
}

func TestDefaultQueryNeedsNoGuard(t *testing.T) {
	t.Parallel()
	for scheme, script := range map[string]string{"postgres": postgresLogin + postgresLogin, "mysql": mysqlLogin + mysqlPacket(1, mysqlOK)} {
		c, received := recorded(t, scheme, script)
		c.want(t, queryPasses)
		if got := <-received; strings.Contains(got, "SET ") {
			t.Errorf("the server got %q", got)
		}
	}
}

// Pgpool-II 4.3 has the same code for a wrong password and for a missing backend.
func TestOnlyRefusedCredentialsAtPgpoolHaveTheReasonLogin(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"md5 authentication failed":                       "Login: …",
		"failed to authenticate with backend using SCRAM": "Login: …",
		"pgpool is not accepting any new connections":     "Status: …",
	} {
		scripted(t, "postgres", postgresMessages(&pgproto3.ErrorResponse{Code: "XX000", Message: text})).want(t, want)
	}
}
