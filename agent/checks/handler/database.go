package handler

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/musterhq/muster/agent/checks/database"
	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

func compileDatabase(p *Probe) (runFunc, error) {
	settings := cmp.Or(p.spec.Database, &check.Database{})
	password, err := p.spec.Expand(settings.Password, p.env, refuseZeroByte)
	if err != nil {
		return nil, fmt.Errorf("database.password: %w", err)
	}
	assertions, err := compileJSON("spec.database.json", settings.JSON)
	if err != nil {
		return nil, err
	}
	hasAssertion := settings.Equals != nil || len(assertions) > 0
	return func(a *attempt) error {
		c, err := a.dial(a.target.Host, a.target.Port)
		if err != nil {
			return err
		}
		defer a.end(c)
		url := a.target.URL
		// MySQL blocks an address that leaves too many handshakes unfinished.
		a.finishesHandshakes = url.Scheme == check.SchemeMySQL
		result, err := database.Run(databaseConn{c, a}, database.Request{
			Scheme: url.Scheme, User: url.User.Username(), Password: password, Database: check.DatabaseName(url),
			Query: settings.Query, AllRows: len(assertions) > 0, TLS: settings.TLS, Timeout: a.spec.Timeout,
		})
		a.lap(&a.result.Phases.Processing)
		switch {
		case err == nil:
			return a.judgeTable(result.Table, settings.Equals, assertions)
		case errors.Is(err, errCertificateOnly):
			return err
		case errors.Is(err, database.ErrNoDefaultQuery) && !hasAssertion:
			a.passed = err.Error()
			return nil
		case result.SentQuery:
			return a.explainUserQuery(err)
		case result.LoggedIn:
			return a.explainDatabase("query", err)
		}
		return a.explainDatabase("login", err)
	}, nil
}

// refuseZeroByte is the check.Escape for a database's password. In the protocols of SQL servers, a
// zero byte ends the password.
func refuseZeroByte(value string) (string, error) {
	if strings.ContainsRune(value, 0) {
		return "", errors.New("contains a zero byte")
	}
	return value, nil
}

// databaseConn implements database.Conn.
type databaseConn struct {
	*conn
	attempt *attempt
}

func (c databaseConn) Read(p []byte) (int, error) {
	n, err := c.conn.Read(p)
	if n > 0 {
		c.attempt.responded = true
	}
	return n, err
}

func (c databaseConn) StartTLS() error {
	a := c.attempt
	a.lap(&a.result.Phases.Processing)
	return a.handshake(c.conn, a.target.Host, true)
}

// judgeTable applies database.equals and database.json. Without them, any result passes.
func (a *attempt) judgeTable(table database.Table, equals *string, assertions []*jsonassert.Assertion) error {
	a.stopClock()
	a.passed = "the query succeeds"
	if equals != nil {
		if err := a.judgeFirstValue(table, *equals); err != nil {
			return err
		}
		a.passed = fmt.Sprintf("the first value is %.100q", *equals)
	}
	if len(assertions) == 0 {
		return nil
	}
	document, err := table.Document()
	if err != nil {
		return a.explainDatabase("query", err)
	}
	a.passed = "the result satisfies all assertions"
	judgment := a.judgeJSON(assertions, document)
	switch {
	case judgment.Undecided:
		return a.explainDatabase("query", database.ErrIncomplete)
	case judgment.MissingPath != "":
		return a.explainMissing(table, judgment)
	}
	return a.failureOf(judgment)
}

// explainMissing returns the failure for a path that a result lacks. The names of the columns come
// from the server, so only the evidence may have them.
func (a *attempt) explainMissing(table database.Table, judgment jsonassert.Judgment) error {
	path := judgment.MissingPath
	if table.IsEmpty() {
		return failure(check.ReasonContent, "the result has no rows, and so no %s", path)
	}
	hint := ""
	if a.target.URL.Scheme == check.SchemePostgres && path != strings.ToLower(path) {
		hint = " (PostgreSQL turns unquoted names into lower case)"
	}
	return failure(check.ReasonContent, "the result has rows, but no %s%s%s", path, hint, a.evidence(judgment.Seen))
}

func (a *attempt) judgeFirstValue(table database.Table, want string) error {
	first, err := table.First()
	switch {
	case err != nil:
		return a.explainDatabase("query", err)
	case first.Equals(want):
		return nil
	case !first.Exists:
		return failure(check.ReasonContent, "the result is empty or null, want %.100q", want)
	}
	return failure(check.ReasonContent, "the first value is not %.100q%s", want, a.evidence(fmt.Sprintf("it is %.200q", first.Text)))
}

// explainUserQuery is like explainDatabase, for an error after database.query was sent. Any failure
// may then be the query's fault: a slow one times out, and a proxy may close the connection after a
// command that it lacks.
func (a *attempt) explainUserQuery(err error) *problem {
	p := a.explainDatabase("query", err)
	// The login has succeeded. MySQL also reports a view without its definer as a wrong password.
	if p.reason == check.ReasonLogin {
		p.reason = check.ReasonStatus
	}
	a.result.QueryError = !p.IsLocal()
	return p
}

// explainDatabase turns an error of database.Run into a problem. phase begins the message.
func (a *attempt) explainDatabase(phase string, err error) *problem {
	response, isResponse := errors.AsType[*database.ServerError](err)
	switch {
	case isResponse && response.Refused == database.RefusedCredentials:
		// The reason already names the phase "login".
		prefix := strings.TrimPrefix(phase+": ", "login: ")
		return failure(check.ReasonLogin, "%s%v%s", prefix, response, a.evidence(response.Text))
	case isResponse:
		a.result.QueryError = response.Refused == database.RefusedRequest
		return failure(check.ReasonStatus, "%s: %v%s", phase, response, a.evidence(response.Text))
	case errors.As(err, new(database.Limitation)):
		return errored("%s: %v", phase, err)
	case errors.Is(err, database.ErrNoTLS):
		return failure(check.ReasonTLS, "%s: %v", phase, err)
	}
	return a.explain(phase, err)
}
