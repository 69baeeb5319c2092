package convert

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// comparison splits a condition into the fields of a [condition].
var comparison = regexp.MustCompile(`(?s)^(\S+) +([=!]=|[<>]=?) +((any|pat)\((.*)\)|.+)$`)

// notConstant matches a right side with a placeholder or a second comparison.
var notConstant = regexp.MustCompile(`\[[A-Z_]+\]|^(len\(|has\()?\[(?i:body|status|ip)\]| [=!]= `)

// jsonField matches a left side such as [BODY].items[0].name or has([BODY].id). Its groups are the function and the JSON path.
var jsonField = regexp.MustCompile(`^(?:(has|len)\()?\[BODY\]((?:\.[\pL\w][\pL\w-]*|\.?\[\d+\])+)\)?$`)

// otherList matches a right side with a list that listToJSON can't translate. Gatus writes a list as [a b], and never as JSON.
var otherList = regexp.MustCompile(`^\[.*([,"]|map\[).*\]$|^any\(.*\[|^pat\(\\\[`)

// listToJSON extends the pattern for a list such as [a b] to its JSON text.
var listToJSON = strings.NewReplacer(`\[`, `\["?`, `\]`, `"?\]`, " ", `("?,"?| )`)

// unquoteGlob restores the escapes, wildcards and classes of a glob after regexp.QuoteMeta.
var unquoteGlob = strings.NewReplacer(`\\\`, `\`, `\\`, "", `\*`, ".*", `\?`, ".", `\[\^`, "[^", `\[`, "[", `\]`, "]")

// listSeparator matches a comma in any(LIST).
var listSeparator = regexp.MustCompile(`\s*,\s*`)

// addConditions translates the endpoint's conditions.
func (e *endpoint) addConditions(path string) {
	e.refuseIf(len(e.conditions) == 0, path, "there are no conditions")
	lacksServing := strings.HasPrefix(e.scheme, "grpc") && !strings.Contains(strings.Join(e.conditions, " "), "== SERVING")
	e.refuseIf(lacksServing, path, "the check would also need the condition [BODY].status == SERVING")
	for _, text := range e.conditions {
		m := comparison.FindStringSubmatch(strings.TrimSpace(text))
		ok := m != nil && !notConstant.MatchString(m[3]) && e.add(condition{m[1], m[2], m[3], m[4], m[5]})
		e.refuseIf(!ok, path, "the condition "+text+" "+untranslated)
	}
}

// condition is a comparison with a constant, such as "[STATUS] < 300". If the right side is any(LIST) or pat(GLOB), function and
// argument are its parts.
type condition struct{ left, op, right, function, argument string }

// add adds a condition to the draft, and reports whether that was possible.
func (e *endpoint) add(c condition) bool {
	h := &e.http
	limit := c.duration()
	field := jsonField.FindStringSubmatch(c.left)
	switch {
	case c.left == "[CONNECTED]" && c.wants("true", "false"): // every check requires this
	case c.left == "[RESPONSE_TIME]" && c.op[0] == '<' && limit > 0:
		e.WarnAfter = shorter(e.WarnAfter, limit)
	case c.left == "[CERTIFICATE_EXPIRATION]" && c.op[0] == '>' && limit > 0 && e.CertificateWarningDays != nil:
		*e.CertificateWarningDays = max(*e.CertificateWarningDays, int32((limit-1)/(24*time.Hour))+1) // rounded up
		// Without a redirect to https://, there is no certificate, and Gatus fails.
		h.FailIfNotSSL = e.scheme == "http"

	case e.isHTTP() && c.left == "[STATUS]":
		return narrow(&h.ValidStatusCodes, c)
	case e.isHTTP() && c.left == "[BODY]" && c.op == "==":
		h.FailIfBodyNotMatchesRegexp = append(h.FailIfBodyNotMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && c.left == "[BODY]" && c.op == "!=":
		h.FailIfBodyMatchesRegexp = append(h.FailIfBodyMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && c.left == "len([BODY])" && c.op == ">" && c.right == "0": // other limits may mean bytes or items
		h.FailIfBodyMatchesRegexp = append(h.FailIfBodyMatchesRegexp, `^(\[\s*\]\s*)?$`)
	case e.isHTTP() && field != nil && field[1] == "has": // for Gatus, null is absent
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

	case e.isWebSocket() && c.left == "[BODY]" && c.op == "==" && e.reply == "": // a second pattern would wait for a second message
		e.reply = c.bodyPattern()

	case e.DNS != nil && c.left == "[DNS_RCODE]":
		return narrow(&e.DNS.ValidRcodes, c)
	case e.DNS != nil && c.left == "[BODY]" && c.op == "==" && slices.Contains(strings.Fields("A AAAA CNAME MX NS PTR"), e.DNS.QueryType):
		// For these types, [BODY] is the last field of a record. An MX record has a number before it.
		e.DNS.FailIfNoneMatchesRegexp = append(e.DNS.FailIfNoneMatchesRegexp, `\t`+e.DNS.QueryType+`\t(\d+ )?`+c.pattern()+"$")

	case strings.HasPrefix(e.scheme, "grpc") && c.left == "[BODY].status" && c.op == "==" && c.right == "SERVING": // always required
	default:
		return false
	}
	return true
}

// wants reports whether the condition requires one of two values.
func (c condition) wants(value, opposite string) bool {
	return c.op == "==" && c.right == value || c.op == "!=" && c.right == opposite
}

// assertion translates a condition on a JSON value or its length. Validation refuses a bound that is not a number.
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
	case value != c.right:
		*in = []string{value, c.right}
	case isInteger && !ofLength && c.op == "==": // unlike equals, bounds accept the string "007" for 7
		a.AtLeast, a.AtMost = &value, &value
	case isInteger && !ofLength:
		a.NotEquals, a.NotMatches = &value, new(`^\+?0*`+value+"$")
	default:
		*equals = &value
	}
	return a
}

// decimal returns the right side. If Gatus reads it as an integer, such as 010 or 0x8, it returns the decimal form.
func (c condition) decimal() (text string, isInteger bool) {
	if n, err := strconv.ParseInt(c.right, 0, 64); err == nil {
		return fmt.Sprint(n), true
	}
	return c.right, false
}

// narrow keeps the codes that satisfy a condition, and reports whether any are left.
func narrow[T any](codes *[]T, c condition) bool {
	equal, err := regexp.Compile("^" + c.pattern() + "$")
	*codes = slices.DeleteFunc(slices.Clone(*codes), func(code T) bool { return err != nil || !c.holds(fmt.Sprint(code), equal) })
	return len(*codes) > 0
}

// holds reports whether a code satisfies the condition. equal matches the codes that equal the right side.
func (c condition) holds(code string, equal *regexp.Regexp) bool {
	if c.op == "==" || c.op == "!=" {
		return equal.MatchString(code) == (c.op == "==")
	}
	left, leftErr := strconv.Atoi(code)
	right, rightErr := strconv.Atoi(c.right)
	ordered := left < right && c.op[0] == '<' || left > right && c.op[0] == '>' || left == right && strings.HasSuffix(c.op, "=")
	return leftErr == nil && rightErr == nil && ordered
}

// duration returns the right side as a duration, or 0. A bare number has the unit milliseconds.
func (c condition) duration() time.Duration {
	withUnit, _ := time.ParseDuration(c.right)
	ms, _ := strconv.Atoi(c.right)
	return cmp.Or(withUnit, time.Duration(ms)*time.Millisecond)
}

// pattern returns the regular expression for the right side.
func (c condition) pattern() string {
	switch c.function {
	case "any":
		return "(" + listSeparator.ReplaceAllString(regexp.QuoteMeta(strings.TrimSpace(c.argument)), "|") + ")"
	case "pat":
		return unquoteGlob.Replace(regexp.QuoteMeta(c.argument))
	}
	return regexp.QuoteMeta(c.right)
}

// bodyPattern returns the pattern for a whole body, which Gatus trims. A wildcard at an end needs no anchor.
func (c condition) bodyPattern() string {
	return "(?s)" + strings.TrimSuffix(strings.TrimPrefix(`^\s*`+c.pattern()+`\s*$`, `^\s*.*`), `.*\s*$`)
}
