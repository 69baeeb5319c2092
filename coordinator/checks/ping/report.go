package ping

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// This file reads what the URL of a ping reports. Healthchecks has the result in the path. Other
// services have it in a query parameter, and a job that comes from there often keeps its
// parameters:
//
//	Uptime Kuma        status=up|down, msg
//	Gatus              success=true|false, error
//	Cronitor           state=run|complete|ok|fail, status_code, message, series
//	Sentry             status=in_progress|ok|error, check_in_id
//	Dead Man's Snitch  s (the exit status), m

// result is what one part of a URL states about a run. If the parts differ, the highest value wins,
// so that nothing hides a failure.
type result int

const (
	unstated result = iota
	// hasError is a failure only if no other part states a result, because Gatus ignores the error
	// text of a successful run.
	hasError
	succeeded
	started
	logged
	unreadable
	failed
)

// statement is a result with its details.
type statement struct {
	result   result
	exitCode int32
	// problem is set if the result is unreadable.
	problem error
}

// report is the content of a ping's URL, apart from the token.
type report struct {
	signal         musterv1.PingSignal
	exitCode       int32
	runID, message string
}

var errUnknownAction = errors.New("the path must end with the token, /start, /fail, /log or an exit status")

// actionInQuery matches a query to which a tool has appended an action, because the URL in its
// settings already had a query. Only two parameters, of Healthchecks and Uptime Kuma, can't have
// such a value of their own. After any other, only "/fail" counts.
var actionInQuery = regexp.MustCompile(`(?:^|&)(?:create|ping)=[^&/]*/+(start|fail|log|\d+)$|/(fail)$`)

// readReport reads the action, which is the part of the path after the token, and the query. It
// returns errUnknownAction for an unknown path, and another error for a result that it can't read.
func readReport(action string, u *url.URL) (report, error) {
	ofPath, err := readAction(action)
	if err != nil {
		return report{}, err
	}
	statements := []statement{ofPath}
	if match := actionInQuery.FindStringSubmatch(u.RawQuery); match != nil {
		appended, _ := readAction(match[1] + match[2]) // the pattern matches only known actions
		statements = append(statements, appended)
	}
	// URL.Query drops a parameter that has a semicolon or an invalid escape. That must not happen
	// to a result.
	for parameter := range strings.FieldsFuncSeq(u.RawQuery, func(r rune) bool { return strings.ContainsRune("&;?", r) }) {
		name, value, _ := strings.Cut(normalize(parameter), "=")
		statements = append(statements, readParameter(strings.TrimSpace(name), strings.TrimSpace(value)))
	}
	decisive := slices.MaxFunc(statements, func(a, b statement) int {
		return cmp.Or(cmp.Compare(a.result, b.result), cmp.Compare(a.exitCode, b.exitCode))
	})
	query := u.Query()
	r := report{
		signal: musterv1.PingSignal_PING_SIGNAL_SUCCESS, exitCode: decisive.exitCode,
		runID:   cmp.Or(query.Get("rid"), query.Get("series"), query.Get("check_in_id")),
		message: cmp.Or(query.Get("error"), query.Get("msg"), query.Get("message"), query.Get("m")),
	}
	failedWithoutCode := decisive.result == failed && decisive.exitCode == 0
	switch {
	case decisive.result == hasError || failedWithoutCode:
		r.signal = musterv1.PingSignal_PING_SIGNAL_FAIL
	case decisive.result == started:
		r.signal = musterv1.PingSignal_PING_SIGNAL_START
	case decisive.result == logged:
		r.signal = musterv1.PingSignal_PING_SIGNAL_LOG
	}
	return r, decisive.problem
}

// normalize returns a parameter without escapes, in lower case. It also removes backslashes, which
// zsh puts into a pasted URL.
func normalize(text string) string {
	if unescaped, err := url.QueryUnescape(text); err == nil {
		text = unescaped
	}
	return strings.ToLower(strings.ReplaceAll(text, `\`, ""))
}

var actions = map[string]result{"": unstated, "start": started, "fail": failed, "log": logged}

func readAction(action string) (statement, error) {
	if result, isKnown := actions[action]; isKnown {
		return statement{result: result}, nil
	}
	if strings.Trim(action, "0123456789") != "" {
		return statement{}, errUnknownAction
	}
	code, err := strconv.ParseUint(action, 10, 8)
	if err != nil {
		return statement{result: unreadable, problem: errors.New("the exit status in the path must be 0 to 255")}, nil
	}
	return exitStatement(int64(code)), nil
}

func exitStatement(code int64) statement {
	switch {
	case code == 0:
		return statement{result: succeeded}
	case code < 0 || code > 255:
		// Windows has such exit statuses, and the API has no place for them.
		return statement{result: failed}
	}
	return statement{result: failed, exitCode: int32(code)}
}

var (
	// states has no numbers, because 0 and 1 could be exit statuses or booleans.
	states = map[string]result{
		"up": succeeded, "ok": succeeded, "complete": succeeded, "completed": succeeded, "success": succeeded, "succeeded": succeeded,
		"run": started, "running": started, "start": started, "started": started, "in_progress": started,
		"down": failed, "error": failed, "fail": failed, "failed": failed, "failure": failed, "timeout": failed,
		// Uptime Kuma reads an empty status as none.
		"": unstated,
	}
	successFlags = map[string]result{"true": succeeded, "1": succeeded, "false": failed, "0": failed}
	failureFlags = map[string]result{"": failed, "true": failed, "1": failed, "false": succeeded, "0": succeeded}
	// noError has the values with which the parameter "error" states that there was none.
	noError = []string{"", "0", "false", "no", "none", "null"}
)

// readParameter returns what a query parameter states. Its name and value must be normalized.
func readParameter(name, value string) statement {
	oneOf := func(results map[string]result, want string) statement {
		if result, isKnown := results[value]; isKnown {
			return statement{result: result}
		}
		return unreadableParameter(name, want)
	}
	switch name {
	case "status", "state", "result":
		return oneOf(states, "a word such as up, down or start")
	case "success":
		return oneOf(successFlags, "true or false")
	case "fail", "failed":
		return oneOf(failureFlags, "true or false")
	case "error":
		if !slices.Contains(noError, value) {
			return statement{result: hasError}
		}
	case "s", "status_code", "exit_code", "exit_status", "exitcode":
		if value == "" {
			return statement{}
		}
		code, err := strconv.ParseInt(value, 10, 64)
		if err != nil {
			return unreadableParameter(name, "an exit status")
		}
		return exitStatement(code)
	}
	return statement{}
}

// unreadableParameter leaves the value out of its message, because viewers see the message, and the
// value may be anything.
func unreadableParameter(name, want string) statement {
	return statement{result: unreadable, problem: fmt.Errorf("the parameter %s must be %s", name, want)}
}
