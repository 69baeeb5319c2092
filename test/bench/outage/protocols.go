package outage

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Protocol is what a client does on its connection. The usual client libraries would hide errors
// behind pools and retries.
//
// Each instance of a server must have its own name. An HTTP server sends it as the body. Redis has
// it in the setting dbfilename, and PostgreSQL in cluster_name.
type Protocol string

const (
	// HTTPGet requests the path /.
	HTTPGet Protocol = "GET"
	// RedisPublish publishes messages.
	RedisPublish Protocol = "PUBLISH"
	// RedisSubscribe only waits for the messages of RedisPublish.
	RedisSubscribe Protocol = "SUBSCRIBE"
	// PostgresInsert adds rows to the table "orders (id uuid)" as the user postgres, and sends a
	// notification for each.
	PostgresInsert Protocol = "INSERT"
	// PostgresListen only waits for the notifications of PostgresInsert.
	PostgresListen Protocol = "LISTEN"
)

// maxBodyBytes limits the name of an HTTP server.
const maxBodyBytes = 256

// nextAnswer sends a request, unless the client only waits. It then blocks until the server answers
// or the connection fails.
type nextAnswer func() (Event, error)

func (p Protocol) onlyWaits() bool { return p == RedisSubscribe || p == PostgresListen }

// begin prepares a new connection.
func (p Protocol) begin(conn net.Conn) (nextAnswer, error) {
	switch p {
	case HTTPGet:
		return beginHTTP(conn), nil
	case RedisPublish, RedisSubscribe:
		return beginRedis(conn, p)
	case PostgresInsert, PostgresListen:
		return beginPostgres(conn, p)
	}
	return nil, fmt.Errorf("unknown protocol %q", p)
}

func beginHTTP(conn net.Conn) nextAnswer {
	in := bufio.NewReader(conn)
	return func() (Event, error) {
		if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: server\r\n\r\n"); err != nil {
			return Event{}, err
		}
		resp, err := http.ReadResponse(in, nil)
		if err != nil {
			return Event{}, err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return Event{}, fmt.Errorf("status %s", resp.Status)
		}
		body, err := io.ReadAll(io.LimitReader(resp.Body, maxBodyBytes))
		return Event{Server: string(body)}, err
	}
}

func beginRedis(conn net.Conn, p Protocol) (nextAnswer, error) {
	r := redis{conn, bufio.NewReader(conn)}
	server, err := r.call("CONFIG GET dbfilename")
	if err != nil {
		return nil, err
	}
	if p == RedisPublish {
		return func() (Event, error) {
			_, err := r.call("PUBLISH news hello")
			return Event{Server: server}, err
		}, nil
	}
	if _, err := r.call("SUBSCRIBE news"); err != nil {
		return nil, err
	}
	return func() (Event, error) {
		_, err := r.receive()
		return Event{Server: server}, err
	}, nil
}

type redis struct {
	out io.Writer
	in  *bufio.Reader
}

func (r redis) call(command string) (string, error) {
	if _, err := io.WriteString(r.out, command+"\r\n"); err != nil {
		return "", err
	}
	return r.receive()
}

// receive reads one reply, and returns its last value. Arrays must be flat, and values must be one
// line of text.
func (r redis) receive() (string, error) {
	var line string
	for missing := 1; missing > 0; {
		raw, err := r.in.ReadSlice('\n')
		if err != nil {
			return "", err
		}
		line = strings.TrimSpace(string(raw))
		switch raw[0] {
		case '-':
			return "", fmt.Errorf("redis: %s", line)
		case '*':
			if _, err := fmt.Sscanf(line, "*%d", &missing); err != nil {
				return "", err
			}
		case '$': // the length of the next line
		default:
			missing--
		}
	}
	return line, nil
}

func beginPostgres(conn net.Conn, p Protocol) (nextAnswer, error) {
	db := postgres{pgproto3.NewFrontend(conn, conn)}
	login := &pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres"}}
	if _, err := db.call(login); err != nil {
		return nil, err
	}
	server, err := db.call(&pgproto3.Query{String: "show cluster_name"})
	if err != nil {
		return nil, err
	}
	if p == PostgresInsert {
		return func() (Event, error) {
			row, err := db.call(&pgproto3.Query{String: "insert into orders values (gen_random_uuid()) returning id; notify news"})
			return Event{Server: server, Row: row}, err
		}, nil
	}
	if _, err := db.call(&pgproto3.Query{String: "listen news"}); err != nil {
		return nil, err
	}
	return func() (Event, error) {
		_, err := db.receive()
		return Event{Server: server}, err
	}, nil
}

type postgres struct{ frontend *pgproto3.Frontend }

// call sends a request, and waits until its transaction has ended. It returns the first value of
// the last row, if there is one.
func (db postgres) call(request pgproto3.FrontendMessage) (value string, err error) {
	db.frontend.Send(request)
	if err := db.frontend.Flush(); err != nil {
		return "", err
	}
	for {
		message, err := db.receive()
		if err != nil {
			return "", err
		}
		switch m := message.(type) {
		case *pgproto3.DataRow:
			value = string(m.Values[0])
		case *pgproto3.ReadyForQuery:
			return value, nil
		}
	}
}

func (db postgres) receive() (pgproto3.BackendMessage, error) {
	message, err := db.frontend.Receive()
	if refusal, ok := message.(*pgproto3.ErrorResponse); ok {
		return nil, fmt.Errorf("postgres: %s", refusal.Message)
	}
	return message, err
}
