package manifest

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/validation"
)

// CheckForm converts checks to and from manifests. docs/reference/checks.md describes the fields. A
// field has the same name as in Kubernetes' probes if they have such a field. Other names come from
// Prometheus' blackbox_exporter.
var CheckForm = RegisterOwn("Check", mapCheck, withDefaults(check.Default, validateCheck))

func mapCheck(m *Mapper, c *check.Check) {
	m.Ignore("status")
	m = m.Object("spec")
	s := &c.Spec
	m.Field("targets", &s.Targets)
	mapCheckProbe(m, &s.Probe)
	from := m.Object("from")
	from.Field("nodes", &s.From.Nodes)
	from.refuseZero("nodes")
	from.Field("quorum", &s.From.Quorum)
	from.Field("nodeSelector", &s.From.NodeSelector)
	from.Field("secretsOnOutposts", &s.From.SecretsOnOutposts)
	from.Field("eachNode", &s.From.EachNode)
	m.Field("dependsOn", &s.DependsOn)
	m.negated("alert", &s.NoAlert)
	m.optionalSeconds("alertAfterSeconds", &s.AlertAfter)
	m.Field("receivers", &s.Receivers)
	m.Field("objective", &s.Objective)
}

func mapCheckProbe(m *Mapper, p *check.Probe) {
	m.seconds("periodSeconds", &p.Period)
	m.seconds("timeoutSeconds", &p.Timeout)
	m.Field("failureThreshold", &p.FailureThreshold)
	m.Field("successThreshold", &p.SuccessThreshold)
	m.refuseZero("periodSeconds", "timeoutSeconds", "failureThreshold", "successThreshold")
	m.duration("warnAfter", &p.WarnAfter)
	m.Field("certificateWarningDays", &p.CertificateWarningDays)
	m.Field("warnFailurePercent", &p.WarnFailurePercent)
	m.Field("ipFamily", &p.IPFamily)
	m.Field("ipFamilyFallback", &p.IPFamilyFallback)
	m.Field("addresses", &p.Addresses)
	m.Object("dnsConfig").Field("nameservers", &p.Nameservers)
	Optional(m, "tlsConfig", &p.TLS, func(m *Mapper, t *check.TLS) {
		m.Field("secretName", &t.SecretName)
		m.Field("serverName", &t.ServerName)
		m.Field("insecureSkipVerify", &t.InsecureSkipVerify)
		m.Field("allowLegacy", &t.AllowLegacy)
		m.Field("certificateOnly", &t.CertificateOnly)
	})
	List(m, "env", &p.Env, func(m *Mapper, variable *check.EnvVar) {
		m.Field("name", &variable.Name)
		m.Field("value", &variable.Value)
		Optional(m, "valueFrom", &variable.Secret, mapSecretSource)
	})
	Optional(m, "http", &p.HTTP, mapHTTPCheck)
	List(m.Object("http"), "steps", &p.HTTPSteps, mapStep)
	Optional(m, "database", &p.Database, func(m *Mapper, d *check.Database) {
		m.Field("password", &d.Password)
		m.Field("query", &d.Query)
		m.operand("equals", &d.Equals)
		List(m, "json", &d.JSON, mapJSONAssertion)
		m.Field("tls", &d.TLS)
	})
	Optional(m, "websocket", &p.WebSocket, func(m *Mapper, w *check.WebSocket) {
		List(m, "httpHeaders", &w.Headers, mapCheckHeader)
		List(m, "queryResponse", &w.QueryResponse, func(m *Mapper, step *check.WebSocketStep) {
			m.Field("expect", &step.Expect)
			m.Field("send", &step.Send)
		})
	})
	Optional(m, "tcp", &p.TCP, func(m *Mapper, t *check.TCP) {
		List(m, "queryResponse", &t.QueryResponse, func(m *Mapper, step *check.QueryResponse) {
			m.Field("expect", &step.Expect)
			m.Field("send", &step.Send)
			m.Field("expectHex", &step.ExpectHex)
			m.Field("sendHex", &step.SendHex)
			m.Field("starttls", &step.StartTLS)
			m.negated("newline", &step.NoNewline)
		})
	})
	Optional(m, "dns", &p.DNS, func(m *Mapper, d *check.DNS) {
		m.Field("queryName", &d.QueryName)
		m.Field("queryType", &d.QueryType)
		m.Field("validRcodes", &d.ValidRcodes)
		m.Field("failIfNoneMatchesRegexp", &d.FailIfNoneMatchesRegexp)
		m.Field("failIfMatchesRegexp", &d.FailIfMatchesRegexp)
		m.Field("failIfNotMatchesRegexp", &d.FailIfNotMatchesRegexp)
		m.Field("allowEmpty", &d.AllowEmpty)
	})
	Optional(m, "icmp", &p.ICMP, func(m *Mapper, i *check.ICMP) {
		m.Field("count", &i.Count)
		m.refuseZero("count")
	})
	Optional(m, "grpc", &p.GRPC, func(m *Mapper, g *check.GRPC) { m.Field("service", &g.Service) })
	Optional(m, "exec", &p.Exec, func(m *Mapper, e *check.Exec) {
		m.Field("command", &e.Command)
		m.Field("exitCodes", &e.ExitCodes)
	})
	Optional(m, "push", &p.Push, func(m *Mapper, push *check.Push) {
		m.Field("schedule", &push.Schedule)
		m.Field("timeZone", &push.TimeZone)
		m.optionalSeconds("graceSeconds", &push.Grace)
		m.Field("secretName", &push.SecretName)
		m.Field("methods", &push.Methods)
	})
}

func mapHTTPCheck(m *Mapper, h *check.HTTP) {
	m.Field("method", &h.Method)
	List(m, "httpHeaders", &h.Headers, mapCheckHeader)
	m.Field("body", &h.Body)
	m.negated("followRedirects", &h.NoRedirects)
	m.Field("validStatusCodes", &h.ValidStatusCodes)
	m.Field("failIfBodyMatchesRegexp", &h.FailIfBodyMatchesRegexp)
	m.Field("failIfBodyNotMatchesRegexp", &h.FailIfBodyNotMatchesRegexp)
	List(m, "json", &h.JSON, mapJSONAssertion)
	List(m, "failIfHeaderMatches", &h.FailIfHeaderMatches, mapHeaderMatch)
	List(m, "failIfHeaderNotMatches", &h.FailIfHeaderNotMatches, mapHeaderMatch)
	m.Field("failIfNotSSL", &h.FailIfNotSSL)
	m.Field("version", &h.Version)
	Optional(m, "basicAuth", &h.BasicAuth, func(m *Mapper, login *check.BasicAuth) {
		m.Field("username", &login.Username)
		m.Field("password", &login.Password)
	})
	Optional(m, "oauth2", &h.OAuth2, func(m *Mapper, login *check.OAuth2) {
		m.Field("tokenURL", &login.TokenURL)
		m.Field("clientID", &login.ClientID)
		m.Field("clientSecret", &login.ClientSecret)
		m.Field("scopes", &login.Scopes)
		m.Field("endpointParams", &login.EndpointParams)
		m.Field("authStyle", &login.AuthStyle)
	})
}

func mapStep(m *Mapper, step *check.Step) {
	m.Field("name", &step.Name)
	m.Field("url", &step.URL)
	mapHTTPCheck(m, &step.HTTP)
	List(m, "extract", &step.Extract, func(m *Mapper, e *check.Extraction) {
		m.Field("name", &e.Name)
		m.Field("json", &e.JSON)
		m.Field("cookie", &e.Cookie)
		m.Field("header", &e.Header)
		m.Field("regexp", &e.Regexp)
	})
}

// headerText is the type of a header's value, and of a pattern for it. The word null does not mean
// that such a field is absent, because it is a real value of headers such as Origin.
type headerText string

func mapHeaderMatch(m *Mapper, match *check.HeaderMatch) {
	m.Field("header", &match.Header)
	m.Field("regexp", (*headerText)(&match.Regexp))
	m.Field("allowMissing", &match.AllowMissing)
}

func mapCheckHeader(m *Mapper, header *check.Header) {
	m.Field("name", &header.Name)
	m.Field("value", (*headerText)(&header.Value))
	Optional(m, "valueFrom", &header.Secret, mapSecretSource)
}

// mapSecretSource maps the field valueFrom of a header or a variable.
func mapSecretSource(m *Mapper, ref *check.SecretKeyRef) {
	source := m.Object("secretKeyRef")
	source.Field("name", &ref.Name)
	source.Field("key", &ref.Key)
	// Users copy this field from containers, so the error says more than "unknown field".
	var optional bool
	if source.Field("optional", &optional) && optional {
		source.fail("optional", validation.Forbidden, nil, "a check never runs without its Secret")
	}
}

func mapJSONAssertion(m *Mapper, a *check.JSONAssertion) {
	m.Field("path", &a.Path)
	m.Field("absent", &a.Absent)
	m.Field("allowMissing", &a.AllowMissing)
	length := m.objectIf("length", a.OfLength)
	if length == nil {
		mapComparisons(m, a)
		return
	}
	mapComparisons(length, a)
	if !m.encoding() {
		a.OfLength = true
		var ofValue check.JSONAssertion
		mapComparisons(m, &ofValue)
		if ofValue.Compares() {
			m.fail("", validation.Forbidden, nil, "write one assertion for the length, and another for the value")
		}
	}
}

func mapComparisons(m *Mapper, a *check.JSONAssertion) {
	m.operand("equals", &a.Equals)
	m.operand("notEquals", &a.NotEquals)
	m.operands("in", &a.In)
	m.operands("notIn", &a.NotIn)
	m.operand("matches", &a.Matches)
	m.operand("notMatches", &a.NotMatches)
	m.operand("lessThan", &a.LessThan)
	m.operand("atMost", &a.AtMost)
	m.operand("greaterThan", &a.GreaterThan)
	m.operand("atLeast", &a.AtLeast)
}

// operand is the type of the expected value in a JSON assertion, such as the 3 in "equals: 3". A
// manifest may write this value without quotes; see decoder.interpretOperand. In an operand, null
// is a real value, and does not mean that the field is absent.
type operand any

func (m *Mapper) operand(name string, text **string) {
	m.Field(name, new(operand))
	if *text != nil {
		m.emit(JSON{name: **text})
	} else if value, isSet := m.object[name]; isSet {
		*text = new(m.operandText(name, value))
	}
}

func (m *Mapper) operands(name string, texts *[]string) {
	if m.encoding() {
		m.Field(name, texts)
	} else if m.Field(name, new([]operand)) {
		for _, value := range m.object[name].([]any) {
			*texts = append(*texts, m.operandText(name, value))
		}
		if len(*texts) == 0 {
			m.fail(name, validation.Required, nil, "at least one value")
		}
	}
}

func (m *Mapper) operandText(name string, value any) string {
	switch value.(type) {
	case nil:
		return "null"
	case JSON, []any:
		m.fail(name, validation.Invalid, nil, "must be a string, a number or a boolean; in and notIn take a list of those")
	}
	return fmt.Sprint(value)
}

// refuseZero records an error for each named field that is 0. The Go value can't tell 0 from an
// absent field, so the default would apply.
// But a user who writes 0 wants something else, such as no timeout or no retries.
func (m *Mapper) refuseZero(names ...string) {
	for _, name := range names {
		if m.object[name] == int64(0) {
			m.fail(name, validation.Invalid, 0, "must be at least 1; remove the field for its default")
		}
	}
}

// negated maps a manifest field that defaults to true. The Go field stores the opposite value, so
// that its zero value is the default.
func (m *Mapper) negated(name string, off *bool) {
	var on bool
	if m.Field(name, &on) {
		*off = !on
	} else if *off {
		m.emit(JSON{name: false})
	}
}

// duration maps a field that contains a duration as text, such as "800ms".
func (m *Mapper) duration(name string, d *time.Duration) {
	var text string
	if *d != 0 {
		text = d.String()
	}
	if m.Field(name, &text) {
		var err error
		if *d, err = time.ParseDuration(text); err != nil {
			m.fail(name, validation.Invalid, text, "must be a duration such as 800ms")
		}
	}
}

func validateCheck(c *check.Check) []validation.FieldError {
	errs := check.Validate(c)
	// The search for misplaced variables would be slow with lists beyond their limits. Its errors
	// come first, because they explain why a pattern or a URL with a variable is invalid.
	if !slices.ContainsFunc(errs, func(e validation.FieldError) bool { return e.Kind == validation.TooMany }) {
		errs = append(refuseUnexpanded(c), errs...)
	}
	if _, bad := validation.SplitWarnings(errs); len(bad) > 0 {
		return errs
	}
	for i, step := range c.Spec.Probe.HTTPSteps {
		at := fmt.Sprintf("spec.http.steps[%d]", i)
		errs = append(errs, validateJSONAssertions(at, step.HTTP.JSON)...)
		for j, e := range step.Extract {
			if e.JSON == "" {
				continue
			}
			if _, err := jsonassert.CompileSelector(e.JSON); err != nil {
				errs = append(errs, validation.FieldError{
					Path: fmt.Sprintf("%s.extract[%d].json", at, j), Kind: validation.Invalid, Message: err.Error(),
				})
			}
		}
	}
	if database := c.Spec.Probe.Database; database != nil {
		errs = append(errs, validateJSONAssertions("spec.database", database.JSON)...)
	}
	return append(errs, validateJSONAssertions("spec.http", c.Spec.Probe.HTTP.WithDefaults().JSON)...)
}

// validateJSONAssertions validates the meaning of the JSON assertions of the request whose field
// path is at.
func validateJSONAssertions(at string, assertions []check.JSONAssertion) (errs []validation.FieldError) {
	for i, a := range assertions {
		_, invalid := jsonassert.Compile(fmt.Sprintf("%s.json[%d]", at, i), a)
		errs = append(errs, invalid...)
	}
	return errs
}

// EncodeCheck returns the manifest of a check with its status.
func EncodeCheck(c *check.Check, s *check.Status) JSON {
	var downtime *float64
	if s.Downtime != nil {
		downtime = new(s.Downtime.Seconds())
	}
	return WithOptional(CheckForm.Encode(c), JSON{"status": WithOptional(JSON{
		"verdict": s.Verdict, "up": s.Up, "warning": s.Warning, "down": s.Down, "unknown": s.Unknown,
		"passingVotes": s.PassingVotes, "votes": s.Votes,
	}, JSON{
		"reason": s.Reason, "message": s.Message, "target": s.Target, "since": timestamp(s.Since), "uptime": s.Uptime,
		"durationSeconds": s.Duration.Seconds(), "certificateExpiry": timestamp(s.CertificateExpiry), "failureRatio": s.FailureRatio,
		"downtimeSeconds": downtime, "pausedUntil": timestamp(s.PausedUntil), "pausedBy": s.PausedBy, "node": s.Node,
		"responder": c.Responder, "uptimeStart": timestamp(s.UptimeStart), "measuredSeconds": s.Measured.Seconds(),
	})})
}
