package database

import (
	"bufio"
	"cmp"
	"crypto/md5"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/xdg-go/scram"
	"github.com/xdg-go/stringprep"
	"golang.org/x/text/unicode/norm"
)

const (
	scramMechanism = "SCRAM-SHA-256"
	// maxIterations limits the work that a server may request for SCRAM, because nothing can
	// interrupt it. PostgreSQL's default is 4,096.
	maxIterations = 100_000
	// errorType and noticeType are the first bytes of an ErrorResponse and of a NoticeResponse.
	errorType, noticeType = 'E', 'N'
	// noTransaction is the status of a session outside a transaction.
	noTransaction = 'I'

	errIterations Limitation = "the server asks for more than 100,000 iterations of SCRAM"
)

// postgresSession uses pgproto3, which is the protocol layer of pgconn. pgconn itself accepts only
// a configuration from its ParseConfig, which always reads the variables PG* and looks for files in
// the home directory.
type postgresSession struct {
	stream   *stream
	frontend *pgproto3.Frontend
	request  Request
	messages *bufio.Reader
	// latestType is the first byte of the latest message, even if that message was too large.
	latestType byte
}

func newPostgres(s *stream, request Request) *postgresSession {
	p := &postgresSession{stream: s, request: request, messages: bufio.NewReader(s)}
	p.frontend = pgproto3.NewFrontend(&driverConn{next: p.nextMessage}, s)
	return p
}

// nextMessage returns the server's next message. Its header has the type, and then the size of all
// bytes after the type.
func (p *postgresSession) nextMessage() ([]byte, error) {
	header, err := p.messages.Peek(5)
	if err != nil {
		return nil, err
	}
	p.latestType = header[0]
	size := binary.BigEndian.Uint32(header[1:])
	if size > maxBytes {
		return nil, p.stream.tooLarge()
	}
	message := make([]byte, max(len(header), 1+int(size)))
	if _, err := io.ReadFull(p.messages, message); err != nil {
		return nil, err
	}
	return message, nil
}

func (p *postgresSession) send(messages ...pgproto3.FrontendMessage) error {
	for _, message := range messages {
		p.frontend.Send(message)
	}
	return p.frontend.Flush()
}

// receive returns the next message, which is valid until the next call. It returns an ErrorResponse
// as a *ServerError.
func (p *postgresSession) receive() (pgproto3.BackendMessage, error) {
	message, err := p.frontend.Receive()
	if response, isError := message.(*pgproto3.ErrorResponse); isError {
		return nil, postgresError(response.Code, response.Message)
	}
	return message, err
}

func (p *postgresSession) logIn() error {
	if p.request.TLS {
		if err := p.startTLS(); err != nil {
			return err
		}
	}
	parameters := map[string]string{
		"user": p.request.User, "database": cmp.Or(p.request.Database, p.request.User),
		"application_name": "muster", "client_encoding": "UTF8",
	}
	if err := p.send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: parameters}); err != nil {
		return err
	}
	// A server asks for at most one method. Later requests get no response, so a server can't
	// repeat the work of SCRAM.
	challenge, err := p.receive()
	if err != nil {
		return err
	}
	if err := p.authenticate(challenge); err != nil {
		return err
	}
	_, err = p.awaitReady()
	return err
}

func (p *postgresSession) startTLS() error {
	if err := p.send(&pgproto3.SSLRequest{}); err != nil {
		return err
	}
	// Read one byte without a buffer, so that no byte from before the handshake can count as
	// encrypted.
	var response [1]byte
	if _, err := io.ReadFull(p.stream, response[:]); err != nil {
		return err
	}
	if response[0] != 'S' {
		return ErrNoTLS
	}
	return p.stream.StartTLS()
}

// authenticate responds to the server's first message.
func (p *postgresSession) authenticate(challenge pgproto3.BackendMessage) error {
	password := p.request.Password
	switch challenge.(type) {
	case *pgproto3.AuthenticationOk:
		return nil
	case *pgproto3.AuthenticationGSS:
		return errMethod
	case pgproto3.AuthenticationResponseMessage:
		if password == "" {
			return noPassword.newError("", "")
		}
	}
	switch challenge := challenge.(type) {
	case *pgproto3.AuthenticationSASL:
		if !slices.Contains(challenge.AuthMechanisms, scramMechanism) {
			return errMethod
		}
		return p.authenticateWithSCRAM()
	case *pgproto3.AuthenticationMD5Password:
		stored := fmt.Appendf(nil, "%x", md5.Sum([]byte(password+p.request.User)))
		salted := md5.Sum(append(stored, challenge.Salt[:]...))
		return p.send(&pgproto3.PasswordMessage{Password: fmt.Sprintf("md5%x", salted)})
	case *pgproto3.AuthenticationCleartextPassword:
		if !p.request.TLS {
			return errClearText
		}
		return p.send(&pgproto3.PasswordMessage{Password: password})
	}
	return unexpected(challenge)
}

func (p *postgresSession) authenticateWithSCRAM() error {
	client, err := scram.SHA256.NewClientUnprepped("", preparePassword(p.request.Password), "")
	if err != nil {
		return err
	}
	conversation := client.WithMinIterations(1).NewConversation()
	greeting, err := conversation.Step("")
	if err != nil {
		return err
	}
	challenge, err := exchange[*pgproto3.AuthenticationSASLContinue](p,
		&pgproto3.SASLInitialResponse{AuthMechanism: scramMechanism, Data: []byte(greeting)})
	if err != nil {
		return err
	}
	if asksForTooMuchWork(string(challenge.Data)) {
		return errIterations
	}
	proof, err := conversation.Step(string(challenge.Data))
	if err != nil {
		return err
	}
	signature, err := exchange[*pgproto3.AuthenticationSASLFinal](p, &pgproto3.SASLResponse{Data: []byte(proof)})
	if err != nil {
		return err
	}
	_, err = conversation.Step(string(signature.Data))
	return err
}

// preparePassword applies PostgreSQL's variant of SASLprep (RFC 4013). That variant turns a
// zero-width space into a space, and looks for forbidden characters before it normalizes. If it
// refuses a password or leaves nothing of it, the password stays unchanged.
func preparePassword(password string) string {
	profile := stringprep.SASLprep
	profile.Normalize = false
	mapped, err := profile.Prepare(strings.ReplaceAll(password, "\u200b", " "))
	if err != nil || mapped == "" {
		return password
	}
	return norm.NFKC.String(mapped)
}

// asksForTooMuchWork reports whether a server-first-message of SCRAM (RFC 5802) has an iteration
// count above maxIterations.
func asksForTooMuchWork(message string) bool {
	for attribute := range strings.SplitSeq(message, ",") {
		text, isCount := strings.CutPrefix(attribute, "i=")
		count, _ := strconv.Atoi(text) // package scram refuses a count that is not a number
		if isCount && count > maxIterations {
			return true
		}
	}
	return false
}

// exchange sends a message, and returns the response, which must have the type R.
func exchange[R pgproto3.BackendMessage](p *postgresSession, message pgproto3.FrontendMessage) (none R, _ error) {
	if err := p.send(message); err != nil {
		return none, err
	}
	received, err := p.receive()
	if err != nil {
		return none, err
	}
	response, isExpected := received.(R)
	if !isExpected {
		return none, unexpected(received)
	}
	return response, nil
}

func unexpected(message pgproto3.BackendMessage) error {
	return fmt.Errorf("unexpected message %T", message)
}

// queue adds a statement to the next call of send. It uses the extended protocol, in which the
// server refuses a text with several statements.
func (p *postgresSession) queue(statement string) {
	p.frontend.Send(&pgproto3.Parse{Query: statement})
	p.frontend.Send(&pgproto3.Bind{})
	p.frontend.Send(&pgproto3.Describe{ObjectType: 'P'})
	p.frontend.Send(&pgproto3.Execute{MaxRows: p.request.rowLimit()})
}

// guard begins the transaction that query ends. The whole transaction has a single Sync, so it
// works in each pool mode of PgBouncer.
func (p *postgresSession) guard() error {
	statements := []string{"BEGIN READ ONLY", fmt.Sprint("SET LOCAL statement_timeout = ", p.request.Timeout.Milliseconds())}
	for _, statement := range statements {
		p.queue(statement)
	}
	if err := p.send(&pgproto3.Flush{}); err != nil {
		return err
	}
	for range statements {
		_, err := await[*pgproto3.CommandComplete](p)
		if isServerError(err) {
			p.rollBack()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rollBack makes the session usable again after an error in the extended protocol. If that fails,
// the next query fails too.
func (p *postgresSession) rollBack() {
	_ = p.send(&pgproto3.Sync{})
	ready, err := await[*pgproto3.ReadyForQuery](p)
	if err == nil && ready.TxStatus != noTransaction {
		_ = p.send(&pgproto3.Query{String: "ROLLBACK"})
		_, _ = p.awaitReady()
	}
}

// await returns the next message of the type M, and skips all others.
func await[M pgproto3.BackendMessage](p *postgresSession) (none M, _ error) {
	for {
		received, err := p.receive()
		if err != nil {
			return none, err
		}
		if message, isWanted := received.(M); isWanted {
			return message, nil
		}
	}
}

func (p *postgresSession) query(text string) (Table, error) {
	if err := p.sendQuery(text); err != nil {
		return Table{}, err
	}
	return p.awaitReady()
}

func (p *postgresSession) sendQuery(text string) error {
	if text == "" {
		// Some servers have only the simple protocol, which psql uses.
		return p.send(&pgproto3.Query{String: defaultStatement})
	}
	p.queue(text)
	p.queue("ROLLBACK")
	return p.send(&pgproto3.Sync{})
}

// postgresFormats has the types that are not text, by their OIDs in pg_type.
var postgresFormats = map[uint32]format{
	16: formatBool,
	20: formatJSON, 21: formatJSON, 23: formatJSON, 26: formatJSON, // int8, int2, int4, oid
	700: formatJSON, 701: formatJSON, 1700: formatJSON, // float4, float8, numeric
	114: formatJSON, 3802: formatJSON, // json, jsonb
}

// awaitReady reads messages until the server is ready for a query. It returns the result among
// them, if there is one.
func (p *postgresSession) awaitReady() (table Table, _ error) {
	for {
		message, err := p.receive()
		// A long error, or many notices before an error, can reach the limit too. Neither shows
		// that the query works.
		isInResult := len(table.columns) > 0 && p.latestType != errorType && p.latestType != noticeType
		if isInResult && errors.Is(err, errTooLarge) {
			table.incomplete = true
			return table, nil
		}
		if err != nil {
			return Table{}, err
		}
		switch message := message.(type) {
		case *pgproto3.RowDescription:
			table = Table{}
			for _, field := range message.Fields {
				table.columns = append(table.columns, column{string(field.Name), postgresFormats[field.DataTypeOID]})
			}
		case *pgproto3.DataRow:
			if len(message.Values) != len(table.columns) {
				return Table{}, errors.New("a row does not fit its columns")
			}
			row := make([]Value, len(message.Values))
			for i, field := range message.Values {
				row[i] = Value{Exists: field != nil, Text: string(field)}
			}
			table.add(row)
		case *pgproto3.ReadyForQuery:
			return table, nil
		}
	}
}

func (p *postgresSession) logOut() { _ = p.send(&pgproto3.Terminate{}) }
