package database

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/go-sql-driver/mysql"
)

// placeholderUser is the user of the login that follows a failure of TLS. The server's log shows
// this name.
const placeholderUser = "muster-tls-failed"

// unsupportedMethod is the error with which a server says that the client lacks a login method.
const unsupportedMethod = 1251

// mysqlConn is the part of the driver's connection that a session uses.
type mysqlConn interface {
	driver.Conn
	driver.ExecerContext
	driver.QueryerContext
}

type mysqlSession struct {
	wire    mysqlWire
	driver  mysqlConn
	request Request
}

// logIn never leaves a login unfinished if the server still responds. MySQL and MariaDB count each
// unfinished login, and block the client's address after max_connect_errors of them in a row. They
// don't count a refused login.
func (m *mysqlSession) logIn() (err error) {
	m.driver, err = m.connect(m.request, nil)
	switch {
	case m.wire.tlsErr != nil:
		m.logInAsPlaceholder()
		return m.wire.stream.override(m.wire.tlsErr)
	case errors.Is(err, mysql.ErrCleartextPassword):
		m.wire.sendEmptyPasswords()
		return m.wire.stream.override(errClearText)
	case errors.Is(err, mysql.ErrUnknownPlugin), errors.Is(err, mysql.ErrOldPassword):
		m.wire.sendEmptyPasswords()
		return m.wire.stream.override(errMethod)
	case errors.Is(err, &mysql.MySQLError{Number: unsupportedMethod}):
		return m.wire.stream.override(errMethod)
	}
	return convertMySQLError(err)
}

// logInAsPlaceholder finishes the login on a connection that must not get the check's credentials.
func (m *mysqlSession) logInAsPlaceholder() {
	placeholder := Request{User: placeholderUser, TLS: true}
	// The request for TLS may have told the server that the login names a database.
	if m.request.Database != "" {
		placeholder.Database = "information_schema"
	}
	if conn, err := m.connect(placeholder, m.wire.greeting); err == nil {
		m.wire.stream.loggedIn = true
		conn.Close()
	}
}

// connect lets the driver log in. If the server's greeting has already been read, the caller passes
// it.
func (m *mysqlSession) connect(request Request, greeting []byte) (mysqlConn, error) {
	cfg := mysql.NewConfig()
	cfg.User, cfg.Passwd, cfg.DBName = request.User, request.Password, request.Database
	cfg.Logger = &mysql.NopLogger{}
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		return &driverConn{Writer: &m.wire, next: m.wire.nextPacket, unread: greeting}, nil
	}
	if request.TLS {
		// The driver does not know about the TLS below it. Over TLS, caching_sha2_password needs
		// the password itself, which the driver sends only if it takes the transport for a safe
		// one. The name of the network has no other effect, because DialFunc ignores it.
		cfg.Net = "unix"
		cfg.AllowCleartextPasswords = true
	}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	// The connection's deadline limits all calls of the driver, so they need no context.
	conn, err := connector.Connect(context.Background())
	if err != nil {
		return nil, err
	}
	return conn.(mysqlConn), nil
}

// guard leaves a transaction open. The server rolls it back at the end of the session.
func (m *mysqlSession) guard() error {
	// The two servers have different names for the timeout. Only MariaDB runs the first comment,
	// and only MySQL runs the second.
	limits := fmt.Sprintf("SET sql_select_limit = %d /*M!100101 , max_statement_time = %.3f */ /*!50708 , max_execution_time = %d */",
		m.request.rowLimit(), m.request.Timeout.Seconds(), m.request.Timeout.Milliseconds())
	// A statement such as DROP TABLE first commits the open transaction. So the whole session must
	// be read-only, and not just one transaction.
	for _, statement := range []string{limits, "SET SESSION TRANSACTION READ ONLY", "START TRANSACTION"} {
		if _, err := m.driver.ExecContext(context.Background(), statement, nil); err != nil {
			return convertMySQLError(err)
		}
	}
	return nil
}

func (m *mysqlSession) query(text string) (Table, error) {
	rows, err := m.driver.QueryContext(context.Background(), cmp.Or(text, defaultStatement), nil)
	if err != nil {
		return Table{}, convertMySQLError(err)
	}
	table, err := readMySQLRows(rows)
	if errors.Is(m.wire.stream.err, errTooLarge) {
		table.incomplete = true
		return table, nil
	}
	return table, convertMySQLError(err)
}

// mysqlFormats has the types that are not text, by the driver's names.
var mysqlFormats = map[string]format{
	"TINYINT": formatJSON, "SMALLINT": formatJSON, "MEDIUMINT": formatJSON, "INT": formatJSON, "BIGINT": formatJSON, "YEAR": formatJSON,
	"DECIMAL": formatJSON, "FLOAT": formatJSON, "DOUBLE": formatJSON, "JSON": formatJSON, "BIT": formatBits,
}

// readMySQLRows reads a result to its end. After an error, the table has the rows before it.
func readMySQLRows(rows driver.Rows) (table Table, _ error) {
	for i, name := range rows.Columns() {
		typeName := rows.(driver.RowsColumnTypeDatabaseTypeName).ColumnTypeDatabaseTypeName(i)
		table.columns = append(table.columns, column{name, mysqlFormats[strings.TrimPrefix(typeName, "UNSIGNED ")]})
	}
	fields := make([]driver.Value, len(table.columns))
	for {
		err := rows.Next(fields)
		if errors.Is(err, io.EOF) {
			return table, rows.Close()
		}
		if err != nil {
			return table, err
		}
		row := make([]Value, len(fields))
		for i, field := range fields {
			row[i] = scalar(field)
		}
		table.add(row)
	}
}

func convertMySQLError(err error) error {
	if response, isResponse := errors.AsType[*mysql.MySQLError](err); isResponse {
		return mysqlError(response.Number, response.Message)
	}
	return err
}

func (m *mysqlSession) logOut() { m.driver.Close() }
