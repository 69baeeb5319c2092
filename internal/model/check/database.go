package check

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/model/validation"
)

// The URL schemes of databases.
const (
	SchemePostgres = "postgres"
	SchemeMySQL    = "mysql"
	SchemeRedis    = "redis"
)

var databaseProtocol = protocol{
	handler:     HandlerDatabase,
	schemes:     []scheme{{name: SchemePostgres, port: 5432}, {name: SchemeMySQL, port: 3306}, {name: SchemeRedis, port: 6379}},
	allowsPath:  true,
	hasSettings: func(p *Probe) bool { return p.Database != nil },
	validate:    validateDatabase,
}

// Database is the login and the query for a postgres://, mysql:// or redis:// target. The user and
// the database are in the target's URL.
type Database struct {
	// Password may use variables. Query can't. An empty Query means "SELECT 1", or "GET muster" for
	// Redis.
	Password, Query string
	// Equals is the text that the first value of the result must have, or nil.
	Equals *string
	// JSON judges the result of an SQL query as the document {"rows": [{COLUMN: VALUE}]}. Without
	// JSON and Equals, any result passes.
	JSON []JSONAssertion
	// TLS is true if the connection must use TLS, which Probe.TLS configures. Otherwise, the
	// connection has no TLS.
	TLS bool
}

func (d *Database) hasAssertion() bool { return d.Equals != nil || len(d.JSON) > 0 }

// needsLogin reports whether d is set and has a setting that applies after the TLS handshake.
func (d *Database) needsLogin() bool {
	if d == nil {
		return false
	}
	return d.Password != "" || d.Query != "" || d.hasAssertion()
}

// requiresTLS reports whether d is set and has TLS.
func (d *Database) requiresTLS() bool { return d != nil && d.TLS }

// DatabaseName returns the database that the URL of a target names, or "". For Redis, the name is a
// number.
func DatabaseName(u *url.URL) string { return strings.TrimPrefix(u.Path, "/") }

var redisDatabase = regexp.MustCompile(`^(0|[1-9]\d{0,8})?$`)

// checkDatabaseURL returns an error if the user, the path or the query of a database's URL is
// invalid. u is the parsed form of text. The error repeats no part of the URL.
func checkDatabaseURL(text string, u *url.URL) error {
	_, hasPassword := u.User.Password()
	user, name := u.User.Username(), DatabaseName(u)
	switch {
	case hasPassword:
		return errors.New("must not contain a password, because viewers see targets: set database.password to a variable from a Secret")
	case strings.ContainsAny(text, "?#"):
		return errors.New("must not have a query string or a fragment: for TLS, set database.tls")
	case user == "" && u.Scheme != SchemeRedis:
		return fmt.Errorf("must name a user, as in %s://USER@HOST/DATABASE", u.Scheme)
	case strings.ContainsFunc(user+name, unicode.IsControl):
		// A zero byte would end the name in the login message, and the rest would become another
		// field.
		return errors.New("must not have control characters in its user or database")
	case strings.Count(u.EscapedPath(), "/") > 1:
		return errors.New("its path must be the name of one database")
	case u.Scheme == SchemeRedis && !redisDatabase.MatchString(name):
		return errors.New("its path must be the number of a database, as in redis://HOST/0")
	}
	return nil
}

func validateDatabase(at string, p *Probe) validation.List {
	d := p.Database
	errs := slices.Concat(validateDatabaseText(at+".password", d.Password), validateDatabaseText(at+".query", d.Query))
	errs = append(errs, p.validateVariables(at+".password", d.Password, p.envNames())...)
	if d.Equals != nil {
		errs = append(errs, validateShortText(at+".equals", *d.Equals)...)
	}
	return append(errs, validateItems(at+".json", d.JSON, validateJSONAssertion)...)
}

func validateDatabaseText(at, text string) validation.List {
	errs := validateShortText(at, text)
	if strings.ContainsRune(text, 0) {
		errs.Add(at, validation.Invalid, nil, "must not contain a zero byte")
	}
	return errs
}

// validateDatabaseCheck validates how the settings of a check of databases fit its targets and its
// tlsConfig.
func validateDatabaseCheck(s *Spec) validation.List {
	d := cmp.Or(s.Probe.Database, &Database{})
	var errs validation.List
	if s.Probe.TLS != nil && !d.TLS {
		errs.Add("spec.tlsConfig", validation.Forbidden, nil, "it needs database.tls: true")
	}
	if len(d.JSON) > 0 && s.hasScheme(SchemeRedis) {
		errs.Add("spec.database.json", validation.Forbidden, nil, "it judges only results of SQL: for redis://, use database.equals")
	}
	if d.Query == "" {
		return errs
	}
	needsAssertion := false
	for _, scheme := range databaseProtocol.schemes {
		if !s.hasScheme(scheme.name) {
			continue
		}
		if err := checkQuery(scheme.name, d.Query); err != nil {
			errs.Add("spec.database.query", validation.Invalid, nil, fmt.Sprintf("for %s://, it %v", scheme.name, err))
		} else if asksForValue(scheme.name, d.Query) {
			needsAssertion = true
		}
	}
	if needsAssertion && !d.hasAssertion() {
		errs.Warn("spec.database.query", "any result passes, even false, 0 or no row: set database.equals, or database.json for SQL")
	}
	return errs
}

// hasScheme reports whether a target has the URL scheme.
func (s *Spec) hasScheme(name string) bool {
	return slices.ContainsFunc(s.Targets, func(url string) bool { return strings.HasPrefix(strings.ToLower(url), name+":") })
}

var (
	// accessTest matches an SQL statement that only tests access, such as "SELECT 1 FROM orders".
	accessTest = regexp.MustCompile(`(?i)^\s*select\s+(\d+|\*)(\s+from\s+\S+)?(\s+limit\s+\d+)?[\s;]*$`)
	// redisQuestion matches a command of Redis whose reply means yes or no.
	redisQuestion = regexp.MustCompile(`(?i)^\s*(exists|hexists|sismember)\s`)
)

// asksForValue reports whether the author of a query probably expects a certain result.
func asksForValue(scheme, query string) bool {
	if scheme == SchemeRedis {
		return redisQuestion.MatchString(query)
	}
	return !accessTest.MatchString(skipComments(query))
}

var (
	// readingStatement matches the start of an SQL statement that reads. A read-only transaction
	// alone still allows statements such as SHUTDOWN, SET GLOBAL and COPY TO PROGRAM.
	readingStatement = regexp.MustCompile(`(?i)^[\s(]*(select|with|show|values|table)\b`)
	// leadingComment matches a comment at the start of a statement. The group has the text of a
	// comment that begins with /*.
	leadingComment = regexp.MustCompile(`(?s)^[\s(]*(?:(?:--|#)[^\r\n]*\r?\n|/\*(.*?\*/))`)
	// unclearComment matches the text of a comment that can hide the real start of a statement.
	// MySQL runs the text after /*! and /*M!, and PostgreSQL lets a comment begin inside another.
	unclearComment = regexp.MustCompile(`(?i)^m?!|/\*`)
	// fileClause matches the words with which a SELECT of MySQL writes a file on the server, also
	// in a read-only transaction.
	fileClause = regexp.MustCompile(`(?i)outfile|dumpfile`)
)

// skipComments returns the query without the comments at its start. It stops at a comment that is
// unclear.
func skipComments(query string) string {
	for {
		match := leadingComment.FindStringSubmatch(query)
		if match == nil || unclearComment.MatchString(match[1]) {
			return query
		}
		query = query[len(match[0]):]
	}
}

func checkQuery(scheme, query string) error {
	switch {
	case scheme == SchemeRedis:
		_, err := RedisCommand(query)
		return err
	case !readingStatement.MatchString(skipComments(query)):
		return errors.New("must be one statement that begins with SELECT, WITH, SHOW, VALUES or TABLE")
	case scheme == SchemeMySQL && fileClause.MatchString(query):
		return errors.New("must not contain OUTFILE or DUMPFILE")
	}
	return nil
}

// redisCommands are the commands that a check may send to Redis. They only read, and their time
// does not grow with the number of keys.
var redisCommands = []string{
	"DBSIZE", "EXISTS", "GET", "HEXISTS", "HGET", "HLEN", "INFO", "LINDEX", "LLEN", "PING", "ROLE", "SCARD", "SISMEMBER", "STRLEN", "TTL",
	"TYPE", "XLEN", "ZCARD", "ZSCORE",
}

// redisWord matches the first word of a command, and the spaces after it.
var redisWord = regexp.MustCompile(`^("(?:\\.|[^"\\])*"|'[^']*'|[^\s"']+)(?:\s+|$)`)

// RedisCommand splits a query into a command and its arguments. As in redis-cli, a word may have
// single quotes, or double quotes with escapes such as \n and \x00. It returns an error unless the
// query is one line with a command that a check may send.
func RedisCommand(query string) (words []string, err error) {
	rest := strings.TrimSpace(query)
	if strings.ContainsAny(rest, "\r\n") {
		return nil, errors.New("must be one command on one line")
	}
	for rest != "" {
		match := redisWord.FindStringSubmatch(rest)
		if match == nil {
			return nil, errors.New("must have quotes only around whole words")
		}
		word := match[1]
		switch word[0] {
		case '\'':
			word = word[1 : len(word)-1]
		case '"':
			if word, err = strconv.Unquote(word); err != nil {
				return nil, errors.New("has an invalid escape in double quotes")
			}
		}
		words = append(words, word)
		rest = rest[len(match[0]):]
	}
	if len(words) == 0 || !slices.Contains(redisCommands, strings.ToUpper(words[0])) {
		return nil, errors.New("must begin with one of " + strings.Join(redisCommands, ", "))
	}
	return words, nil
}
