package database

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// ServerError is an error that a server has reported.
type ServerError struct {
	// Code and Meaning come from the tables in this file, so they never repeat a secret. Code is
	// empty if the tables lack the error.
	Code, Meaning string
	// IsOutage is true if the server can't serve its clients. It is false if the server refuses the
	// check's credentials or its query.
	IsOutage bool
	// Text is the server's own message. If Code is empty, Text includes the server's code.
	Text string
}

// Error returns the meaning and the code, without the server's text.
func (e *ServerError) Error() string {
	if e.Code == "" {
		return e.Meaning
	}
	return e.Meaning + " (" + e.Code + ")"
}

// hasCode reports whether err is a *ServerError with the code.
func hasCode(err error, code string) bool {
	response, isResponse := errors.AsType[*ServerError](err)
	return isResponse && response.Code == code
}

// condition is the meaning of an error code.
type condition struct {
	meaning  string
	isOutage bool
}

func outage(meaning string) condition  { return condition{meaning, true} }
func refusal(meaning string) condition { return condition{meaning, false} }

// These conditions occur in several tables.
var (
	full          = outage("the server has too many connections")
	shuttingDown  = outage("the server is shutting down")
	outOfMemory   = outage("the server is out of memory")
	diskFull      = outage("the server's disk is full")
	canceled      = outage("the server has canceled the statement")
	lockTimeout   = outage("the statement has waited too long for a lock")
	otherOutage   = outage("the server reports an error")
	wrongPassword = refusal("the user or the password is wrong")
	noDatabase    = refusal("the database does not exist")
	noPermission  = refusal("the user lacks a permission")
	noTable       = refusal("a table does not exist")
	noColumn      = refusal("a column does not exist")
	noFunction    = refusal("a function does not exist")
	syntaxError   = refusal("the query is not one valid statement")
	writes        = refusal("the query writes, but the transaction is read-only")
	needsTLS      = refusal("the server requires TLS: set database.tls")
	expired       = refusal("the password has expired")
	locked        = refusal("the account is locked")
	otherOwner    = refusal("another node of the cluster has the key")
	otherRefusal  = refusal("the server refuses the request")
)

// lookUp returns the error for a code. If the table lacks the code, the error has the condition
// other.
func lookUp(table map[string]condition, code, text string, other condition) *ServerError {
	if known, isKnown := table[code]; isKnown {
		return &ServerError{Code: code, Meaning: known.meaning, IsOutage: known.isOutage, Text: text}
	}
	return &ServerError{Meaning: other.meaning, IsOutage: other.isOutage, Text: code + " " + text}
}

// refusalClass matches the classes of SQLSTATE that blame the request: an unsupported feature,
// invalid data, a constraint (in MySQL also an ambiguous name), a forbidden transaction state, the
// login, an unknown database or schema, and the syntax or the permissions.
var refusalClass = regexp.MustCompile(`^(0A|2[12358]|3[DF]|42)`)

func conditionOfClass(sqlState string) condition {
	if refusalClass.MatchString(sqlState) {
		return otherRefusal
	}
	return otherOutage
}

// postgresCodes has codes from the appendix "PostgreSQL Error Codes".
var postgresCodes = map[string]condition{
	"08006": outage("the connection to the backend has failed"),
	"08P01": outage("the pooler has no backend or no free connection, or the protocol was violated"),
	"25006": writes,
	"28000": refusal("pg_hba.conf rejects the user, the address or a login without TLS, or the role may not log in"),
	"28P01": wrongPassword,
	"3D000": noDatabase,
	"42501": noPermission,
	"42601": syntaxError,
	"42703": noColumn,
	"42883": noFunction,
	"42P01": noTable,
	"53100": diskFull,
	"53200": outOfMemory,
	"53300": full,
	"55000": outage("the database refuses connections, or an object is not in the state that the query needs"),
	"55P03": lockTimeout,
	"57014": canceled,
	"57P01": shuttingDown,
	"57P02": outage("the server restarts after a crash"),
	"57P03": outage("the server is starting, is shutting down, or is a standby that refuses connections"),
}

// poolerRefusal matches the messages with which PgBouncer or its backend refuses the check's
// settings. PgBouncer 1.18 gives all these errors the code 08P01, so only the text separates a
// wrong password from a dead backend.
var poolerRefusal = regexp.MustCompile(`^(\S+ authentication failed|no such (database|user)|database ".*" does not exist|` +
	`login rejected|no authentication method|SSL required|` +
	`pg_hba.conf rejects|no pg_hba.conf entry|permission denied for database|role ".*" (does not exist|is not permitted to log in))`)

func postgresError(code, text string) *ServerError {
	switch {
	case code != "08P01":
	case poolerRefusal.MatchString(text):
		return &ServerError{Code: code, Meaning: "the pooler refuses the user, the password, the database or a login without TLS", Text: text}
	case strings.HasPrefix(text, "bind message supplies"):
		return &ServerError{Code: code, Meaning: "the query must not have parameters such as $1", Text: text}
	case strings.HasSuffix(text, "not supported by admin console"):
		return &ServerError{Code: code, Meaning: "muster can't query the pooler's admin console", Text: text}
	case strings.HasPrefix(text, "transaction blocks not allowed"):
		// A failed query leaves its transaction open. In the pool mode "statement", PgBouncer's
		// error about that can replace the server's.
		return &ServerError{Code: code, Meaning: "the query has failed, and the pooler hides the cause", Text: text}
	}
	return lookUp(postgresCodes, code, text, conditionOfClass(code))
}

// mysqlCodes has numbers from the error references of MySQL and MariaDB. Many mistakes in a query
// have the general SQLSTATE HY000, so only this table separates them from outages.
var mysqlCodes = map[string]condition{
	"1021": diskFull,
	"1037": outOfMemory,
	"1040": full,
	"1044": refusal("the database does not exist, or the user may not use it"),
	"1045": wrongPassword,
	"1046": refusal("the target's URL names no database"),
	"1047": outage("the server is not ready for queries"),
	"1049": noDatabase,
	"1052": refusal("a column's name is ambiguous"),
	"1053": shuttingDown,
	"1054": noColumn,
	"1064": syntaxError,
	"1096": syntaxError,
	"1111": otherRefusal,
	"1129": refusal("the server has blocked the node's address: run FLUSH HOSTS"),
	"1130": refusal("no account may connect from the node's address"),
	"1142": noPermission,
	"1143": noPermission,
	"1146": noTable,
	"1193": refusal("a system variable does not exist"),
	"1203": outage("the user has too many connections"),
	"1205": lockTimeout,
	"1226": outage("the user has reached a limit of its account"),
	"1227": noPermission,
	"1238": refusal("a system variable has another scope"),
	"1251": refusal(string(errMethod)),
	"1267": refusal("the query compares texts with different collations"),
	"1305": noFunction,
	"1317": canceled,
	"1356": refusal("a view is invalid, or the user may not use it"),
	"1449": refusal("the definer of a view or a function does not exist"),
	"1524": refusal("the server lacks the account's login method"),
	"1698": wrongPassword,
	"1792": writes,
	"1820": expired,
	"1862": expired,
	"1927": outage("the server has ended the connection"),
	"1969": canceled,
	"3024": canceled,
	"3118": locked,
	"3159": needsTLS,
	"3955": locked,
	"4150": locked,
	"4151": locked,
}

func mysqlError(number uint16, sqlState, text string) *ServerError {
	return lookUp(mysqlCodes, strconv.Itoa(int(number)), text, conditionOfClass(sqlState))
}

// redisCodes has the first words of error replies.
var redisCodes = map[string]condition{
	"ASK":         otherOwner,
	"BUSY":        outage("a script blocks the server"),
	"CLUSTERDOWN": outage("the cluster is down"),
	"CROSSSLOT":   refusal("the keys are in different slots of the cluster"),
	"DENIED":      refusal("the server is in protected mode"),
	"ERR":         refusal("the server refuses the command, its arguments or the database's number, or it has no password"),
	"LOADING":     outage("the server is loading its data"),
	"MASTERDOWN":  outage("the replica has lost its primary"),
	"MISCONF":     outage("the server can't save its data"),
	"MOVED":       otherOwner,
	"NOAUTH":      refusal(string(errNoPassword)),
	"NOPERM":      noPermission,
	"OOM":         outOfMemory,
	"WRONGPASS":   wrongPassword,
	"WRONGTYPE":   refusal("the key has another type"),
}

func redisError(reply string) *ServerError {
	code, text, _ := strings.Cut(reply, " ")
	// A full server uses the general code, so only the text separates it from a wrong command.
	if code == "ERR" && strings.HasPrefix(text, "max number of clients") {
		return &ServerError{Code: code, Meaning: full.meaning, IsOutage: true, Text: text}
	}
	return lookUp(redisCodes, code, text, otherOutage)
}
