package spec

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"
)

// These limits keep the cost of one attempt low.
const (
	// maxCheckItems limits each list in a CheckProbe.
	maxCheckItems = 32
	// maxCheckText limits a pattern, a header, an argument or a line of a dialogue, in bytes.
	maxCheckText = 4 << 10
	maxCheckBody = 64 << 10
)

// ValidateCheck validates a check after defaulting. Package jsonassert validates the meaning of JSON assertions.
func ValidateCheck(check *Check) []FieldError {
	c := checkChecker{&checker{}}
	s := &check.Spec
	c.meta(&check.Meta, true)
	validateTimeAnnotation(c.checker, &check.Meta, AnnotationPauseUntil)
	if check.Handler() == HandlerPush {
		c.withoutNodes(s)
	} else {
		c.timing(s)
		c.between("spec.from.nodes", int64(s.From.Nodes), 1, MaxCheckNodes)
	}
	c.wholeSeconds("spec.alertAfterSeconds", *s.AlertAfter, 0, 24*time.Hour)
	c.between("spec.from.quorum", int64(s.From.Quorum), 0, int64(max(1, s.From.Nodes)))
	c.labels("spec.from.nodeSelector", s.From.NodeSelector)
	if s.DependsOn != "" {
		c.syntax("spec.dependsOn", s.DependsOn, checkSubdomain)
	}
	c.atMost("spec.receivers", len(s.Receivers), MaxCheckReceivers)
	for i, name := range s.Receivers[:min(len(s.Receivers), MaxCheckReceivers)] {
		c.syntax(fmt.Sprintf("spec.receivers[%d]", i), name, checkDNSLabel)
	}
	c.addresses(&s.Probe)
	if handler := c.targets(s.Targets, s.Probe.Period); handler != "" {
		c.settings(handler, &s.Probe)
	}
	if s.Probe.TLS != nil && s.Probe.TLS.CertificateOnly {
		c.certificateOnly(s)
	}
	if s.Probe.HTTP != nil && slices.ContainsFunc(s.Targets, isPlainHTTP) {
		c.plainHTTP(s.Probe.HTTP)
	}
	return c.errs
}

type checkChecker struct{ *checker }

func (c checkChecker) between(at string, n, least, most int64) {
	if n < least || n > most {
		c.add(at, Invalid, n, fmt.Sprintf("must be between %d and %d", least, most))
	}
}

func (c checkChecker) wholeSeconds(at string, d, least, most time.Duration) {
	if d%time.Second != 0 {
		c.add(at, Invalid, d, "must be a whole number of seconds")
	} else {
		c.between(at, int64(d/time.Second), int64(least/time.Second), int64(most/time.Second))
	}
}

func (c checkChecker) timing(s *CheckSpec) {
	p := &s.Probe
	c.wholeSeconds("spec.periodSeconds", p.Period, time.Second, 24*time.Hour)
	if p.Period > 0 && p.Timeout > p.Period {
		c.add("spec.timeoutSeconds", Invalid, p.Timeout.Seconds(), "must not be longer than periodSeconds")
	} else if p.Period > 0 {
		c.wholeSeconds("spec.timeoutSeconds", p.Timeout, time.Second, time.Minute)
	}
	warnsTooLate := p.WarnAfter > 0 && p.WarnAfter >= p.Timeout
	if p.WarnAfter < 0 || warnsTooLate {
		c.add("spec.warnAfter", Invalid, p.WarnAfter, "must be positive and shorter than timeoutSeconds")
	}
	c.between("spec.failureThreshold", int64(p.FailureThreshold), 1, 100)
	c.between("spec.successThreshold", int64(p.SuccessThreshold), 1, 100)
	c.between("spec.warnFailurePercent", int64(*cmp.Or(p.WarnFailurePercent, new(int32))), 0, 50)
	c.between("spec.certificateWarningDays", int64(*p.CertificateWarningDays), 0, 3650)
}

// addresses validates the settings that select the addresses of a name.
func (c checkChecker) addresses(p *CheckProbe) {
	c.oneOfIfSet("spec.ipFamily", string(p.IPFamily), string(IPv4), string(IPv6))
	if p.IPFamilyFallback && p.IPFamily == "" {
		c.add("spec.ipFamilyFallback", Forbidden, nil, "it needs ipFamily")
	}
	c.oneOfIfSet("spec.addresses", string(p.Addresses), string(AnyAddress), string(AllAddresses))
	const at = "spec.dnsConfig.nameservers"
	c.atMost(at, len(p.Nameservers), MaxNameservers)
	eachItem(c, at, p.Nameservers, func(at, text string) {
		if server := ParseNameserver(text); server.Port() == 0 || server.Addr().Zone() != "" {
			c.add(at, Invalid, text, "must be IP or IP:PORT, such as 192.0.2.53 or [2001:db8::53]:5353")
		}
	})
}

// targets returns the handler of the first valid target, or "".
func (c checkChecker) targets(urls []string, period time.Duration) (handler CheckHandler) {
	if len(urls) == 0 {
		c.add("spec.targets", Required, nil, "")
	}
	c.atMost("spec.targets", len(urls), MaxCheckTargets)
	seen := map[string]bool{}
	warning := ""
	for i, url := range urls[:min(len(urls), MaxCheckTargets)] {
		at := fmt.Sprintf("spec.targets[%d]", i)
		switch t, err := ParseTarget(url); {
		case err != nil:
			c.add(at, Invalid, nil, err.Error())
		case seen[url]:
			c.add(at, Duplicate, url, "")
		case handler != "" && t.Handler != handler:
			c.add(at, Invalid, url, fmt.Sprintf("must use the handler %s, like the targets before it: create another check", handler))
		default:
			handler = t.Handler
			seen[url] = true
			if harm, remedy := Lockout(t.Port, period); harm != "" && handler == HandlerTCP {
				warning = harm + ": " + remedy
			}
		}
	}
	if warning != "" {
		c.warn("spec.targets", warning)
	}
	return handler
}

// settings validates the settings of the handler, and refuses those of other handlers.
func (c checkChecker) settings(handler CheckHandler, p *CheckProbe) {
	for _, protocol := range protocols {
		at := "spec." + string(protocol.handler)
		isOwn := protocol.handler == handler
		switch {
		case isOwn && protocol.hasSettings(p):
			protocol.validate(c, at, p)
		case isOwn && protocol.needsSettings:
			c.add(at, Required, nil, fmt.Sprintf("for %s:// targets", protocol.schemes[0].name))
		case protocol.hasSettings(p):
			c.add(at, Forbidden, nil, fmt.Sprintf("the targets use the handler %s", handler))
		}
	}
	if p.TLS == nil {
		return
	}
	if !handler.UsesTLS() {
		c.add("spec.tlsConfig", Forbidden, nil, fmt.Sprintf("the handler %s does not use TLS", handler))
	}
	if p.TLS.SecretName != "" {
		c.syntax("spec.tlsConfig.secretName", p.TLS.SecretName, checkSubdomain)
	}
	if p.TLS.ServerName != "" {
		c.syntax("spec.tlsConfig.serverName", p.TLS.ServerName, checkHost)
	}
}

// certificateOnly requires a handshake with each target, and refuses the settings that apply after it.
func (c checkChecker) certificateOnly(s *CheckSpec) {
	const at = "spec.tlsConfig.certificateOnly"
	p := &s.Probe
	steps := cmp.Or(p.TCP, &TCPCheck{}).QueryResponse
	start := slices.IndexFunc(steps, func(step QueryResponse) bool { return step.StartTLS })
	if p.HTTP != nil || p.WebSocket != nil || p.GRPC != nil || start < len(steps)-1 {
		c.add(at, Forbidden, nil, "the attempt ends with the handshake: remove the settings for requests, responses and later steps")
	}
	for _, url := range s.Targets {
		if t, _ := ParseTarget(url); t.TLS == (start >= 0) {
			c.add(at, Forbidden, nil, "each target needs either a scheme with TLS or a step with starttls")
			return
		}
	}
}

// text reports whether a text has at most limit bytes.
func (c checkChecker) text(at, text string, limit int) bool {
	if len(text) > limit {
		c.add(at, TooLong, nil, fmt.Sprintf("at most %d bytes", limit))
	}
	return len(text) <= limit
}

var (
	// byteEscapes matches escapes before any character class that make sense only as bytes: a control character, UTF-8, or a signature.
	byteEscapes = regexp.MustCompile(`(?i)^([^[\\]|\\.)*\\x([89]|[c-f].\\x[ab]|ff\\x)`)
	// LooksAhead matches a pattern whose match may depend on the next character.
	LooksAhead = regexp.MustCompile(`\$|\\[bBz]`)
)

func (c checkChecker) pattern(at, pattern string) {
	if !c.text(at, pattern, maxCheckText) {
		return
	}
	switch tree, err := syntax.Parse(pattern, syntax.Perl); {
	case err != nil:
		c.add(at, Invalid, pattern, err.Error())
	case neverMatches(tree):
		c.add(at, Invalid, pattern, `can never match: ^ and $ are the ends of the text, so write \$ for the sign, or (?m) for lines`)
	case byteEscapes.MatchString(pattern):
		c.add(at, Invalid, pattern, `\xNN is a character, not a byte: write the character itself, or \x{NN}`)
	}
}

// neverMatches reports whether a pattern needs a character directly before the start of the text, or after its end.
func neverMatches(re *syntax.Regexp) bool {
	for i := 1; i < len(re.Sub) && re.Op == syntax.OpConcat; i++ {
		first, second := re.Sub[i-1], re.Sub[i]
		if first.Op == syntax.OpEndText && needsCharacter(second) || needsCharacter(first) && second.Op == syntax.OpBeginText {
			return true
		}
	}
	return false
}

func needsCharacter(re *syntax.Regexp) bool {
	return len(re.Rune) > 0 || re.Op == syntax.OpPlus && needsCharacter(re.Sub[0])
}

// alwaysMatches reports whether a valid pattern matches the empty start of every text.
func alwaysMatches(pattern string) bool {
	if len(pattern) > maxCheckText || LooksAhead.MatchString(pattern) {
		return false
	}
	matches, _ := regexp.MatchString(pattern, "") // checkChecker.pattern reports the error
	return matches
}

// eachItem validates the length and the items of a list.
func eachItem[T any](c checkChecker, at string, items []T, validate func(at string, item T)) {
	c.atMost(at, len(items), maxCheckItems)
	for i, item := range items[:min(len(items), maxCheckItems)] {
		validate(fmt.Sprintf("%s[%d]", at, i), item)
	}
}

func (c checkChecker) header(at string, h CheckHeader) {
	switch name := strings.ToLower(h.Name); {
	case !isHeaderName(name) || len(name) > 256:
		c.add(at+".name", Invalid, h.Name, "a valid HTTP header must consist of alphanumeric characters or '-'")
	case name == "content-length" || name == "transfer-encoding":
		c.add(at+".name", Forbidden, h.Name, "muster sets this header")
	case name == "authorization" && h.Value != "":
		c.warn(at+".value", "viewers can read this value: use valueFrom.secretKeyRef")
	}
	if c.text(at+".value", h.Value, maxCheckText) && !IsHeaderValue(h.Value) {
		c.add(at+".value", Invalid, nil, "must not contain control characters")
	}
	if h.Secret != nil {
		if h.Value != "" {
			c.add(at+".valueFrom", Invalid, nil, "may not be specified when `value` is not empty")
		}
		c.requiredSyntax(at+".valueFrom.secretKeyRef.name", h.Secret.Name, checkSubdomain)
		c.requiredSyntax(at+".valueFrom.secretKeyRef.key", h.Secret.Key, checkConfigKey)
	}
}

// IsHeaderValue reports whether s has no control characters other than tabs.
func IsHeaderValue(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f })
}

var hostName = regexp.MustCompile(`^\w[\w-]{0,62}(\.\w[\w-]{0,62})*\.?$`)

// checkHost returns why s is neither an IP address nor a host name, or "". Unlike the names of objects, host names may have upper
// case, underscores and a final dot.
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
