// Package database logs in to PostgreSQL, MySQL or Redis, and runs one query.
//
// The caller opens the only connection, sets its deadline and makes the TLS handshake. So no driver
// resolves a name, dials, or reads a file or an environment variable. Drivers trust the sizes that
// a server announces, so stream.go and each protocol's file test these sizes before a driver sees
// them. codes.go explains the errors of servers, and result.go converts their results.
package database

import (
	"errors"
	"io"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// Conn is an open connection to a server. The caller closes it.
type Conn interface {
	io.ReadWriter
	// StartTLS makes a handshake and judges the certificate. Later reads and writes use TLS.
	StartTLS() error
}

// Request describes a login and a query. Package check has validated its texts.
type Request struct {
	// Scheme is check.SchemePostgres, check.SchemeMySQL or check.SchemeRedis.
	Scheme                   string
	User, Password, Database string
	// Query is one SQL statement, or one command of Redis. If it is empty, Run uses a default.
	Query string
	// AllRows is true if the caller needs more than the first row of an SQL result.
	AllRows bool
	// TLS is true if the login must wait for a successful call of Conn.StartTLS.
	TLS bool
	// Timeout is the time after which an SQL server cancels Query. Without it, slow
	// statements would pile up on the server.
	Timeout time.Duration
}

// rowLimit returns the number of rows to request from an SQL server.
func (r Request) rowLimit() uint32 {
	if r.AllRows {
		return maxRows + 1
	}
	return 1
}

// ErrNoTLS means that the request requires TLS, and the server does not offer it.
var ErrNoTLS = errors.New("the server does not offer TLS")

// Limitation is an error whose cause is a rule of muster or a setting of the check. Its text
// contains nothing from the server.
type Limitation string

func (l Limitation) Error() string { return string(l) }

const (
	errTooLarge  Limitation = "muster reads only the first 64 KiB: select less data"
	errClearText Limitation = "the server asks for the password in clear text, which muster sends only with database.tls"
	errMethod    Limitation = "muster lacks the login method that the server asks for"
	errNoGuard   Limitation = "the server lacks read-only transactions with a timeout, so muster does not send database.query"
)

// ErrNoDefaultQuery means that the server works, but the default query does not apply to it.
// Examples are Redis Sentinel, PgBouncer's console, and all nodes but one of a Redis cluster.
const ErrNoDefaultQuery Limitation = "the server responds, but the default query does not apply to it"

// defaultStatement is the default query for SQL servers.
const defaultStatement = "SELECT 1"

// session is the client's side of one protocol.
type session interface {
	logIn() error
	// guard prepares the session for the user's query, which must neither write nor outlast the
	// timeout.
	guard() error
	// query runs the user's query after guard has succeeded. An empty text means the default query,
	// which needs no guard.
	query(text string) (Table, error)
	// logOut ends a session whose login has succeeded, so that the server logs no lost connection.
	logOut()
}

// Result is what Run has seen.
type Result struct {
	// LoggedIn is true if the login has succeeded. An error of Run then belongs to the query.
	LoggedIn bool
	// SentQuery is true if the server has got Request.Query, which is not empty.
	SentQuery bool
	Table     Table
}

// Run logs in, runs the query and logs out. It reads at most 64 KiB. An error is a *ServerError, a
// Limitation, ErrNoTLS or an error of conn. Any other error means that the server has sent invalid
// data, and its text may quote that data.
func Run(conn Conn, request Request) (Result, error) {
	s := &stream{Conn: conn, left: maxBytes}
	var client session
	switch request.Scheme {
	case check.SchemePostgres:
		client = newPostgres(s, request)
	case check.SchemeMySQL:
		client = &mysqlSession{wire: mysqlWire{stream: s, needsTLS: request.TLS}, request: request}
	default:
		client = newRedis(s, request)
	}
	if err := client.logIn(); err != nil {
		return Result{}, s.cause(err)
	}
	s.loggedIn = true
	defer client.logOut()
	result := Result{LoggedIn: true}
	if request.Query != "" {
		if err := client.guard(); err != nil {
			if lacksGuard(client, err) {
				return result, errNoGuard
			}
			return result, s.cause(err)
		}
		result.SentQuery = true
	}
	table, err := client.query(request.Query)
	if request.Query == "" && isUnknownCommand(err) {
		return result, ErrNoDefaultQuery
	}
	result.Table = table
	return result, s.cause(err)
}

// lacksGuard reports whether the guard has failed on a server that works. A server that serves no
// client refuses the guard too, with any code. So the default query decides.
func lacksGuard(client session, guardErr error) bool {
	if isUnknownCommand(guardErr) {
		return true
	}
	if !isServerError(guardErr) {
		return false
	}
	_, err := client.query("")
	return err == nil || isUnknownCommand(err)
}
