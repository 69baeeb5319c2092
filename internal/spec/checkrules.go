package spec

import (
	"fmt"
	"net/netip"
	"regexp"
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

// DNSQueryTypes and DNSRcodes are the values of DNSCheck.QueryType and DNSCheck.ValidRcodes.
var (
	DNSQueryTypes = strings.Fields("A AAAA ANY CAA CNAME DNSKEY DS HTTPS MX NAPTR NS PTR SOA SRV SSHFP SVCB TLSA TXT")
	DNSRcodes     = strings.Fields("NOERROR FORMERR SERVFAIL NXDOMAIN NOTIMP REFUSED")
)

// ValidateCheck validates a check after defaulting. It can't check the syntax of JSON paths; package manifest does that.
func ValidateCheck(check *Check) []FieldError {
	c, s := checkChecker{&checker{}}, &check.Spec
	c.meta("metadata", &check.Meta, true)
	if until, ok := check.Annotations[AnnotationPauseUntil]; ok && check.PausedUntil().IsZero() {
		c.add("metadata.annotations["+AnnotationPauseUntil+"]", Invalid, until, "must be a time such as 2006-01-02T15:04:05Z")
	}
	c.timing(s)
	c.between("spec.from.nodes", int64(s.From.Nodes), 1, MaxCheckNodes)
	c.between("spec.from.quorum", int64(s.From.Quorum), 0, int64(max(1, s.From.Nodes)))
	c.labels("spec.from.nodeSelector", s.From.NodeSelector)
	if s.DependsOn != "" {
		c.syntax("spec.dependsOn", s.DependsOn, checkSubdomain)
	}
	c.oneOfIfSet("spec.ipFamily", string(s.Probe.IPFamily), string(IPv4), string(IPv6))
	if handler := c.targets(s.Targets); handler != "" {
		c.settings(handler, &s.Probe)
	}
	return c.errs
}

type checkChecker struct{ *checker }

func (c checkChecker) between(at string, n, least, most int64) {
	if n < least || n > most {
		c.add(at, Invalid, n, fmt.Sprintf("must be between %d and %d", least, most))
	}
}

func (c checkChecker) timing(s *CheckSpec) {
	seconds := func(at string, d, least, most time.Duration) {
		if d%time.Second != 0 {
			c.add(at, Invalid, d, "must be a whole number of seconds")
		} else {
			c.between(at, int64(d/time.Second), int64(least/time.Second), int64(most/time.Second))
		}
	}
	p := &s.Probe
	seconds("spec.periodSeconds", p.Period, time.Second, 24*time.Hour)
	if p.Period > 0 && p.Timeout > p.Period {
		c.add("spec.timeoutSeconds", Invalid, p.Timeout.Seconds(), "must not be longer than periodSeconds")
	} else if p.Period > 0 {
		seconds("spec.timeoutSeconds", p.Timeout, time.Second, time.Minute)
	}
	seconds("spec.alertAfterSeconds", *s.AlertAfter, 0, 24*time.Hour)
	if p.WarnAfter < 0 || p.WarnAfter > 0 && p.WarnAfter >= p.Timeout {
		c.add("spec.warnAfter", Invalid, p.WarnAfter, "must be positive and shorter than timeoutSeconds")
	}
	c.between("spec.failureThreshold", int64(p.FailureThreshold), 1, 100)
	c.between("spec.successThreshold", int64(p.SuccessThreshold), 1, 100)
	c.between("spec.certificateWarningDays", int64(*p.CertificateWarningDays), 0, 3650)
}

// targets returns the handler of the first valid target, or "".
func (c checkChecker) targets(urls []string) (handler CheckHandler) {
	if len(urls) == 0 {
		c.add("spec.targets", Required, nil, "")
	}
	c.atMost("spec.targets", len(urls), MaxCheckTargets)
	seen, mariaDB := map[string]bool{}, false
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
			handler, seen[url], mariaDB = t.Handler, true, mariaDB || t.Handler == HandlerTCP && t.Port == 3306
		}
	}
	if mariaDB {
		c.warn("spec.targets", "MySQL and MariaDB can block a node's address after 100 connections without a login: "+
			"raise max_connect_errors, or use the plugin check_mysql")
	}
	return handler
}

// settings validates the settings of the handler, and refuses those of other handlers.
func (c checkChecker) settings(handler CheckHandler, p *CheckProbe) {
	for _, h := range []struct {
		name          CheckHandler
		set, required bool
		validate      func(at string, p *CheckProbe)
	}{
		{HandlerHTTP, p.HTTP != nil, false, c.http},
		{HandlerTCP, p.TCP != nil, false, c.tcp},
		{HandlerDNS, p.DNS != nil, true, c.query},
		{HandlerGRPC, p.GRPC != nil, false, func(at string, p *CheckProbe) { c.text(at+".service", p.GRPC.Service, maxCheckText) }},
		{HandlerExec, p.Exec != nil, true, c.plugin},
	} {
		switch at := "spec." + string(h.name); {
		case h.set && h.name != handler:
			c.add(at, Forbidden, nil, fmt.Sprintf("the targets use the handler %s", handler))
		case h.set:
			h.validate(at, p)
		case h.required && h.name == handler:
			c.add(at, Required, nil, fmt.Sprintf("for %s:// targets", handler))
		}
	}
	if p.IPFamily != "" && handler == HandlerExec {
		c.add("spec.ipFamily", Forbidden, nil, "a plugin chooses its addresses itself")
	}
	if p.TLS == nil {
		return
	}
	if handler != HandlerHTTP && handler != HandlerTCP && handler != HandlerGRPC {
		c.add("spec.tlsConfig", Forbidden, nil, fmt.Sprintf("the handler %s does not use TLS", handler))
	}
	if p.TLS.SecretName != "" {
		c.syntax("spec.tlsConfig.secretName", p.TLS.SecretName, checkSubdomain)
	}
	if p.TLS.ServerName != "" {
		c.syntax("spec.tlsConfig.serverName", p.TLS.ServerName, checkHost)
	}
}

// text reports whether a text has at most limit bytes.
func (c checkChecker) text(at, text string, limit int) bool {
	if len(text) > limit {
		c.add(at, TooLong, nil, fmt.Sprintf("at most %d bytes", limit))
	}
	return len(text) <= limit
}

func (c checkChecker) pattern(at, pattern string) {
	if !c.text(at, pattern, maxCheckText) {
		return
	}
	if _, err := regexp.Compile(pattern); err != nil {
		c.add(at, Invalid, pattern, err.Error())
	}
}

// eachItem validates the length and the items of a list.
func eachItem[T any](c checkChecker, at string, items []T, validate func(at string, item T)) {
	c.atMost(at, len(items), maxCheckItems)
	for i, item := range items[:min(len(items), maxCheckItems)] {
		validate(fmt.Sprintf("%s[%d]", at, i), item)
	}
}

func (c checkChecker) http(at string, p *CheckProbe) {
	h := p.HTTP
	c.oneOfIfSet(at+".method", h.Method, "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PROPFIND", "PUT")
	c.text(at+".body", h.Body, maxCheckBody)
	eachItem(c, at+".httpHeaders", h.Headers, c.header)
	c.atMost(at+".validStatusCodes", len(h.ValidStatusCodes), 500)
	if i := slices.IndexFunc(h.ValidStatusCodes, func(code int32) bool { return code < 100 || code > 599 }); i >= 0 {
		c.between(fmt.Sprintf("%s.validStatusCodes[%d]", at, i), int64(h.ValidStatusCodes[i]), 100, 599)
	}
	eachItem(c, at+".failIfBodyMatchesRegexp", h.FailIfBodyMatchesRegexp, c.pattern)
	eachItem(c, at+".failIfBodyNotMatchesRegexp", h.FailIfBodyNotMatchesRegexp, c.pattern)
	eachItem(c, at+".json", h.JSON, func(at string, a JSONAssertion) {
		// With recursion or unions, the work could grow much faster than the size of the body.
		if c.text(at+".path", a.Path, 256) && (a.Path == "" || strings.Contains(a.Path, "..") || strings.ContainsAny(a.Path, "{},")) {
			c.add(at+".path", Invalid, a.Path, `must be a path such as .items[0].name, without braces, commas or ".."`)
		}
		if a.Equals != nil {
			c.text(at+".equals", *a.Equals, maxCheckText)
		}
	})
	if h.Method == "HEAD" && h.NeedsBody() {
		c.add(at+".method", Invalid, h.Method, "the response to HEAD has no body for the assertions")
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

func (c checkChecker) tcp(at string, p *CheckProbe) {
	eachItem(c, at+".queryResponse", p.TCP.QueryResponse, func(at string, step QueryResponse) {
		if step == (QueryResponse{}) {
			c.add(at, Required, nil, "expect, send or starttls")
		}
		c.pattern(at+".expect", step.Expect)
		c.text(at+".send", step.Send, maxCheckText)
	})
}

func (c checkChecker) query(at string, p *CheckProbe) {
	if name := p.DNS.QueryName; name != "." {
		c.requiredSyntax(at+".queryName", name, checkHost)
	}
	c.oneOfIfSet(at+".queryType", p.DNS.QueryType, DNSQueryTypes...)
	eachItem(c, at+".validRcodes", p.DNS.ValidRcodes, func(at, code string) { c.oneOf(at, code, DNSRcodes...) })
	eachItem(c, at+".failIfNoneMatchesRegexp", p.DNS.FailIfNoneMatchesRegexp, c.pattern)
}

func (c checkChecker) plugin(at string, p *CheckProbe) {
	if command := p.Exec.Command; len(command) == 0 {
		c.add(at+".command", Required, nil, "")
	} else if !hasOnlyKeyCharacters(command[0]) || strings.Trim(command[0], ".") == "" {
		c.add(at+".command[0]", Invalid, command[0], "must be the name of a file in the agent's --check-plugins, without a directory")
	}
	eachItem(c, at+".command", p.Exec.Command, func(at, arg string) { c.text(at, arg, maxCheckText) })
}

var hostName = regexp.MustCompile(`^\w[\w-]{0,62}(\.\w[\w-]{0,62})*\.?$`)

// checkHost returns why s is neither an IP address nor a host name, or "". Unlike the names of objects, host names may have upper
// case, underscores and a final dot.
func checkHost(s string) string {
	if ip, err := netip.ParseAddr(s); err == nil && ip.Zone() == "" || len(s) <= 254 && hostName.MatchString(s) {
		return ""
	}
	return "must be an IP address or a host name; write international names in Punycode"
}
