package database

import (
	"cmp"
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// ServerError is an error that a server has reported. The server has not served, whatever the code
// is.
type ServerError struct {
	// Code is a number, an SQLSTATE or a known word of Redis, and otherwise empty. Meaning comes
	// from this file. So neither repeats a secret.
	Code, Meaning string
	Refused       Refused
	// Text is the server's own message. If Code is empty, Text includes the server's code.
	Text string
}

// Refused names what a server has refused. It is 0 if the error does not say that.
type Refused int

const (
	// RefusedCredentials means the user, its password, or the way in which it connects.
	RefusedCredentials Refused = iota + 1
	// RefusedRequest means the database or the query.
	RefusedRequest
	// refusedCommand means that the server does not know a statement or a command.
	refusedCommand
)

// Error returns the meaning and the code, without the server's text.
func (e *ServerError) Error() string {
	if e.Code == "" {
		return e.Meaning
	}
	return e.Meaning + " (" + e.Code + ")"
}

func isServerError(err error) bool { return errors.As(err, new(*ServerError)) }

// hasCode reports whether err is a *ServerError with the code.
func hasCode(err error, code string) bool {
	response, isResponse := errors.AsType[*ServerError](err)
	return isResponse && response.Code == code
}

// isUnknownCommand reports whether err says that the server does not know a statement or a command.
func isUnknownCommand(err error) bool {
	response, isResponse := errors.AsType[*ServerError](err)
	return isResponse && response.Refused == refusedCommand
}

// condition explains an error. The zero value stands for an unknown one.
type condition struct {
	meaning string
	refused Refused
}

func (c condition) newError(code, text string) *ServerError {
	return &ServerError{Code: code, Meaning: cmp.Or(c.meaning, "the server reports an error"), Refused: c.refused, Text: text}
}

// These conditions occur several times.
var (
	full          = condition{meaning: "the server has too many connections"}
	shuttingDown  = condition{meaning: "the server is shutting down"}
	outOfMemory   = condition{meaning: "the server is out of memory"}
	diskFull      = condition{meaning: "the server's disk is full"}
	canceled      = condition{meaning: "the server has canceled the statement"}
	lockTimeout   = condition{meaning: "the statement has waited too long for a lock"}
	noTable       = condition{meaning: "a table does not exist"}
	noColumn      = condition{meaning: "a column does not exist"}
	noFunction    = condition{meaning: "a function does not exist"}
	writes        = condition{meaning: "the query writes, but the transaction is read-only"}
	otherOwner    = condition{meaning: "another node of the cluster has the key"}
	wrongPassword = condition{"the user or the password is wrong", RefusedCredentials}
	noPassword    = condition{"set database.password, because the server asks for a password", RefusedCredentials}
	needsTLS      = condition{"set database.tls, because the server requires TLS", RefusedCredentials}
	expired       = condition{"the password has expired", RefusedCredentials}
	locked        = condition{"the account is locked", RefusedCredentials}
	noDatabase    = condition{"the database does not exist", RefusedRequest}
	noPermission  = condition{"the user lacks a permission", RefusedRequest}
	syntaxError   = condition{"the query is not one valid statement", refusedCommand}
	noCommand     = condition{"the server lacks the command", refusedCommand}
)

// phrase explains the errors whose text matches a pattern.
type phrase struct {
	pattern *regexp.Regexp
	condition
}

// explainText returns the condition of the first phrase that matches the text, or else other.
func explainText(phrases []phrase, text string, other condition) condition {
	for _, p := range phrases {
		if p.pattern.MatchString(text) {
			return p.condition
		}
	}
	return other
}

// postgresCodes has codes from the appendix "PostgreSQL Error Codes".
var postgresCodes = map[string]condition{
	"08006": {meaning: "the connection to the backend has failed"},
	"08P01": {meaning: "the pooler has no backend or no free connection, or the protocol was violated"},
	"25006": writes,
	"28000": {"pg_hba.conf rejects the user, the address or a login without TLS, or the role may not log in", RefusedCredentials},
	"28P01": wrongPassword,
	"3D000": noDatabase,
	"42501": {meaning: "the user lacks a permission, or the server can't read its files"},
	"42601": syntaxError,
	"42703": noColumn,
	"42883": noFunction,
	"42P01": noTable,
	"53100": diskFull,
	"53200": outOfMemory,
	"53300": full,
	"55000": {meaning: "the database refuses connections, or an object is not in the state that the query needs"},
	"55P03": lockTimeout,
	"57014": canceled,
	"57P01": shuttingDown,
	"57P02": {meaning: "the server restarts after a crash"},
	"57P03": {meaning: "the server is starting, is shutting down, or is a standby that refuses connections"},
	"58P01": {meaning: "a file of the server is missing"},
}

// postgresPhrases explains errors whose code says too little. PgBouncer 1.18 gives all its errors
// the code 08P01, also those of its backend's login. Pgpool-II 4.3 uses XX000.
var postgresPhrases = []phrase{
	{regexp.MustCompile(`authentication (with pgpool )?failed|^failed to authenticate|^no such user`), wrongPassword},
	{
		regexp.MustCompile(`^(login rejected|not allowed|no authentication method|(no )?pg_hba.conf|` +
			`role ".*" (does not exist|is not permitted))`),
		condition{"the server rejects the user or the address", RefusedCredentials},
	},
	{regexp.MustCompile(`^SSL required`), needsTLS},
	{regexp.MustCompile(`^(no such database|database ".*" does not exist)`), noDatabase},
	{regexp.MustCompile(`^permission denied for`), noPermission},
	{regexp.MustCompile(`^invalid command|admin console`), noCommand},
	{regexp.MustCompile(`^bind message supplies`), condition{meaning: "the query must not have parameters such as $1"}},
	// A failed query leaves its transaction open. In the pool mode "statement", PgBouncer's error
	// about that can replace the server's.
	{regexp.MustCompile(`^transaction blocks not allowed`), condition{meaning: "the query has failed, and the pooler hides the cause"}},
}

var sqlState = regexp.MustCompile(`^[0-9A-Z]{5}$`)

func postgresError(code, text string) *ServerError {
	known := postgresCodes[code]
	switch {
	case !sqlState.MatchString(code):
		return known.newError("", code+" "+text)
	case code == "08P01", code == "XX000", code == "42501":
		known = explainText(postgresPhrases, text, known)
	}
	return known.newError(code, text)
}

// mysqlCodes has numbers from the error references of MySQL and MariaDB.
var mysqlCodes = map[string]condition{
	"1021": diskFull,
	"1030": {meaning: "the storage engine reports an error"},
	"1037": outOfMemory,
	"1040": full,
	"1044": {"the database does not exist, or the user may not use it", RefusedRequest},
	"1045": wrongPassword,
	"1046": {"the target's URL names no database", RefusedRequest},
	"1047": {meaning: "the server is not ready for queries"},
	"1049": noDatabase,
	"1052": {meaning: "a column's name is ambiguous"},
	"1053": shuttingDown,
	"1054": noColumn,
	"1064": syntaxError,
	"1096": syntaxError,
	"1129": {"the server has blocked the node's address: run FLUSH HOSTS", RefusedCredentials},
	"1130": {"no account may connect from the node's address", RefusedCredentials},
	"1142": noPermission,
	"1143": noPermission,
	"1146": noTable,
	"1193": {meaning: "a system variable does not exist"},
	"1203": {meaning: "the user has too many connections"},
	"1205": lockTimeout,
	"1226": {meaning: "the user has reached a limit of its account"},
	"1227": noPermission,
	"1235": noCommand,
	"1238": {meaning: "a system variable has another scope"},
	"1267": {meaning: "the query compares texts with different collations"},
	"1305": noFunction,
	"1317": canceled,
	"1356": {meaning: "a view is invalid, or the user may not use it"},
	"1449": {meaning: "the definer of a view or a function does not exist"},
	"1524": {"the server lacks the account's login method", RefusedCredentials},
	"1698": wrongPassword,
	"1792": writes,
	"1820": expired,
	"1862": expired,
	"1927": {meaning: "the server has ended the connection"},
	"1969": canceled,
	"3024": canceled,
	"3118": locked,
	"3159": needsTLS,
	"3955": locked,
	"4150": locked,
	"4151": locked,
}

func mysqlError(number uint16, text string) *ServerError {
	code := strconv.Itoa(int(number))
	return mysqlCodes[code].newError(code, text)
}

// redisCodes has the first words of error replies.
var redisCodes = map[string]condition{
	"ASK":         otherOwner,
	"BUSY":        {meaning: "a script blocks the server"},
	"CLUSTERDOWN": {meaning: "the cluster is down"},
	"CROSSSLOT":   {meaning: "the keys are in different slots of the cluster"},
	"DENIED":      {meaning: "the server is in protected mode"},
	"LOADING":     {meaning: "the server is loading its data"},
	"MASTERDOWN":  {meaning: "the replica has lost its primary"},
	"MISCONF":     {meaning: "the server can't save its data"},
	"MOVED":       otherOwner,
	"NOAUTH":      noPassword,
	"NOPERM":      noPermission,
	"OOM":         outOfMemory,
	"WRONGPASS":   wrongPassword,
	"WRONGTYPE":   {meaning: "the key has another type"},
}

// redisPhrases explains replies with the general code ERR, or without a code.
var redisPhrases = []phrase{
	{regexp.MustCompile(`max number of clients`), full},
	{regexp.MustCompile(`Connection (refused|timed out|reset)`), condition{meaning: "the proxy can't reach its backend"}},
	{regexp.MustCompile(`invalid password`), wrongPassword},
	{regexp.MustCompile(`(?i)(^ERR |sent |command .|for .)auth\b`), condition{"the server takes no password, or no user", RefusedCredentials}},
	{regexp.MustCompile(`(?i)DB index|(^ERR |command .)select\b`), noDatabase},
	{regexp.MustCompile(`(?i)(unknown|unsupported) command`), noCommand},
}

func redisError(reply string) *ServerError {
	code, text, _ := strings.Cut(reply, " ")
	known, isKnown := redisCodes[code]
	switch {
	case isKnown:
		return known.newError(code, text)
	case code == "ERR":
		return explainText(redisPhrases, reply, known).newError(code, text)
	}
	return explainText(redisPhrases, reply, known).newError("", reply)
}
