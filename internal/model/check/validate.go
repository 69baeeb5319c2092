package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// These limits keep the cost of one attempt low.
const (
	// maxCheckItems limits each list in a Probe.
	maxCheckItems = 32
	// maxCheckText limits a pattern, a header, an argument or a line to send or expect, in bytes.
	maxCheckText = 4 << 10
	maxCheckBody = 64 << 10
)

// Validate validates a check. Call Default first. Validate checks only the size and form of JSON
// assertions; package jsonassert validates their meaning.
func Validate(check *Check) []validation.FieldError {
	s := &check.Spec
	errs := spec.ValidateMeta(&check.Meta)
	errs = append(errs, spec.ValidateTimeAnnotation(&check.Meta, spec.AnnotationPauseUntil)...)
	errs = append(errs, spec.ValidateTimeAnnotation(&check.Meta, spec.AnnotationAbsentUntil)...)
	errs = append(errs, validateGuide(check.Annotations)...)
	if check.Handler() == HandlerPush {
		errs = append(errs, validateNoNodeSettings(s)...)
	} else {
		errs = append(errs, validateTiming(s)...)
		errs = append(errs, validateNodeCounts(&s.From)...)
	}
	errs.WholeSeconds("spec.alertAfterSeconds", *s.AlertAfter, 0, 24*time.Hour)
	errs = append(errs, spec.ValidateLabels("spec.from.nodeSelector", s.From.NodeSelector)...)
	if s.DependsOn != "" {
		errs.Syntax("spec.dependsOn", s.DependsOn, validation.CheckSubdomain)
	}
	errs = append(errs, validateObjective(s.Objective)...)
	errs.AtMost("spec.receivers", len(s.Receivers), MaxReceivers)
	for i, name := range s.Receivers[:min(len(s.Receivers), MaxReceivers)] {
		errs.Syntax(fmt.Sprintf("spec.receivers[%d]", i), name, validation.CheckDNSLabel)
	}
	errs = append(errs, validateAddresses(&s.Probe)...)
	errs = append(errs, validateStepOrigins(s)...)
	handler, targetErrs := validateTargets(s.Targets, s.Probe.Period)
	errs = append(errs, targetErrs...)
	if handler != "" {
		errs = append(errs, validateSettings(handler, &s.Probe)...)
	}
	if handler == HandlerDatabase {
		errs = append(errs, validateDatabaseCheck(s)...)
	}
	errs = append(errs, validateEnv(handler, &s.Probe)...)
	if s.Probe.TLS != nil && s.Probe.TLS.CertificateOnly {
		errs = append(errs, validateCertificateOnly(s)...)
	}
	if s.Probe.HTTP != nil && slices.ContainsFunc(s.Targets, isPlainHTTP) {
		errs = append(errs, validatePlainHTTP("spec.http", s.Probe.HTTP)...)
	}
	// The search for passwords reads all texts, so it runs only if they are within their limits.
	if !errs.HasErrors() {
		errs = append(errs, warnAboutLiterals(s)...)
	}
	return errs
}

func validateNodeCounts(from *From) validation.List {
	var errs validation.List
	if !from.EachNode {
		errs.Between("spec.from.nodes", int64(from.Nodes), 1, MaxNodes)
		errs.Between("spec.from.quorum", int64(from.Quorum), 0, int64(max(1, from.Nodes)))
		return errs
	}
	if from.Nodes != 0 {
		errs.Add("spec.from.nodes", validation.Forbidden, nil, "remove it, because every selected node probes with eachNode")
	}
	if from.Quorum != 0 {
		errs.Add("spec.from.quorum", validation.Forbidden, nil, "remove it, because every node has its own verdict with eachNode")
	}
	return errs
}

func validateTiming(s *Spec) validation.List {
	p := &s.Probe
	var errs validation.List
	errs.WholeSeconds("spec.periodSeconds", p.Period, time.Second, 24*time.Hour)
	if p.Period > 0 && p.Timeout > p.Period {
		errs.Add("spec.timeoutSeconds", validation.Invalid, p.Timeout.Seconds(), "must not be longer than periodSeconds")
	} else if p.Period > 0 {
		errs.WholeSeconds("spec.timeoutSeconds", p.Timeout, time.Second, time.Minute)
	}
	warnsTooLate := p.WarnAfter > 0 && p.WarnAfter >= p.Timeout
	if p.WarnAfter < 0 || warnsTooLate {
		errs.Add("spec.warnAfter", validation.Invalid, p.WarnAfter, "must be positive and shorter than timeoutSeconds")
	}
	errs.Between("spec.failureThreshold", int64(p.FailureThreshold), 1, 100)
	errs.Between("spec.successThreshold", int64(p.SuccessThreshold), 1, 100)
	if p.WarnFailurePercent != nil {
		errs.Between("spec.warnFailurePercent", int64(*p.WarnFailurePercent), 0, 50)
	}
	errs.Between("spec.certificateWarningDays", int64(*p.CertificateWarningDays), 0, 3650)
	return errs
}

// validateAddresses validates the settings that select the addresses of a name.
func validateAddresses(p *Probe) validation.List {
	var errs validation.List
	errs.OneOfIfSet("spec.ipFamily", string(p.IPFamily), string(IPv4), string(IPv6))
	if p.IPFamilyFallback && p.IPFamily == "" {
		errs.Add("spec.ipFamilyFallback", validation.Forbidden, nil, "it needs ipFamily")
	}
	errs.OneOfIfSet("spec.addresses", string(p.Addresses), string(AnyAddress), string(AllAddresses))
	const at = "spec.dnsConfig.nameservers"
	errs.AtMost(at, len(p.Nameservers), spec.MaxNameservers)
	return append(errs, validateItems(at, p.Nameservers, validateNameserver)...)
}

func validateNameserver(at, text string) validation.List {
	var errs validation.List
	if server := ParseNameserver(text); server.Port() == 0 || server.Addr().Zone() != "" {
		errs.Add(at, validation.Invalid, text, "must be IP or IP:PORT, such as 192.0.2.53 or [2001:db8::53]:5353")
	}
	return errs
}

// validateTargets validates the URLs of a check. It also returns the handler of the first valid
// target, or "".
func validateTargets(urls []string, period time.Duration) (handler spec.CheckHandler, errs validation.List) {
	if len(urls) == 0 {
		errs.Add("spec.targets", validation.Required, nil, "")
	}
	errs.AtMost("spec.targets", len(urls), MaxTargets)
	seen := map[string]bool{}
	warning := ""
	for i, url := range urls[:min(len(urls), MaxTargets)] {
		at := fmt.Sprintf("spec.targets[%d]", i)
		switch t, err := ParseTarget(url); {
		case err != nil:
			errs.Add(at, validation.Invalid, nil, err.Error())
		case seen[url]:
			errs.Add(at, validation.Duplicate, url, "")
		case handler != "" && t.Handler != handler:
			errs.Add(at, validation.Invalid, url, fmt.Sprintf("must use the handler %s, like the targets before it: create another check", handler))
		default:
			handler = t.Handler
			seen[url] = true
			if harm, remedy := spec.Lockout(t.Port, period); harm != "" && handler == HandlerTCP {
				warning = harm + ": " + remedy
			}
		}
	}
	if warning != "" {
		errs.Warn("spec.targets", warning)
	}
	return handler, errs
}

// validateSettings validates the settings of the given handler, and rejects the settings of all
// other handlers.
func validateSettings(handler spec.CheckHandler, p *Probe) validation.List {
	var errs validation.List
	for _, protocol := range protocols {
		at := "spec." + string(protocol.handler)
		isOwn := protocol.handler == handler
		switch {
		case isOwn && protocol.hasSettings(p):
			errs = append(errs, protocol.validate(at, p)...)
		case isOwn && protocol.needsSettings:
			errs.Add(at, validation.Required, nil, fmt.Sprintf("for %s:// targets", protocol.schemes[0].name))
		case protocol.hasSettings(p):
			errs.Add(at, validation.Forbidden, nil, fmt.Sprintf("the targets use the handler %s", handler))
		}
	}
	if p.TLS == nil {
		return errs
	}
	if !UsesTLS(handler) {
		errs.Add("spec.tlsConfig", validation.Forbidden, nil, fmt.Sprintf("the handler %s does not use TLS", handler))
	}
	if p.TLS.SecretName != "" {
		errs.Syntax("spec.tlsConfig.secretName", p.TLS.SecretName, validation.CheckSubdomain)
	}
	if p.TLS.ServerName != "" {
		errs.Syntax("spec.tlsConfig.serverName", p.TLS.ServerName, checkHost)
	}
	if p.TLS.InsecureSkipVerify && p.sendsPassword() {
		errs.Warn("spec.tlsConfig.insecureSkipVerify",
			"a false server could read the password or token that the check sends: prefer the server's CA in tlsConfig.secretName")
	}
	return errs
}

// validateCertificateOnly validates a check whose attempts end with the TLS handshake. Each target
// must lead to a handshake. Settings that would apply only after the handshake are rejected.
func validateCertificateOnly(s *Spec) validation.List {
	const at = "spec.tlsConfig.certificateOnly"
	p := &s.Probe
	steps := cmp.Or(p.TCP, &TCP{}).QueryResponse
	start := slices.IndexFunc(steps, func(step QueryResponse) bool { return step.StartTLS })
	var errs validation.List
	if httpProtocol.hasSettings(p) || p.WebSocket != nil || p.GRPC != nil || p.Database.needsLogin() || start < len(steps)-1 {
		errs.Add(at, validation.Forbidden, nil,
			"the attempt ends with the handshake: remove the settings for logins, requests, responses and later steps")
	}
	startsTLSLater := start >= 0 || p.Database.requiresTLS()
	for _, url := range s.Targets {
		if t, _ := ParseTarget(url); t.TLS == startsTLSLater {
			errs.Add(at, validation.Forbidden, nil, "each target needs either a scheme with TLS, a step with starttls, or database.tls")
			return errs
		}
	}
	return errs
}

func validateLength(at, text string, limit int) validation.List {
	var errs validation.List
	if len(text) > limit {
		errs.Add(at, validation.TooLong, nil, fmt.Sprintf("at most %d bytes", limit))
	}
	return errs
}

var (
	// byteEscapes finds a common mistake in a regular expression: an escape such as \x89 that is
	// meant as a byte. Go reads it as a Unicode character. byteEscapes matches only escapes that
	// make no sense as characters: a control character, the bytes of a UTF-8 sequence, or a file
	// signature that begins with \xff. It does not look beyond the first character class.
	byteEscapes = regexp.MustCompile(`(?i)^([^[\\]|\\.)*\\x([89]|[c-f].\\x[ab]|ff\\x)`)
	// LooksAhead matches a regular expression that contains $, \b, \B or \z. Whether such an
	// expression matches can depend on the character after the match.
	LooksAhead = regexp.MustCompile(`\$|\\[bBz]`)
)

func validatePattern(at, pattern string) validation.List {
	if errs := validateShortText(at, pattern); len(errs) > 0 {
		return errs
	}
	var errs validation.List
	switch tree, err := syntax.Parse(pattern, syntax.Perl); {
	case err != nil:
		errs.Add(at, validation.Invalid, pattern, err.Error())
	case neverMatches(tree):
		errs.Add(at, validation.Invalid, pattern,
			`can never match: ^ and $ are the ends of the text, so write \$ for the sign, or (?m) for lines`)
	case byteEscapes.MatchString(pattern):
		errs.Add(at, validation.Invalid, pattern, `\xNN is a character, not a byte: write the character itself, or \x{NN}`)
	case strings.Contains(pattern, "\b"):
		errs.Add(at, validation.Invalid, pattern,
			`has a backspace, which is what \b means in double quotes: use single quotes for a word boundary, or the pattern \x08`)
	}
	return errs
}

// warnAboutFinalNewline warns about a text that must not occur, if it ends with a newline. A YAML
// block adds that newline unseen. The text then never matches, and the check always passes.
func warnAboutFinalNewline(at, text string) validation.List {
	var errs validation.List
	if strings.HasSuffix(text, "\n") {
		errs.Warn(at, `ends with a newline, so the same text without a newline passes: begin a YAML block with "|-" or ">-"`)
	}
	return errs
}

// neverMatches reports whether a pattern needs a character directly before the start of the text,
// or after its end.
func neverMatches(re *syntax.Regexp) bool {
	for i := 1; i < len(re.Sub) && re.Op == syntax.OpConcat; i++ {
		first, second := re.Sub[i-1], re.Sub[i]
		textAfterEnd := first.Op == syntax.OpEndText && needsCharacter(second)
		textBeforeStart := needsCharacter(first) && second.Op == syntax.OpBeginText
		if textAfterEnd || textBeforeStart {
			return true
		}
	}
	return false
}

// needsCharacter reports whether re is a literal or a character class, or one or more repetitions
// of such an expression.
func needsCharacter(re *syntax.Regexp) bool {
	if re.Op == syntax.OpPlus {
		return needsCharacter(re.Sub[0])
	}
	return len(re.Rune) > 0
}

// alwaysMatches reports whether a pattern matches every text. That is the case if it matches the
// empty text, and does not depend on the next character. It returns false for an invalid pattern.
func alwaysMatches(pattern string) bool {
	if len(pattern) > maxCheckText || LooksAhead.MatchString(pattern) {
		return false
	}
	matches, _ := regexp.MatchString(pattern, "") // validatePattern reports the error
	return matches
}

// validateItems validates the length and the items of a list. It does not examine the items beyond
// the limit.
func validateItems[T any](at string, items []T, validate func(at string, item T) validation.List) validation.List {
	var errs validation.List
	errs.AtMost(at, len(items), maxCheckItems)
	for i, item := range items[:min(len(items), maxCheckItems)] {
		errs = append(errs, validate(fmt.Sprintf("%s[%d]", at, i), item)...)
	}
	return errs
}

func validateHeader(at string, h Header) validation.List {
	var errs validation.List
	switch name := strings.ToLower(h.Name); {
	case !validation.IsHeaderName(name) || len(name) > 256:
		errs.Add(at+".name", validation.Invalid, h.Name, "a valid HTTP header must consist of alphanumeric characters or '-'")
	case name == "content-length" || name == "transfer-encoding":
		errs.Add(at+".name", validation.Forbidden, h.Name, "muster sets this header")
	}
	errs = append(errs, validateShortText(at+".value", h.Value)...)
	if len(h.Value) <= maxCheckText && !IsHeaderValue(h.Value) {
		errs.Add(at+".value", validation.Invalid, nil, "must not contain control characters")
	}
	return append(errs, validateValueFrom(at+".valueFrom", h.Secret, h.Value)...)
}

// IsHeaderValue reports whether s has no control characters other than tabs.
func IsHeaderValue(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return (r < ' ' && r != '\t') || r == 0x7f })
}

var hostName = regexp.MustCompile(`^\w[\w-]{0,62}(\.\w[\w-]{0,62})*\.?$`)

// checkHost returns "" if s is an IP address or a host name, and otherwise an error message. Unlike
// the names of objects, host names may have upper case, underscores and a final dot.
func checkHost(s string) string {
	s = ASCIIHost(s)
	ip, err := netip.ParseAddr(s)
	isAddress := err == nil && ip.Zone() == ""
	isName := len(s) <= 254 && hostName.MatchString(s)
	if isAddress || isName {
		return ""
	}
	return "must be an IP address or a host name"
}
