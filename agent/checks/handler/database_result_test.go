package handler

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/musterhq/muster/agent/checks/database/databasetest"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	resultHolds = "ok: the result satisfies all assertions"
	restMatters = "errored: query: muster reads only the first 64 KiB and 1,000 rows, and the rest could change the result…"
)

func (c testCheck) asserting(assertions ...check.JSONAssertion) testCheck {
	c.Database = new(*c.Database)
	c.Database.JSON = assertions
	return c
}

func valueIs(path, text string) check.JSONAssertion {
	return check.JSONAssertion{Path: path, Equals: &text}
}

// wantValues tests the JSON form of SQL expressions.
func wantValues(t *testing.T, c testCheck, forms map[string]string) {
	t.Helper()
	for expression, form := range forms {
		pattern := `^\Q{"rows":[{"v":` + form + `}]}\E$`
		c.querying("SELECT "+expression+" AS v").asserting(check.JSONAssertion{Path: ".", Matches: &pattern}).want(t, resultHolds)
	}
}

// wantDocuments tests what the results of all SQL servers have in common.
func wantDocuments(t *testing.T, c testCheck) {
	t.Helper()
	wantValues(t, c, map[string]string{
		"7": "7", "-1.50": "-1.50", "18446744073709551615": "18446744073709551615", "NULL": "null", "''": `""`, "'7'": `"7"`,
		"'ä'": `"ä"`, "DATE '2026-01-02'": `"2026-01-02"`,
	})
	countIs := func(count string) check.JSONAssertion {
		return check.JSONAssertion{Path: ".rows", OfLength: true, Equals: &count}
	}
	empty := c.querying("SELECT id FROM orders WHERE id = 0")
	empty.asserting(countIs("0")).want(t, resultHolds)
	empty.asserting(valueIs(".rows[*].id", "0")).want(t, "Content: the result has no rows, and so no .rows[*].id")
	twins := c.querying("SELECT 1 AS a, 2 AS a", "1")
	twins.want(t, `ok: the first value is "1"`)
	twins.asserting(valueIs(".rows[0].a", "1")).want(t, "errored: query: two columns have the same name…")
	c.querying("SELECT 1.0 AS a", "1").asserting(valueIs(".rows[0].a", "1")).want(t, `Content: the first value is not "1"`)
	c.querying("SELECT 1 AS a", "1").asserting(valueIs(".rows[0].a", "2")).want(t, `Content: .rows[0].a is not "2"`)

	numbers := func(count, width int) string {
		return fmt.Sprintf(`WITH RECURSIVE d(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 49)
			SELECT a.i * 50 + b.i AS n, repeat('x', %d) AS filler FROM d a, d b WHERE a.i * 50 + b.i < %d ORDER BY n`, width, count)
	}
	allPositive := check.JSONAssertion{Path: ".rows[*].n", AtLeast: new("0")}
	c.querying(numbers(1000, 0)).asserting(countIs("1000"), allPositive, valueIs(".rows[-1].n", "999")).want(t, resultHolds)
	for _, query := range []string{numbers(1001, 0), numbers(2000, 0) + " LIMIT 1500", numbers(900, 200) + " LIMIT 900"} {
		long := c.querying(query, "0")
		long.want(t, `ok: the first value is "0"`)
		long.asserting(valueIs(".rows[5].n", "5")).want(t, resultHolds)
		long.asserting(allPositive).want(t, restMatters)
		long.asserting(allPositive, countIs("1")).want(t, `Content: the length of .rows is not "1"`)
	}
	const wide = "SELECT repeat('x', 70000) AS v"
	c.querying(wide).want(t, queryPasses)
	c.querying(wide, "x").want(t, restMatters)
	c.querying(wide).asserting(countIs("0")).want(t, restMatters)
}

func TestReplicaFailsOnceItsSQLThreadStops(t *testing.T) {
	t.Parallel()
	primary := databasetest.MariaDB(t, nil, "--log-bin=changes", "--server-id=1")
	replica := databasetest.MariaDB(t, nil, "--server-id=2")
	primary.Admin("CREATE USER copier; GRANT REPLICATION SLAVE ON *.* TO copier; RESET MASTER")
	replica.Admin("GRANT SLAVE MONITOR ON *.* TO monitor")
	c := ofShop("mysql", replica)
	status := c.querying("SHOW REPLICA STATUS").asserting(
		valueIs(".rows[0].Slave_SQL_Running", "Yes"), check.JSONAssertion{Path: ".rows[0].Seconds_Behind_Master", LessThan: new("600")})
	variable := c.querying("SHOW STATUS LIKE 'Slave_running'").asserting(valueIs(".rows[0].Value", "ON"))
	filter := c.querying("SHOW GLOBAL STATUS").asserting(valueIs(`.rows[?(@.Variable_name=="Slave_running")].Value`, "ON"))
	status.want(t, "Content: the result has no rows, and so no .rows[0].Slave_SQL_Running")

	replica.Admin("CHANGE MASTER TO master_host = '127.0.0.1', master_user = 'copier', master_port = " + primary.Port + "; START REPLICA")
	for _, c := range []testCheck{status, variable, filter} {
		c.await(t, resultHolds)
	}

	replica.Admin("STOP REPLICA SQL_THREAD")
	status.want(t, `Content: .rows[0].Slave_SQL_Running is not "Yes"`)
	variable.want(t, `Content: .rows[0].Value is not "ON"`)
	filter.want(t, `Content: … is not "ON"`)
}

// postgresColumn describes a result with one column of text.
func postgresColumn(name string) string {
	return postgresMessages(&pgproto3.RowDescription{Fields: []pgproto3.FieldDescription{{Name: []byte(name)}}})
}

func TestRepeatedNamesOfColumnsAreLimited(t *testing.T) {
	t.Parallel()
	rows := strings.Repeat(postgresMessages(&pgproto3.DataRow{Values: [][]byte{{'1'}}}), 100)
	c, _ := recorded(t, "postgres", postgresLogin, postgresColumn(strings.Repeat("x", 20000)), rows, postgresLogin)
	c.asserting(valueIs(".rows[*].*", "1")).want(t, restMatters)
}

func TestRowMustFitItsColumns(t *testing.T) {
	t.Parallel()
	scripted(t, "postgres", postgresLogin, postgresColumn("a"), postgresMessages(&pgproto3.DataRow{})).
		want(t, "Content: query: invalid data: a row does not fit its columns")
}

func TestMissingPathOfAResultIsExplained(t *testing.T) {
	t.Parallel()
	head := postgresLogin + postgresColumn("pending")
	row := postgresMessages(&pgproto3.DataRow{Values: [][]byte{{'1'}}})
	for _, tc := range []struct{ rows, path, want string }{
		{"", ".rows[0].pending", "no rows, and so no .rows[0].pending"},
		{row, ".rows[0].waiting", "rows, but no .rows[0].waiting"},
		{row, ".rows[0].Pending", "rows, but no .rows[0].Pending (PostgreSQL turns unquoted names into lower case)"},
	} {
		c, _ := recorded(t, "postgres", head, tc.rows, postgresLogin)
		c.asserting(valueIs(tc.path, "1")).want(t, "Content: the result has "+tc.want)
	}
	open := scripted(t, "postgres", head, row, postgresLogin)
	open.Database = &check.Database{}
	open.asserting(valueIs(".rows[0].waiting", "1")).
		want(t, `Content: the result has rows, but no .rows[0].waiting: found only {"pending":"1"}`)
}
