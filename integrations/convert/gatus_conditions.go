package convert

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/model/check"
)

// comparison splits a condition into the fields of a [condition].
var comparison = regexp.MustCompile(`(?s)^(\S+) +([=!]=|[<>]=?) \s*((any|pat)\((.*)\)|.+)$`)

// notConstant matches the right side of a condition if it is not a constant: it has a placeholder
// such as [STATUS], a function of a placeholder, or a second comparison. Gatus accepts a
// placeholder in any case.
var notConstant = regexp.MustCompile(`\[[A-Z_]+\]|^(len|has)\(|^\[(?i:body|status|ip|connected|dns_rcode|response_time|\w+_expiration)\]` +
	`|^\[(?i:context)\]| [=!]= `)

// jsonField matches a left side such as [BODY].items[0].name or has([BODY].id). Its groups are the
// function and the JSON path.
var jsonField = regexp.MustCompile(`^(?:(has|len)\()?\[BODY\]((?:\.[\pL\w][\pL\w-]*|\.?\[\d+\])+)\)?$`)

// otherList matches the right side of a condition if it has a list that listToJSON can't translate,
// such as a list with quotes or maps.
var otherList = regexp.MustCompile(`^\[.*([,"]|map\[).*\]$|^any\(.*\[|^pat\(\\\[`)

// listToJSON adapts a regular expression for a list. Gatus formats a list as [a b] before it
// compares it, but a check sees the JSON text ["a","b"]. The input is a pattern for [a b], and the
// output matches both forms.
var listToJSON = strings.NewReplacer(`\[`, `\["?`, `\]`, `"?\]`, " ", `("?,"?| )`)

// globPart matches one part of a glob: an escaped character, a character class, or any other
// character.
var globPart = regexp.MustCompile(`(?s)\\.|\[(\\.|[^\\\]])+\]|.`)

// classPart matches the parts of a glob's character class that a regular expression reads
// differently.
var classPart = regexp.MustCompile(`(?s)\\.|\[`)

// listSeparator matches a comma in any(LIST).
var listSeparator = regexp.MustCompile(`\s*,\s*`)

// addConditions translates the endpoint's conditions.
func (e *endpoint) addConditions(at string) {
	e.refuseIf(len(e.conditions) == 0, at, "there are no conditions")
	lacksServing := strings.HasPrefix(e.scheme, "grpc") && !strings.Contains(strings.Join(e.conditions, " "), "== SERVING")
	e.refuseIf(lacksServing, at, "the check would also need the condition [BODY].status == SERVING")
	for _, text := range e.conditions {
		m := comparison.FindStringSubmatch(strings.TrimSpace(text))
		ok := m != nil && !notConstant.MatchString(m[3]) && e.add(condition{m[1], m[2], m[3], m[4], m[5]})
		e.refuseIf(!ok, at, "the condition "+text+" "+untranslated)
	}
}

// condition is a comparison with a constant, such as "[STATUS] < 300". If the right side is
// any(LIST) or pat(GLOB), function and argument are its parts.
type condition struct{ left, op, right, function, argument string }

// add adds a condition to the draft, and reports whether that was possible.
func (e *endpoint) add(c condition) bool {
	h := &e.http
	limit := c.duration()
	field := jsonField.FindStringSubmatch(c.left)
	switch {
	case c.isMalformed():
		return false
	case c.left == "[CONNECTED]" && c.wants("true", "false"):
		// There is nothing to add, because every check requires a connection.
	case c.left == "[RESPONSE_TIME]" && c.op[0] == '<' && limit > 0:
		e.WarnAfter = shorter(e.WarnAfter, limit)
	case c.left == "[CERTIFICATE_EXPIRATION]" && c.op[0] == '>' && limit > 0 && e.seesCertificate():
		// The limit is rounded up to whole days.
		*e.CertificateWarningDays = max(*e.CertificateWarningDays, int32((limit-1)/(24*time.Hour))+1)
		// Gatus takes the certificate from the last response. Without a certificate, this condition
		// fails in Gatus, so the check must fail too.
		h.FailIfNotSSL = e.isHTTP()

	case e.isHTTP() && c.left == "[STATUS]":
		return narrow(&h.ValidStatusCodes, c)
	case e.isHTTP() && c.left == "[BODY]" && c.op == "==":
		h.FailIfBodyNotMatchesRegexp = append(h.FailIfBodyNotMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && c.left == "[BODY]" && c.op == "!=":
		h.FailIfBodyMatchesRegexp = append(h.FailIfBodyMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && c.left == "len([BODY])" && c.op == ">" && c.right == "0":
		// Only "> 0" is translated, as "the body is not empty". Other numbers can't be translated,
		// because Gatus counts either bytes or the items of a list, depending on the response.
		h.FailIfBodyMatchesRegexp = append(h.FailIfBodyMatchesRegexp, `^(\[\s*\]\s*)?$`)
	case e.isHTTP() && field != nil && field[1] == "has":
		// Gatus treats a field with the value null as absent.
		switch {
		case c.wants("true", "false"):
			h.JSON = append(h.JSON, check.JSONAssertion{Path: field[2], NotEquals: new("null")})
		case c.wants("false", "true"):
			h.JSON = append(h.JSON, check.JSONAssertion{Path: field[2], Equals: new("null"), AllowMissing: true})
		default:
			return false
		}
	case e.isHTTP() && field != nil && !otherList.MatchString(c.right):
		h.JSON = append(h.JSON, c.assertion(field[2], field[1] == "len"))

	case e.isWebSocket() && c.left == "[BODY]" && c.op == "==" && e.reply == "":
		// Only one condition on the reply is translated. A second pattern would make the check wait
		// for a second message.
		e.reply = c.bodyPattern()

	case e.DNS != nil && c.left == "[DNS_RCODE]":
		return narrow(&e.DNS.ValidRcodes, c)
	case e.DNS != nil && c.left == "[BODY]" && c.op == "==" && slices.Contains(strings.Fields("A AAAA CNAME MX NS PTR"), e.DNS.QueryType):
		// For these DNS record types, [BODY] in Gatus is the last field of a record. The pattern
		// allows a number before that field, because an MX record has its priority there.
		e.DNS.FailIfNoneMatchesRegexp = append(e.DNS.FailIfNoneMatchesRegexp, `\t`+e.DNS.QueryType+`\t(\d+ )?`+c.pattern()+"$")

	case strings.HasPrefix(e.scheme, "grpc") && c.left == "[BODY].status" && c.op == "==" && c.right == "SERVING":
		// There is nothing to add, because a gRPC check always requires this status.
	default:
		return false
	}
	return true
}

// seesCertificate reports whether Gatus knows the expiry of the endpoint's certificate. For gRPC
// and WebSocket, it is always 0.
func (e *endpoint) seesCertificate() bool {
	return e.isHTTP() || e.scheme == "tls" || e.scheme == "starttls"
}

// isMalformed reports whether the condition has an unpaired parenthesis on its left side, or an
// invalid glob. Gatus accepts both, but reads them as plain text or as a pattern that never
// matches.
func (c condition) isMalformed() bool {
	if strings.Count(c.left, "(") != strings.Count(c.left, ")") {
		return true
	}
	_, err := path.Match(c.argument, "")
	return c.function == "pat" && err != nil
}

// wants reports whether the condition requires the given value, either as "== value" or as "!=
// opposite". Use it only if the left side of the condition has just two possible values, such as
// true and false.
func (c condition) wants(value, opposite string) bool {
	equalsValue := c.op == "==" && c.right == value
	differsFromOpposite := c.op == "!=" && c.right == opposite
	return equalsValue || differsFromOpposite
}

// octal matches an integer with a leading zero that has another value in base 10.
var octal = regexp.MustCompile(`^[-+]?0+[1-7][0-7]+$`)

// assertion translates a condition on a JSON value or on its length. It does not check that the
// right side of < or > is a number, because the check's validation does that later.
func (c condition) assertion(path string, ofLength bool) check.JSONAssertion {
	a := check.JSONAssertion{Path: path, OfLength: ofLength, AllowMissing: c.op == "!="}
	equals, in, matches := &a.Equals, &a.In, &a.Matches
	if c.op == "!=" {
		equals, in, matches = &a.NotEquals, &a.NotIn, &a.NotMatches
	}
	bounds := map[string]**string{"<": &a.LessThan, "<=": &a.AtMost, ">": &a.GreaterThan, ">=": &a.AtLeast}
	value, isInteger := c.decimal()
	switch {
	case bounds[c.op] != nil:
		*bounds[c.op] = &value
	case c.function == "any":
		*in = listSeparator.Split(strings.TrimSpace(c.argument), -1)
	case c.function == "pat":
		*matches = new("(?s)^" + c.pattern() + "$")
	case value[0] == '[':
		*matches = new("^" + listToJSON.Replace(c.pattern()) + "$")
	case isInteger && octal.MatchString(c.right):
		// Gatus reads 010 as 8, but as a value of a check, it would also equal the number 10.
		*matches = new("^(" + value + `(\.0+)?|` + regexp.QuoteMeta(c.right) + ")$")
	case value != c.right:
		*in = []string{value, c.right}
	case isInteger && !ofLength && c.op == "==":
		// Gatus compares integers by value, so the string "007" equals 7. A check's Equals does not
		// compare that way, but AtLeast and AtMost do. So set both of them to the value.
		a.AtLeast, a.AtMost = &value, &value
	case isInteger && !ofLength:
		a.NotEquals, a.NotMatches = &value, new(`^\+?0*`+value+"$")
	default:
		*equals = &value
	}
	return a
}

// decimal returns the right side of the condition. If Gatus reads that text as an integer, such as
// 010 or 0x8, decimal converts it to base 10.
func (c condition) decimal() (text string, isInteger bool) {
	if n, err := strconv.ParseInt(c.right, 0, 64); err == nil {
		return fmt.Sprint(n), true
	}
	return c.right, false
}

// narrow removes the status or response codes that don't satisfy a condition. It reports whether
// any codes are left.
func narrow[T any](codes *[]T, c condition) bool {
	equal, err := regexp.Compile("^" + c.pattern() + "$")
	*codes = slices.DeleteFunc(slices.Clone(*codes), func(code T) bool { return err != nil || !c.holds(fmt.Sprint(code), equal) })
	return len(*codes) > 0
}

// holds reports whether an HTTP status or a DNS response code satisfies the condition. The
// parameter equal is a regular expression for the right side of the condition. It is used for ==
// and !=.
func (c condition) holds(code string, equal *regexp.Regexp) bool {
	if c.op == "==" || c.op == "!=" {
		return equal.MatchString(code) == (c.op == "==")
	}
	left, leftErr := strconv.Atoi(code)
	decimal, _ := c.decimal()
	right, rightErr := strconv.Atoi(decimal)
	switch {
	case leftErr != nil || rightErr != nil:
		return false
	case left < right:
		return c.op[0] == '<'
	case left > right:
		return c.op[0] == '>'
	}
	return strings.HasSuffix(c.op, "=")
}

// duration returns the right side as a duration, or 0. A bare number has the unit milliseconds.
func (c condition) duration() time.Duration {
	if withUnit, err := time.ParseDuration(c.right); err == nil {
		return withUnit
	}
	decimal, _ := c.decimal()
	ms, _ := strconv.Atoi(decimal)
	return time.Duration(ms) * time.Millisecond
}

// pattern returns the regular expression for the right side.
func (c condition) pattern() string {
	switch c.function {
	case "any":
		return "(" + listSeparator.ReplaceAllString(regexp.QuoteMeta(strings.TrimSpace(c.argument)), "|") + ")"
	case "pat":
		return globPart.ReplaceAllStringFunc(c.argument, globPartToRegexp)
	}
	if decimal, _ := c.decimal(); decimal != c.right {
		return "(" + regexp.QuoteMeta(c.right) + "|" + decimal + ")"
	}
	return regexp.QuoteMeta(c.right)
}

// globPartToRegexp translates a match of globPart.
func globPartToRegexp(part string) string {
	switch {
	case part == "*":
		return ".*"
	case part == "?":
		return "."
	case part[0] == '[':
		return "[" + classPart.ReplaceAllStringFunc(part[1:], quoteInClass)
	}
	return regexp.QuoteMeta(strings.TrimPrefix(part, `\`))
}

// quoteInClass returns the last character of a text in a form that has no special meaning in the
// class of a regular expression.
func quoteInClass(text string) string {
	r, _ := utf8.DecodeLastRuneInString(text)
	return fmt.Sprintf(`\x{%x}`, r)
}

// bodyPattern returns the regular expression for a whole body. Gatus trims the body, so the
// expression allows white space at both ends. If the glob starts or ends with a wildcard, the
// expression omits the anchor at that end.
func (c condition) bodyPattern() string {
	return "(?s)" + strings.TrimSuffix(strings.TrimPrefix(`^\s*`+c.pattern()+`\s*$`, `^\s*.*`), `.*\s*$`)
}
