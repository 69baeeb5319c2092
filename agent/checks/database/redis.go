package database

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"io"
	"strconv"

	"github.com/gomodule/redigo/redis"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// defaultCommand reads a key, because a server that can't serve its data may still respond to
	// PING. The key need not exist.
	defaultCommand = "GET muster"
	// itemBytes is the memory that redigo allocates for each item of an array.
	itemBytes = 16
)

type redisSession struct {
	stream  *stream
	lines   *bufio.Reader
	driver  redis.Conn
	request Request
	// announced is the sum of the bytes that redigo has allocated for the sizes in replies.
	announced int
}

func newRedis(s *stream, request Request) *redisSession {
	r := &redisSession{stream: s, lines: bufio.NewReader(s), request: request}
	r.driver = redis.NewConn(&driverConn{Writer: s, next: r.nextItem}, 0, 0)
	return r
}

// nextItem returns the next line of a reply, or a whole bulk string. It limits the sum of all
// announced sizes, and with that also the depth of nested arrays.
func (r *redisSession) nextItem() ([]byte, error) {
	line, err := r.lines.ReadBytes('\n')
	if err != nil {
		return nil, err
	}
	isString, isArray := line[0] == '$', line[0] == '*'
	if !isString && !isArray {
		return line, nil
	}
	size, err := strconv.ParseInt(string(bytes.TrimSpace(line[1:])), 10, 64)
	if err != nil {
		return nil, errors.New("a length is invalid")
	}
	if size < 0 {
		return line, nil
	}
	cost := int(min(size, maxBytes+1))
	if isArray {
		cost *= itemBytes
	}
	r.announced += cost
	if r.announced > maxBytes {
		return nil, r.stream.tooLarge()
	}
	if isArray {
		return line, nil
	}
	content := make([]byte, cost+len("\r\n"))
	if _, err := io.ReadFull(r.lines, content); err != nil {
		return nil, err
	}
	return append(line, content...), nil
}

// do sends a command, and returns its reply. It returns an error reply as a *ServerError.
func (r *redisSession) do(words ...string) (any, error) {
	reply, err := r.driver.Do(words[0], redis.Args{}.AddFlat(words[1:])...)
	if text, isReply := errors.AsType[redis.Error](err); isReply {
		return nil, redisError(string(text))
	}
	return reply, err
}

func (r *redisSession) logIn() (err error) {
	if r.request.TLS {
		if err := r.stream.StartTLS(); err != nil {
			return err
		}
	}
	switch {
	case r.request.User != "":
		_, err = r.do("AUTH", r.request.User, r.request.Password)
	case r.request.Password != "":
		_, err = r.do("AUTH", r.request.Password)
	}
	if err != nil {
		return err
	}
	err = r.ping()
	// A new connection uses the database 0. Selecting it would need another permission.
	if err == nil && cmp.Or(r.request.Database, "0") != "0" {
		return r.selectDatabase()
	}
	return err
}

func (r *redisSession) selectDatabase() error {
	_, err := r.do("SELECT", r.request.Database)
	// twemproxy has no databases, and closes the connection after each command that it lacks.
	if errors.Is(err, io.EOF) {
		return &ServerError{Meaning: "the server closes the connection after SELECT", Refused: RefusedRequest}
	}
	return err
}

// ping looks for a failed save, after which Redis still serves reads. PING is the only command that
// gets the error MISCONF without being a write.
func (r *redisSession) ping() error {
	_, err := r.do("PING")
	switch {
	case !isServerError(err), hasCode(err, "MISCONF"):
		return err
	case isUnknownCommand(err), hasCode(err, "NOPERM"):
		return nil
	}
	// A server can refuse PING and still serve the query, such as ROLE while it loads its data.
	if _, queryErr := r.query(r.request.Query); queryErr == nil {
		return nil
	}
	return err
}

// guard does nothing, because query sends only commands that read.
func (*redisSession) guard() error { return nil }

func (r *redisSession) query(text string) (Table, error) {
	words, err := check.RedisCommand(cmp.Or(text, defaultCommand))
	if err != nil {
		return Table{}, Limitation("database.query " + err.Error())
	}
	reply, err := r.do(words...)
	// In a healthy Redis Cluster, all nodes but one redirect a command to the owner of its key.
	isRedirect := hasCode(err, "MOVED") || hasCode(err, "ASK")
	switch {
	case isRedirect && text == "":
		err = ErrNoDefaultQuery
	case isRedirect:
		err = Limitation(err.Error())
	case hasCode(err, "NOAUTH") && r.request.Password != "":
		// The login has succeeded, so the check's credentials are right.
		err = &ServerError{Code: "NOAUTH", Meaning: "the backend refuses the proxy's login"}
	}
	return Table{columns: []column{{}}, rows: [][]Value{{firstItem(reply)}}}, err
}

func firstItem(reply any) Value {
	items, isArray := reply.([]any)
	switch {
	case !isArray:
		return scalar(reply)
	case len(items) == 0:
		return Value{}
	}
	return firstItem(items[0])
}

// logOut does nothing, because Redis expects a client to close the connection.
func (*redisSession) logOut() {}
